/**
 * A file is known by the object under its first name. Where that name goes with its tree, the next one takes its place: when the
 * reaper comes to it, or before, as soon as anything is to be queued that depends on which is the first.
 *
 * Invariant: the store is asked for the object under the new first name behind all persists that read the former
 * one, and before all that read this one. So each finds, in its turn, the object that the file is known by.
 */
import type { InodeId, UfsOpId } from "../../lib/ids.ts";
import type { PointReader } from "../store/types.ts";
import { type Context, patchInode } from "./context.ts";
import { ufsOpKey } from "./keys.ts";
import { putFirst } from "./links.ts";
import { type Inode, type Link, ufsOp } from "./model.ts";
import { inodeOf, isReachable, linksOf } from "./queries.ts";
import { persistUnderNewFirstName, queueAttributes } from "./ufsops.ts";
import { markHeir } from "./unwritten-names.ts";

/** The name that is to take the place of a first one in a removed tree; undefined where none is to, or none is left. */
export function nextNameOf(reader: PointReader, of: Inode): Link | undefined {
  if (of.kind === "directory" || of.nlink < 2) return undefined;
  const names = linksOf(reader, of.id);
  const next = names.find(({ parent }) => isReachable(reader, parent));
  return next === names[0] ? undefined : next;
}

/** The inode with its next name as the first, if that is due. `persists` false: the caller has its present version written. */
export function promoteNextName(context: Context, of: Inode, { persists = true } = {}): Inode {
  const next = nextNameOf(context.state, of);
  if (next === undefined) return of;
  const { id, source, mode, uid, gid, mtime } = of;
  putFirst(context, id, next);
  markHeir(context, of, next);
  forgetFirstObject(context, id);
  if (source !== undefined)
    queueAttributes(context, of, { mode, uid, gid, mtime, isAnother: true });
  if (persists) persistUnderNewFirstName(context, id);
  return inodeOf(context.state, id)!;
}

/** Before a command is held to quotas: that its file comes to count in the directory of the next name is not its doing. */
export function promoteUncharged(context: Context, id: InodeId): void {
  const of = inodeOf(context.state, id);
  if (of !== undefined) promoteNextName(context, of);
}

/**
 * The object under the first name of a file goes with its tree, and the file is known by the one under its next name from here
 * on. What is still queued for the former does not make the file persisted.
 */
export function forgetFirstObject(context: Context, id: InodeId): void {
  const { mountId, persistOp, persistence } = inodeOf(context.state, id)!;
  const read = (op: UfsOpId | undefined) =>
    op === undefined ? undefined : context.state.read(ufsOp, ufsOpKey(mountId, op));
  const persist = read(persistOp);
  if (persist?.action.kind !== "persist" || persist.failed !== undefined) return;
  const action = { ...persist.action, primary: false };
  context.state.write(ufsOp, ufsOpKey(mountId, persist.id), { ...persist, action });
  patchInode(context, id, {
    persistence: persistence === "pending" ? "none" : persistence,
    persistOp: undefined,
  });
}
