/** Caches a disk's free space, so that checking it before every write is cheap. */
import type { Clock } from "../lib/clock.ts";
import type { JournalFiles } from "./files.ts";

const checkEveryMs = 1000;

export class DiskSpace {
  readonly #files: Pick<JournalFiles, "freeBytes">;
  readonly #clock: Clock;
  #freeBytes = Number.MAX_SAFE_INTEGER;
  #checkedAtMs = Number.NEGATIVE_INFINITY;

  constructor(files: Pick<JournalFiles, "freeBytes">, clock: Clock) {
    this.#files = files;
    this.#clock = clock;
  }

  /** Free bytes at the last check. Reading a stale value starts a background refresh. */
  get freeBytes(): number {
    if (this.#clock.monotonicMs() - this.#checkedAtMs >= checkEveryMs) {
      // Keep the last value on failure. Journal writes will report the disk error.
      this.check().catch(() => undefined);
    }
    return this.#freeBytes;
  }

  async check(): Promise<void> {
    this.#checkedAtMs = this.#clock.monotonicMs();
    this.#freeBytes = await this.#files.freeBytes();
  }
}
