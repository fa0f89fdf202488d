/**
 * Which files' new content does not go to its store yet, since jobs need what that has of the former one.
 *
 * Invariants
 * 1. A file is held for a minute at most from when the first newer content was queued, however often it is written meanwhile.
 * 2. Few files are held at once: held operations take the place of others in the queue of their mount.
 */
import type { InodeId } from "../../lib/ids.ts";
import { inodeOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";

/** In cluster time. */
const longestHoldMs = 60_000;
const maxHeld = 256;

export class PersistHolds {
  /** By file: since when it has been held, and the version that its store has. */
  readonly #holds = new Map<InodeId, { readonly sinceMs: number; readonly stored: number }>();

  /** Whether content that was queued at `queuedMs` may wait (longer), while the store has the version `stored`. */
  hold(inode: InodeId, stored: number, { queuedMs, nowMs }: Record<"queuedMs" | "nowMs", number>) {
    let hold = this.#holds.get(inode);
    if (hold?.stored !== stored) {
      if (hold === undefined && this.#holds.size >= maxHeld) return false;
      hold = { sinceMs: queuedMs, stored };
      this.#holds.set(inode, hold);
    }
    return nowMs <= hold.sinceMs + longestHoldMs;
  }

  /** Forgets files whose newer content has come to its store. */
  forgetStored(reader: PointReader): void {
    for (const [inode, { stored }] of this.#holds) {
      const file = inodeOf(reader, inode);
      if (file?.former === undefined || file.persistedVersion !== stored) this.#holds.delete(inode);
    }
  }
}
