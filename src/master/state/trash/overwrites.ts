/**
 * Keeps the last complete version of a file that is deleted during an overwrite. The deletion
 * interrupts the overwrite (content/old-objects.ts): once the old object is in the `kept`
 * directory, a new inode for it takes over the file's items. The writer keeps the original inode.
 */
import { type Context, patchInode, patchInternal } from "../context/context.ts";
import type { Inode } from "../core/model.ts";
import { forgetFileLink, moveLink } from "../namespace/links.ts";
import { freeLinkIn } from "../namespace/retention-marks.ts";
import { conflictName, siblingPath } from "../conflicts/conflicts.ts";
import { addItem, lastItemOf, trashRecordOf } from "../retention/trash-items.ts";

/**
 * Frees a retained file's link for its previous version. The new content gets an item of its own,
 * because it may be complete: a mount learns of a close only after close(2) has returned.
 */
export function trashPartialSeparately(context: Context, file: Inode): void {
  const { state } = context;
  const { id, size } = file;
  const [from, item] = [file.link!, lastItemOf(state, file)];
  patchInode(context, id, { trash: { trashedFile: undefined } });
  if (item === undefined || size === 0) {
    forgetFileLink(context, file, from);
    if (size === 0) patchInternal(context, id, { lastParent: file.trash!.retained!.origin.parent });
    return;
  }
  moveLink(context, file, { from, to: freeLinkIn(context, from.parent, id), isShown: false });
  let serial: number = context.index;
  let path: string;
  do path = siblingPath(item.path, conflictName(context, item.path, "partial", serial++));
  while (trashRecordOf(state, { path, id: item.id }) !== undefined);
  addItem(context, { ...item, path, inode: id, size });
}
