/**
 * Tracks whether a mount's UFS is out of space. While it is, deleted files are not kept for the usual
 * grace period (gc/early-reclaim.ts), and freed space ends the backoff of the uploads that wait for it.
 */

/** Twice the longest backoff, so that an upload which does not fit has failed again by then. */
const forgetAfterMs = 120_000;
/** An upload that still does not fit fills the disk again, so steady deletes must not keep it running. */
const retryEveryMs = 5000;

/** All times are monotonic. */
export class UfsSpace {
  #fullAtMs: number | undefined;
  #isFreed = false;
  #retriedAtMs = -Infinity;

  get isFull(): boolean {
    return this.#fullAtMs !== undefined;
  }

  /** Records that an operation has failed with `NoSpace`, or has found the disk nearly full. */
  ranOut(nowMs: number): void {
    this.#fullAtMs = nowMs;
  }

  /** Records a successful operation. Small ones may fit where a large one does not. */
  succeeded(nowMs: number, { hasFreed }: { readonly hasFreed: boolean }): void {
    if (this.#fullAtMs === undefined) return;
    this.#isFreed ||= hasFreed;
    if (nowMs >= this.#fullAtMs + forgetAfterMs) this.#fullAtMs = undefined;
  }

  /** Returns true once for the space that was freed since the last time. */
  takeRetry(nowMs: number): boolean {
    if (!this.#isFreed || nowMs < this.#retriedAtMs + retryEveryMs) return false;
    this.#isFreed = false;
    this.#retriedAtMs = nowMs;
    return true;
  }
}
