/**
 * Further names of files and symbolic links that a store refused for good. Where that has the file under its first name alone,
 * this object is all that there is of it as soon as no worker has the bytes, whatever becomes of the first name.
 *
 * Invariants
 * 1. `unwrittenNames` of a mount counts the operations that were to write such a name and were given up. While there are any,
 *    no tree of the mount is removed as a whole: an object that is removed by its name goes to the next one.
 * 2. Of a tree that was removed before, the object itself is to move to the name that is left, and holds up the removal.
 * 3. Such an operation ends only when its name goes or is another one, or when the store has it.
 */
import type { UfsOpId } from "../../lib/ids.ts";
import type { PointReader } from "../store/types.ts";
import { type Context, patchMount, refuse } from "./context.ts";
import { arrivalKey, ufsOpKey } from "./keys.ts";
import { type Inode, type Link, storedId, type UfsOp, ufsOp } from "./model.ts";
import { edgeOf, inodeOf, linksOf, mountOf, ufsPathOf, ufsPathOfLink } from "./queries.ts";

/** Whether it is to write a file or symbolic link under a further name: all that brings such a name is an arrival. */
export function isOfFurtherName({ action, arrival }: UfsOp): boolean {
  return (action.kind === "persist" || action.kind === "symlink") && arrival !== undefined;
}

/** The write of a further name is given up, or no longer. */
export function countUnwritten(context: Context, op: UfsOp, delta: 1 | -1): void {
  if (!isOfFurtherName(op)) return;
  const unwritten = (mountOf(context.state, op.mountId)!.unwrittenNames ?? 0) + delta;
  patchMount(context, op.mountId, { unwrittenNames: unwritten > 0 ? unwritten : undefined });
}

/** The operation that was to write an inode under a further name, if it was given up and is the last one about that name. */
export function unwrittenName(context: Context, of: Inode, link: Link): UfsOp | undefined {
  if (mountOf(context.state, of.mountId)?.unwrittenNames === undefined) return undefined;
  const op = latestArrival(context, of, link);
  if (op?.failed === undefined || !isOfFurtherName(op)) return undefined;
  return op.action.inode === of.id ? op : undefined;
}

function latestArrival({ state }: Context, of: Inode, { parent, name }: Link): UfsOp | undefined {
  const id = state.read(storedId, arrivalKey(parent, name));
  return id === undefined ? undefined : state.read(ufsOp, ufsOpKey(of.mountId, id as UfsOpId));
}

/**
 * The write of a further name as the move of the object that it was to be read from, if that goes with its tree and the file is
 * to be known by this name from then on.
 */
export function asMove(context: Context, op: UfsOp): UfsOp | undefined {
  const { action } = op;
  if (action.kind !== "persist" || action.reads === undefined || op.failed !== undefined) return;
  const of = inodeOf(context.state, action.inode);
  if (of?.source === undefined) return;
  if (op.isOfHeir !== true && !isOfNextName(context, op, of)) return;
  const { path: to, reads: from, inode } = action;
  return { ...op, action: { kind: "rename", from, to, inode, of: "file", replaces: undefined } };
}

function isOfNextName(context: Context, op: UfsOp, of: Inode): boolean {
  const isShown = (link: Link) => ufsPathOfLink(context.state, link) !== undefined;
  const next = linksOf(context.state, of.id).find(isShown);
  const latest = next && latestArrival(context, of, next);
  // It may have another name by now: then the store is to move there what it was to have here.
  const isMoved = latest?.action.kind === "rename" && isFirstGone(context.state, of);
  return latest?.id === op.id || isMoved;
}

/** A name becomes the first. Its write is told so now: by the time that the store refuses it, the name may have gone in its turn. */
export function markHeir(context: Context, of: Inode, link: Link): void {
  const op = latestArrival(context, of, link);
  if (op?.action.kind !== "persist") return;
  context.state.write(ufsOp, ufsOpKey(op.mountId, op.id), { ...op, isOfHeir: true });
}

/**
 * Whether the name that a file was known by went with its tree, and the store was not heard yet of what is under the next one.
 */
export function isFirstGone(reader: PointReader, of: Inode): boolean {
  return ufsPathOf(reader, of) === undefined || isAskedAnew(reader, of);
}

/** Whether the store has yet to tell what the object under a new first name is recognised by. */
export function isAskedAnew(reader: PointReader, of: Inode): boolean {
  if (of.attributesOp === undefined) return false;
  const asking = reader.read(ufsOp, ufsOpKey(of.mountId, of.attributesOp));
  return asking?.action.kind === "setAttributes" && asking.action.isAnother === true;
}

/** Refuses to forget that a name is not in the store, as long as that has the file elsewhere and the name is the file's. */
export function needOtherName(context: Context, { id, action, arrival }: UfsOp): void {
  if (action.kind !== "persist" || arrival === undefined) return;
  const { directory: parent, name } = arrival;
  const of = inodeOf(context.state, action.inode);
  if (of === undefined || of.nlink === 0 || of.persistedVersion !== of.version) return;
  if (edgeOf(context.state, parent, name)?.child !== of.id) return;
  if (unwrittenName(context, of, { parent, name })?.id !== id) return;
  const detail = `the store has the file under another name only, wanted "${name}" moved or removed`;
  refuse("InvalidArgument", detail);
}
