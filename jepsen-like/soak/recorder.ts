/** Paces the activities of a run. Saves events and samples at once, so that a killed run has them. */
import { AssertionError } from "node:assert";
import { setMaxListeners } from "node:events";
import { appendFileSync } from "node:fs";
import { join } from "node:path";
import { sleepOn, systemClock } from "../../src/lib/clock.ts";
import { type Activity, eventText, type SoakEvent } from "./events.ts";
import type { Sample } from "./growth.ts";

/** Longer than a client waits out an outage, and than any credential lasts. */
const stuckMs = 360_000;

export class Recorder {
  readonly events: SoakEvent[] = [];
  readonly samples: Sample[] = [];
  /** The subjects that faults restart after the warm-up. */
  readonly victims: string[] = [];
  readonly durationMs: number;
  readonly directory: string;
  readonly #end = new AbortController();
  /** Aborted when the time is up, or at the first violation. */
  readonly working: AbortSignal = this.#end.signal;
  #beganMs: number | undefined;

  constructor(directory: string, durationMs: number) {
    this.directory = directory;
    this.durationMs = durationMs;
    setMaxListeners(0, this.working);
  }

  begin(): void {
    this.#beganMs = performance.now();
    setTimeout(() => this.#end.abort(), this.durationMs).unref();
  }

  /** Returns the time since `begin`, or 0 before it. */
  nowMs(): number {
    return this.#beganMs === undefined ? 0 : Math.round(performance.now() - this.#beganMs);
  }

  /** Returns false if `signal` ended the pause. */
  async pause(delayMs: number, signal: AbortSignal = this.working): Promise<boolean> {
    await sleepOn(systemClock, Math.max(0, delayMs), signal);
    return !signal.aborted;
  }

  add(event: SoakEvent): void {
    this.events.push(event);
    this.#save("events.jsonl", [event]);
    if (event.type !== "done") process.stdout.write(`${eventText(event)}\n`);
    if (event.type === "violation") this.#end.abort();
  }

  addSamples(samples: readonly Sample[]): void {
    this.samples.push(...samples);
    this.#save("samples.jsonl", samples);
  }

  fail(kind: string, error: unknown): void {
    const atMs = this.nowMs();
    this.add({ type: "violation", kind, fromMs: atMs, toMs: atMs, detail: String(error) });
  }

  /** Runs `step` at most once per interval. A round that returns false does not count. */
  async repeat(
    kind: Activity,
    intervalMs: number,
    step: (round: number) => Promise<unknown>,
    signal: AbortSignal = this.working,
  ): Promise<void> {
    for (let round = 0; !signal.aborted; round++) {
      const fromMs = this.nowMs();
      try {
        if ((await unlessStuck(step(round))) !== false)
          this.add({ type: "done", kind, fromMs, toMs: this.nowMs() });
      } catch (error) {
        const type = error instanceof AssertionError ? "violation" : "error";
        this.add({ type, kind, fromMs, toMs: this.nowMs(), detail: String(error) });
      }
      await this.pause(fromMs + intervalMs - this.nowMs(), signal);
    }
  }

  #save(name: string, records: readonly object[]): void {
    const lines = records.map((record) => `${JSON.stringify(record)}\n`);
    appendFileSync(join(this.directory, name), lines.join(""));
  }
}

/** @throws AssertionError if `pending` hangs */
export function unlessStuck<T>(pending: Promise<T>, limitMs = stuckMs): Promise<T> {
  return new Promise((resolve, reject) => {
    const message = `No result after ${limitMs / 1000} s`;
    const cancel = systemClock.after(limitMs, () => reject(new AssertionError({ message })));
    pending.finally(cancel).then(resolve, reject);
  });
}
