/**
 * Decides whether the listings of data sets carry attributes. The kernel makes an inode of about 1 KiB for
 * each entry that has them. That is half the time of a walk that wants only names, as `ImageFolder` does.
 * `du` or `cp -r` would instead pay a LOOKUP for each entry without them.
 *
 * The use of attributes is visible only when they are missing. So they are sent for a number of entries,
 * and then left out until a program looks up one of the last that went without.
 */
import { type InodeId, isDataSetId } from "../../../lib/ids.ts";

/** The entries that get attributes at first, and after each such lookup. */
const credit = { first: 10_000, renewed: 100_000 };
/** Inode ids are positions in the index, so the files of a directory have ids near each other. */
const nearIds = 10_000;

export class ListedAttributes {
  #left = credit.first;
  #lastOmitted = 0;

  /** Counts an entry of a listing, and returns whether it goes without attributes. */
  omits(inode: InodeId): boolean {
    if (!isDataSetId(inode) || this.#left-- > 0) return false;
    this.#lastOmitted = inode;
    return true;
  }

  /** Records the lookup of a file. */
  onLookup(inode: InodeId): void {
    if (Math.abs(inode - this.#lastOmitted) > nearIds || !isDataSetId(inode)) return;
    this.#left = credit.renewed;
    this.#lastOmitted = 0;
  }
}
