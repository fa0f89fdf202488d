/** Builds the worker task for a write-back operation from the current state. */
import { assert } from "../../lib/assert.ts";
import { isDeepStrictEqual } from "node:util";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { BaseVersion, KnownDirectory } from "../../rpc/protocol/conflicts.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";
import { isExchangePath, isUnlinkedPath, isKeptPath } from "../../lib/reserved-names.ts";
import { maxSingleUploadBytes } from "../../lib/s3-limits.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { Timestamp } from "../../rpc/protocol/namespace.ts";
import type { UfsAction } from "../../rpc/protocol/worker/ufs-actions.ts";
import {
  baseOf,
  sourceNameOf,
  targetNameOf,
  targetPathOf,
  victimOf,
} from "../state/writeback/base-versions.ts";
import { conflictOf, nameOf, siblingPath } from "../state/conflicts/conflicts.ts";
import { currentLinkObjects } from "../state/writeback/hard-links.ts";
import type { Inode } from "../state/core/model.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import { asExecuted, precedes, rightsLimitOf } from "../state/writeback/overtaking.ts";
import { takesLaterVersion } from "../state/writeback/superseded.ts";
import { clusterOf, inodeOf, rightsOf } from "../state/core/queries.ts";
import { writebackOpOf } from "../state/core/op-queries.ts";
import { nearestValue } from "../state/core/path-policies.ts";
import { unlinkedPathOf, ufsPathOfLink } from "../state/mounts/ufs-paths.ts";
import type { StateReader } from "../metastore/types.ts";
import { uploadDigestOf } from "../reads/xattrs.ts";
import { unwrittenProperties } from "../state/writeback/properties.ts";
import {
  baseRightsOf,
  permittedChange,
  withLaterRestrictions,
} from "../state/writeback/ufs-rights.ts";
import { forOwner, limitedTo, type Rights } from "../../rpc/inode-rules/rights.ts";
import { previousToUpload } from "../state/extents/previous-content.ts";
import { conditionalWritesOf } from "../state/writeback/reserved-entries.ts";
import { knownDirectoryOf } from "../state/writeback/queue.ts";
import { detachedPathOf, isAtOthersName, sourceOf } from "../state/core/file-states.ts";
import { baseForTask, withCachedCtime } from "./change-times.ts";

export interface WritebackWork {
  readonly action: UfsAction;
  readonly prefer: WorkerId[];
}

/** The state needed to build a task. */
export interface TaskContext {
  readonly reader: StateReader;
  /** Whether recorded jobs need the content of a deleted file. */
  readonly isNeeded: (inode: InodeId) => boolean;
}

/**
 * Returns the UFS action for an operation, and the workers best placed to run it. Returns undefined
 * if the file version to upload, or the entry to change, no longer exists, or if the UFS needs no change.
 */
export async function workOf(
  context: TaskContext,
  op: WritebackOp,
  layoutOf: () => Promise<FileLayout | undefined>,
): Promise<WritebackWork | undefined> {
  const { action } = op;
  const { reader } = context;
  const base = baseForTask(reader, sourceNameOf(op));
  const isConditional = clusterOf(reader)!.version >= 18 ? op.isConditional : undefined;
  switch (action.kind) {
    case "persist": {
      const atStart = inodeOf(reader, action.inode);
      if (atStart === undefined) return undefined;
      const rightsAtStart = rightsOf(reader, atStart);
      const layout = await layoutOf();
      const file = inodeOf(reader, action.inode);
      if (layout === undefined || file === undefined) return undefined;
      const isOther = layout.status.version !== action.version;
      if (isOther && !takesLaterVersion(reader, op)) return undefined;
      const previous = previousToUpload(file, op);
      // The layout was built during an overwrite, and shows the previous content. If the overwrite has
      // ended since, the inode has only the new content's rights, which must not expose the old bytes.
      if (layout.status.draft === "overwrite" && (previous ?? file).version !== action.version)
        return undefined;
      const { mtime } = previous ?? file;
      // While the layout was built, a user may have removed a secret from the file and then made it
      // public. The layout still has the secret, so only restrictions count from that time.
      const current =
        file.version === layout.status.version
          ? rightsOf(reader, file)
          : withLaterRestrictions(reader, file, rightsAtStart);
      const limit = rightsLimitOf(reader, op, previous?.rights ?? current);
      const earlier =
        limit && previous ? limitedTo(limit, previous.rights) : (limit ?? previous?.rights);
      const rights = earlier ? withLaterRestrictions(reader, file, earlier) : current;
      // A user makes the directory private, and then writes a secret to the open file. This upload takes
      // the new bytes, but runs before that chmod. So it stores them for the owner alone.
      const isEarly = isOther && precedes(reader, op, "closedOp");
      const properties = propertiesOver(base, unwrittenProperties(file));
      // A salvaged file may lack some of the bytes that the client has sent.
      const sent = properties && !action.salvage && uploadDigestOf(reader, layout.status);
      const digest = sent && { ...sent, isConditional: op.isConditional };
      return {
        action: {
          kind: "persist",
          path: action.path,
          layout: withOriginalPath(reader, op, layout),
          rights: isEarly ? forOwner(rights) : rights,
          mtime,
          base,
          salvage: action.salvage,
          properties: digest ? { ...properties, digest } : properties,
          isConditional: op.isConditional,
          retainAt: retainedInputOf(context, op) ?? unlinkedPredecessorOf(context, op)?.path,
          ...(action.primary && replicasOf(reader, file)),
          ...resumptionOf(reader, op, layout, base),
        },
        prefer: holdersOf(layout),
      };
    }
    case "delete": {
      return anywhere({
        kind: "delete",
        of: action.of,
        keepsMarker: action.keepsMarker,
        ...(action.directory && { directory: action.directory }),
        ...objectOf(context, op),
        ...(isConditional && { isConditional }),
      });
    }
    case "rename": {
      const { from, to, of, replaces, inode } = action;
      // Only the directory inode has changed (state/commands/lineage/existing-entries.ts).
      if (from === to) return undefined;
      const executed = asExecuted(reader, op);
      if (executed.isOutdated === true) {
        const unlinked = unlinkedPredecessorOf(context, executed);
        return anywhere({ kind: "delete", of: "file", path: from, base, unlinked });
      }
      const replaced = replaces === undefined ? undefined : inodeOf(reader, replaces);
      const fingerprint = sourceOf(inodeOf(reader, inode))?.fingerprint;
      const targetBase = isExchangePath(to) ? undefined : baseForTask(reader, targetNameOf(op));
      return anywhere({
        kind: "rename",
        from,
        to,
        of,
        unlinked: unlinkedTargetOf(context, replaced) ?? unlinkedPredecessorOf(context, op),
        fingerprint,
        base,
        ...knownDirectoryOf(reader, inodeOf(reader, inode), from),
        maySubstitute: action.maySubstitute,
        remaining: action.remaining,
        ...(of === "directory" && { commitMarkers: nearestValue(reader, inode, "commitMarkers") }),
        replacedProperties: propertiesOver(targetBase, action.replacedProperties),
        targetBase,
        ...(isConditional && { isConditional }),
      });
    }
    case "mkdir": {
      const { path, rights, mtime, hasMarker, isExclusive } = action;
      return anywhere({
        kind: "mkdir",
        path,
        rights,
        mtime,
        hasMarker,
        isExclusive,
        ...(isConditional && { isConditional }),
      });
    }
    case "symlink": {
      const link = inodeOf(reader, action.inode);
      const attributes = link && { uid: link.uid, gid: link.gid, mtime: link.mtime };
      return anywhere({
        kind: "symlink",
        path: action.path,
        target: action.target,
        base,
        attributes,
      });
    }
    case "restore":
      return anywhere({ kind: "restore", path: action.path, file: action.file, base });
    case "migrate": {
      const { path, from, to, keep, inode } = action;
      const fingerprint = sourceOf(inodeOf(reader, inode))?.fingerprint;
      const properties = unwrittenProperties(inodeOf(reader, inode));
      return anywhere({ kind: "migrate", path, from, to, keep, fingerprint, properties, base });
    }
    case "setAttributes": {
      const change = permittedChange(reader, op, action);
      if (change === undefined) return undefined;
      const { path, rights, mtime } = change;
      const inode = inodeOf(reader, action.inode);
      const isDirectory = inode?.kind === "directory";
      // `observed` lists other programs' objects that a later upload or delete of this name may destroy.
      // They were never this file's content, so they must not get its attributes.
      const own = isDirectory
        ? undefined
        : { ...withCachedCtime(base, inode), observed: undefined };
      const { properties } = action;
      if (properties !== undefined) {
        // If the file's first upload was superseded, the path still has the object it replaces.
        const file = inodeOf(reader, action.inode);
        if (!isDirectory && file?.properties?.unwritten === "all" && file.persistedVersion === 0)
          return undefined;
        return anywhere({
          kind: "setProperties",
          path,
          properties,
          base: own,
        });
      }
      return anywhere({
        kind: "setAttributes",
        path,
        rights,
        mtime,
        hasMarker: action.hasMarker,
        baseRights: inode && baseRightsOf(reader, inode, sourceNameOf(op)),
        base: own,
      });
    }
  }
}

/** A new object inherits the headers and tags of the one that it replaces, but not of a deleted file's. */
function propertiesOver(base: BaseVersion | undefined, own: ClientProperties | undefined) {
  return base?.isDeleted === true
    ? { ...own, headers: own?.headers ?? {}, tags: own?.tags ?? {} }
    : own;
}

/** Returns the fields that make the attempts of a large upload alike, so that they can resume. */
function resumptionOf(
  reader: StateReader,
  { id, queuedMs, action }: WritebackOp,
  { status: { inode, version, size } }: FileLayout,
  { uploads }: BaseVersion,
): { readonly contentId?: string; readonly mtime?: Timestamp } {
  // A salvaged file has other bytes than its version had in earlier attempts, so they share no parts.
  if (size <= maxSingleUploadBytes || ("salvage" in action && action.salvage === true)) return {};
  // Ids and versions recur after a restore from a backup, but at other times.
  const contentId = [clusterOf(reader)!.clusterId, id, queuedMs, inode, version].join(".");
  // A copy tool closes the file, which starts the upload, and then sets its mtime. A retry with that new
  // mtime could not resume. It keeps the first one, and the queued attribute update stores the other.
  const earlier = uploads.findLast((each) => each.op === id && each.version === version);
  return { contentId, ...(earlier && { mtime: earlier.mtime }) };
}

/** Maximum number of ancestors whose rights a task carries. */
const maxParents = 32;

/** Returns the rights of the directories above an operation's target, nearest first. */
export function parentRightsOf(reader: StateReader, op: WritebackOp): Rights[] {
  const parents: Rights[] = [];
  let directory = inodeOf(reader, targetNameOf(op).parent);
  while (directory?.link !== undefined && !directory.mountPoint && parents.length < maxParents) {
    parents.push(rightsOf(reader, directory));
    directory = inodeOf(reader, directory.link.parent);
  }
  // The hidden directory of the trash may have no inode any more. If the UFS lacks it too, the worker
  // recreates it, and without rights from here it would be public.
  if (parents.length === 0 && isKeptPath(targetPathOf(op)))
    return [{ mode: 0o700, uid: 0, gid: 0 }];
  return parents;
}

/** Returns the directories above the operations' targets whose replacement can be detected. */
export function knownDirectoriesOf(
  reader: StateReader,
  ops: readonly WritebackOp[],
): KnownDirectory[] {
  const known = new Map<string, KnownDirectory>();
  for (const op of ops) {
    const names = targetPathOf(op).split("/");
    let directory = inodeOf(reader, targetNameOf(op).parent);
    for (let level = 1; level <= Math.min(names.length, maxParents); level++) {
      const path = names.slice(0, -level).join("/");
      const base = directory?.baseRights?.rights;
      if (directory === undefined || base?.directoryId === undefined || known.has(path)) break;
      const isLinked = directory.link !== undefined || detachedPathOf(directory) === path;
      if (directory.mountPoint ? path !== "" : path === "" || !isLinked) break;
      known.set(path, { path, base, rights: rightsOf(reader, directory) });
      if (directory.mountPoint || directory.link === undefined) break;
      // The operation has its path from the time of queuing. If the directory has been renamed since, its
      // present ancestors are not the directories on that path.
      if (level === 1 && ufsPathOfLink(reader, directory.link) !== path) break;
      directory = inodeOf(reader, directory.link.parent);
    }
  }
  return [...known.values()];
}

/** Maximum number of a file's other hard links to list in its upload task. */
const maxReplicas = 8;

function replicasOf(reader: StateReader, file: Inode) {
  const replicas = currentLinkObjects(reader, file)
    .slice(0, maxReplicas)
    .flatMap(({ link, object: { fingerprint } }) => {
      const path = ufsPathOfLink(reader, link);
      return path === undefined ? [] : [{ path, fingerprint }];
    });
  return replicas.length === 0 ? {} : { replicas };
}

/**
 * A file that conflicts with an outside change is uploaded under a new name, where no object exists
 * yet. For that first upload, returns a layout that reads the unmodified bytes from the original
 * path, since a lower layer of a union mount may still have the old object there.
 */
function withOriginalPath(reader: StateReader, op: WritebackOp, layout: FileLayout): FileLayout {
  const link = targetNameOf(op);
  const { ufs } = layout;
  if (ufs?.path !== targetPathOf(op) || baseOf(reader, link).object !== undefined) return layout;
  const original = conflictOf(reader, link)?.path ?? ufs.path;
  return { ...layout, ufs: { ...ufs, path: siblingPath(ufs.path, nameOf(original)) } };
}

type DeleteFile = Extract<UfsAction, { kind: "deleteFiles" }>["files"][number];

/** Describes the UFS object that a delete operation removes. */
export function objectOf(context: TaskContext, op: WritebackOp): Omit<DeleteFile, "op"> {
  const { inode } = op.action;
  const path = targetPathOf(op);
  const file = inode === undefined ? undefined : inodeOf(context.reader, inode);
  const base = isUnlinkedPath(path) ? undefined : baseForTask(context.reader, sourceNameOf(op));
  return {
    path,
    base,
    unlinked: unlinkedTargetOf(context, file) ?? unlinkedPredecessorOf(context, op),
  };
}

/** Whether a client or a job still needs the file that an operation deletes. */
export function isStillRead(context: TaskContext, op: WritebackOp): boolean {
  return op.action.kind === "delete" && objectOf(context, op).unlinked?.must === true;
}

/** Returns the file version that was uploaded, if the file changed after the upload was queued. */
export function laterVersion(
  op: WritebackOp,
  { action }: WritebackWork,
): { readonly written?: { readonly version: number; readonly size: number } } {
  if (op.action.kind !== "persist" || action.kind !== "persist") return {};
  const { version, size } = action.layout.status;
  return version === op.action.version ? {} : { written: { version, size } };
}

/**
 * Returns the command, if any, to commit before an upload starts. It records the upload's size and
 * mtime, so that a retry recognizes an object left by this attempt as Weir's own and not a
 * conflict. Any other operation needs the command only to end merging, because it is a commit marker
 * that must not be deferred from now on, or because it is an update that changes a local file's ctime.
 */
export function attemptOf(
  { id: op, mergeable, revision, markerDepth }: WritebackOp,
  { action }: WritebackWork,
): Command[] {
  if (action.kind !== "persist") {
    const base = action.kind === "setAttributes" ? action.base : undefined;
    const changesCtime = base?.hasLatestCtime === true && base.updateOp !== op;
    return (mergeable ?? markerDepth) || changesCtime ? [{ kind: "ufsAttempt", op, revision }] : [];
  }
  if (action.isConditional === true) return [];
  const { size, version } = action.layout.status;
  const upload = { size, mtime: action.mtime, op, version, uid: action.rights.uid };
  if (isDeepStrictEqual(action.base?.uploads.at(-1), upload)) return [];
  return [{ kind: "ufsAttempt", ...upload, revision }];
}

/**
 * Returns whether the task built for `op` may be sent, once its attempt is committed. If not, a
 * change was merged meanwhile, and the queue has already dropped or reloaded the operation.
 */
export function isUnchanged(reader: StateReader, { id, revision }: WritebackOp): boolean {
  const now = writebackOpOf(reader, id);
  return now !== undefined && now.revision === revision;
}

/** Call before sending a task. A change that was merged into its operation later would be lost. */
export function assertSealed(reader: StateReader, { id }: WritebackOp): void {
  const { mergeable } = writebackOpOf(reader, id) ?? {};
  assert(mergeable === undefined, "a worker receives a write-back operation that can still change");
}

/** Returns the command that ends an operation. */
export function done(
  { id, failed }: WritebackOp,
  result: Partial<Omit<Extract<Command, { kind: "ufsDone" }>, "kind">>,
): Command {
  const { fingerprint, movedToUnlinkedPath, error, written, stored, skipped, rights, lacksTags } =
    result;
  return {
    kind: "ufsDone",
    op: id,
    fingerprint,
    error,
    movedToUnlinkedPath,
    written,
    stored,
    skipped,
    rights,
    lacksTags,
    markerSec: result.markerSec,
    ...(failed && { hadFailed: true }),
  };
}

function anywhere(action: UfsAction): WritebackWork {
  return { action, prefer: [] };
}

/**
 * Returns the hidden UFS path to which a deleted file is moved so that it stays readable. `must` is
 * set if a client has it open or a job needs it. Without `must`, the file is moved only if the UFS
 * can do so cheaply.
 */
function unlinkedTargetOf(
  { reader, isNeeded }: TaskContext,
  file: Inode | undefined,
): { path: string; must: boolean } | undefined {
  if (file === undefined) return undefined;
  const isRead = file.lineage?.readers !== undefined && isNeeded(file.id);
  return { path: unlinkedPathOf(reader, file.id), must: file.holds > 0 || isRead };
}

/**
 * Like `unlinkedTargetOf`, for a replaced file whose object is still at a name that another file has
 * taken. Whichever operation destroys that object must keep it for the replaced file's readers.
 */
function unlinkedPredecessorOf(context: TaskContext, op: WritebackOp) {
  const { link, named } = victimOf(op);
  const inode = named ?? baseOf(context.reader, link).inode;
  const old = inode && inodeOf(context.reader, inode);
  if (old === undefined || (named === undefined && !isAtOthersName(old))) return undefined;
  if (op.isConditional === true) return undefined;
  const unlinked = unlinkedTargetOf(context, old)!;
  return unlinked.must ? unlinked : undefined;
}

/** Returns where a conditional upload must keep the file that it replaces, if a job needs it. */
function retainedInputOf({ reader, isNeeded }: TaskContext, op: WritebackOp): string | undefined {
  if (op.isConditional !== true) return undefined;
  const id = conditionalWritesOf(reader).find((write) => write.op === op.id)?.old;
  const old = id && inodeOf(reader, id);
  if (old?.lineage?.readers === undefined || sourceOf(old) === undefined || old.nlink > 1)
    return undefined;
  return isNeeded(old.id) ? unlinkedPathOf(reader, old.id) : undefined;
}

/** Workers that have bytes of the file, in the layout's order of preference. */
function holdersOf(layout: FileLayout): WorkerId[] {
  return [...new Set(layout.segments.flatMap((segment) => segment.locations))];
}
