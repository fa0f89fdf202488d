/**
 * The records of the trash, and who may use them.
 *
 * Invariants
 * 1. Each item has one row in the expiry index.
 * 2. The items of one inode share a `trashedFile` row, which counts them. While it exists, the inode
 *    is retained or has a spare link (spare-links.ts).
 */
import { type Infer, struct, unsigned } from "../../../lib/codec/schema.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { isDeniedBySticky, permission } from "../../../rpc/inode-rules/access.ts";
import { inodeId } from "../../../rpc/protocol/ids.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";
import { trashItemFields, trashItemName, type TrashItemName } from "../../../rpc/protocol/trash.ts";
import type { PointReader } from "../../metastore/types.ts";
import { allocateId, type Context, patchInode } from "../context/context.ts";
import { trashedFileKey, trashExpiryKey, trashKey } from "../core/keys.ts";
import { type Inode, presence } from "../core/model.ts";
import { inodeOf, mountOf } from "../core/queries.ts";
import { mayReachOrigin } from "./origin.ts";
import { origin } from "../core/inode-trash.ts";

/** `trash/<path>/<id>`: one deleted name. */
export const trashRecord = struct({
  ...trashItemFields,
  origin,
  /** In cluster time, so that a wrong wall clock cannot empty the trash. */
  expiresAtMs: unsigned(),
  /** The retention time that the policy gave it. */
  seconds: unsigned(),
  /** Its `trashedFile` row, which knows the present inode. */
  file: unsigned(),
});
export type TrashRecord = Infer<typeof trashRecord>;

/**
 * `trashedFile/<id>`: the inode of some items, their number, and the latest of them. Undoing an
 * overwrite gives a file a new inode, and could not find all its items in bounded time.
 */
export const trashedFile = struct({ inode: inodeId, items: unsigned(), last: trashItemName });

function fileOf(reader: PointReader, file: number) {
  return reader.read(trashedFile, trashedFileKey(file));
}

export function trashRecordOf(reader: PointReader, item: TrashItemName): TrashRecord | undefined {
  return item.path.startsWith("/") ? reader.read(trashRecord, trashKey(item)) : undefined;
}

/** Returns the item of the inode's last deletion, if that is still in the trash. */
export function lastItemOf(reader: PointReader, node: Inode): TrashRecord | undefined {
  if (node.trash?.trashedFile === undefined) return undefined;
  return trashRecordOf(reader, fileOf(reader, node.trash?.trashedFile)!.last);
}

export function addItem(context: Context, item: Omit<TrashRecord, "file">): void {
  const { state } = context;
  const { inode, path, id } = item;
  const file = inodeOf(state, inode)!.trash?.trashedFile ?? allocateId(context, "TrashedFile");
  const items = (fileOf(state, file)?.items ?? 0) + 1;
  state.write(trashedFile, trashedFileKey(file), { inode, items, last: { path, id } });
  patchInode(context, inode, { trash: { trashedFile: file } });
  putItem(context, { ...item, file });
}

export function postponeItem(context: Context, record: TrashRecord, expiresAtMs: number): void {
  context.state.delete(trashExpiryKey(record.expiresAtMs, record));
  putItem(context, { ...record, expiresAtMs });
}

function putItem({ state }: Context, record: TrashRecord): void {
  state.write(trashRecord, trashKey(record), record);
  state.put(trashExpiryKey(record.expiresAtMs, record), presence);
}

export function deleteItem(context: Context, record: TrashRecord): void {
  const { state } = context;
  state.delete(trashKey(record));
  state.delete(trashExpiryKey(record.expiresAtMs, record));
  const [key, file] = [trashedFileKey(record.file), fileOf(state, record.file)!];
  if (file.items > 1) state.write(trashedFile, key, { ...file, items: file.items - 1 });
  else {
    state.delete(key);
    if (inodeOf(state, file.inode))
      patchInode(context, file.inode, { trash: { trashedFile: undefined } });
  }
}

/** Makes the items that `old` had stand for another inode. */
export function passOnItems(context: Context, old: Inode, inode: InodeId): void {
  const { state } = context;
  const file = old.trash?.trashedFile;
  if (file === undefined) return;
  state.write(trashedFile, trashedFileKey(file), { ...fileOf(state, file)!, inode });
  patchInode(context, inode, { trash: { trashedFile: file } });
  if (inodeOf(state, old.id)!.trash?.trashedFile === file)
    patchInode(context, old.id, { trash: { trashedFile: undefined } });
}

/** Returns an item's inode. It is gone if it was deleted in the UFS, or that was unmounted. */
export function inodeOfItem(reader: PointReader, record: TrashRecord): Inode | undefined {
  const file = fileOf(reader, record.file);
  const node = file && inodeOf(reader, file.inode);
  if (node === undefined || node.nlink === 0) return undefined;
  return mountOf(reader, node.mountId) && node;
}

/** Returns whether the item stands for the inode's last name, and not for another hard link. */
export function refersTo({ id }: TrashRecord, { trash }: Inode): boolean {
  return trash?.retained?.isTrash === true && trash.retained.position === id;
}

/** Returns whether the caller may see and restore an item: whether they could have moved it. */
export function mayUse(reader: PointReader, caller: Actor, item: TrashRecord, node: Inode) {
  if (caller === "superuser") return true;
  if (caller.uid === item.uid) return mayReachOrigin(reader, caller, item.origin);
  const all = permission.read | permission.write | permission.execute;
  return (
    !isDeniedBySticky(caller, item.origin.rights, node) &&
    mayReachOrigin(reader, caller, item.origin, all)
  );
}
