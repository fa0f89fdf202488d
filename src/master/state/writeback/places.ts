/**
 * Hands the place of an upload that stored nothing to the operations that store the file instead.
 *
 * A checkpoint is saved every 2 s behind a backlog of 20 s. Each upload is superseded before its turn,
 * and the newest one is always at the end of the queue. It therefore inherits the place of the first.
 *
 * A place (`formerId`) only decides which operation gets the next slot, and which commit markers wait
 * for it. Operations on overlapping paths still run in id order, so a newer version never passes a
 * rename or a change of rights. It takes them along instead (master/writeback/mount-queue.ts).
 *
 * Letting the old upload take the new bytes would work neither for a new inode nor across a chmod.
 */
import { crc32 } from "../../../lib/codec/crc32.ts";
import type { MountId, WritebackOpId } from "../../../lib/ids.ts";
import { type Context, patchMount } from "../context/context.ts";
import { uploadOpOf } from "../core/file-states.ts";
import { arrivalKey, leftPlacesKey, writebackOpKey } from "../core/keys.ts";
import { leftPlaces, type Link, storedId } from "../core/model.ts";
import { type WritebackOp, writebackOp } from "../core/records/writeback.ts";
import { edgeOf, inodeOf, mountOf, nextId, primaryLinkOf } from "../core/queries.ts";
import { persistOpOf } from "../core/op-queries.ts";
import { linkAtUfsPath, ufsPathOfLink } from "../mounts/ufs-paths.ts";
import { targetNameOf, targetPathOf } from "./base-versions.ts";

/** An operation is at most this many ids behind its place, unless `Mount.aheadOp` covers it. */
export const nearIds = 256;

/** A place so few ids ahead gains nothing. Most merged renames have one. */
export const minGainIds = 16;
/** Left places are in a hash table of fixed size, so that those which no file takes cannot pile up. */
const leftPlaceRows = 256;
const leftPlacesPerRow = 16;

/** Returns an operation's place. A rewritten commit marker keeps none: it must follow newer data too. */
export function placeOf(op: WritebackOp): WritebackOpId {
  return (op.markerDepth === undefined ? op.formerId : op.markerPlace) ?? op.id;
}

/** Call after an upload is retried. If it is a commit marker, it must not wait for later uploads now. */
export function keepCommitMarkerPlace({ state }: Context, op: WritebackOp): void {
  const { action } = op;
  if (op.markerDepth === undefined || action.kind !== "persist") return;
  const file = inodeOf(state, action.inode);
  const heir = file?.version === action.version ? persistOpOf(state, file) : undefined;
  if (heir?.markerDepth === undefined) return;
  const [from, to] = [targetNameOf(op), targetNameOf(heir)];
  if (from.parent !== to.parent || from.name !== to.name) return;
  state.write(writebackOp, writebackOpKey(op.mountId, heir.id), {
    ...heir,
    markerPlace: placeOf(op),
  });
}

/** Makes every leader load the queue up to an operation that may run far ahead of its id. */
export function noteAhead(context: Context, op: WritebackOp): void {
  if (op.id - placeOf(op) <= nearIds) return;
  if (op.id > (mountOf(context.state, op.mountId)!.aheadOp ?? 0))
    patchMount(context, op.mountId, { aheadOp: op.id });
}

/**
 * Call when an upload leaves the queue because its file loses the name `link`. A program may be saving
 * the file by `rm f` and a new `f`, whose upload does not exist yet. The place is kept under the path,
 * because the directory may be a new one too.
 */
export function leavePlace(
  context: Context,
  { mountId, failed }: Pick<WritebackOp, "mountId" | "failed">,
  link: Link,
  place: WritebackOpId,
): void {
  // A failed upload may hold a commit marker, however recent it is.
  if (failed === undefined && nextId(context.state, "WritebackOp") - place <= minGainIds) return;
  const { state } = context;
  const path = ufsPathOfLink(state, link);
  if (path === undefined) return;
  const key = rowOf(mountId, path);
  const kept = [...(state.read(leftPlaces, key) ?? []), { path, place }];
  state.write(leftPlaces, key, kept.slice(-leftPlacesPerRow));
  if (mountOf(state, mountId)!.hasLeftPlaces !== true)
    patchMount(context, mountId, { hasLeftPlaces: true });
}

function rowOf(mountId: MountId, path: string): string {
  return leftPlacesKey(mountId, crc32(Buffer.from(path)) % leftPlaceRows);
}

export function dropLeftPlaces(context: Context, mountId: MountId): void {
  const { state } = context;
  if (mountOf(state, mountId)!.hasLeftPlaces !== true) return;
  for (let row = 0; row < leftPlaceRows; row++) {
    const key = leftPlacesKey(mountId, row);
    if (state.get(key) !== undefined) state.delete(key);
  }
  patchMount(context, mountId, { hasLeftPlaces: undefined });
}

/** Returns `formerId` for a new upload or rename to `path`, which uses up the place left there. */
export function takePlace(
  context: Context,
  { mountId, formerId }: Pick<WritebackOp, "mountId" | "formerId">,
  path: string,
): WritebackOpId | undefined {
  const { state } = context;
  const { hasLeftPlaces, pendingOps } = mountOf(state, mountId)!;
  if (hasLeftPlaces !== true) return formerId;
  const key = rowOf(mountId, path);
  const row = state.read(leftPlaces, key) ?? [];
  const left = row.find((each) => each.path === path);
  if (pendingOps === 0) dropLeftPlaces(context, mountId);
  else if (left !== undefined) state.write(leftPlaces, key, row.toSpliced(row.indexOf(left), 1));
  return left !== undefined && left.place < (formerId ?? Infinity) ? left.place : formerId;
}

/** Call when a file's upload or rename has left the queue without bringing its content to its name. */
export function passOnPlace(context: Context, op: WritebackOp): void {
  const { state } = context;
  const { action, formerId = op.id } = op;
  if (action.kind !== "persist" && action.kind !== "rename") return;
  // A save by rename or by an HTTP upload is a new inode under the same name.
  const own = inodeOf(state, action.inode);
  const isKept = own !== undefined && own.nlink > 0 && own.trash?.retained === undefined;
  const isPrimary = action.kind === "rename" || action.primary;
  const link = isKept && isPrimary ? primaryLinkOf(state, own.id) : nameLeftBy(context, op);
  const edge = link && edgeOf(state, link.parent, link.name);
  if (link === undefined || edge?.kind !== "file") return;
  const file = inodeOf(state, edge.child)!;
  const upload = uploadOpOf(file);
  // The next version is still being written.
  if (upload === undefined && file.lease !== undefined) leavePlace(context, op, link, formerId);
  for (const id of [upload, arrivalAt(context, link)]) advance(context, op, id, formerId);
}

/** Returns the entry that `op` was to write. After `rm -r ck; mkdir ck`, it is in another directory. */
function nameLeftBy({ state }: Context, op: WritebackOp): Link | undefined {
  const link = targetNameOf(op);
  if (inodeOf(state, link.parent)?.nlink) return link;
  return linkAtUfsPath(state, op.mountId, targetPathOf(op));
}

/**
 * Call when the rename of a directory has ended. A program saves by `rm -r ck; mv t ck`. If it has done
 * so again meanwhile, the next rename takes along the uploads in `t`, and all saves in between.
 *
 * It gets the id and not the place, because this rename may well have brought data. A place that never
 * advanced would hold later commit markers for as long as the program runs.
 */
export function passOnDirectoryPlace(context: Context, op: WritebackOp): void {
  const link = targetNameOf(op);
  const own = op.action.inode && inodeOf(context.state, op.action.inode);
  if (own !== undefined && own.nlink > 0) return;
  if (edgeOf(context.state, link.parent, link.name)?.kind !== "directory") return;
  advance(context, op, arrivalAt(context, link), op.id);
}

function arrivalAt({ state }: Context, { parent, name }: Link): WritebackOpId | undefined {
  return state.read(storedId, arrivalKey(parent, name)) as WritebackOpId | undefined;
}

/** Gives the operation `id` a place that `op` has left, unless it has an earlier one. */
function advance(
  context: Context,
  op: WritebackOp,
  id: WritebackOpId | undefined,
  formerId: WritebackOpId,
): void {
  const { state } = context;
  const { mountId } = op;
  const heir = id && state.read(writebackOp, writebackOpKey(mountId, id));
  if (heir === undefined || (heir.formerId ?? heir.id) <= formerId) return;
  const advanced = { ...heir, formerId };
  state.write(writebackOp, writebackOpKey(mountId, heir.id), advanced);
  noteAhead(context, advanced);
  const isRepeated = op.formerId !== undefined;
  context.notes.events.push({ kind: "placeInherited", mount: mountId, op: heir.id, isRepeated });
}
