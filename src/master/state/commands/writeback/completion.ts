/**
 * Records the outcome of write-back operations: done, superseded by a newer one, or failed. A
 * failed operation can later be retried or discarded.
 *
 * Invariants
 * 1. A failed operation stays queued and keeps its tombstone, which hides the name from metadata
 *    syncs. Thus a deleted file does not reappear when the UFS refuses the delete.
 * 2. If a file's upload fails, clients see it as unpersisted, and the workers keep its dirty replicas.
 * 3. Only an inode's most recently queued upload determines its `writeback` state.
 * 4. A file's persisted version never decreases.
 */
import { assert } from "../../../../lib/assert.ts";
import type { InodeId, WritebackOpId } from "../../../../lib/ids.ts";
import type { CommandOf } from "../../../../rpc/protocol/commands.ts";
import { type ObjectVersion, refusedNameCodes } from "../../../../rpc/protocol/conflicts.ts";
import {
  advanceBase,
  baseOf,
  releaseName,
  sourceNameOf,
  targetNameOf,
  victimOf,
} from "../../writeback/base-versions.ts";
import { afterSkipped } from "../../conflicts/conflicts.ts";
import { settleAge } from "../../writeback/behind-since.ts";
import { asExecuted } from "../../writeback/overtaking.ts";
import {
  keepCommitMarkerPlace,
  passOnDirectoryPlace,
  passOnPlace,
} from "../../writeback/places.ts";
import { guardsObject, hideOldObject } from "../../writeback/private-objects.ts";
import { putOp, attributesEnded, dequeueOp } from "../../writeback/queue-rows.ts";
import { markPersisted, markSalvaged, moveSource } from "../../content/content.ts";
import { type Context, patchInternal, refuse, transition } from "../../context/context.ts";
import { hasCtime, mayBeSameObject } from "../../mounts/fingerprints.ts";
import { arrivalKey } from "../../core/keys.ts";
import { type Inode, type Link, storedId } from "../../core/model.ts";
import type { WritebackOp } from "../../core/records/writeback.ts";
import { continueRevert, keepRenameTargets, restoreFromUfs } from "../../content/old-objects.ts";
import { inodeOf, linksOf, mountOf, ufsOwnerOf } from "../../core/queries.ts";
import { writebackOpOf } from "../../core/op-queries.ts";
import { ufsPathOf, ufsPathOfLink } from "../../mounts/ufs-paths.ts";
import { migrationEnded } from "../../tree-ops/progress.ts";
import {
  persistByWriteType,
  persistFile,
  queueAttributes,
  queueUnlinkedDelete,
  queueCreate,
  queueHardLink,
} from "../../writeback/queue.ts";
import { isHardLinkWrite, requireDiscardable } from "../../writeback/hard-links.ts";
import {
  queueProperties,
  settleProperties,
  trackDefaultHeaders,
} from "../../writeback/properties.ts";
import { endConditional } from "./conditional-writes.ts";
import { endRestoredObject } from "./restored-objects.ts";
import { setBaseRights, forgetChange, restoreRights } from "../../writeback/ufs-rights.ts";
import { beforeOverwrite, previousToUpload } from "../../extents/previous-content.ts";
import {
  formerOf,
  isAtOthersName,
  oldObjectIn,
  revertOf,
  sourceOf,
  uploadOpOf,
} from "../../core/file-states.ts";
import {
  aliasedFileOf,
  linkedFilesOf,
  recordLinkChange,
  updateAliases,
} from "../../writeback/host-links.ts";
import { advanceBaseXattrs } from "../../writeback/host-xattrs.ts";
import { pickRights } from "../../../../rpc/inode-rules/rights.ts";
import { withSameEtag } from "../../mounts/buckets.ts";

function requireOp(context: Context, { op: id }: { readonly op: WritebackOp["id"] }): WritebackOp {
  return writebackOpOf(context.state, id) ?? refuse("NotFound", `no operation ${id} is queued`);
}

/**
 * Removes a finished write-back operation from the queue. If `done.error` is set, the operation was
 * abandoned. If an upload reports no fingerprint, a newer version made it unnecessary. In all other
 * cases the operation was executed.
 */
export function ufsDone(context: Context, done: CommandOf<"ufsDone">): void {
  const op = requireOp(context, done);
  if (done.hadFailed === true && op.failed === undefined)
    refuse("Stale", `operation ${op.id} was retried or replaced`);
  if (op.action.kind === "restore") endRestoredObject(context, op, op.action, done);
  else if (op.isConditional === true)
    endConditional(context, op, done, () => finish(context, op, done));
  else finish(context, asExecuted(context.state, op), done);
  ufsChanged(context, [op]);
}

/** Records the attributes that an operation has stored in a local UFS, which are no part of the rights. */
function withoutXattrs(context: Context, op: WritebackOp, done: Result): Result {
  if (done.rights?.xattrs === undefined) return done;
  const { action } = op;
  const base = baseOf(context.state, sourceNameOf(op));
  const isCopy = action.kind === "persist" ? !action.primary : base.copyOf !== undefined;
  const inode = action.inode && inodeOf(context.state, action.inode);
  if (inode !== undefined && !isCopy) advanceBaseXattrs(context, inode.id, done.rights.xattrs);
  return { ...done, rights: pickRights(done.rights) };
}

type Result = Omit<CommandOf<"ufsDone">, "kind" | "op">;

function finish(context: Context, op: WritebackOp, result: Result): void {
  const aliased = aliasedFileOf(context.state, op);
  // The fingerprint that a delete reports is that of the file's other names.
  const isUnlink = op.action.kind === "delete" && op.formerPaths !== undefined;
  const done = withoutXattrs(
    context,
    op,
    isUnlink ? { ...result, fingerprint: undefined } : result,
  );
  const linked = linkedFilesOf(context.state, op);
  const base = baseOf(context.state, sourceNameOf(op));
  const { object, target } = base;
  if (done.movedToUnlinkedPath === true) predecessorMoved(context, op, done);
  if (done.error === undefined) advanceBase(context, op, done);
  const node = op.action.inode && inodeOf(context.state, op.action.inode);
  if (done.rights !== undefined && node !== undefined && node.kind !== "file") {
    const { rights, markerSec } = done;
    setBaseRights(context, node, { link: undefined, rights, markerSec, index: context.index });
  }
  dequeueOp(context, op);
  // The target name may have been removed while the operation ran, as after a failed overwrite. If
  // so, delete the record of which UFS object to expect under that name.
  if (op.action.kind === "persist" || op.action.kind === "rename")
    releaseName(context, targetNameOf(op));
  settle(context, op, { ...done, actedOn: done.stored && object?.fingerprint });
  if (aliased !== undefined && result.fingerprint !== undefined)
    recordLinkChange(context, aliased.id, result.fingerprint);
  for (const id of linked) updateAliases(context, id);
  const hasRun = op.action.kind === "rename" ? !done.skipped : done.fingerprint !== undefined;
  settleAge(context, op, { isStored: hasRun && done.error === undefined });
  if (node?.kind === "file") trackDefaultHeaders(context, op, node, base);
  // Record a conflict for a rename or delete that the worker skipped, but only if Weir expected an
  // object at the source or target path.
  if (done.skipped === true && (object ?? target) !== undefined) afterSkipped(context, op);
  if (done.error !== undefined || op.isConditional === true) return;
  // An upload that took later bytes before a chmod or move that closes its path (`isEarly`), and a chmod
  // that met other bytes than it was meant for (`isLate`), have both withheld rights (private-objects.ts).
  const isEarly =
    done.written !== undefined && op.id < (mountOf(context.state, op.mountId)!.closedOp ?? 0);
  const isLate = op.forVersion !== undefined && op.forVersion !== node?.version;
  const isVoid = (done.fingerprint ?? done.stored) === undefined;
  if (isVoid) hideOldObject(context, op);
  else if (isEarly || isLate || op.hides === true) restoreRights(context, op);
  if (isVoid) refreshCopies(context, op);
  // A rename has moved another file's object if the upload before it was superseded.
  const hasMovedOld = op.action.kind === "rename" && base.inode !== op.action.inode;
  if (op.action.kind === "rename" && op.action.of === "directory")
    passOnDirectoryPlace(context, op);
  else if (node?.kind !== "directory" && (isVoid || hasMovedOld)) passOnPlace(context, op);
}

/**
 * Call when an upload has stored nothing. The primary link's upload of an open file may have taken the
 * last version, so that the close queues no uploads to replace the superseded ones of its other links.
 */
function refreshCopies(context: Context, { action }: WritebackOp): void {
  if (action.kind !== "persist" || action.primary) return;
  const { state } = context;
  const file = inodeOf(state, action.inode);
  if (file === undefined || file.version === action.version) return;
  if (file.persistedVersion !== file.version) return;
  for (const link of linksOf(state, file.id).slice(1)) {
    const id = state.read(storedId, arrivalKey(link.parent, link.name)) as
      | WritebackOpId
      | undefined;
    const queued = id && writebackOpOf(state, id)?.action;
    const isQueued = queued?.kind === "persist" && queued.version === file.version;
    const isStored = id === undefined && baseOf(state, link).copyOf === file.version;
    if (!isQueued && !isStored) queueHardLink(context, file, link);
  }
}

/** Records the unlinked object of a file that the operation does not name (`isAtOthersName`). */
function predecessorMoved(context: Context, op: WritebackOp, done: Outcome): void {
  const { link, named } = victimOf(op);
  const { inode } = baseOf(context.state, link);
  if (named !== undefined || op.isConditional === true || inode === undefined) return;
  const old = inodeOf(context.state, inode);
  if (old === undefined || isAtOthersName(old)) objectRemoved(context, op, inode, done);
}

export function filesRemoved(context: Context, { files }: CommandOf<"filesRemoved">): void {
  const ended: WritebackOp[] = [];
  for (const { op: id, movedToUnlinkedPath, skipped } of files) {
    const op = writebackOpOf(context.state, id);
    if (op?.action.kind !== "delete" || op.action.of !== "file" || op.isConditional) continue;
    ended.push(op);
    finish(context, op, { fingerprint: undefined, error: undefined, movedToUnlinkedPath, skipped });
  }
  if (ended.length === 0) refuse("NotFound", "no removal of these files is queued");
  ufsChanged(context, ended);
}

/** Invalidates earlier UFS listings of the directories that these operations changed. */
function ufsChanged(context: Context, ended: readonly WritebackOp[]): void {
  const names = ended.flatMap((op) => [sourceNameOf(op), targetNameOf(op)]);
  context.notes.events.push({ kind: "ufsChanged", names });
  for (const directory of new Set(ended.flatMap(({ directories }) => directories))) {
    if (inodeOf(context.state, directory) === undefined) continue;
    patchInternal(context, directory, { removedIndex: context.index });
  }
}

/** Marks an operation as permanently failed. It stays queued until it is retried or discarded. */
export function ufsFailed(context: Context, failed: CommandOf<"ufsFailed">): void {
  const op = requireOp(context, failed);
  if (op.isConditional === true)
    refuse("InvalidArgument", "a conditional write cannot stay queued");
  const { error, attempts, code } = failed;
  const keepsPlace = guardsObject(context.state, op) || undefined;
  const sinceMs = context.clusterTimeMs;
  putOp(context, { ...op, failed: { error, attempts, sinceMs, code, keepsPlace } });
  attributesEnded(context, op);
  const inode = persistedBy(context, op);
  if (inode !== undefined) transition(context, inode, { kind: "uploadFailed" });
}

/** If this operation is the latest one queued to write its inode to the UFS, returns that inode. */
function persistedBy(context: Context, { id, action }: WritebackOp): InodeId | undefined {
  if (action.kind === "delete" || action.kind === "restore") return undefined;
  return uploadOpOf(inodeOf(context.state, action.inode)) === id ? action.inode : undefined;
}

function requireFailed(
  context: Context,
  command: CommandOf<"retryWriteback"> | CommandOf<"discardWriteback">,
): WritebackOp {
  const op = requireOp(context, command);
  // An update that revokes access is retried indefinitely, and holds up its directory meanwhile.
  if (op.revokes === true && command.kind === "discardWriteback") return op;
  if (op.failed === undefined) refuse("InvalidArgument", `operation ${op.id} has not failed`);
  return op;
}

/**
 * Retries a failed write-back operation. A delete, a rename or a chmod that has kept its place runs
 * again unchanged. Any other is replaced by a new operation built from the inode's current state.
 */
export function retryWriteback(context: Context, command: CommandOf<"retryWriteback">): void {
  const op = requireFailed(context, command);
  retry(context, op);
  keepCommitMarkerPlace(context, op);
  // A commit marker that the failure has held must wait for the new upload too.
  if (op.action.kind === "persist") passOnPlace(context, op);
}

function retry(context: Context, op: WritebackOp): void {
  const { action } = op;
  if (action.kind === "delete" || action.kind === "rename" || action.kind === "restore") {
    putOp(context, { ...op, failed: undefined });
    return;
  }
  const file = inodeOf(context.state, action.inode);
  if (action.kind === "setAttributes" && op.failed?.keepsPlace === true) {
    putOp(context, { ...op, failed: undefined });
    if (file !== undefined && file.attributesOp === undefined)
      transition(context, file.id, { kind: "attributesQueued", op: op.id });
    return;
  }
  const isLatest = persistedBy(context, op) !== undefined;
  if (isLatest && previousToUpload(file, op) !== undefined) {
    persistFile(context, { ...beforeOverwrite(file!), unfinished: undefined });
    return;
  }
  const isAt = (path: string) => (link: Link) => ufsPathOfLink(context.state, link) === path;
  dequeueOp(context, op);
  settle(context, op, { fingerprint: undefined, error: op.failed?.error });
  hideOldObject(context, op);
  const inode = inodeOf(context.state, action.inode);
  if (inode === undefined) return;
  switch (action.kind) {
    case "persist":
      if (action.primary) {
        if (isLatest) persistFile(context, inode);
        break;
      }
      requeueHardLinks(context, inode, isAt(action.path));
      break;
    case "mkdir":
    case "symlink":
      if (isLatest) queueCreate(context, inode, op.formerId ?? op.id);
      else if (isHardLinkWrite(op)) requeueHardLinks(context, inode, isAt(action.path));
      break;
    case "migrate":
      // A failed migration is not retried. The data policy that started it records the failure.
      break;
    case "setAttributes": {
      if (action.properties !== undefined) {
        queueProperties(context, inode);
        break;
      }
      // Retry with the inode's current attributes. The failed operation's own values could undo
      // later changes that have already reached the UFS.
      const now = (field: "mode" | "uid" | "gid") =>
        action.rights[field] === undefined ? undefined : inode[field];
      queueAttributes(context, inode, {
        rights: { mode: now("mode"), uid: now("uid"), gid: now("gid") },
        mtime: action.mtime && inode.mtime,
        hasMarker: action.hasMarker === undefined ? undefined : inode.hasMarker,
      });
      break;
    }
  }
}

/**
 * Queues a hard link to be written to the UFS again. If no link satisfies `matches`, the link has
 * been renamed, and its new name is unknown, so every link that needs its own upload is queued.
 */
function requeueHardLinks(context: Context, inode: Inode, matches: (link: Link) => boolean): void {
  const links = linksOf(context.state, inode.id);
  const matching = links.filter(matches);
  // For a regular file, skip the first hard link: the file's existing UFS object is always moved to
  // that name, so it needs no upload. A symlink must be written under every name.
  const all = inode.kind === "symlink" ? links : links.slice(1);
  for (const link of matching.length > 0 ? matching : all) queueHardLink(context, inode, link);
}

/**
 * Discards a failed operation and leaves the UFS unchanged. A rename cannot be dropped, because the
 * namespace and later operations rely on it. Undoing it could collide with a new file under the old
 * name. The rename runs again instead, and gets a substitute target name if the UFS still refuses
 * the original.
 */
export function discardWriteback(context: Context, command: CommandOf<"discardWriteback">): void {
  const op = requireFailed(context, command);
  const { action, failed } = op;
  requireDiscardable(context, op);
  forgetChange(context, op);
  if (action.kind !== "rename") forgetOp(context, op);
  else if (refusedNameCodes.some((code) => code === failed?.code)) {
    putOp(context, { ...op, action: { ...action, maySubstitute: true }, failed: undefined });
  } else {
    refuse(
      "InvalidArgument",
      "a rename can be discarded only if the UFS rejected the new name; fix the cause, then run weir writeback retry",
    );
  }
}

/** Removes an operation without executing it. */
export function forgetOp(context: Context, op: WritebackOp): void {
  if (op.isConditional === true) {
    const outcome = { error: "it was discarded" };
    if (op.action.kind === "restore") endRestoredObject(context, op, op.action, outcome);
    else endConditional(context, op, outcome);
    return;
  }
  dequeueOp(context, op);
  settle(context, op, { fingerprint: undefined, error: op.failed?.error ?? "it was discarded" });
}

interface Outcome {
  /** The fingerprint that the worker found on the UFS object before changing it. */
  readonly actedOn?: string | undefined;
  readonly fingerprint: string | undefined;
  readonly error: string | undefined;
  readonly movedToUnlinkedPath?: boolean | undefined;
  readonly skipped?: boolean | undefined;
  readonly lacksTags?: boolean | undefined;
  readonly stored?: ObjectVersion | undefined;
  readonly written?: { readonly version: number; readonly size: number } | undefined;
}

/** Updates an inode's persistence state and UFS fingerprint after its write-back operation ends. */
function settle(context: Context, op: WritebackOp, done: Outcome): void {
  settleContent(context, op, done);
  settleProperties(context, op, done);
  if (op.action.inode !== undefined) continueRevert(context, op.action.inode);
}

function settleContent(context: Context, op: WritebackOp, done: Outcome): void {
  const { action } = op;
  assert(action.kind !== "restore", "a restore's copy ends like an upload");
  if (action.kind === "migrate") {
    fileMigrated(context, action, done);
    return;
  }
  if (action.kind === "delete") {
    if (action.inode !== undefined) objectRemoved(context, op, action.inode, done);
    return;
  }
  const replaced = victimOf(op).named;
  const hasRun = action.kind === "rename" ? done.skipped !== true : done.fingerprint !== undefined;
  if (replaced !== undefined && hasRun) objectRemoved(context, op, replaced, done);
  const inode = inodeOf(context.state, action.inode);
  if (inode === undefined) return;
  const { fingerprint } = done;
  const isWritten = done.error === undefined && fingerprint !== undefined;
  switch (action.kind) {
    case "persist": {
      const { written = action } = done;
      if (!isWritten) keepRenameTargets(context, op, inode);
      if (!isWritten || !action.primary) break;
      // Ignore the completion of an upload that is older than the persisted version. This should
      // not happen, but recording it would make the file read from an object that lacks the newer
      // bytes.
      if (written.version < inode.persistedVersion) break;
      if (action.salvage === true && context.clusterVersion >= 18)
        settleSalvage(context, inode, written.version, done.stored);
      else if (ufsPathOf(context.state, inode) !== undefined)
        markPersisted(context, inode, written, fingerprint);
      else moveSource(context, inode, written.size, fingerprint);
      break;
    }
    case "mkdir":
    case "symlink":
      if (done.error === undefined && inode.nlink > 0) {
        transition(context, inode.id, { kind: "stored" });
      }
      break;
    case "rename":
    case "setAttributes":
      objectTouched(context, op, inode, done);
      return;
  }
  const now = inodeOf(context.state, inode.id)!;
  if (uploadOpOf(now) !== op.id || now.nlink === 0) return;
  transition(context, inode.id, { kind: "uploadEnded" });
  const revert = revertOf(now);
  if (revert === undefined || now.trash?.retained !== undefined) return;
  restoreFromUfs(context, inode.id, revert);
  // Do not queue a new upload if the operation was discarded. A forced unmount discards operations
  // in order to empty the queue.
  if (done.error === undefined) persistByWriteType(context, inode.id);
}

/**
 * Records the upload of a conflict copy that lacks its file's old bytes, so that the rest has other
 * offsets. A writer relies on the offsets. A file that is being written therefore stays unpersisted, and
 * is salvaged again when the write ends.
 */
function settleSalvage(
  context: Context,
  file: Inode,
  version: number,
  stored: ObjectVersion | undefined,
): void {
  const { state } = context;
  const isAtRest = file.version === version && (file.lease ?? file.unfinished) === undefined;
  if (!isAtRest || stored === undefined || ufsPathOf(state, file) === undefined) return;
  markSalvaged(context, file, stored);
  for (const link of linksOf(state, file.id).slice(1))
    queueHardLink(context, inodeOf(state, file.id)!, link);
}

/**
 * A rename or a timestamp change can give the same UFS object a new fingerprint. Records that, so that
 * the next sync does not mistake the difference for an outside change.
 */
function objectTouched(context: Context, op: WritebackOp, file: Inode, done: Outcome): void {
  const { id } = file;
  const { fingerprint } = done;
  if (formerOf(file) !== undefined) transition(context, id, { kind: "formerLost" });
  const old = oldObjectIn(file);
  if (done.error !== undefined || fingerprint === undefined) return;
  if (!isSameObject(context, op, (old ?? sourceOf(file))?.fingerprint, done)) return;
  const patch = withSameEtag(context.state, file, fingerprint);
  if (old === undefined) transition(context, id, { kind: "sourceChanged", patch });
  else transition(context, id, { kind: "oldObjectChanged", oldObject: { ...old, fingerprint } });
}

/**
 * Returns whether a rename or attribute update acted on the UFS object that Weir knew, and not on
 * one that replaced it externally. The fingerprints need not be equal, because on a local UFS they
 * include timestamps that the operation itself changes.
 */
function isSameObject(
  context: Context,
  { action, mountId }: WritebackOp,
  before: string | undefined,
  { fingerprint: after, actedOn }: Outcome,
): boolean {
  if (before === undefined || after === undefined) return false;
  const mount = mountOf(context.state, mountId);
  // On a union mount, a rename may move the object to another layer and change its fingerprint. The
  // worker verifies the object before renaming it, so no comparison is needed here.
  if (action.kind === "rename" && mount?.layers !== undefined) return true;
  const hasNewTime = action.kind === "setAttributes" && action.mtime !== undefined;
  // To set the mtime of a hard-linked local file, a worker of format 17 copies it, which changes its inode
  // number. Compare with the fingerprint that the worker saw before the copy.
  if (
    hasNewTime &&
    actedOn !== undefined &&
    hasCtime(mount, actedOn) &&
    mayBeSameObject(before, actedOn, { hasNewTime: false })
  )
    return true;
  return mayBeSameObject(before, after, { hasNewTime });
}

/** Records the outcome of a migration, and the object's new fingerprint if it moved. */
function fileMigrated(
  context: Context,
  action: Extract<WritebackOp["action"], { kind: "migrate" }>,
  { fingerprint, error }: Outcome,
): void {
  const inode = inodeOf(context.state, action.inode);
  const isItsObject =
    inode !== undefined &&
    sourceOf(inode) !== undefined &&
    inode.persistedVersion === action.version;
  if (isItsObject && fingerprint !== undefined) {
    const patch = withSameEtag(context.state, inode, fingerprint);
    transition(context, inode.id, { kind: "sourceChanged", patch });
  }
  const end = error !== undefined ? "failed" : fingerprint === undefined ? "superseded" : "done";
  migrationEnded(context, action.treeOp, { inode: action.inode, end, error });
}

/**
 * Records that the UFS object of an unlinked file was deleted, or was moved to a hidden path where
 * open handles can read it until the inode is garbage-collected.
 */
function objectRemoved(context: Context, op: WritebackOp, inode: InodeId, done: Outcome): void {
  const node = inodeOf(context.state, inode);
  const keptBy = done.movedToUnlinkedPath === true ? ufsOwnerOf(context.state) : undefined;
  if (node === undefined) {
    // The inode no longer exists. An earlier attempt may have moved its UFS object to a hidden
    // path, where unlinked files stay readable, so queue a delete of that path.
    if (done.error === undefined) queueUnlinkedDelete(context, op.mountId, inode);
    return;
  }
  transition(context, inode, { kind: "objectRemoved", op: op.id, keptBy });
}
