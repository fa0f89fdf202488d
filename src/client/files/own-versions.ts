/** Which versions of a file this client has made, one after the other: what it knows of the file is still true then. */
import { dropOldest } from "../../lib/collections/drop-oldest.ts";
import type { InodeId } from "../../lib/ids.ts";

const maxFiles = 100_000;

export class OwnVersions {
  /** The latest run of versions that nobody else has come between: all behind `from`, up to `to`. */
  readonly #runs = new Map<InodeId, { readonly from: number; readonly to: number }>();

  /** A change of this client made version `to` of a file that had `from`, as far as the client knew. */
  made(inode: InodeId, { from, to }: { from: number; to: number }): void {
    if (to === from) return;
    const run = this.#runs.get(inode);
    this.#runs.delete(inode);
    // Others made those between.
    if (to !== from + 1) return;
    this.#runs.set(inode, { from: run?.to === from ? run.from : from, to });
    dropOldest(this.#runs, maxFiles);
  }

  /** Whether nobody else made a version behind `from`, up to `to`. */
  include(inode: InodeId, from: number, to: number): boolean {
    const run = this.#runs.get(inode);
    return from === to || (run !== undefined && run.from <= from && from <= to && to <= run.to);
  }
}
