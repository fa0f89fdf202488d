/**
 * Delays the write-back of overwritten files while jobs still need their previous UFS version.
 *
 * Invariants
 * 1. A file is held for at most a minute after its first newer version was queued, however often it
 *    is written.
 * 2. Few files are held at once, because held operations occupy their mount's queue.
 */
import type { InodeId } from "../../lib/ids.ts";
import { inodeOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";

/** Maximum delay of a file's write-back, in cluster time. */
const maxHoldMs = 60_000;
const maxHeld = 256;

export class PersistHolds {
  /** Per file: the start of the hold and the version in the UFS. */
  readonly #holds = new Map<InodeId, { readonly sinceMs: number; readonly stored: number }>();

  /** Returns whether to keep delaying a write-back that would replace UFS version `stored`. */
  hold(inode: InodeId, stored: number, { queuedMs, nowMs }: Record<"queuedMs" | "nowMs", number>) {
    let hold = this.#holds.get(inode);
    if (hold?.stored !== stored) {
      if (hold === undefined && this.#holds.size >= maxHeld) return false;
      hold = { sinceMs: queuedMs, stored };
      this.#holds.set(inode, hold);
    }
    return nowMs <= hold.sinceMs + maxHoldMs;
  }

  /** Forgets files whose newer content has been persisted. */
  forgetStored(reader: PointReader): void {
    for (const [inode, { stored }] of this.#holds) {
      const file = inodeOf(reader, inode);
      if (file?.former === undefined || file.persistedVersion !== stored) this.#holds.delete(inode);
    }
  }
}
