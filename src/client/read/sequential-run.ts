/** Detects sequential access from read offsets. */

/**
 * The kernel reorders reads, so a read within this many read lengths of the expected offset (at
 * most `jitterBytes`) still counts as sequential.
 */
const jitterReads = 16;
const jitterBytes = 2 * 1024 * 1024;

export class ReadRun {
  /** Consecutive sequential reads. A first read at the start of the file counts as one. */
  streak = 0;
  /** Total bytes of the run, including the read that started it. */
  bytes = 0;
  /** Where the next read of a sequential reader starts. */
  #expected = 0;

  note(offset: number, length: number): void {
    const jitter = Math.min(jitterReads * length, jitterBytes);
    const sequential = Math.abs(offset - this.#expected) <= jitter;
    this.streak = sequential ? this.streak + 1 : 0;
    this.bytes = length + (sequential ? this.bytes : 0);
    const end = offset + length;
    this.#expected = sequential ? Math.max(this.#expected, end) : end;
  }

  break(): void {
    this.streak = 0;
    this.bytes = 0;
  }
}
