/**
 * Tracks unanswered FUSE requests and handles interrupts. As on a local disk, a signal normally
 * does not abort a request, because few programs expect EINTR from a file. The exceptions are:
 *
 * - a request that waits for a lock;
 * - any request whose thread is being killed, since that thread cannot exit until it gets a reply;
 * - a request without effects that keeps a program from handling a request to stop.
 *
 * The kernel sends an interrupt for every signal, even a timer's, so the thread's pending signals
 * are read from /proc.
 *
 * Invariant: each request gets exactly one reply. Code may reply only if `settle` returned true.
 */
import { constants } from "node:fs";
import type { Clock } from "../../lib/clock.ts";
import type { PendingSignal } from "./callers.ts";
import type { Body } from "./protocol/requests.ts";

const pollIntervalMs = 100;
/** A request gets this long to finish after a signal that the program handles. */
const graceMs = 2000;

/**
 * Requests that may get EINTR although they run to their end. Three others without an effect on the
 * file are left out:
 * 1. READ. If it serves a page fault in a mapped file, the error becomes SIGBUS.
 * 2. READDIR. It advances the handle's stream, whose calls must not overlap with a repeated one.
 * 3. GETXATTR. Before a write, the kernel asks whether the file has capabilities to remove. It
 *    would take the error to mean that there are none.
 */
const queries: ReadonlySet<Body["kind"]> = new Set([
  ...(["lookup", "getattr", "access", "readlink", "opendir"] as const),
  ...(["statfs", "listxattr", "getlk", "lseek", "announce"] as const),
]);

/** Returns whether a request has no effect, so that EINTR is true even if it runs to its end. */
function isQuery(body: Body): boolean {
  return body.kind === "open" ? (body.flags & constants.O_TRUNC) === 0 : queries.has(body.kind);
}

interface Waiting {
  /** The calling thread. */
  readonly pid: number;
  readonly isQuery: boolean;
  /** Cancels an interruptible wait. */
  readonly interrupt: (() => void) | undefined;
}

interface PendingRequestsOptions {
  readonly clock: Clock;
  readonly signalOf: (pid: number) => PendingSignal;
  /** Must reply to the request with EINTR. */
  readonly onAbandoned: (unique: number) => void;
}

export class PendingRequests {
  readonly #options: PendingRequestsOptions;
  readonly #waiting = new Map<number, Waiting>();

  constructor(options: PendingRequestsOptions) {
    this.#options = options;
  }

  get count(): number {
    return this.#waiting.size;
  }

  get uniques(): number[] {
    return [...this.#waiting.keys()];
  }

  /**
   * Tracks a request. `interrupt` is called if the calling thread receives a signal. An interrupted
   * request still needs a reply.
   */
  add(unique: number, pid: number, body: Body, interrupt?: () => void): void {
    this.#waiting.set(unique, { pid, isQuery: isQuery(body), interrupt });
  }

  /** Claims the right to reply to a request. Returns false if it was already claimed. */
  settle(unique: number): boolean {
    return this.#waiting.delete(unique);
  }

  /**
   * Handles FUSE_INTERRUPT. The kernel sends it only for the first signal that the caller receives,
   * so from then on this polls to notice further ones.
   */
  interrupt(unique: number, waitedMs = 0): void {
    const { clock, signalOf, onAbandoned } = this.#options;
    const waiting = this.#waiting.get(unique);
    if (waiting === undefined) return;
    waiting.interrupt?.();
    const signal = signalOf(waiting.pid);
    if (signal === "fatal" || (signal === "stop" && waiting.isQuery && waitedMs >= graceMs)) {
      this.#waiting.delete(unique);
      onAbandoned(unique);
      return;
    }
    clock.after(pollIntervalMs, () => this.interrupt(unique, waitedMs + pollIntervalMs));
  }
}
