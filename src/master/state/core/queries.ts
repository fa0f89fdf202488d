/**
 * Point queries on the replicated state, for commands and request handlers. Range scans are in
 * master/reads/listings.ts.
 */
import { assert } from "../../../lib/assert.ts";
import {
  type DataPolicyId,
  type InodeId,
  type MountId,
  rootInodeId,
  type SessionId,
  type TreeOpId,
  type WorkerId,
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
  type FileStatus,
  type InodeUsage,
  type KeptUsage,
  keptUsage,
} from "../../../rpc/protocol/namespace.ts";
import type { DataPolicyInfo } from "../../../rpc/protocol/types/tree-ops.ts";
import type { MountInfo } from "../../../rpc/protocol/types/mounts.ts";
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
import { type Session, session } from "./records/sessions.ts";
import {
  type DataPolicy,
  dataPolicy,
  dataPolicyIds,
  type TreeOp,
  treeOp,
} from "./records/tree-ops.ts";
import { isMemoryOnly } from "../../../rpc/protocol/durability.ts";
import { draftOf, isPersisted, persistenceOf, sourceOf } from "./file-states.ts";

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
