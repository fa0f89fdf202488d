/**
 * Delays the write-back of overwritten files while jobs still need their previous UFS version.
 *
 * Invariants
 * 1. The delay ends at most a minute after the first write-back was queued. Further writes to the
 *    file do not extend it.
 * 2. At most `maxDelayed` files are delayed at once, because they take up space in their mount's
 *    queue.
 */
import type { InodeId } from "../../lib/ids.ts";
import { inodeOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";
import { formerOf } from "../state/core/file-states.ts";

/** Maximum delay of a file's write-back, in cluster time. */
const maxWaitMs = 60_000;
const maxDelayed = 256;

export class PersistDelays {
  /** For each delayed file: when the delay began, and which version the UFS has. */
  readonly #delays = new Map<InodeId, { readonly sinceMs: number; readonly stored: number }>();

  /** Returns whether to keep delaying a write-back that would replace UFS version `stored`. */
  delay(inode: InodeId, stored: number, { queuedMs, nowMs }: Record<"queuedMs" | "nowMs", number>) {
    let delay = this.#delays.get(inode);
    if (delay?.stored !== stored) {
      if (delay === undefined && this.#delays.size >= maxDelayed) return false;
      delay = { sinceMs: queuedMs, stored };
      this.#delays.set(inode, delay);
    }
    return nowMs <= delay.sinceMs + maxWaitMs;
  }

  /** Forgets files whose newer content has been persisted. */
  forgetStored(reader: PointReader): void {
    for (const [inode, { stored }] of this.#delays) {
      const file = inodeOf(reader, inode);
      if (formerOf(file) === undefined || file!.persistedVersion !== stored)
        this.#delays.delete(inode);
    }
  }
}
