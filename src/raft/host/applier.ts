/**
 * Feeds committed entries to the state machine in small batches, yielding to network I/O between
 * them so that Raft stays responsive. Snapshots are installed between batches, never during one.
 */
import type { Entry, Index } from "../types.ts";
import type { StateMachineHost } from "./node-options.ts";

/** Batch limits, worth a few milliseconds of work. A batch always has at least one entry. */
const maxEntriesPerCall = 128;
const maxBytesPerCall = 16 * 1024;
/**
 * Batches are limited to `cold.maxBytesPerCall` until the first `cold.bytes` have been applied. A
 * starting master often has a backlog, and before the JIT has warmed up a full batch would block
 * the event loop for too long.
 */
const cold = { bytes: 4 * 1024 * 1024, maxBytesPerCall: 2 * 1024 };

export interface ApplierOptions {
  readonly machine: Pick<StateMachineHost, "appliedIndex" | "apply">;
  /** Runs a callback after pending socket reads, like `setImmediate`. */
  readonly afterPoll: (callback: () => void) => void;
  readonly onApplied: (index: Index) => void;
  readonly onFatal: (error: unknown) => void;
}

export class Applier {
  readonly #options: ApplierOptions;
  #entries: Entry[] = [];
  #tasks: (() => Promise<void>)[] = [];
  #running: Promise<void> | undefined;
  #appliedBytes = 0;
  #isStopped = false;
  /** Ends the pause between two batches. */
  #resume: () => void = () => undefined;

  constructor(options: ApplierOptions) {
    this.#options = options;
  }

  /** Queues the next committed entries. */
  push(entries: readonly Entry[]): void {
    for (const entry of entries) this.#entries.push(entry);
    this.#run();
  }

  /** Runs `task` between two batches. The task must handle its own errors. */
  between(task: () => Promise<void>): void {
    this.#tasks.push(task);
    this.#run();
  }

  /** Stops applying and waits for the current batch. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#resume();
    await this.#running;
  }

  #run(): void {
    if (this.#isStopped) return;
    this.#running ??= this.#drain()
      .catch((error: unknown) => {
        this.#isStopped = true;
        this.#options.onFatal(error);
      })
      .finally(() => {
        this.#running = undefined;
        if (this.#entries.length + this.#tasks.length > 0) this.#run();
      });
  }

  async #drain(): Promise<void> {
    const { machine, onApplied, afterPoll } = this.#options;
    let hasApplied = false;
    while (!this.#isStopped) {
      const task = this.#tasks.shift();
      if (task !== undefined) {
        await task();
        continue;
      }
      if (this.#entries.length === 0) return;
      if (hasApplied) {
        hasApplied = false;
        await new Promise<void>((resolve) => {
          this.#resume = resolve;
          afterPoll(resolve);
        });
        continue;
      }
      hasApplied = true;
      const all = this.#entries.splice(0, this.#batchLength());
      // Skip entries that a newly installed snapshot already covers.
      const { appliedIndex } = machine;
      const entries =
        all[0]!.index > appliedIndex ? all : all.filter((e) => e.index > appliedIndex);
      if (entries.length > 0) await machine.apply(entries);
      for (const { payload } of entries) this.#appliedBytes += payload.length;
      if (!this.#isStopped) onApplied(all[all.length - 1]!.index);
    }
  }

  /** Returns the number of entries in the next batch. */
  #batchLength(): number {
    const limit = Math.min(this.#entries.length, maxEntriesPerCall);
    const maxBytes = this.#appliedBytes < cold.bytes ? cold.maxBytesPerCall : maxBytesPerCall;
    let bytes = 0;
    for (let count = 0; count < limit; count++) {
      bytes += this.#entries[count]!.payload.length;
      if (bytes > maxBytes) return Math.max(1, count);
    }
    return limit;
  }
}
