/**
 * Lets one mount's write-back yield to a program that changes many files, as Linux does with dirty
 * pages. The program waits for each commit, but not for uploads, and both need the same CPUs.
 *
 * A window opens when the mount becomes busy. Operations that are queued in the window do not start
 * while the mount is busy, so a second program also stops the backlog of the first.
 *
 * An age limit per operation would instead delay every change on a busy mount, without saving work.
 *
 * Invariants
 * 1. A window closes after `windowMs`, or at `maxOps` or `maxBytes`.
 * 2. The next one opens only after a pause in which write-back has caught up. Yielding gains nothing
 *    under a steady load, and a file that keeps changing would never be uploaded.
 */
import type { InodeId, WritebackOpId } from "../../lib/ids.ts";

const windowMs = 30_000;
/** Below `fullQueue`, at which a recursive delete pauses, so that delays never stall one. */
export const maxOps = 4096;
const maxBytes = 256 * 1024 ** 2;
/** The upload of a larger file is limited by the network, so it should overlap with the writer. */
const maxFileBytes = 16 * 1024 ** 2;
/** A mount with no more queued operations has caught up. A single log entry can queue many. */
const caughtUpOps = 256;
/** A mount is busy once it is `busyOps` ahead of one operation per `trickleGapMs` (a leaky bucket). */
const trickleGapMs = 100;
const busyOps = 16;
/** A mount stays busy for at most this long after its last operation. */
const pauseMs = 600;

export interface QueuedChange {
  readonly id: WritebackOpId;
  readonly inode: InodeId | undefined;
  /** Bytes to upload. */
  readonly size: number;
  /** The length of the mount's queue. */
  readonly pendingOps: number;
}

/** Operations from the id `from` on should not start before the monotonic time `untilMs`. */
export interface Delay {
  readonly from: WritebackOpId;
  readonly untilMs: number;
}

export class YieldWindow {
  #busyUntilMs = -Infinity;
  #closesMs = -Infinity;
  /** The window's operations that have not been released, in id order, and their total size. */
  #ids: WritebackOpId[] = [];
  #bytes = 0;
  /** The part of `#bytes` for each file. Its upload is queued again when it is renamed into place. */
  readonly #sizes = new Map<InodeId, number>();

  queued(nowMs: number, { id, inode, size, pendingOps }: QueuedChange): void {
    const wasBusy = nowMs < this.#busyUntilMs;
    const levelMs = Math.max(this.#busyUntilMs, nowMs - busyOps * trickleGapMs) + trickleGapMs;
    this.#busyUntilMs = Math.min(levelMs, nowMs + pauseMs);
    if (!wasBusy && nowMs < this.#busyUntilMs && pendingOps <= caughtUpOps) {
      this.release(nowMs);
      this.#closesMs = nowMs + windowMs;
    }
    if (nowMs >= this.#closesMs) return;
    this.#ids.push(id);
    if (inode !== undefined && size > 0) {
      this.#bytes += size - (this.#sizes.get(inode) ?? 0);
      this.#sizes.set(inode, size);
    }
    // A large upload should start at once. It may be behind any earlier operation, such as the mkdir of
    // its directory, so none of these may yield either.
    if (size > maxFileBytes) this.release(nowMs);
    if (pendingOps >= maxOps || this.#bytes >= maxBytes) this.#closesMs = nowMs;
  }

  delayAt(nowMs: number): Delay | undefined {
    const from = this.#ids[0];
    const untilMs = Math.min(this.#busyUntilMs, this.#closesMs);
    return from !== undefined && nowMs < untilMs ? { from, untilMs } : undefined;
  }

  /** Exempts the operations queued so far from yielding, and returns them. */
  release(nowMs: number): readonly WritebackOpId[] {
    const ids = this.#ids;
    this.#ids = [];
    this.#bytes = 0;
    this.#sizes.clear();
    return nowMs < this.#closesMs ? ids : [];
  }
}
