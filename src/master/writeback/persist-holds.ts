/**
 * Delays the write-back of overwritten files while jobs still need their previous UFS version.
 *
 * Invariants
 * 1. The delay ends at most a minute after the first write-back was queued. Further writes to the
 *    file do not extend it.
 * 2. At most `maxHeld` files are delayed at once, because they take up space in their mount's
 *    queue.
 */
import type { InodeId } from "../../lib/ids.ts";
import { inodeOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";
import { formerOf } from "../state/core/file-states.ts";

/** Maximum delay of a file's write-back, in cluster time. */
const maxHoldMs = 60_000;
const maxHeld = 256;

export class PersistHolds {
  /** For each delayed file: when the delay began, and which version the UFS has. */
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
      if (formerOf(file) === undefined || file!.persistedVersion !== stored)
        this.#holds.delete(inode);
    }
  }
}
