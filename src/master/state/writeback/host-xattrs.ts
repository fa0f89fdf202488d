/**
 * Keeps the `user` attributes of an inode and of its entry in a local UFS alike. The inode remembers those
 * that Weir last saw or left there (`baseXattrs`), and each side passes on only its difference from them.
 * An attribute that the UFS cannot store therefore stays in Weir.
 */
import { crc32 } from "../../../lib/codec/crc32.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { isMirroredXattr, type XattrChange } from "../../../lib/mirrored-xattrs.ts";
import type { UfsEntry } from "../../../rpc/protocol/commands/leader-ufs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { putXattr } from "../access/xattrs.ts";
import { type Context, patchInode, patchInternal, Refusal } from "../context/context.ts";
import { uploadOpOf } from "../core/file-states.ts";
import type { Inode } from "../core/model.ts";
import { inodeOf } from "../core/queries.ts";
import { mirrorsHost } from "./host-mirror.ts";

/** Returns what turns the base attributes into `xattrs`. One without a value counts as unchanged. */
export function changesFromBase(
  { baseXattrs = [] }: Pick<Inode, "baseXattrs">,
  xattrs: readonly XattrChange[],
): XattrChange[] {
  const base = new Map(baseXattrs.map(({ name, checksum }) => [name, checksum]));
  const changed = xattrs.filter(({ name, value }) => value && crc32(value) !== base.get(name));
  for (const { name } of xattrs) base.delete(name);
  return [...changed, ...base.keys().map((name) => ({ name, value: undefined }))];
}

/** Returns the changes made outside Weir. While write-back is queued, a listing cannot tell them. */
export function outsideXattrs(reader: PointReader, inode: Inode, entry: UfsEntry): XattrChange[] {
  if ((entry.xattrs ?? inode.baseXattrs) === undefined || inode.mountPoint) return [];
  if ((inode.attributesOp ?? uploadOpOf(inode)) !== undefined) return [];
  if (!mirrorsHost(reader, inode.mountId)) return [];
  return changesFromBase(inode, entry.xattrs?.filter(({ name }) => isMirroredXattr(name)) ?? []);
}

export function adoptXattrs(context: Context, id: InodeId, entry: UfsEntry): void {
  const now = () => inodeOf(context.state, id)!;
  const changes = outsideXattrs(context.state, now(), entry);
  for (const { name, value } of changes) {
    try {
      patchInode(context, id, putXattr(context, now(), name, value));
    } catch (thrown) {
      // The inode is full. The attribute must not enter the base, or write-back would remove it.
      if (!(thrown instanceof Refusal)) throw thrown;
      continue;
    }
    advanceBaseXattrs(context, id, [{ name, value }]);
  }
}

/** Records changes that the UFS is known to have. */
export function advanceBaseXattrs(context: Context, id: InodeId, changes: readonly XattrChange[]) {
  const names = new Set(changes.map(({ name }) => name));
  const kept = inodeOf(context.state, id)!.baseXattrs?.filter(({ name }) => !names.has(name));
  const added = changes.flatMap(({ name, value }) =>
    value ? { name, checksum: crc32(value) } : [],
  );
  const all = [...(kept ?? []), ...added];
  patchInternal(context, id, { baseXattrs: all.length === 0 ? undefined : all });
}
