/**
 * Point queries on the replicated state, for commands and request handlers. Range scans are in
 * master/reads/listings.ts.
 */
import { assert } from "../../../lib/assert.ts";
import {
  type DataPolicyId,
  type InodeId,
  type LineageId,
  type MountId,
  rootInodeId,
  type SessionId,
  type TreeOpId,
  type WritebackOpId,
  type WorkerId,
  type WriteId,
} from "../../../lib/ids.ts";
import { mayAccess, permission } from "../../../rpc/inode-rules/access.ts";
import {
  accessAclName,
  type Acl,
  decodeAcl,
  defaultAclName,
} from "../../../rpc/inode-rules/acl.ts";
import {
  type Actor,
  type Caller,
  type DataPolicyInfo,
  type FileStatus,
  type InodeUsage,
  type LineageInfo,
  type LineageInput,
  type MountInfo,
  type KeptUsage,
  keptUsage,
} from "../../../rpc/protocol/namespace.ts";
import type { Rights } from "../../../rpc/inode-rules/rights.ts";
import type { MountTarget } from "../../../rpc/protocol/tasks.ts";
import { withoutCredentials } from "../../../rpc/protocol/credentials.ts";
import type { PointReader } from "../../metastore/types.ts";
import { noUsage, weightOf } from "./usage.ts";
import * as keys from "./keys.ts";
import {
  accessAclBit,
  type Cluster,
  cluster,
  type BlockFile,
  blockFile,
  count,
  defaultAclBit,
  type Edge,
  edge,
  type Inode,
  inode,
  type Link,
  type Links,
  links,
  type Mount,
  mount,
  mountIds,
  type StateClock,
  stateClock,
  storedId,
  type Tree,
  tree,
  type Worker,
  worker,
  xattrValue,
} from "./model.ts";
import {
  type Readings,
  readings,
  type Session,
  session,
  type Reservation,
  reservation,
} from "./records/sessions.ts";
import {
  type DataPolicy,
  dataPolicy,
  dataPolicyIds,
  type TreeOp,
  treeOp,
} from "./records/tree-ops.ts";
import { type Lineage, lineage } from "./records/lineage.ts";
import { type WritebackOp, writebackOp } from "./records/writeback.ts";
import { isMemoryOnly } from "../../../rpc/protocol/durability.ts";
import {
  draftOf,
  formerOf,
  isPersisted,
  persistenceOf,
  sourceOf,
  uploadOpOf,
} from "./file-states.ts";

/** The cluster's identity, or undefined before `bootstrap`. */
export function clusterOf(reader: PointReader): Cluster | undefined {
  return reader.read(cluster, keys.clusterKey);
}

/**
 * Returns the id in the names of the hidden UFS files that this cluster creates. It may delete no
 * others: after a restore, the cluster that made the backup may still be using them.
 */
export function ufsOwnerOf(reader: PointReader): string {
  const { clusterId, restoredId } = clusterOf(reader)!;
  return restoredId ?? clusterId;
}

const zeroClock: StateClock = { clusterTimeMs: 0, wallTime: { sec: 0, nsec: 0 } };
/** Cluster time and the last wall time, as of the last applied entry. */
export function clockOf(reader: PointReader): StateClock {
  return reader.read(stateClock, keys.clockKey) ?? zeroClock;
}

export function inodeOf(reader: PointReader, id: InodeId): Inode | undefined {
  return reader.read(inode, keys.inodeKey(id));
}

/** Returns the number of inodes, including directories and inodes awaiting reclamation. */
export function inodeCount(reader: PointReader): number {
  return reader.read(count, keys.inodeCountKey) ?? 0;
}

/** Returns a counter's next id without allocating it. */
export function nextId(reader: PointReader, name: keys.CounterName): number {
  return reader.read(storedId, keys.counterKey(name)) ?? 1;
}

export function edgeOf(reader: PointReader, parent: InodeId, name: string): Edge | undefined {
  return reader.read(edge, keys.edgeKey(parent, name));
}

/** Returns all links of an inode. Parentless directories and unlinked inodes have none. */
export function linksOf(reader: PointReader, id: InodeId): Links {
  const only = inodeOf(reader, id)?.link;
  return only === undefined ? (reader.read(links, keys.parentKey(id)) ?? []) : [only];
}

/** Returns the parent directory and name of the inode's first (primary) hard link. */
export function primaryLinkOf(reader: PointReader, id: InodeId): Link | undefined {
  if (id === rootInodeId) return undefined;
  return inodeOf(reader, id)?.link ?? reader.read(links, keys.parentKey(id))?.[0];
}

/**
 * Returns whether this is the inode's first (primary) hard link. Each hard link is a separate
 * object in the UFS, and the file's content is read from the primary link's object.
 */
export function isPrimaryLink(reader: PointReader, { id }: Inode, { parent, name }: Link): boolean {
  const first = primaryLinkOf(reader, id);
  return first?.parent === parent && first.name === name;
}

/**
 * Returns the total size of a sparse file's holes, including those in its UFS object, or undefined
 * if no holes are known.
 */
export function holesOf(file: Inode): number | undefined {
  const [{ holes }, source] = [file, sourceOf(file)];
  return source?.holes === undefined ? holes : source.holes + (holes ?? 0);
}

function listedMtimeOf({ listedTime, mtime, version }: Inode): FileStatus["listedMtime"] {
  return listedTime?.version === version && listedTime.mtime.sec === mtime.sec
    ? listedTime.listed
    : undefined;
}

/** Returns the link count that clients see, which leaves out links in a `kept` directory. */
export function linkCountOf({ nlink, trash }: Inode): number {
  return trash?.retained === undefined ? nlink - (trash?.spare === undefined ? 0 : 1) : 0;
}

/** Returns the inode's attributes as `stat` reports them. */
export function statusOf(inode: Inode): FileStatus {
  return {
    inode: inode.id,
    kind: inode.kind,
    mode: inode.mode,
    uid: inode.uid,
    gid: inode.gid,
    size:
      inode.kind === "directory"
        ? inode.childCount
        : inode.kind === "symlink"
          ? inode.target!.length
          : inode.size,
    nlink: linkCountOf(inode),
    atime: inode.atime,
    mtime: inode.mtime,
    ctime: inode.ctime,
    version: inode.version,
    mountId: inode.mountId,
    persistence: persistenceOf[inode.writeback.kind],
    loaded: inode.loaded,
    target: inode.target,
    lineageId: inode.lineage?.producer,
    writeType: inode.writeType,
    mountPoint: inode.mountPoint,
    rdev: inode.rdev,
    hasAcl: ((inode.acl ?? 0) & accessAclBit) === 0 ? undefined : true,
    hasXattrs: inode.xattrCount === undefined ? undefined : true,
    hasCapabilities: inode.hasCapabilities,
    holes: holesOf(inode),
    placement: inode.placement,
    parent: inode.kind === "directory" ? inode.link?.parent : undefined,
    isDiscovered: (inode.kind === "directory" && inode.createdAtMs === undefined) || undefined,
    isImmutable: undefined,
    attributesPending: inode.attributesPending,
    listedMtime: listedMtimeOf(inode),
    prefix:
      inode.isImplicit === true ? "implicit" : inode.hasMarker === true ? "marked" : undefined,
    draft: inode.unfinished?.kind === "reverting" ? "overwrite" : inode.unfinished?.kind,
    conflictIndex: inode.conflictIndex,
    appendBase: inode.appends?.until === inode.version ? inode.appends.base : undefined,
    movedIndex: inode.movedIndex,
    edits: editsOf(inode),
  };
}

/** Returns the file's run of edits in place, unless anything but appends has followed it. */
export function editsOf(file: Inode): Inode["edits"] {
  return file.edits && file.edits.until === versionBeforeAppends(file) ? file.edits : undefined;
}

export function versionBeforeAppends({ appends, version }: Inode): number {
  return appends?.until === version ? appends.base.version : version;
}

/**
 * Returns the counters of path policies in use across the namespace, or undefined before the
 * cluster is bootstrapped.
 */
export function treeOf(reader: PointReader): Tree | undefined {
  return reader.read(tree, keys.treeKey);
}

/** Returns the usage of a directory's subtree, or of a single non-directory inode. */
export function inodeUsageOf(reader: PointReader, id: InodeId): InodeUsage | undefined {
  const inode = inodeOf(reader, id);
  if (inode === undefined) return undefined;
  if (inode.kind !== "directory") return { inode: id, usage: weightOf(inode), complete: true };
  const usage = inode.usage ?? noUsage;
  const complete = inode.loaded && usage.unloadedDirectories === 0;
  const kept = keptUsageOf(reader, id);
  return { inode: id, usage, complete, ...(kept && { kept }) };
}

/** Returns the retained data that counts at a mount root or a directory with a quota, if any. */
export function keptUsageOf(reader: PointReader, directory: InodeId): KeptUsage | undefined {
  return reader.read(keptUsage, keys.keptUsageKey(directory));
}

/** Returns the retained inode that `id` is, or is below (namespace/retain.ts). */
export function retainedRootOf(reader: PointReader, id: InodeId): Inode | undefined {
  for (const each of ancestorsOf(reader, id)) {
    const inode = inodeOf(reader, each);
    if (inode?.trash?.retained !== undefined) return inode;
  }
  return undefined;
}

export function isRetained(reader: PointReader, id: InodeId): boolean {
  return retainedRootOf(reader, id) !== undefined;
}

/** Returns the inode's link, if clients see exactly one. */
export function shownLinkOf({ link, trash }: Inode): Link | undefined {
  return link ?? trash?.spare?.shownLink;
}

/** `isMemoryOnly` for an inode. */
export function isMemoryOnlyFile({ writeType, lineage }: Inode): boolean {
  return isMemoryOnly({ writeType, lineageId: lineage?.producer });
}

/** Returns whether the inode has lost its last name, whether or not it is retained. */
export function isDeleted({ nlink, trash }: Inode): boolean {
  return nlink === 0 || trash?.retained !== undefined;
}

export function inodeStatus(reader: PointReader, id: InodeId): FileStatus | undefined {
  const found = inodeOf(reader, id);
  return found === undefined ? undefined : statusOf(found);
}

/** Returns an extended attribute without checking permissions. */
export function xattrOf(reader: PointReader, id: InodeId, name: string): Uint8Array | undefined {
  return reader.read(xattrValue, keys.xattrKey(id, name));
}

/**
 * Returns the inode's access ACL, if any. A flag in the inode avoids the lookup if there is none.
 */
export function aclOf(reader: PointReader, inode: Inode): Acl | undefined {
  return ((inode.acl ?? 0) & accessAclBit) === 0
    ? undefined
    : readAcl(reader, inode.id, accessAclName);
}

/**
 * Returns the directory's default ACL, if any. A flag in the inode avoids the lookup if there is
 * none.
 */
export function defaultAclOf(reader: PointReader, inode: Inode): Acl | undefined {
  return ((inode.acl ?? 0) & defaultAclBit) === 0
    ? undefined
    : readAcl(reader, inode.id, defaultAclName);
}

export function rightsOf(reader: PointReader, { id, mode, uid, gid, acl }: Inode): Rights {
  if (acl === undefined) return { mode, uid, gid };
  const access = xattrOf(reader, id, accessAclName);
  return { mode, uid, gid, acls: { access, defaults: xattrOf(reader, id, defaultAclName) } };
}

function readAcl(reader: PointReader, id: InodeId, name: string): Acl {
  const decoded = decodeAcl(xattrOf(reader, id, name)!);
  assert("acl" in decoded, `inode ${id} has an invalid ACL`);
  return decoded.acl;
}

/**
 * A name whose existence is unknown, because its directory has not been listed from the UFS yet.
 */
export interface UnloadedName {
  /** The names that follow in the path, if any. */
  readonly below?: readonly string[];
  readonly directory: InodeId;
  readonly name: string;
  /** The path continues below this name. */
  readonly isAncestor?: boolean;
}

/**
 * A lookup result. If `unloaded` is set, the name is not in the metastore but may exist in the UFS.
 */
export type Found =
  | { readonly found: true; readonly inode: Inode; readonly parent: InodeId | undefined }
  | {
      readonly found: false;
      /** `InvalidArgument` means too many symbolic links. */
      readonly code: "NotFound" | "NotDirectory" | "PermissionDenied" | "InvalidArgument";
      readonly unloaded: UnloadedName | undefined;
      /**
       * The directory that denied access, if its real owner and mode have not been fetched from the
       * UFS yet. The lookup may succeed once they are.
       */
      readonly pending?: Inode;
      /** The path leads into a data set, whose index only clients read. */
      readonly indexed?: { readonly root: Inode; readonly rest: string };
    };

/** Returns whether the caller has all `required` permission bits. */
export function may(reader: PointReader, caller: Actor, inode: Inode, required: number): boolean {
  const acl = caller === "superuser" ? undefined : aclOf(reader, inode);
  return mayAccess(caller, inode, required, acl);
}

/**
 * Looks up `name` in `parent`, checking search permission. Handles `.` and `..`; the root is its
 * own parent.
 */
export function lookup(reader: PointReader, parent: InodeId, name: string, caller: Actor): Found {
  const directory = inodeOf(reader, parent);
  if (directory === undefined) return { found: false, code: "NotFound", unloaded: undefined };
  if (directory.kind !== "directory") {
    return { found: false, code: "NotDirectory", unloaded: undefined };
  }
  if (!may(reader, caller, directory, permission.execute)) {
    return deniedBy(directory);
  }
  if (name === "." || name === "..") {
    const up = name === "." ? parent : (primaryLinkOf(reader, parent)?.parent ?? parent);
    return { found: true, inode: inodeOf(reader, up)!, parent: primaryLinkOf(reader, up)?.parent };
  }
  if (isDataSetRoot(reader, directory)) {
    const indexed = { root: directory, rest: name };
    return { found: false, code: "NotFound", unloaded: undefined, indexed };
  }
  const child = edgeOf(reader, parent, name);
  if (child === undefined) {
    const unloaded = directory.loaded ? undefined : { directory: parent, name };
    return { found: false, code: "NotFound", unloaded };
  }
  return { found: true, inode: inodeOf(reader, child.child)!, parent };
}

export function isDataSetRoot(reader: PointReader, inode: Pick<Inode, "mountPoint" | "mountId">) {
  return inode.mountPoint && mountOf(reader, inode.mountId)?.immutable === true;
}

/** Returns a failed lookup result for a directory that the caller may not search. */
export function deniedBy(directory: Inode): Found {
  const denied = { found: false, code: "PermissionDenied", unloaded: undefined } as const;
  return directory.attributesPending === true ? { ...denied, pending: directory } : denied;
}

/** Yields `directory` and its ancestors, up to the root or a parentless directory. */
export function* ancestorsOf(reader: PointReader, directory: InodeId): Iterable<InodeId> {
  let at: InodeId | undefined = directory;
  while (at !== undefined) {
    yield at;
    at = primaryLinkOf(reader, at)?.parent;
  }
}

/** Returns whether `directory` is `root` or one of its descendants. */
export function isInSubtree(reader: PointReader, directory: InodeId, root: InodeId): boolean {
  for (const ancestor of ancestorsOf(reader, directory)) if (ancestor === root) return true;
  return false;
}

/** Returns whether the inode is `root`, or has a link below it that clients can see. */
export function isWithin(reader: PointReader, id: InodeId, root: InodeId): boolean {
  if (id === root) return true;
  const isShown = ({ parent }: Link) =>
    isInSubtree(reader, parent, root) && !isRetained(reader, parent);
  const found = inodeOf(reader, id);
  return found !== undefined && !isDeleted(found) && linksOf(reader, id).some(isShown);
}

/** Whether `directory` can be reached from the root. */
export function isReachable(reader: PointReader, directory: InodeId): boolean {
  let top = directory;
  for (let up = primaryLinkOf(reader, top); up !== undefined; up = primaryLinkOf(reader, top)) {
    top = up.parent;
  }
  return top === rootInodeId;
}

/**
 * Returns the inode's absolute path (of its first hard link), or undefined if it is unreachable.
 */
export function pathOf(reader: PointReader, id: InodeId): string | undefined {
  const parts: string[] = [];
  let at = id;
  while (at !== rootInodeId) {
    const link = primaryLinkOf(reader, at);
    if (link === undefined) return undefined;
    parts.push(link.name);
    at = link.parent;
  }
  return `/${parts.reverse().join("/")}`;
}

/** Returns whether the caller may search every ancestor directory of a link. */
export function mayReach(reader: PointReader, link: Link, caller: Caller): boolean {
  for (let up: Link | undefined = link; up !== undefined; up = primaryLinkOf(reader, up.parent)) {
    const directory = inodeOf(reader, up.parent)!;
    if (!may(reader, caller, directory, permission.execute)) return false;
  }
  return true;
}

export function mountOf(reader: PointReader, id: MountId): Mount | undefined {
  return reader.read(mount, keys.mountKey(id));
}

/** Returns all mounts in creation order, starting with the root. */
export function mountsOf(reader: PointReader): Mount[] {
  const ids = reader.read(mountIds, keys.mountIdsKey) ?? [];
  return ids.map((id) => mountOf(reader, id)!);
}

/** Describes a mount for clients, without credentials. */
export function mountInfoOf(reader: PointReader, mount: Mount): MountInfo {
  return {
    id: mount.id,
    path: pathOf(reader, mount.root) ?? "/",
    uri: mount.uri,
    readOnly: mount.readOnly,
    options: withoutCredentials(mount.options),
    ...(mount.layers === undefined
      ? {}
      : {
          layers: mount.layers.map((layer) => ({
            ...layer,
            options: withoutCredentials(layer.options),
          })),
          writeLayer: mount.writeLayer,
        }),
    shared: mount.sharedMode === undefined,
    immutable: mount.immutable === true,
    ...(mount.index?.origin && {
      generationOf: {
        path: pathOf(reader, mountOf(reader, mount.index.origin.mount)!.root) ?? "/",
        number: mount.index.generations[0]!.number,
      },
    }),
    pendingOps: mount.pendingOps,
  };
}

/** Describes a mount for workers, with credentials. */
export function mountTargetOf(mount: Mount): MountTarget {
  const { id, uri, readOnly, options, layers, writeLayer, disks } = mount;
  const union = layers && { layers, writeLayer };
  return { id, uri, readOnly, options, ...union, ...(disks && { disks }) };
}

export function sessionOf(reader: PointReader, id: SessionId): Session | undefined {
  return reader.read(session, keys.sessionKey(id));
}

/** Returns whether the session exists and is not closing. */
export function isOpen(reader: PointReader, id: SessionId): boolean {
  const found = sessionOf(reader, id);
  return found !== undefined && !found.closing;
}

export function workerOf(reader: PointReader, id: WorkerId): Worker | undefined {
  return reader.read(worker, keys.workerKey(id));
}

export function workerByUuid(reader: PointReader, uuid: string): Worker | undefined {
  const id = reader.read(storedId, keys.workerUuidKey(uuid));
  return id === undefined ? undefined : workerOf(reader, id as WorkerId);
}

/** All workers that ever registered, in the order of their ids. */
export function workersOf(reader: PointReader): Worker[] {
  const workers: Worker[] = [];
  const end = nextId(reader, "Worker");
  for (let id = 1; id < end; id++) workers.push(workerOf(reader, id as WorkerId)!);
  return workers;
}

export function blockFileOf(
  reader: PointReader,
  inode: InodeId,
  writeId: WriteId,
): BlockFile | undefined {
  return reader.read(blockFile, keys.blockFileKey(inode, writeId));
}

/** Returns the inode under which a file's block files are stored. It is another one for a part. */
export function blockFileInodeOf({ id, multipart }: Inode): InodeId {
  return multipart?.kind === "part" ? multipart.file : id;
}

/** Returns the lease under which a block file is being written, if any. */
export function writerLeaseOf(
  reader: PointReader,
  { inode, writeId }: { inode: InodeId; writeId: WriteId },
  file = inodeOf(reader, inode),
): Inode["lease"] {
  const role = file?.multipart?.kind;
  if (file?.lease?.writeId === writeId) return role === "part" ? undefined : file.lease;
  const part =
    role === "whole" ? reader.read(storedId, keys.uploadLeaseKey(inode, writeId)) : undefined;
  return part === undefined ? undefined : inodeOf(reader, part as InodeId)!.lease;
}

/** Returns the versions of the file that must be kept because client sessions still read them. */
export function readingsOf(reader: PointReader, id: InodeId): Readings {
  return reader.read(readings, keys.readingKey(id)) ?? [];
}

/**
 * Returns the part of the file that is backed by its UFS object, if any. Bytes before `end` that no
 * extent covers are read from that object.
 */
export function visibleSource({
  content,
}: Inode): { readonly writeId: WriteId; readonly end: number } | undefined {
  switch (content.kind) {
    case "object":
      return { writeId: content.source.writeId, end: content.source.size };
    case "overlay":
      return { writeId: content.source.writeId, end: content.shown };
    case "spliced":
    case "cached":
      return undefined;
  }
}

/** Returns the write id by which the file's extents reference its UFS object. */
export function referencedSourceId(file: Pick<Inode, "content">): WriteId | undefined {
  const named = file.content.kind === "spliced" ? file.content.named : undefined;
  return named ?? sourceOf(file)?.writeId;
}

export function liveHoldersOf(reader: PointReader, record: BlockFile): WorkerId[] {
  return record.holders.filter((holder) => workerOf(reader, holder)?.state === "live");
}

/** Returns whether the worker is live and neither suspect nor draining. */
export function acceptsNewReplicas(reader: PointReader, id: WorkerId): boolean {
  const worker = workerOf(reader, id);
  return worker?.state === "live" && worker.isSuspect !== true && worker.draining !== true;
}

/**
 * Returns whether a block file is still needed, but is neither on a live worker nor in a temporary
 * (staging) object in the UFS.
 */
export function isBlockFileLost(reader: PointReader, record: BlockFile): boolean {
  return (
    record.references > 0 &&
    record.staged === undefined &&
    liveHoldersOf(reader, record).length === 0
  );
}

/** Returns whether the worker must keep its replica of this unpersisted block file. */
export function isHolder(
  reader: PointReader,
  replica: { worker: WorkerId; inode: InodeId; writeId: WriteId },
): boolean {
  return (
    reader.get(keys.holderIndexKey(replica.worker, replica.inode, replica.writeId)) !== undefined
  );
}

/**
 * Classifies a worker's block file as `dirty`, `source` (cached UFS data), `writing` (still
 * being written) or `unknown` (unreferenced). An `unknown` block file may be deleted only if this
 * master has applied the log entry that issued its write id; otherwise it may simply be new.
 */
export function blockFileUse(
  reader: PointReader,
  blockFile: { inode: InodeId; writeId: WriteId },
): "dirty" | "source" | "writing" | "unknown" {
  if (blockFileOf(reader, blockFile.inode, blockFile.writeId) !== undefined) return "dirty";
  const owner = inodeOf(reader, blockFile.inode);
  if (owner === undefined) return isReserved(reader, blockFile) ? "writing" : "unknown";
  if (sourceOf(owner)?.writeId === blockFile.writeId) return "source";
  if (writerLeaseOf(reader, blockFile) !== undefined) return "writing";
  if (owner.compaction?.running?.writeId === blockFile.writeId) return "writing";
  if (owner.blockFileGc?.running === blockFile.writeId) return "writing";
  if (owner.lineage?.producer === undefined) return "unknown";
  const running = producerOf(reader, owner)?.running;
  return running?.epoch === blockFile.writeId ? "writing" : "unknown";
}

export function reservationOf(reader: PointReader, writeId: WriteId): Reservation | undefined {
  return reader.read(reservation, keys.reservationKey(writeId));
}

/**
 * Returns whether `inode` is a still unused id in the range that a client reserved under `writeId`.
 */
export function isReserved(reader: PointReader, id: { inode: InodeId; writeId: WriteId }): boolean {
  const found = reservationOf(reader, id.writeId);
  if (found === undefined) return false;
  const bit = id.inode - found.first;
  return (
    bit >= 0 && bit < found.used.length * 8 && (found.used[bit >> 3]! & (1 << (bit & 7))) === 0
  );
}

export function lineageOf(reader: PointReader, id: LineageId): Lineage | undefined {
  return reader.read(lineage, keys.lineageKey(id));
}

/** Returns the record of the job whose output the inode is, if any. */
export function producerOf(reader: PointReader, node: Inode | undefined): Lineage | undefined {
  return node?.lineage?.producer && lineageOf(reader, node.lineage.producer);
}

/** Describes a lineage for clients. A running attempt is listed last. */
export function lineageInfoOf(id: LineageId, lineage: Lineage): LineageInfo {
  const running = lineage.running;
  const attempts =
    running === undefined
      ? lineage.attempts
      : [
          ...lineage.attempts,
          { ...running, durationMs: undefined, exitCode: undefined, error: undefined },
        ];
  const { outputs, job, owner, state, failures, unrecordedCode } = lineage;
  const inputs = lineage.inputs.map((input) => ({ ...input, object: undefined }));
  const { committed, name, replaces, replacedBy, isSuperseded, diverged, history } = lineage;
  const version = { committed, name, replaces, replacedBy, isSuperseded, diverged, history };
  return { id, inputs, outputs, job, owner, state, attempts, failures, unrecordedCode, ...version };
}

/**
 * Returns whether a job's input file still has the content that the job was recorded with. A file
 * that is another job's output is assumed to have it. For other files, the versions are compared.
 */
export function isAsRecorded(inode: Inode, input: Pick<LineageInput, "version">): boolean {
  if (inode.lineage?.producer !== undefined) return true;
  return inode.version === input.version || inode.version === inode.lineage?.producedVersion;
}

/**
 * For a job input that has since been modified, returns whether the UFS still has the version that
 * the job read.
 */
export function hasFormer(file: Inode, input: Pick<LineageInput, "version">): boolean {
  if (formerOf(file) === undefined) return false;
  const { persistedVersion, lineage } = file;
  return persistedVersion === input.version || persistedVersion === lineage?.producedVersion;
}

/** Returns whether running the job again would reproduce its outputs. */
export function isRepeatable({ job, history }: Lineage): boolean {
  return job.deterministic !== false && history?.copies !== "checkout";
}

/** Returns whether the file is an output of a repeatable job. */
export function canBeRecomputed(reader: PointReader, file: Inode): boolean {
  const record = producerOf(reader, file);
  return record !== undefined && isRepeatable(record) && isProducedBy(record, file);
}

/**
 * Returns whether the inode belongs to the job's recorded outputs. Returns false for an output that
 * an attempt has written (staged) but not committed.
 */
export function isProducedBy({ outputs }: Lineage, { id, lineage }: Inode): boolean {
  const root = lineage?.part?.root ?? id;
  return lineage?.producer !== undefined && outputs.some(({ inode }) => inode === root);
}

/** Returns whether a job output has no content, because it was never computed or was reclaimed. */
export function isUncomputed(reader: PointReader, inode: Inode): boolean {
  return inode.lineage?.isHollow === true || producerOf(reader, inode)?.committed === false;
}

export function treeOpOf(reader: PointReader, id: TreeOpId): TreeOp | undefined {
  return reader.read(treeOp, keys.treeOpKey(id));
}

export function dataPolicyOf(reader: PointReader, id: DataPolicyId): DataPolicy | undefined {
  return reader.read(dataPolicy, keys.dataPolicyKey(id));
}

/** Returns all data policies in creation order. */
export function dataPoliciesOf(reader: PointReader): DataPolicyInfo[] {
  const ids = reader.read(dataPolicyIds, keys.dataPolicyIdsKey) ?? [];
  return ids.map((id) => {
    const { name, root, migration, everyMs, nextRunAt, running, runs } = dataPolicyOf(reader, id)!;
    return { id, name, path: pathOf(reader, root), migration, everyMs, nextRunAt, running, runs };
  });
}

/** Finds a queued write-back operation in any mount. */
export function writebackOpOf(reader: PointReader, id: WritebackOpId): WritebackOp | undefined {
  for (const mountId of reader.read(mountIds, keys.mountIdsKey) ?? []) {
    // A mount is always cached, but a missing row is looked up on disk.
    if (mountOf(reader, mountId)?.pendingOps === 0) continue;
    const found = reader.read(writebackOp, keys.writebackOpKey(mountId, id));
    if (found !== undefined) return found;
  }
  return undefined;
}

/** Returns the inode's latest upload, mkdir or symlink operation, if it is still queued. */
export function persistOpOf(reader: PointReader, inode: Inode): WritebackOp | undefined {
  const op = uploadOpOf(inode);
  return op && reader.read(writebackOp, keys.writebackOpKey(inode.mountId, op));
}

/** Returns the unlinked file whose object the operation deletes or overwrites, if it names one. */
export function fileRemovedBy({ action }: WritebackOp): InodeId | undefined {
  if (action.kind === "delete") return action.inode;
  return action.kind === "rename" || action.kind === "persist" ? action.replaces : undefined;
}

/** Returns whether an operation stores a change that was queued no later than operation `lastOp`. */
export function isQueuedBy({ id, formerId = id }: WritebackOp, lastOp: number): boolean {
  return formerId <= lastOp;
}

/** Returns the error of the inode's failed write-back, if any. */
export function writebackErrorOf(reader: PointReader, inode: Inode): string | undefined {
  return persistOpOf(reader, inode)?.failed?.error;
}

/**
 * Returns whether the operation renames something or removes a directory. A master must know these
 * operations before it can serve as the leader. They are indexed (`ufsMoveKey`), so that it need
 * not read the rest of the queue, which may hold millions of uploads.
 */
export function isMove(op: WritebackOp): boolean {
  return op.moves || op.action.kind === "rename";
}

/** Returns the paths, relative to the mount, that a write-back operation reads or changes. */
function pathsOf(op: WritebackOp): readonly string[] {
  return op.action.kind === "rename" ? [op.action.from, op.action.to] : [op.action.path];
}

/** Returns whether the paths are equal or one is an ancestor of the other. */
function overlap(a: string, b: string): boolean {
  return a === b || a.startsWith(`${b}/`) || b.startsWith(`${a}/`) || a === "" || b === "";
}

/** Returns whether `op` affects `path`, one of its ancestors or one of its descendants. */
export function touchesPath(op: WritebackOp, path: string): boolean {
  return pathsOf(op).some((each) => overlap(each, path));
}

/** Returns the paths at which a directory cannot be listed until `op` has moved or removed it. */
export function movedPathsOf(op: WritebackOp): readonly string[] {
  const { action } = op;
  if (!op.moves) return [];
  const isAtTarget = action.kind === "rename" && action.remaining !== undefined;
  return isAtTarget ? [action.from] : pathsOf(op);
}

/** Returns the new paths of the files that a directory rename could not move with the others. */
export function remainingPathsOf({ action }: WritebackOp): string[] | undefined {
  if (action.kind !== "rename") return undefined;
  return action.remaining?.map((path) => `${action.to}/${path}`);
}

/** Maps a namespace path to its current UFS path by undoing the `pending` renames. */
export function pathInUfs(path: string, pending: readonly WritebackOp[]): string {
  let at = path;
  for (let i = pending.length - 1; i >= 0; i--) {
    const { action } = pending[i]!;
    if (action.kind !== "rename") continue;
    if (at !== action.to && !at.startsWith(`${action.to}/`)) continue;
    if (remainingPathsOf(pending[i]!)?.some((each) => overlap(each, at)) === false) continue;
    at = action.from + at.slice(action.to.length);
  }
  return at;
}

/** Returns whether a session's token was revoked, and only its hold key has renewed it since. */
export function isHeldAfterRevocation(held: Pick<Session, "hold" | "heldSinceMs">): boolean {
  return held.heldSinceMs !== undefined && held.hold?.isRevoked === true;
}

/** Returns whether the file is clean and not being written. */
export function isRefreshable(inode: Inode): boolean {
  return (
    inode.kind === "file" &&
    inode.content.kind === "object" &&
    isPersisted(inode) &&
    inode.lease === undefined &&
    draftOf(inode) === undefined
  );
}
