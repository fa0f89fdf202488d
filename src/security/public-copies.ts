/**
 * A bucket's listing shows no modes, so the index of a data set cannot tell which files are private. A
 * shared data set is therefore cached in *public copies*: block files under ids of their own, in which a
 * worker stores an object only if its download says that everyone may read it.
 *
 * Whoever finds bytes under such an id may have them. No read of a pack, a peer or the kernel needs a
 * check, and the knowledge lasts as long as the copy. Any other object stays under its plain id, which
 * an ordinary user's token for the data set does not cover.
 *
 * A read asks for the public copy by a mark on its fingerprint. The mark and the id include the time at
 * which the object was written, because a chmod changes only that.
 *
 * With the rights beside each cached copy instead, every block message and tier format would have
 * to carry them, and every local read path to check them.
 */
import { hash } from "node:crypto";
import { firstDataSetId, type InodeId, type WriteId } from "../lib/ids.ts";

interface Copy {
  readonly blockFile: { readonly inode: InodeId; readonly writeId: WriteId };
  readonly fingerprint: string;
}

/** No header of a response, and so no fingerprint of a UFS, contains a line break. */
const mark = /^\n(\d{1,10})\n/;
const writeIdCount = 2 ** 52;

/** Returns the public copy of an object. It has the same inode id, and so the same owner and tag. */
export function publicCopyOf({ blockFile, fingerprint }: Copy, writtenSec: number): Copy {
  return {
    blockFile: shifted(blockFile, writtenSec, 1),
    fingerprint: `\n${writtenSec}\n${fingerprint}`,
  };
}

/** Reverses `publicCopyOf`. Returns undefined for any other copy. */
export function plainCopyOf({ blockFile, fingerprint }: Copy) {
  const found = unmarked(fingerprint);
  return found && { ...found, blockFile: shifted(blockFile, found.writtenSec, -1) };
}

/** Divides the fingerprint of a public copy. Returns undefined for any other. */
export function unmarked(marked: string): { fingerprint: string; writtenSec: number } | undefined {
  const found = marked.startsWith("\n") ? mark.exec(marked) : null;
  if (found === null) return undefined;
  return { fingerprint: marked.slice(found[0].length), writtenSec: Number(found[1]) };
}

/** A client chooses the time. The hash keeps it from finding one that leads to another object's id. */
export function shifted({ inode, writeId }: Copy["blockFile"], writtenSec: number, sign: 1 | -1) {
  const distance = Number.parseInt(hash("sha256", `${inode} ${writtenSec}`).slice(0, 13), 16);
  const offset = (writeId - firstDataSetId + sign * distance) % writeIdCount;
  return { inode, writeId: (firstDataSetId + offset + (offset < 0 ? writeIdCount : 0)) as WriteId };
}
