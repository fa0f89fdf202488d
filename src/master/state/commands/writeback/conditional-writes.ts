/**
 * Conditional writes reverse the order of write-back: the UFS replaces or deletes the expected
 * object first, and the command that records its success changes the namespace. The UFS thus
 * decides every race with an outside writer, and a loser leaves nothing to undo. The write is a
 * queued operation, so it ends even if its client or the leader dies.
 *
 * Invariants
 * 1. A conditional write is queued only for a name without pending write-back, so the name's base
 *    version is the file that the client has checked.
 * 2. The name is reserved until the operation ends (reserved-entries.ts).
 */
import type { InodeId } from "../../../../lib/ids.ts";
import type { CommandOf, ResultOf } from "../../../../rpc/protocol/commands.ts";
import type { ConditionalOutcome } from "../../../../rpc/protocol/conflicts.ts";
import type { UploadCompletion } from "../../../../rpc/protocol/multipart.ts";
import type { PointReader } from "../../../metastore/types.ts";
import { requireRemovable } from "../../access/permissions.ts";
import { retireInode } from "../../extents/block-files.ts";
import { requireNoOtherLease } from "../../content/leases.ts";
import {
  type Context,
  patchInode,
  refuse,
  requireInode,
  transition,
} from "../../context/context.ts";
import { arrivalKey, tombstoneKey } from "../../core/keys.ts";
import type { Inode, Link } from "../../core/model.ts";
import type { WritebackOp, WritebackOpAction } from "../../core/records/writeback.ts";
import {
  ancestorsOf,
  edgeOf,
  inodeOf,
  isInSubtree,
  isPrimaryLink,
  linksOf,
  ufsOwnerOf,
  isRetained,
} from "../../core/queries.ts";
import { persistOpOf } from "../../core/op-queries.ts";
import { promoteHardLink } from "../namespace/load.ts";
import { ufsPathOfLink } from "../../mounts/ufs-paths.ts";
import { completeUpload } from "../multipart/uploads.ts";
import { undoJoin } from "../multipart/join.ts";
import { requireOutsideUpload } from "../../multipart/parts.ts";
import { uploadOf } from "../../multipart/rows.ts";
import { requireExpected, requireWritableDirectory } from "../namespace/entries.ts";
import { prune, unlinkAndPrune } from "../namespace/implicit-directories.ts";
import { addLink, forgetFileLink, requireEdge } from "../../namespace/links.ts";
import { requireRoom } from "../../policies/quotas.ts";
import { releaseName } from "../../writeback/base-versions.ts";
import { ensureParents, queue, queueUnlinkedDelete } from "../../writeback/queue.ts";
import { dequeueOp, ufsMayHave } from "../../writeback/queue-rows.ts";
import {
  addReservation,
  type ConditionalWrite,
  conditionalWritesOf,
  maxConditionalWrites,
  takeReservation,
} from "../../writeback/reserved-entries.ts";
import { type ClientProperties, propertyFault } from "../../../../lib/object-properties.ts";
import type { Timestamp } from "../../../../rpc/protocol/namespace.ts";
import { propertyLimitsOf } from "../../mounts/buckets.ts";
import { putProperties, queueProperties } from "../../writeback/properties.ts";
import { abandonMove, completeTrash, prepareTrash } from "./conditional-trash.ts";
import { trashSecondsOf } from "../../trash/deletion.ts";
import { draftOf, sourceOf } from "../../core/file-states.ts";

interface Change {
  readonly link: Link;
  readonly file: Inode;
  readonly old: Inode | undefined;
  readonly completes?: UploadCompletion | undefined;
  readonly more?: Pick<ConditionalWrite, "properties" | "trash">;
}

/** Returns whether queued operations will change the UFS object of a name or of its hard links. */
export function hasPendingWriteback(reader: PointReader, link: Link): boolean {
  if (reader.get(tombstoneKey(link.parent, link.name)) !== undefined) return true;
  const edge = edgeOf(reader, link.parent, link.name);
  if (edge?.kind !== "file") return false;
  const file = inodeOf(reader, edge.child)!;
  const upload = persistOpOf(reader, file);
  return (
    (upload !== undefined && upload.failed === undefined) ||
    file.attributesOp !== undefined ||
    linksOf(reader, file.id).some(
      ({ parent, name }) => reader.get(arrivalKey(parent, name)) !== undefined,
    )
  );
}

/**
 * Returns the mtime by which a retry recognizes its object. A bucket gives other writers' objects whole
 * seconds, so with such an mtime, two creators of an empty lock file could both win.
 */
export function uniqueTime({ wallTime: { sec, nsec } }: Context): Timestamp {
  return { sec, nsec: Math.max(nsec, 1_000_000) };
}

/** Queues the upload of an unnamed file to `link`. The caller has checked the permissions. */
export function queueConditionalUpload(context: Context, change: Change): void {
  const { link, file } = change;
  const { id: inode, version, size } = file;
  patchInode(context, inode, { mtime: uniqueTime(context) });
  ensureParents(context, link.parent);
  const path = requirePath(context, link);
  begin(context, change, { kind: "persist", path, inode, version, size, primary: true });
  if (change.old === undefined || size > change.old.size)
    requireRoomForWrite(context, link.parent, { bytes: 0, files: 0 });
}

/**
 * Checks that the quotas have room for the queued conditional writes, and `more`. A write cannot be
 * refused once the UFS has performed it.
 */
export function requireRoomForWrite(
  context: Context,
  target: InodeId,
  more: { readonly bytes: number; readonly files: number },
): void {
  const { state } = context;
  if (!context.usage.hasQuotas) return;
  for (const directory of ancestorsOf(state, target)) {
    requireRoom(context, directory, () => {
      const writes = conditionalWritesOf(state).filter(({ parent }) =>
        isInSubtree(state, parent, directory),
      );
      return {
        bytes: writes.reduce((sum, { growthBytes }) => sum + growthBytes, more.bytes),
        files: writes.filter((each) => each.old === undefined).length + more.files,
      };
    });
  }
}

/** Returns the unnamed file that is to record the outcome of a write without content. */
export function requireReceipt(context: Context, id: InodeId): Inode {
  const file = requireInode(context, id);
  if (file.unpublished?.session !== context.session || file.conditional !== undefined) {
    refuse("LeaseLost", "it is not an unnamed temporary file that this session created");
  }
  requireOutsideUpload(context, file);
  return file;
}

export function unlinkConditionally(
  context: Context,
  command: CommandOf<"unlinkConditionally">,
): ResultOf<"unlinkConditionally"> {
  const file = requireReceipt(context, command.inode);
  const parent = requireWritableDirectory(context, command.parent);
  const link = { parent: parent.id, name: command.name };
  const old = requireInode(context, requireEdge(context, parent, link.name).child);
  requireRemovable(context, parent, old);
  if (draftOf(old) !== undefined) refuse("Conflict", `"${link.name}" is being written`);
  requireExpected(old, command.expected);
  const seconds = trashSecondsOf(context, old, link);
  if (old.kind !== "file" || !ufsMayHave(old) || (seconds > 0 && context.clusterVersion < 18)) {
    setOutcome(context, file.id, "applied");
    return unlinkAndPrune(context, { kind: "unlink", ...link, held: false, prune: true });
  }
  const path = requirePath(context, link);
  const trash = seconds > 0 ? prepareTrash(context, old, link, seconds) : undefined;
  const change = { link, file, old, more: { ...(trash && { trash: trash.reservation }) } };
  if (trash?.to === undefined) {
    const inode = old.nlink === 1 && sourceOf(old) !== undefined ? old.id : undefined;
    begin(context, change, { kind: "delete", path, of: "file", inode });
  } else {
    const to = requirePath(context, trash.to);
    begin(context, change, { kind: "rename", from: path, to, of: "file", inode: old.id });
  }
  return {};
}

export function requirePath({ state }: Context, link: Link): string {
  return ufsPathOfLink(state, link) ?? refuse("NotFound", `directory ${link.parent} was removed`);
}

export function begin(context: Context, change: Change, action: WritebackOpAction): void {
  const { state } = context;
  const { link, file, old, completes, more } = change;
  const { parent, name } = link;
  if (old !== undefined && draftOf(old) === undefined) requireNoOtherLease(context, old);
  if ((draftOf(old) ?? old?.lease) !== undefined) refuse("Conflict", `"${name}" is being written`);
  if (hasPendingWriteback(state, link))
    refuse("VersionConflict", `"${name}" is waiting for write-back`);
  if (conditionalWritesOf(state).length >= maxConditionalWrites)
    refuse("Locked", "too many conditional writes are in flight");
  const { mountId } = requireInode(context, parent);
  const directories = more?.trash?.kept === undefined ? [parent] : [parent, more.trash.kept];
  const op = queue(context, { mountId, action, directories, isConditional: true });
  const growthBytes = action.kind === "persist" ? Math.max(0, file.size - (old?.size ?? 0)) : 0;
  const write = { op, parent, name, file: file.id, old: old?.id, growthBytes, completes, ...more };
  addReservation(context, write);
  setOutcome(context, file.id, "pending");
  context.notes.events.push({ kind: "persistRequested", inode: file.id });
}

/**
 * Ends a conditional write. If the UFS has performed it, changes the namespace and then calls
 * `finish`, which completes the operation like an ordinary one.
 */
export function endConditional(
  context: Context,
  op: WritebackOp,
  done: Pick<CommandOf<"ufsDone">, "error" | "skipped" | "movedToUnlinkedPath" | "stored">,
  finish?: () => void,
): void {
  const { state } = context;
  const write = takeReservation(context, op.id);
  const isRejected = done.skipped === true || op.isOutdated === true;
  const outcome = done.error !== undefined ? "failed" : isRejected ? "rejected" : "applied";
  setOutcome(context, write.file, outcome, done.error);
  const { parent, name, completes } = write;
  const upload = completes && uploadOf(state, completes.upload, "superuser");
  if (outcome === "applied" && upload?.isOpen === true) completeUpload(context, completes!);
  // A TTL or a recursive removal does not wait for the reservation. The write then counts as a
  // change made outside Weir.
  const isReachable = ufsPathOfLink(state, write) !== undefined && !isRetained(state, parent);
  const isCurrent = isReachable && edgeOf(state, parent, name)?.child === write.old;
  if (outcome === "applied" && isCurrent) {
    changeEntry(context, op, write);
    if (done.movedToUnlinkedPath === true && write.old !== undefined) {
      if (requireInode(context, write.old).nlink === 0)
        transition(context, write.old, {
          kind: "objectRemoved",
          op: op.id,
          keptBy: ufsOwnerOf(state),
        });
      else queueUnlinkedDelete(context, op.mountId, write.old);
    }
    finish?.();
  } else {
    dequeueOp(context, op);
    if (done.movedToUnlinkedPath === true && write.old !== undefined)
      queueUnlinkedDelete(context, op.mountId, write.old);
    if (op.action.kind === "rename") {
      const mayBeMoved = outcome === "failed" && isCurrent && finish !== undefined;
      abandonMove(context, op, write, { mayBeMoved, stored: done.stored });
    }
  }
  releaseName(context, write);
  undoJoin(context, requireInode(context, write.file));
  retireInode(context, write.file);
  // After a failure, the UFS may have an object in the directory, or the mount may be going away.
  if (op.action.kind === "mkdir") {
    if (isCurrent && finish !== undefined) prune(context, write.old!);
  } else if (isReachable && outcome !== "failed") prune(context, parent);
}

function changeEntry(context: Context, op: WritebackOp, write: ConditionalWrite): void {
  const link = { parent: write.parent, name: write.name };
  const forget = (old: Inode) => forgetReplaced(context, old, link);
  if (op.action.kind === "mkdir") markWritten(context, write.old!, write.properties!);
  else if (write.trash !== undefined) completeTrash(context, op, write, forget);
  else if (write.old !== undefined) forget(requireInode(context, write.old));
  if (op.action.kind !== "persist") return;
  const named = { nlink: 1, unpublished: undefined, ctime: context.wallTime };
  addLink(context, patchInode(context, write.file, named), link);
}

/** Unlinks a file whose object at `link` the UFS has already replaced or deleted. */
export function forgetReplaced(context: Context, old: Inode, link: Link): void {
  const needsSuccessor = old.nlink > 1 && sourceOf(old) !== undefined;
  if (needsSuccessor && isPrimaryLink(context.state, old, link)) promoteHardLink(context, old);
  forgetFileLink(context, requireInode(context, old.id), link);
}

/** Records that a directory has a marker, and queues the marker's properties. */
export function markWritten(context: Context, id: InodeId, properties: ClientProperties): void {
  const directory = patchInode(context, id, {
    isImplicit: undefined,
    hasMarker: true,
    ctime: context.wallTime,
  });
  // The mount may have got other limits since they were checked, and nothing can be refused any more.
  if (propertyFault(properties, propertyLimitsOf(context.state, directory)) === undefined)
    queueProperties(context, putProperties(context, directory, properties));
}

export function setOutcome(
  context: Context,
  file: InodeId,
  state: ConditionalOutcome["state"],
  error?: string,
): void {
  patchInode(context, file, { conditional: { state, error } });
}
