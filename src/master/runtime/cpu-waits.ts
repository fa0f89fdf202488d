/**
 * Reads run queue wait time and steal time from Linux. Both are zero where unavailable.
 *
 * Sources: Documentation/scheduler/sched-stats.rst, proc_stat(5).
 */
import { closeSync, openSync, readSync } from "node:fs";

/** Length of a tick in /proc/stat (USER_HZ). */
const tickMs = 10;
/** Captures the eighth field (`steal`) of each per-CPU line. */
const stealOfProcessor = /^cpu\d+(?: \d+){7} (\d+)/gm;

export interface CpuWaits {
  /** Returns the total time that the thread has waited in the run queue. */
  queuedMs(): number;
  /** Returns each CPU's total time stolen by the hypervisor. Lags by a few milliseconds. */
  stolenMs(): readonly number[];
  close(): void;
}

/** Opens the counters for the calling thread. */
export function cpuWaits(): CpuWaits {
  const thread = new ProcFile("/proc/thread-self/schedstat", 128);
  const machine = new ProcFile("/proc/stat", 32 * 1024);
  return {
    // The fields are run time (ns), run queue wait time (ns) and the number of time slices.
    queuedMs: () => Number(thread.read().split(" ")[1] ?? 0) / 1e6,
    stolenMs: () =>
      Array.from(machine.read().matchAll(stealOfProcessor), ([, ticks]) => Number(ticks) * tickMs),
    close: () => {
      thread.close();
      machine.close();
    },
  };
}

/** Repeatedly reads the start of a /proc file. A missing file reads as empty. */
class ProcFile {
  readonly #bytes: Buffer;
  #fd: number | undefined;

  constructor(path: string, maxBytes: number) {
    this.#bytes = Buffer.alloc(maxBytes);
    try {
      this.#fd = openSync(path, "r");
    } catch {
      // Not Linux, or a kernel without these statistics.
    }
  }

  read(): string {
    if (this.#fd === undefined) return "";
    const length = readSync(this.#fd, this.#bytes, 0, this.#bytes.length, 0);
    return this.#bytes.toString("latin1", 0, length);
  }

  close(): void {
    if (this.#fd !== undefined) closeSync(this.#fd);
    this.#fd = undefined;
  }
}
