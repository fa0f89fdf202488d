/**
 * A move that a store refuses for what it is, once somebody has decided that it will not be. Its object must not stay where
 * others are to be put, and what was queued later looks for it where it did not come to. So in the turn of that move the
 * object goes to a name of ours in the root of its mount, which nothing else touches. All that was queued later for the object
 * is about that name now, up to the next move of it, which brings it on. If there is none, one behind all others brings it to
 * where the namespace has it; the store may refuse that again, and then it holds up nothing but itself.
 *
 * Invariants
 * 1. Each object is met by exactly what was queued for it: none is overwritten or removed in the place of another.
 * 2. One command looks at a bounded number of operations. As long as there are more, the move stands as it was, and holds up
 *    all that has been changed.
 */
import type { InodeId, UfsOpId } from "../../lib/ids.ts";
import { exchangePath } from "../../lib/store-names.ts";
import { type Context, patchInode, patchUnseen, refuse } from "./context.ts";
import { ufsOpKey } from "./keys.ts";
import { type UfsOp, type UfsOpAction, ufsOp } from "./model.ts";
import { leaveName } from "./pending-names.ts";
import { inodeOf, nextId } from "./queries.ts";
import { queue, takeOut } from "./ufsops.ts";

type Rename = Extract<UfsOpAction, { kind: "rename" }>;

/** Ids of operations that one command looks at. */
export const detourStep = 1000;

/** Where the object of a move waits that was given up. */
export function detourPath(op: UfsOpId): string {
  return exchangePath("", op);
}

/** Answers whether more is to do, and in the end whether the file is to be written anew: what was to write it is gone. */
export function makeDetour(
  context: Context,
  op: UfsOp,
  action: Rename,
): { readonly isDone: boolean; readonly isWritten: boolean } {
  const place = detourPath(op.id);
  if (action.to === place) {
    refuse("NotSupported", "the store moves the object nowhere, wanted another try");
  }
  const next = nextId(context.state, "UfsOp");
  const begun = op.detour ?? { at: action.to, upTo: op.id, isWritten: false };
  const end = Math.min(next, begun.upTo + 1 + detourStep);
  const found = redirect(context, op, { ...begun, from: begun.upTo + 1, end });
  const { at, fate, isWritten } = found;
  // What was taken out may have been its neighbour under a name.
  const now = context.state.read(ufsOp, ufsOpKey(op.mountId, op.id))!;
  if (fate === undefined && end < next) {
    put(context, { ...now, detour: { at, upTo: (end - 1) as UfsOpId, isWritten } });
    return { isDone: false, isWritten };
  }
  leaveName(context, now, "arrival");
  const { from, inode, of } = action;
  put(context, {
    ...now,
    action: { kind: "rename", from, to: place, inode, of },
    ...{ failed: undefined, detour: undefined, arrival: undefined, arrivalChain: undefined },
  });
  if (fate === "gone") removeFrom(context, op, action);
  else if (fate === undefined) bringBack(context, op, { ...action, from: place, to: at });
  return { isDone: true, isWritten };
}

function put(context: Context, op: UfsOp): void {
  context.state.write(ufsOp, ufsOpKey(op.mountId, op.id), op);
  context.notes.events.push({ kind: "ufsOpChanged", mount: op.mountId, op: op.id });
}

/** What became of the object: a later operation takes care of it, or it is to be removed. */
type Fate = "takenOn" | "gone" | undefined;

interface Found {
  /** Where the object should be by now. */
  readonly at: string;
  readonly fate: Fate;
  /** A write of the file was taken out: nothing is written to a name of ours. */
  readonly isWritten: boolean;
}

/** Has operations with ids [from, end) meet the object at its new place. */
function redirect(
  context: Context,
  { id, mountId }: UfsOp,
  of: Omit<Found, "fate"> & { readonly from: number; readonly end: number },
): Found {
  const place = detourPath(id);
  let { at, isWritten } = of;
  for (let each = of.from; each < of.end; each++) {
    const later = context.state.read(ufsOp, ufsOpKey(mountId, each as UfsOpId));
    if (later === undefined) continue;
    const { action } = later;
    const instead = (path: string) => (isWithin(path, at) ? place + path.slice(at.length) : path);
    if (action.kind === "persist" && action.path === at) {
      isWritten = true;
      takeOut(context, later);
      forgetPersist(context, later, action.inode);
    } else if (action.kind !== "rename") {
      const reads = action.kind === "persist" ? action.reads : undefined;
      if (instead(action.path) !== action.path) {
        put(context, { ...later, action: { ...action, path: instead(action.path) } });
      } else if (action.kind === "persist" && reads !== undefined && instead(reads) !== reads) {
        put(context, { ...later, action: { ...action, reads: instead(reads) } });
      }
      if (action.kind !== "delete" || !isWithin(at, action.path)) continue;
      return { at, fate: action.path === at ? "takenOn" : "gone", isWritten };
    } else if (action.to === at) {
      // Another object takes its place.
      return { at, fate: "gone", isWritten };
    } else if (action.from !== at && isWithin(at, action.from)) {
      at = action.to + at.slice(action.from.length);
    } else if (instead(action.from) !== action.from || instead(action.to) !== action.to) {
      const [from, to] = [instead(action.from), instead(action.to)];
      put(context, { ...later, action: { ...action, from, to } });
      if (from === place) return { at, fate: "takenOn", isWritten };
    }
  }
  return { at, fate: undefined, isWritten };
}

/** Nothing is queued any more that persists the inode. */
function forgetPersist(context: Context, { id }: UfsOp, inode: InodeId): void {
  const of = inodeOf(context.state, inode);
  if (of?.persistOp !== id) return;
  const persistence = of.persistence === "pending" ? "none" : of.persistence;
  patchInode(context, inode, { persistence, persistOp: undefined });
}

/** Whether a path is the other one or lies below it. */
function isWithin(path: string, other: string): boolean {
  return path === other || path.startsWith(`${other}/`);
}

/** The object is to go, since nothing in the namespace is left of it. */
function removeFrom(context: Context, { id, mountId }: UfsOp, { inode, of }: Rename): void {
  const isFile = of === "file";
  const isReadStill = isFile && inodeOf(context.state, inode)?.nlink === 0;
  const removal = queue(context, {
    mountId,
    action: {
      kind: "delete",
      path: detourPath(id),
      of: isFile ? "file" : "tree",
      inode: isReadStill ? inode : undefined,
    },
    directories: [],
  });
  if (isReadStill) patchUnseen(context, inode, { removeOp: removal });
}

/** To where the namespace has it, behind all that waits. */
function bringBack(context: Context, { mountId, arrival, moves }: UfsOp, action: Rename): void {
  const { from, to, inode, of } = action;
  queue(context, {
    mountId,
    action: { kind: "rename", from, to, inode, of },
    directories: arrival === undefined ? [] : [arrival.directory],
    ...(arrival === undefined
      ? {}
      : { arrival: { parent: arrival.directory, name: arrival.name } }),
    moves,
  });
}
