/** Implements RENAME_EXCHANGE of rename(2): atomically swaps two entries of one mount. */
import { longestExchangeName } from "../../../lib/reserved-names.ts";
import { type Context, refuse } from "../context/context.ts";
import { requireDepthToMove } from "./heights.ts";
import { exchangeLinks } from "./links.ts";
import type { Inode, Link } from "../core/model.ts";
import { requireMovable } from "../access/permissions.ts";
import { isInSubtree } from "../core/queries.ts";
import { requireStorableName } from "../writeback/ufs-limits.ts";
import { queueExchange, queueRename } from "../writeback/moves.ts";
import { ufsMayHave } from "../writeback/queue-rows.ts";
import { preserveRights } from "../writeback/markers.ts";
import { protectMoved } from "../writeback/exposed-drafts.ts";

/** A directory entry with its inode and parent. */
interface Entry {
  readonly directory: Inode;
  readonly inode: Inode;
  readonly link: Link;
}

/**
 * Swaps two entries. `rename` has already checked that they are on one mount and that `second` is
 * not inside `first`; this function checks the reverse direction.
 */
export function exchange(context: Context, first: Entry, second: Entry): void {
  if (second.inode.mountPoint) refuse("Busy", "the target is a mount point");
  if (isInSubtree(context.state, first.directory.id, second.inode.id)) {
    refuse("InvalidArgument", "the source is inside the target");
  }
  requireDepthToMove(context, second.inode, second.link, first.link);
  requireStorableName(context.state, second.inode, first.link);
  requireStorableName(context.state, first.inode, { ...first.link, name: longestExchangeName });
  requireMovable(context, moveOf(first, second));
  requireMovable(context, moveOf(second, first));
  protectMoved(context, first.inode.id, first.directory.id, second.directory.id);
  protectMoved(context, second.inode.id, second.directory.id, first.directory.id);
  preserveRights(context, first.inode, second.directory);
  preserveRights(context, second.inode, first.directory);
  const [hasFirst, hasSecond] = [ufsMayHave(first.inode), ufsMayHave(second.inode)];
  if (hasFirst && hasSecond) queueExchange(context, first, second);
  else if (hasFirst) queueRename(context, first.inode, { from: first.link, to: second.link });
  else if (hasSecond) queueRename(context, second.inode, { from: second.link, to: first.link });
  exchangeLinks(context, first, second);
}

function moveOf(from: Entry, to: Entry): Parameters<typeof requireMovable>[1] {
  return {
    sourceParent: from.directory,
    source: from.inode,
    targetParent: to.directory,
    target: to.inode,
  };
}
