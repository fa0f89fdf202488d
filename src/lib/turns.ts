/** Turns of the event loop of this process, shared by work that takes milliseconds. */
import { setImmediate as nextTurn } from "node:timers/promises";

let last: Promise<unknown> = Promise.resolve();

/**
 * Resolves in a turn that nobody else gets from here: however many ask at once for work that takes a while, heartbeats and
 * small calls go on between them.
 */
export async function ownTurn(): Promise<void> {
  last = last.then(() => nextTurn());
  await last;
}

/** Those who waited for the same thing take some 20 to 40 µs each when they go on. */
const callsPerTurn = 200;

/**
 * Makes so many calls in one turn of the event loop, and the others in the next ones, in order. For calls that let somebody go on: what
 * that one does next is part of the same turn.
 */
export class RateLimitedCalls {
  #waiting: (() => void)[] = [];
  /** Calls that may still be made in this turn. */
  #left = callsPerTurn;

  /** Some are made at once, if none wait. They must not throw. */
  add(calls: Iterable<() => void>): void {
    for (const call of calls) this.#waiting.push(call);
    this.#callSome();
  }

  #callSome(): void {
    const some = this.#waiting.splice(0, this.#left);
    if (some.length === 0) return;
    if (this.#left === callsPerTurn) setImmediate(() => this.#beginTurn());
    this.#left -= some.length;
    for (const call of some) call();
  }

  #beginTurn(): void {
    this.#left = callsPerTurn;
    this.#callSome();
  }
}
