/**
 * How side effects on stores end: done, superseded, given up for now, and then retried or discarded.
 *
 * Invariants
 * 1. What is given up stays in the state, and with it its tombstone: nothing that was deleted comes back because a store refused
 *    to delete it.
 * 2. A file whose persist was given up is `none`: its bytes stay with their holders.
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
import { writebackOpKey } from "../core/keys.ts";
import { type Inode, type Link, type WritebackOp, writebackOp } from "../core/model.ts";
import { keepRenameTargets, noteOldFingerprint, restoreFromUfs } from "./old-objects.ts";
import {
  inodeOf,
  linksOf,
  mountOf,
  writebackOpOf,
  ufsPathOf,
  ufsPathOfLink,
} from "../core/queries.ts";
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

function needOp(context: Context, { op: id }: { readonly op: WritebackOp["id"] }): WritebackOp {
  return writebackOpOf(context.state, id) ?? refuse("NotFound", `no operation ${id} is queued`);
}

/** A queued operation was executed, is forgotten (`error`), or was superseded (a persist without a fingerprint). */
export function ufsDone(context: Context, done: Of<"ufsDone">): CommandResult {
  const op = needOp(context, done);
  finish(context, op, done);
  ufsChanged(context, [op]);
  return { ok: true };
}

function finish(context: Context, op: WritebackOp, done: Omit<Of<"ufsDone">, "kind" | "op">): void {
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
  const ended: WritebackOp[] = [];
  for (const { op: id, aside, skipped } of files) {
    const op = writebackOpOf(context.state, id);
    if (op?.action.kind !== "delete" || op.action.of !== "file") continue;
    ended.push(op);
    finish(context, op, { fingerprint: undefined, error: undefined, aside, skipped });
  }
  if (ended.length === 0) refuse("NotFound", "no removal of these files is queued");
  ufsChanged(context, ended);
  return { ok: true };
}

/** A listing from before these ended does not tell what the store has in their directories. */
function ufsChanged(context: Context, ended: readonly WritebackOp[]): void {
  const names = ended.flatMap((op) => [sourceNameOf(op), targetNameOf(op)]);
  context.notes.events.push({ kind: "ufsChanged", names });
  const left = new Set(ended.map(leftBy));
  for (const directory of new Set(ended.flatMap(({ directories }) => directories))) {
    const inode = inodeOf(context.state, directory);
    if (inode === undefined) continue;
    const hasLostNames = left.has(directory) ? true : inode.hasLostNames;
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

function putFailed(context: Context, op: WritebackOp, failed: WritebackOp["failed"]): void {
  context.state.write(writebackOp, writebackOpKey(op.mountId, op.id), { ...op, failed });
  context.notes.events.push({ kind: "writebackOpChanged", mount: op.mountId, op: op.id });
}

/** The inode that waits for this operation to be persisted. */
function persistedBy(context: Context, { id, action }: WritebackOp): InodeId | undefined {
  if (action.kind === "delete") return undefined;
  return inodeOf(context.state, action.inode)?.persistOp === id ? action.inode : undefined;
}

function needFailed(
  context: Context,
  command: Of<"retryWriteback"> | Of<"discardWriteback">,
): WritebackOp {
  if (context.caller !== undefined) {
    refuse("NotPermitted", "only the superuser decides on changes of stores");
  }
  const op = needOp(context, command);
  if (op.failed === undefined) refuse("InvalidArgument", `operation ${op.id} was not given up`);
  return op;
}

/** What makes something in the store is queued anew, as things are now; what removes or moves is tried as it was. */
export function retryWriteback(context: Context, command: Of<"retryWriteback">): CommandResult {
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
  const inode = inodeOf(context.state, action.inode);
  if (inode === undefined) return { ok: true };
  switch (action.kind) {
    case "persist":
      if (action.primary) {
        if (isLatest) persistFile(context, inode);
        break;
      }
      writeAgain(context, inode, isAt(action.path));
      break;
    case "mkdir":
    case "symlink":
      if (isLatest) queueMake(context, inode);
      else if (isOfFurtherName(op)) writeAgain(context, inode, isAt(action.path));
      break;
    case "migrate":
      // It is never given up for good: the run of its policy counts it as failed.
      break;
    case "setAttributes": {
      // Later changes of the same may have reached the store already.
      const now = <K extends "mode" | "uid" | "gid" | "mtime">(field: K) =>
        action[field] === undefined ? undefined : inode[field];
      const attributes = { mode: now("mode"), uid: now("uid"), gid: now("gid") };
      queueAttributes(context, inode, { ...attributes, mtime: now("mtime") });
      break;
    }
  }
  return { ok: true };
}

/**
 * Has a name of a file written that fits, and that was a further one; where none does, it has another name by now, and all
 * further ones are.
 */
function writeAgain(context: Context, inode: Inode, fits: (link: Link) => boolean): void {
  const links = linksOf(context.state, inode.id);
  const fitting = links.filter(fits);
  // The name may have become the first. A file gets its object there as that happens; a symbolic link does not.
  const all = inode.kind === "symlink" ? links : links.slice(1);
  for (const link of fitting.length > 0 ? fitting : all) writeFurtherName(context, inode, link);
}

/**
 * Forgets a failed operation; the UFS keeps what it has. A rename cannot be forgotten, because the
 * namespace and later operations rely on it. Only its target name is given up: it runs again, and a
 * name that is still refused is replaced as in a conflict.
 */
export function discardWriteback(context: Context, command: Of<"discardWriteback">): CommandResult {
  const op = needFailed(context, command);
  const { action, failed } = op;
  needOtherName(context, op);
  if (action.kind !== "rename") forgetOp(context, op);
  else if (refusedNameCodes.some((code) => code === failed?.code)) {
    putFailed(context, { ...op, action: { ...action, maySubstitute: true } }, undefined);
  } else {
    refuse(
      "InvalidArgument",
      "the rename did not fail because of its name: fix the cause, then run weir writeback retry",
    );
  }
  return { ok: true };
}

/** Ends an operation that the store will not see. */
export function forgetOp(context: Context, op: WritebackOp): void {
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
function settle(context: Context, op: WritebackOp, done: End): void {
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
  const inode = inodeOf(context.state, action.inode);
  if (inode === undefined) return;
  const { fingerprint } = done;
  const isWritten = done.error === undefined && fingerprint !== undefined;
  switch (action.kind) {
    case "persist": {
      const { written = action } = done;
      if (!isWritten) keepRenameTargets(context, op, inode);
      if (!isWritten || !action.primary) break;
      if (isKept(context, inode)) markPersisted(context, inode, written, fingerprint);
      else moveSource(context, inode, written.size, fingerprint);
      break;
    }
    case "mkdir":
    case "symlink":
      if (done.error === undefined && inode.nlink > 0) {
        patchInode(context, inode.id, { persistence: "persisted" });
      }
      break;
    case "rename":
    case "setAttributes":
      if (isWritten && isStillIts(context, op, inode.oldObject?.fingerprint, done)) {
        noteOldFingerprint(context, inode, fingerprint);
      }
      // Who asks for the former content would not recognise it.
      if (inode.former !== undefined) patchInode(context, inode.id, { former: undefined });
      // The object is the same, but what tells it from others may have changed with its name or times.
      if (!isStillIts(context, op, inode.source?.fingerprint, done)) return;
      if (isWritten && inode.source !== undefined) {
        patchUnseen(context, inode.id, { source: { ...inode.source, fingerprint } });
      }
      return;
  }
  const now = inodeOf(context.state, inode.id)!;
  if (now.persistOp !== op.id || now.nlink === 0) return;
  const persistence = now.persistence === "pending" ? "none" : now.persistence;
  patchInode(context, inode.id, { persistence, persistOp: undefined });
  if (now.pendingRestore === undefined) return;
  restoreFromUfs(context, inode.id, now.pendingRestore);
  // A forced unmount forgets operations, and must not get new ones.
  if (done.error === undefined) persistByWriteType(context, inode.id);
}

/** Whether the object under the file's first name stays in the store: not where that was removed. */
function isKept(context: Context, inode: Inode): boolean {
  return ufsPathOf(context.state, inode) !== undefined;
}

/**
 * Whether what a move or a change of attributes met is the object that was known before, and no other one that somebody put
 * there: then the change of status alone, the last part of a local file's fingerprint, is its own doing, or the mtime too.
 */
function isStillIts(
  context: Context,
  { action, mountId }: WritebackOp,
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
  action: Extract<WritebackOp["action"], { kind: "migrate" }>,
  { fingerprint, error }: End,
): void {
  const inode = inodeOf(context.state, action.inode);
  const isItsObject = inode?.source !== undefined && inode.persistedVersion === action.version;
  if (isItsObject && fingerprint !== undefined) {
    patchUnseen(context, inode.id, { source: { ...inode.source, fingerprint } });
  }
  const end = error !== undefined ? "failed" : fingerprint === undefined ? "superseded" : "done";
  fileArrived(context, action.treeOp, { inode: action.inode, end, error });
}

/** The object of an inode without a name went, or lies aside: then it goes when the inode does. */
function objectRemoved(context: Context, op: WritebackOp, inode: InodeId, done: End): void {
  const node = inodeOf(context.state, inode);
  const aside = done.aside === true ? true : undefined;
  if (node === undefined) {
    // Also where nothing is told: an attempt whose answer was lost may have put it aside before the inode was reaped.
    if (done.error === undefined) queueForgetAside(context, op.mountId, inode);
    return;
  }
  const removeOp = node.removeOp === op.id ? undefined : node.removeOp;
  patchUnseen(context, inode, { removeOp, aside: aside ?? node.aside });
}
