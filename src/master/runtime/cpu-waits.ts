/**
 * What Linux tells of times in which something wanted to run and had no processor. Where it does not tell, they are none.
 *
 * Sources: Documentation/scheduler/sched-stats.rst, proc_stat(5).
 */
import { closeSync, openSync, readSync } from "node:fs";

/** Of a tick in /proc/stat (USER_HZ). */
const tickMs = 10;
/** The line of a processor, up to its eighth figure: `steal`. */
const stealOfProcessor = /^cpu\d+(?: \d+){7} (\d+)/gm;

export interface ProcessorWaits {
  /** For so long the thread was ready to run, and did not, since it began. */
  queuedMs(): number;
  /** For each processor, how long the host of a virtual machine has kept it from this one since it began. It is told some ms late. */
  stolenMs(): readonly number[];
  close(): void;
}

/** Of the thread that calls this. */
export function processorWaits(): ProcessorWaits {
  const thread = new KernelFigures("/proc/thread-self/schedstat", 128);
  const machine = new KernelFigures("/proc/stat", 32 * 1024);
  return {
    // Nanoseconds on a processor, nanoseconds in its queue, number of time slices.
    queuedMs: () => Number(thread.read().split(" ")[1] ?? 0) / 1e6,
    stolenMs: () =>
      Array.from(machine.read().matchAll(stealOfProcessor), ([, ticks]) => Number(ticks) * tickMs),
    close: () => {
      thread.close();
      machine.close();
    },
  };
}

/** The beginning of a file that the kernel writes anew for each read; empty where there is none. */
class KernelFigures {
  readonly #bytes: Buffer;
  #fd: number | undefined;

  constructor(path: string, maxBytes: number) {
    this.#bytes = Buffer.alloc(maxBytes);
    try {
      this.#fd = openSync(path, "r");
    } catch {
      // Another system, or a kernel without these figures.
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
