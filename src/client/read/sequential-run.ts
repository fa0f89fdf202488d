/** Whether who reads a file reads on in it, told from where its reads lie. */

/**
 * Reads that are as many of their own lengths from the expected offset are sequential, within `jitterBytes`: the kernel
 * sends them out of order.
 */
const jitterReads = 16;
const jitterBytes = 2 * 1024 * 1024;

export class ReadRun {
  /** Sequential reads in a row, behind the one that began it; who begins at the start of the file is expected to read on. */
  streak = 0;
  /** Bytes of these reads and of that one. */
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
