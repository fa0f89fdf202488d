/**
 * How side effects on stores end: done, moot, given up for now, and then retried or discarded.
 *
 * Invariants
 * 1. What is given up stays in the state, and with it its tomb: nothing that was deleted comes back because a store refused
 *    to delete it.
 * 2. A file whose persist was given up is `none`: its bytes stay with their keepers.
 * 3. Only the end of the latest persist of an inode says what its `persistence` is.
 * 4. The version that a file is known to have in the store never goes back.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import { refusedNameCodes } from "../../../rpc/protocol/conflicts.ts";
import { advanceBase, baseOf, releaseName, sourceNameOf, targetNameOf } from "./base-versions.ts";
import { afterSkipped } from "./conflicts.ts";
import { markPersisted, moveSource } from "../content/content.ts";
import { type Context, patchInode, patchUnseen, refuse } from "../core/context.ts";
import { isOfLocalFile, mayBeSameObject } from "../mounts/fingerprints.ts";
import { ufsOpKey } from "../core/keys.ts";
import { type Inode, type Link, type UfsOp, ufsOp } from "../core/model.ts";
import { keepRenameTargets, noteOldFingerprint, restoreFromUfs } from "./old-objects.ts";
import { inodeOf, linksOf, mountOf, ufsOpOf, ufsPathOf, ufsPathOfLink } from "../core/queries.ts";
import { fileArrived } from "../tree-ops/progress.ts";
import {
  attributesEnded,
  leftBy,
  persistByWriteType,
  persistFile,
  queueAttributes,
  queueForgetAside,
  queueMake,
  takeOut,
  writeFurtherName,
} from "./queue.ts";
import { isOfFurtherName, needOtherName } from "./hard-links.ts";

type Of<K extends Command["kind"]> = Extract<Command, { kind: K }>;

function needOp(context: Context, { op: id }: { readonly op: UfsOp["id"] }): UfsOp {
  return ufsOpOf(context.state, id) ?? refuse("NotFound", `no operation ${id} is queued`);
}

/** A queued operation was executed, is forgotten (`error`), or was moot (a persist without a fingerprint). */
export function ufsDone(context: Context, done: Of<"ufsDone">): CommandResult {
  const op = needOp(context, done);
  finish(context, op, done);
  storeChanged(context, [op]);
  return { ok: true };
}

function finish(context: Context, op: UfsOp, done: Omit<Of<"ufsDone">, "kind" | "op">): void {
  const { object, target } = baseOf(context.state, sourceNameOf(op));
  if (done.error === undefined) advanceBase(context, op, done);
  takeOut(context, op);
  // A failed overwrite may have given the name up meanwhile.
  if (op.action.kind === "persist" || op.action.kind === "rename")
    releaseName(context, targetNameOf(op));
  settle(context, op, { ...done, actedOn: done.stored && object?.fingerprint });
  // A name that never reached the UFS has nothing to move or delete: that is no conflict.
  if (done.skipped === true && (object ?? target) !== undefined) afterSkipped(context, op);
}

export function filesRemoved(context: Context, { files }: Of<"filesRemoved">): CommandResult {
  const ended: UfsOp[] = [];
  for (const { op: id, aside, skipped } of files) {
    const op = ufsOpOf(context.state, id);
    if (op?.action.kind !== "delete" || op.action.of !== "file") continue;
    ended.push(op);
    finish(context, op, { fingerprint: undefined, error: undefined, aside, skipped });
  }
  if (ended.length === 0) refuse("NotFound", "no removal of these files is queued");
  storeChanged(context, ended);
  return { ok: true };
}

/** A listing from before these ended does not tell what the store has in their directories. */
function storeChanged(context: Context, ended: readonly UfsOp[]): void {
  const names = ended.flatMap((op) => [sourceNameOf(op), targetNameOf(op)]);
  context.notes.events.push({ kind: "ufsChanged", names });
  const left = new Set(ended.map(leftBy));
  for (const directory of new Set(ended.flatMap(({ directories }) => directories))) {
    const of = inodeOf(context.state, directory);
    if (of === undefined) continue;
    const hasLostNames = left.has(directory) ? true : of.hasLostNames;
    patchUnseen(context, directory, { removedIndex: context.index, hasLostNames });
  }
}

/** The store refuses an operation for what it is. It stays, and is told of; what depends on it goes on as it may. */
export function ufsFailed(context: Context, failed: Of<"ufsFailed">): CommandResult {
  const op = needOp(context, failed);
  const { error, attempts, code } = failed;
  putFailed(context, op, { error, attempts, sinceMs: context.clusterTimeMs, code });
  attributesEnded(context, op);
  const inode = persistedBy(context, op);
  if (inode !== undefined) patchInode(context, inode, { persistence: "none" });
  return { ok: true };
}

function putFailed(context: Context, op: UfsOp, failed: UfsOp["failed"]): void {
  context.state.write(ufsOp, ufsOpKey(op.mountId, op.id), { ...op, failed });
  context.notes.events.push({ kind: "ufsOpChanged", mount: op.mountId, op: op.id });
}

/** The inode that waits for this operation to be persisted. */
function persistedBy(context: Context, { id, action }: UfsOp): InodeId | undefined {
  if (action.kind === "delete") return undefined;
  return inodeOf(context.state, action.inode)?.persistOp === id ? action.inode : undefined;
}

function needFailed(context: Context, command: Of<"retryEffect"> | Of<"discardEffect">): UfsOp {
  if (context.caller !== undefined) {
    refuse("NotPermitted", "only the superuser decides on changes of stores");
  }
  const op = needOp(context, command);
  if (op.failed === undefined) refuse("InvalidArgument", `operation ${op.id} was not given up`);
  return op;
}

/** What makes something in the store is queued anew, as things are now; what removes or moves is tried as it was. */
export function retryEffect(context: Context, command: Of<"retryEffect">): CommandResult {
  const op = needFailed(context, command);
  const { action } = op;
  if (action.kind === "delete" || action.kind === "rename") {
    putFailed(context, op, undefined);
    return { ok: true };
  }
  const isLatest = persistedBy(context, op) !== undefined;
  const isAt = (path: string) => (link: Link) => ufsPathOfLink(context.state, link) === path;
  takeOut(context, op);
  settle(context, op, { fingerprint: undefined, error: op.failed?.error });
  const of = inodeOf(context.state, action.inode);
  if (of === undefined) return { ok: true };
  switch (action.kind) {
    case "persist":
      if (action.primary) {
        if (isLatest) persistFile(context, of);
        break;
      }
      writeAgain(context, of, isAt(action.path));
      break;
    case "mkdir":
    case "symlink":
      if (isLatest) queueMake(context, of);
      else if (isOfFurtherName(op)) writeAgain(context, of, isAt(action.path));
      break;
    case "migrate":
      // It is never given up for good: the run of its policy counts it as failed.
      break;
    case "setAttributes": {
      // Later changes of the same may have reached the store already.
      const now = <K extends "mode" | "uid" | "gid" | "mtime">(field: K) =>
        action[field] === undefined ? undefined : of[field];
      const attributes = { mode: now("mode"), uid: now("uid"), gid: now("gid") };
      queueAttributes(context, of, { ...attributes, mtime: now("mtime") });
      break;
    }
  }
  return { ok: true };
}

/**
 * Has a name of a file written that fits, and that was a further one; where none does, it has another name by now, and all
 * further ones are.
 */
function writeAgain(context: Context, of: Inode, fits: (link: Link) => boolean): void {
  const links = linksOf(context.state, of.id);
  const fitting = links.filter(fits);
  // The name may have become the first. A file gets its object there as that happens; a symbolic link does not.
  const all = of.kind === "symlink" ? links : links.slice(1);
  for (const link of fitting.length > 0 ? fitting : all) writeFurtherName(context, of, link);
}

/**
 * Forgets a failed operation; the UFS keeps what it has. A rename cannot be forgotten, because the
 * namespace and later operations rely on it. Only its target name is given up: it runs again, and a
 * name that is still refused is replaced as in a conflict.
 */
export function discardEffect(context: Context, command: Of<"discardEffect">): CommandResult {
  const op = needFailed(context, command);
  const { action, failed } = op;
  needOtherName(context, op);
  if (action.kind !== "rename") forgetOp(context, op);
  else if (refusedNameCodes.some((code) => code === failed?.code)) {
    putFailed(context, { ...op, action: { ...action, maySubstitute: true } }, undefined);
  } else {
    refuse(
      "InvalidArgument",
      "the rename did not fail because of its name: fix the cause, then run weir fs effects-retry",
    );
  }
  return { ok: true };
}

/** Ends an operation that the store will not see. */
export function forgetOp(context: Context, op: UfsOp): void {
  takeOut(context, op);
  settle(context, op, { fingerprint: undefined, error: op.failed?.error ?? "it was given up" });
}

interface End {
  /** The fingerprint of the base version that the worker verified. */
  readonly actedOn?: string | undefined;
  readonly fingerprint: string | undefined;
  readonly error: string | undefined;
  readonly aside?: boolean | undefined;
  readonly written?: { readonly version: number; readonly size: number } | undefined;
}

/** What the end of an operation means for its inode. */
function settle(context: Context, op: UfsOp, done: End): void {
  const { action } = op;
  if (action.kind === "migrate") {
    fileMigrated(context, action, done);
    return;
  }
  if (action.kind === "delete") {
    if (action.inode !== undefined) objectRemoved(context, op, action.inode, done);
    return;
  }
  if (action.kind === "rename" && action.replaces !== undefined) {
    objectRemoved(context, op, action.replaces, done);
  }
  const of = inodeOf(context.state, action.inode);
  if (of === undefined) return;
  const { fingerprint } = done;
  const isWritten = done.error === undefined && fingerprint !== undefined;
  switch (action.kind) {
    case "persist": {
      const { written = action } = done;
      if (!isWritten) keepRenameTargets(context, op, of);
      if (!isWritten || !action.primary) break;
      if (isKept(context, of)) markPersisted(context, of, written, fingerprint);
      else moveSource(context, of, written.size, fingerprint);
      break;
    }
    case "mkdir":
    case "symlink":
      if (done.error === undefined && of.nlink > 0) {
        patchInode(context, of.id, { persistence: "persisted" });
      }
      break;
    case "rename":
    case "setAttributes":
      if (isWritten && isStillIts(context, op, of.oldObject?.fingerprint, done)) {
        noteOldFingerprint(context, of, fingerprint);
      }
      // Who asks for the former content would not recognise it.
      if (of.former !== undefined) patchInode(context, of.id, { former: undefined });
      // The object is the same, but what tells it from others may have changed with its name or times.
      if (!isStillIts(context, op, of.source?.fingerprint, done)) return;
      if (isWritten && of.source !== undefined) {
        patchUnseen(context, of.id, { source: { ...of.source, fingerprint } });
      }
      return;
  }
  const now = inodeOf(context.state, of.id)!;
  if (now.persistOp !== op.id || now.nlink === 0) return;
  const persistence = now.persistence === "pending" ? "none" : now.persistence;
  patchInode(context, of.id, { persistence, persistOp: undefined });
  if (now.pendingRestore === undefined) return;
  restoreFromUfs(context, of.id, now.pendingRestore);
  // A forced unmount forgets operations, and must not get new ones.
  if (done.error === undefined) persistByWriteType(context, of.id);
}

/** Whether the object under the file's first name stays in the store: not where that was removed. */
function isKept(context: Context, of: Inode): boolean {
  return ufsPathOf(context.state, of) !== undefined;
}

/**
 * Whether what a move or a change of attributes met is the object that was known before, and no other one that somebody put
 * there: then the change of status alone, the last part of a local file's fingerprint, is its own doing, or the mtime too.
 */
function isStillIts(
  context: Context,
  { action, mountId }: UfsOp,
  before: string | undefined,
  { fingerprint: after, actedOn }: End,
): boolean {
  if (before === undefined || after === undefined) return false;
  // A union tells of a file that it moved only if it is that one: it may lie in another layer now.
  if (action.kind === "rename" && mountOf(context.state, mountId)?.layers !== undefined)
    return true;
  const hasNewTime = action.kind === "setAttributes" && action.mtime !== undefined;
  // A local file with hard links in the UFS gets a new mtime by being copied.
  if (
    hasNewTime &&
    isOfLocalFile(actedOn) &&
    mayBeSameObject(before, actedOn, { hasNewTime: false })
  )
    return true;
  return mayBeSameObject(before, after, { hasNewTime });
}

/** The object is in another layer, where it is told from others by another fingerprint; or stays where it was. */
function fileMigrated(
  context: Context,
  action: Extract<UfsOp["action"], { kind: "migrate" }>,
  { fingerprint, error }: End,
): void {
  const of = inodeOf(context.state, action.inode);
  const isItsObject = of?.source !== undefined && of.persistedVersion === action.version;
  if (isItsObject && fingerprint !== undefined) {
    patchUnseen(context, of.id, { source: { ...of.source, fingerprint } });
  }
  const end = error !== undefined ? "failed" : fingerprint === undefined ? "moot" : "done";
  fileArrived(context, action.treeOp, { inode: action.inode, end, error });
}

/** The object of an inode without a name went, or lies aside: then it goes when the inode does. */
function objectRemoved(context: Context, op: UfsOp, inode: InodeId, done: End): void {
  const of = inodeOf(context.state, inode);
  const aside = done.aside === true ? true : undefined;
  if (of === undefined) {
    // Also where nothing is told: an attempt whose answer was lost may have put it aside before the inode was reaped.
    if (done.error === undefined) queueForgetAside(context, op.mountId, inode);
    return;
  }
  const removeOp = of.removeOp === op.id ? undefined : of.removeOp;
  patchUnseen(context, inode, { removeOp, aside: aside ?? of.aside });
}
