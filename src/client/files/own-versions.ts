/**
 * Tracks which versions of a file this client wrote or synced. Its cached data stays valid when the
 * version changes, as long as no other client wrote in between.
 */
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";

const maxFiles = 100_000;
const maxSyncedFiles = 10_000;

export class OwnVersions {
  /** The last version of each recent file that this client has synced, to skip repeated fsyncs. */
  readonly synced = lru<InodeId, number>(maxSyncedFiles);
  /** For each file, the latest range (from, to] of versions created only by this client. */
  readonly #runs = lru<InodeId, { readonly from: number; readonly to: number }>(maxFiles);

  /** Records that this client created version `to`; `from` is the last version it knew. */
  record(inode: InodeId, { from, to }: { from: number; to: number }): void {
    if (to === from) return;
    const run = this.#runs.get(inode);
    this.#runs.delete(inode);
    // If the version grew by more than one, another client wrote in between. Record nothing.
    if (to !== from + 1) return;
    this.#runs.set(inode, { from: run?.to === from ? run.from : from, to });
  }

  /** Returns whether this client created all versions in (from, to]. */
  include(inode: InodeId, from: number, to: number): boolean {
    const run = this.#runs.get(inode);
    return from === to || (run !== undefined && run.from <= from && from <= to && to <= run.to);
  }
}
