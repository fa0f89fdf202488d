/** Keeps the previous content of a file private when the file leaves a private directory. */
import type { InodeId } from "../../../lib/ids.ts";
import { type Rights, withMode, withoutAcls } from "../../../rpc/inode-rules/rights.ts";
import { patchPrevious, previousOf } from "../content/previous-content.ts";
import { type Context, patchInternal } from "../core/context.ts";
import { inodeOf, isInSubtree } from "../core/queries.ts";
import { queueRights, rightsOf } from "../mounts/ufs-rights.ts";

/**
 * Call before a file in the directory `from` gets a name in `to`. That name is meant for the new
 * content, but the old UFS object follows it, and returns if the overwrite fails.
 */
export function protectPrevious(context: Context, id: InodeId, from: InodeId, to: InodeId): void {
  const file = inodeOf(context.state, id)!;
  const previous = previousOf(file);
  if (previous === undefined || !leavesPrivateDirectory(context, from, to)) return;
  const forOwner = (rights: Rights) => withMode(rights, rights.mode & 0o700);
  patchPrevious(context, id, { isReadable: false, rights: forOwner(previous.rights) });
  const { oldObject } = file;
  if (oldObject?.inode === id)
    patchInternal(context, id, { oldObject: { ...oldObject, rights: forOwner(oldObject.rights) } });
  queueRights(context, id);
}

function leavesPrivateDirectory({ state }: Context, from: InodeId, to: InodeId): boolean {
  let directory = inodeOf(state, from);
  for (; directory?.link !== undefined; directory = inodeOf(state, directory.link.parent)) {
    if ((withoutAcls(rightsOf(state, directory)).mode & 0o11) !== 0o11)
      return !isInSubtree(state, to, directory.id);
  }
  return false;
}
