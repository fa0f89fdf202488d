/**
 * Gathers the deletes of a burst into large batches. They become ready one by one, because each has
 * its own delay, but a batch costs a bucket the same requests whatever its size.
 */

/**
 * Deletes per task. Deleting a file can remove up to four S3 keys, so a task needs at most two
 * DeleteObjects requests of 1,000 keys each.
 */
export const deletesPerTask = 320;

interface ReadyDeletes {
  readonly count: number;
  readonly maxWaitMs: number;
}

export class DeleteWindow {
  /** Monotonic time at which the last loaded delete is due. */
  #lastDueMs = 0;
  /** Since when ready deletes have been waiting. */
  #openedMs: number | undefined;

  /** The last result of `delays`. */
  get isOpen(): boolean {
    return this.#openedMs !== undefined;
  }

  /** Announces a delete that becomes ready at the monotonic time `dueMs`. */
  expect(dueMs: number): void {
    this.#lastDueMs = Math.max(this.#lastDueMs, dueMs);
  }

  /**
   * Returns whether `count` ready deletes should wait for others. More will follow while some are
   * not due yet, and while a task is running, because its end can unblock directories.
   */
  delays(nowMs: number, { count, maxWaitMs }: ReadyDeletes, isTaskRunning: boolean): boolean {
    const openedMs = this.#openedMs ?? nowMs;
    const mayGrow = count < deletesPerTask && (isTaskRunning || nowMs < this.#lastDueMs);
    const delays = count > 0 && mayGrow && nowMs - openedMs < maxWaitMs;
    this.#openedMs = delays ? openedMs : undefined;
    return delays;
  }
}
