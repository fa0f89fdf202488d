/**
 * Keeps a file alive while some of its names are in the trash and others are not. The file gets a
 * spare hard link in the `kept` directory, which clients do not see. Every way of removing a name
 * preserves the other links, so none of them has to know about the trash.
 *
 * Retaining the file only when its last name goes would be too late. A conditional write or another
 * program may have replaced the object by then.
 *
 * Invariant: a spare link is the last of several links. Once it is the only one, the file is retained.
 */
import type { InodeId } from "../../../lib/ids.ts";
import { type Context, patchInode } from "../context/context.ts";
import { inodeOf } from "../core/queries.ts";
import { addHardLink } from "../namespace/links.ts";
import { keptLinkFor } from "../namespace/retain.ts";

/** Gives a spare link to a file that has items in the trash, unless it has one or is retained. */
export function ensureSpareLink(context: Context, id: InodeId): void {
  const node = inodeOf(context.state, id)!;
  const { trash } = node;
  if (trash?.trashedFile === undefined || (trash.spare ?? trash.retained) !== undefined) return;
  const link = keptLinkFor(context, node);
  const spare = { parent: link.parent };
  addHardLink(context, patchInode(context, id, { trash: { spare } }), link);
}
