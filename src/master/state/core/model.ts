/**
 * Record schemas of the replicated state, one per kind of key (keys.ts). Some are in records/.
 *
 * Invariants
 * 1. Records are immutable: a change writes a new one. New fields are appended and optional.
 * 2. Records hold no floats, local times or pointers, so equal logs give identical bytes.
 */
import { fieldSince } from "../../../lib/codec/additions.ts";
import type { InodeId, Position, TreeOpId, WritebackOpId } from "../../../lib/ids.ts";
import {
  appended,
  boolean,
  bytes,
  encode,
  type Infer,
  list,
  name,
  optional,
  signed,
  struct,
  text,
  textMap,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { rights } from "../../../rpc/protocol/acls.ts";
import { localDisks } from "../../../rpc/protocol/disks.ts";
import { editRun, fileKind, timestamp, usage, writeType } from "../../../rpc/protocol/namespace.ts";
import { medium, natsServer, workerState } from "../../../rpc/protocol/types/workers.ts";
import { mountLayer } from "../../../rpc/protocol/types/mounts.ts";
import { stagedObject } from "../../../rpc/protocol/types/layouts.ts";
import { conditionalOutcome } from "../../../rpc/protocol/conflicts.ts";
import { inodeId, mountId, sessionId, workerId, writeId } from "../../../rpc/protocol/ids.ts";
import { mountTarget } from "../../../rpc/protocol/tasks.ts";
import { storedToken, user } from "../../../rpc/protocol/users.ts";
import { clientProperties } from "../../../lib/object-properties.ts";
import { build } from "../../../lib/codec/format-version.ts";
import { termStart } from "../../../rpc/protocol/cluster-history.ts";
import { type InodeLineage, inodeLineage } from "./inode-lineage.ts";
import { inodeMultipart } from "./inode-multipart.ts";
import { type InodeTrash, inodeTrash } from "./inode-trash.ts";
import { type FileStates, stateFields } from "./file-states.ts";
import { mountIndex } from "./index-rows.ts";

/** Hidden directory that holds removed subtrees until they are reclaimed. */
export const removedInodeId = 2 as InodeId;

/** `meta/cluster`: the cluster's identity and block size, set at bootstrap, and its version. */
export const cluster = struct({
  /** The format in use (cluster-version.ts). */
  version: unsigned(),
  clusterId: text,
  clusterName: text,
  /** Never changes. Block i of a block file starts at i times this size. */
  blockSizeBytes: unsigned(),
  /**
   * Encrypts hidden objects in buckets. It does not depend on the cluster secret, whose loss must not
   * lose data.
   */
  hiddenKey: text,
  /** New with each restore from a backup, which keeps `clusterId` for the workers' tiers. */
  restoredId: appended(text),
  /** The log index at which the latest restore continued. */
  restoredAt: appended(unsigned()),
});
export type Cluster = Infer<typeof cluster>;

/** `meta/terms`: the latest leader terms, oldest first. */
export const terms = list(termStart);

/**
 * `abandoned/<writeId>` (cluster/abandoned-writes.ts). `size` bytes were committed. For a reservation,
 * `inode` is its first id, and `used` its bitmap.
 */
export const abandonedWrite = struct({ inode: inodeId, size: unsigned(), used: appended(bytes) });
export type AbandonedWrite = Infer<typeof abandonedWrite>;

/**
 * The replicated clock, stored at `meta/clock`. Neither time ever decreases. `meta/ttlClock` holds
 * an earlier reading, which TTL expiry uses to detect clock jumps.
 */
export const stateClock = struct({ clusterTimeMs: unsigned(), wallTime: timestamp });
export type StateClock = Infer<typeof stateClock>;

/**
 * `meta/clockStops`, from format 18: the cluster time at which the replicated clock last resumed after
 * standing still, and the wall time that it has missed in all its stops.
 */
export const clockStops = struct({ resumedAtMs: unsigned(), missedMs: unsigned() });

/** `meta/tree`: namespace-wide policy counts. */
export const tree = struct({
  /** Number of policies with a quota. */
  quotas: unsigned(),
  /** Number of policies that set a default write type or owner. */
  defaults: unsigned(),
  /** Number of path policies that set a read type, write replica count or replication level. */
  transfers: unsigned(),
  pins: unsigned(),
  ttls: unsigned(),
  replications: unsigned(),
  immutables: unsigned(),
  /** Number of policies that turn the trash on. Absent means 0. */
  trashes: appended(unsigned()),
  /** Number of policies that name commit markers. Absent means 0. */
  commitMarkers: appended(unsigned()),
  /** The directories that have a share of the cache, in ascending order. Absent if there are none. */
  shares: fieldSince(18, list(inodeId)),
});
export type Tree = Infer<typeof tree>;

/** `meta/configuration`: Raft membership. The payload is opaque to the state machine. */
export const storedConfiguration = struct({ index: unsigned(), payload: bytes });

/**
 * `inode/<id>`: an inode. Extents have their own rows, so this record does not grow with the file.
 */
export const inode = struct({
  id: inodeId,
  kind: fileKind,
  /** Permission bits, from 0 to 0o7777. */
  mode: unsigned(),
  uid: unsigned(),
  gid: unsigned(),
  /**
   * Size of a regular file in bytes. It is 0 for other file types, for which `statusOf` computes
   * the size that stat(2) reports.
   */
  size: unsigned(),
  /** Link count; 0 once unlinked. For a directory, 2 plus the number of subdirectories. */
  nlink: unsigned(),
  atime: timestamp,
  mtime: timestamp,
  ctime: timestamp,
  /** Starts at 1 and increases with each content change. Equal versions have equal bytes. */
  version: unsigned(),
  mountId,
  /** The directory is the root of its mount. */
  mountPoint: boolean,
  /** Number of loaded directory entries. */
  childCount: unsigned(),
  /** All UFS entries of the directory have been loaded. Never reverts to false. */
  loaded: boolean,
  /**
   * Last log index at which write-back changed one of the directory's entries in the UFS. A UFS
   * listing taken before this index may be out of date.
   */
  removedIndex: unsigned(),
  target: optional(name),
  lineage: appended(inodeLineage),
  /** Absent for files loaded from the UFS: ASYNC_THROUGH, unless a policy asks for write-through. */
  writeType: optional(writeType),
  /** The version stored in the UFS, or 0 for none. */
  persistedVersion: unsigned(),
  /**
   * Number of extent rows of the file. Includes extents that a partial truncation cut off and that
   * await deletion, but not those from before the file was last emptied.
   */
  extentCount: unsigned(),
  ...stateFields,
  /**
   * Wall time at which the first upload since the last successful one was queued. Unlike an
   * operation's `queuedWallMs`, it outlasts the rewrites that supersede that upload.
   */
  behindSinceMs: appended(unsigned()),
  /** The write lease. If its session has ended, another session may take it. */
  lease: optional(
    struct({
      session: sessionId,
      writeId,
      /** Cluster time at which another session first requested the lease. */
      recalledAtMs: appended(unsigned()),
      /**
       * Set while a commit too large for one command is applied in parts. `of` is the file version
       * before the commit, and `is` the version after the parts applied so far.
       */
      part: appended(struct({ of: unsigned(), is: unsigned() })),
      /** Set once the block file may no longer grow: the workers to which it was written. */
      sealedOn: appended(list(workerId)),
    }),
  ),
  /**
   * Number of sessions and multipart uploads that keep the inode from being reclaimed after it is
   * unlinked.
   */
  holds: unsigned(),
  /** Parent and name, if the inode has exactly one link. */
  link: optional(struct({ parent: inodeId, name })),
  /**
   * Set while the inode has the default rights of its mount, or of `layer` in a union, because its UFS
   * entry stores none (mounts/default-rights.ts). Applies while the inode keeps `version`.
   */
  defaultRights: appended(struct({ version: unsigned(), layer: appended(text) })),
  /** Device number: major · 2^32 + minor. */
  rdev: appended(unsigned()),
  /** Number of extended attributes. Absent means 0. */
  xattrCount: appended(unsigned()),
  /**
   * Which ACLs the inode has: bit 0 for an access ACL, bit 1 for a default ACL. Absent means none.
   */
  acl: appended(unsigned()),
  /** Total size of the extended attributes (`xattrBytesOf`). Absent means 0. */
  xattrBytes: appended(unsigned()),
  /** Tracks the background deletion of obsolete extents, for example after a large truncation. */
  cleared: appended(
    struct({
      /**
       * Part of the key of every extent of the file. Incrementing it empties the file at once;
       * extents with an older number are deleted in the background.
       */
      generation: unsigned(),
      /**
       * Extents at or beyond this file offset were truncated away and await deletion. No new extent
       * may be added there until they are gone.
       */
      tailFrom: optional(unsigned()),
      /** Number of unfinished background deletions of extents (`clearing/<id>/…` rows). */
      pending: unsigned(),
    }),
  ),
  /** Usage totals of the directory's subtree. Absent means zero. */
  usage: appended(usage),
  /**
   * Bit mask of the policy settings on this inode, in `policyKeys` order. Absent if it has none.
   */
  policies: appended(unsigned()),
  /** Cluster time at which the directory's last complete UFS listing started, if known. */
  syncedAtMs: appended(unsigned()),
  /** Compaction state, if the file has ever been fragmented. */
  compaction: appended(
    struct({
      /** Extent count above which compaction is requested. */
      above: unsigned(),
      /** Whether the file is queued for compaction, in which case the row `compact/<id>` exists. */
      isWanted: boolean,
      /** Bytes [from, to) are being copied into the block file of `writeId`. */
      running: optional(struct({ writeId, from: unsigned(), to: unsigned() })),
      /** Write id of the last completed compaction. */
      done: optional(writeId),
    }),
  ),
  /**
   * Upper bound on the length in bytes of any directory path below this one (namespace/heights.ts).
   * Absent if there are no subdirectories.
   */
  height: appended(unsigned()),
  /**
   * Bytes in holes, not counting holes inside the file's UFS object (`source.holes`). May be an
   * underestimate after a large truncation, and leaves out what fallocate(2) added.
   */
  holes: appended(unsigned()),
  /** When a directory last changed parent, or a directory or symlink was loaded from the UFS. */
  movedAt: appended(timestamp),
  /**
   * Set once Weir queues the removal of one of this directory's entries from the UFS. An S3
   * directory vanishes with its last object, and a metadata sync must not mistake that for an
   * external deletion of the directory.
   */
  hasLostNames: appended(boolean),
  /** Last log index at which the inode was renamed or lost a hard link. */
  movedIndex: appended(unsigned()),
  /** Garbage collection state, if the file's block files contain dead bytes. */
  blockFileGc: appended(
    struct({
      /** Estimated bytes overwritten, truncated or punched since the last collection. */
      deadBytes: unsigned(),
      /**
       * Whether the file is queued for garbage collection, in which case the row `sparse/<id>`
       * exists.
       */
      isWanted: boolean,
      /**
       * While garbage collection runs: the write id of the new block file that receives the live
       * data.
       */
      running: optional(writeId),
    }),
  ),
  /**
   * Log position at which compaction, garbage collection or a load last moved the file's data. Moves do
   * not change the version, so readers use this value to detect an outdated layout.
   */
  placement: appended(unsigned()),
  /**
   * Set once the UFS may have objects under the file's names that its main upload did not write:
   * the copy for an additional hard link, or the object of a file that it has replaced.
   */
  hasOtherObjects: appended(boolean),
  /**
   * Cluster time at which a directory in a union mount was last renamed. A rename moves its files
   * to the write layer, so listings from before this time name the wrong layers.
   */
  gatheredAtMs: appended(unsigned()),
  /**
   * Mode, owner and mtime have not been fetched from the UFS yet
   * (master/state/writeback/pending-attributes.ts).
   */
  attributesPending: appended(boolean),
  /**
   * Set if loading the attributes replaced the time from the bucket's listing with an mtime from
   * the object's metadata. Applies while the file keeps that mtime and version.
   */
  listedTime: appended(struct({ listed: timestamp, mtime: timestamp, version: unsigned() })),
  /** Cluster time of creation, for a directory created through Weir. */
  createdAtMs: appended(unsigned()),
  /**
   * For an unlinked file, the directory that last contained it. That directory's permissions decide
   * who may still access the inode.
   */
  lastParent: appended(unsigned<InodeId>()),
  /** The headers and tags that an S3 client has set (writeback/properties.ts). */
  properties: appended(
    struct({
      values: clientProperties,
      /** The content version that the headers were set for. */
      version: unsigned(),
      /** The part of `values` that has not reached a bucket yet. */
      unwritten: optional(word("all", "tags")),
      /** The latest queued operation that changes only the properties. */
      op: optional(unsigned<WritebackOpId>()),
      /** Cluster time at which all of `values` was written to a bucket. */
      writtenAtMs: optional(unsigned()),
    }),
  ),
  /**
   * Set for an unnamed temporary file, as with O_TMPFILE: the session that may link it into the
   * namespace, and the directory that it is meant for.
   */
  unpublished: appended(struct({ session: sessionId, parent: unsigned<InodeId>() })),
  /** Set if the file was submitted with a conditional write (commands/writeback/conditional-writes.ts). */
  conditional: appended(conditionalOutcome),
  /** Log index at which write-back made the file a conflict copy. A rename clears it. */
  conflictIndex: appended(unsigned()),
  /**
   * The directory acts like an S3 key prefix: deleting its last entry may remove the directory too
   * (commands/namespace/implicit-directories.ts). False if it has settings that must not be discarded.
   */
  isImplicit: appended(boolean),
  /**
   * Whether the directory has an S3 directory marker, once write-back is done. Absent if that is not
   * known yet, and for an ordinary directory outside object stores. The marker of an implicit
   * directory only stores its rights (writeback/markers.ts), and is hidden from S3 clients.
   */
  hasMarker: appended(boolean),
  /**
   * Except for regular files: the rights that Weir last saw or left on the UFS entry, and the log
   * index at that time (writeback/ufs-rights.ts). If Weir wrote them to a directory marker, `markerSec`
   * is the store's time of that write.
   */
  baseRights: appended(struct({ rights, index: unsigned(), markerSec: appended(unsigned()) })),
  /** The last version whose object got default headers, because it had none to inherit. */
  plainVersion: appended(unsigned()),
  /** For a private directory, files below it with old content to protect (writeback/exposed-drafts.ts). */
  overwrites: appended(list(unsigned<InodeId>())),
  multipart: appended(inodeMultipart),
  trash: appended(inodeTrash),
  /**
   * The latest run of appends, which led from `base` to the version `until`. Any other change ends
   * the run just by advancing the file's version.
   */
  appends: appended(
    struct({ base: struct({ version: unsigned(), mtime: timestamp }), until: unsigned() }),
  ),
  /**
   * For an unlinked file or the root of a removed tree, the directories whose quotas last covered
   * it (context/unlinked-usage.ts). A file's list never changes.
   */
  lastQuotas: appended(list(inodeId)),
  /** A rollback has unlinked the file. No user asked for that, so writes to it must fail. */
  isRolledBack: appended(boolean),
  /** Set on a directory whose writers have recalled wide leases, which no longer cover it. */
  isContended: appended(boolean),
  /** The sessions that wait for the write lease (content/lease-queue.ts). Absent if none do. */
  leaseQueue: appended(
    struct({
      /** In arrival order. `wait` is the log position of the session's first refused command. */
      waiters: list(struct({ session: sessionId, wait: unsigned<Position>() })),
      /** Cluster time at which the first waiter was told that the lease is free. */
      turnSinceMs: optional(unsigned()),
    }),
  ),
  /** Whether one of the extended attributes is `security.capability`. */
  hasCapabilities: appended(boolean),
  /** The latest run of edits in place. `editsOf` tells whether it still leads to the current version. */
  edits: fieldSince(18, editRun),
  /** The `user` attributes that Weir last saw or left in a local UFS (writeback/host-xattrs.ts). */
  baseXattrs: fieldSince(18, list(struct({ name, checksum: unsigned() }))),
  /** Another inode of the same local file has taken this one's name, so writes to this one must fail. */
  isMerged: fieldSince(18, boolean),
});
export type Inode = Infer<typeof inode>;

/**
 * New values for some fields of an inode. `lineage` and `trash` list only their changed fields, so a
 * caller that read the inode earlier cannot overwrite a later change of the other fields. States change
 * only through events (file-events.ts).
 */
export type InodePatch = Partial<Omit<Inode, "lineage" | "trash" | keyof FileStates>> & {
  readonly lineage?: InodeLineage;
  readonly trash?: InodeTrash;
};

/** Returns a changed copy of an inode. */
export function withPatch(current: Inode, patch: InodePatch): Inode {
  const changed = inode.with(current, patch);
  if ((patch.lineage ?? patch.trash) === undefined) return changed;
  const lineage = unlessEmpty(inodeLineage.with(current.lineage ?? {}, patch.lineage ?? {}));
  const trash = unlessEmpty(inodeTrash.with(current.trash ?? {}, patch.trash ?? {}));
  return Object.assign(changed, { lineage, trash });
}

/** An empty record is stored as an absent one, so that equal states have equal bytes. */
function unlessEmpty<T extends object>(record: T): T | undefined {
  return Object.values(record).some((value) => value !== undefined) ? record : undefined;
}

/** Bits of an inode's `acl`. */
export const accessAclBit = 1;
export const defaultAclBit = 2;

/** `xattr/<inode>/<name>`. ACLs are stored in validated binary form (rpc/inode-rules/acl.ts). */
export const xattrValue = bytes;

/** `edge/<parent>/<name>`: a directory entry. */
export const edge = struct({ child: inodeId, kind: fileKind });
export type Edge = Infer<typeof edge>;

/**
 * `parent/<inode>`: the inode's hard links, unless its only link is stored in `Inode.link`. The
 * first is the primary link, which determines the file's path in the UFS.
 */
export const links = list(struct({ parent: inodeId, name }));
export type Links = Infer<typeof links>;
export type Link = Links[number];

/**
 * One extent of a file. Its key is `extent/<inode>/<offset>`, or
 * `extents/<inode>/<generation>/<offset>` if the inode's `cleared.generation` is above 0.
 */
export const storedExtent = struct({
  length: unsigned(),
  writeId,
  blockIndex: unsigned(),
  offset: unsigned(),
});

/** `clearing/<inode>/<generation>`: extents from this file offset await deletion. */
export const clearing = struct({ from: unsigned() });

/** `blockFile/<inode>/<writeId>`: unpersisted data and the workers that must retain it. */
export const blockFile = struct({
  /**
   * Number of extents that refer to this block file, including those of a multipart upload's parts.
   * At 0 it can be deleted, unless a client is still writing it.
   */
  references: unsigned(),
  /** Committed length in bytes. */
  size: unsigned(),
  holders: list(workerId),
  /**
   * Only file versions in [since, until) use this block file. `until` is set when its last extent
   * is removed.
   */
  since: appended(unsigned()),
  until: appended(unsigned()),
  /**
   * Target number of replicas (default 1). The block file is indexed as under-replicated if
   * `holders` is shorter than this. Lost workers in `holders` still count.
   */
  wanted: appended(unsigned()),
  /** Set if the data was moved from the workers to a hidden UFS object. `holders` is then empty. */
  staged: appended(stagedObject),
});
export type BlockFile = Infer<typeof blockFile>;

/**
 * `staging/<inode>/<writeId>`: a hidden UFS object that holds a spilled block file. The row copies
 * the mount's settings, so that the object can be deleted even after an unmount.
 */
export const staging = struct({ path: name, mount: mountTarget });
export type Staging = Infer<typeof staging>;

/** `user/<name>`: a user and that user's access tokens. */
export const account = struct({
  user,
  tokens: list(storedToken),
  /** For a user that single sign-on created: the issuer, a space and the subject. */
  subject: appended(text),
  /** Log position that added the user. It tells apart users that had the same name. */
  addedAt: appended(unsigned()),
});
export type Account = Infer<typeof account>;

/** `derivedid/<id>`: the subject that has this uid or gid. Like its files, it outlives the user. */
export const derivedId = struct({ id: unsigned(), subject: text });

/** `mount/<id>`: a UFS mount. */
export const mount = struct({
  id: mountId,
  uri: text,
  readOnly: boolean,
  /** The UFS options, including credentials. */
  options: textMap,
  root: inodeId,
  /** Number of write-back operations queued for this mount (`ufsop/<id>/…` rows). */
  pendingOps: unsigned(),
  /** The empty directory that the mount point hides; it comes back at unmount. */
  covered: optional(inodeId),
  /** Set for a private mount: the root's mode to restore when the mount becomes shared. */
  sharedMode: appended(unsigned()),
  /** Layers of a union mount in priority order, including credentials. */
  layers: appended(list(mountLayer)),
  /** Name of the layer that receives writes. */
  writeLayer: appended(text),
  /** The disks on which its local directories were first seen (mounts/disks.ts). */
  disks: appended(localDisks),
  /** Number of hard links in the mount, not counting each file's first name. */
  hardLinks: unsigned(),
  /**
   * Directories last listed at or before this cluster time must be synced with the UFS again. Set
   * when a backup is restored.
   */
  expiredAtMs: appended(unsigned()),
  /** The user for whom the mount was created as a private one. */
  owner: appended(struct({ uid: unsigned(), gid: unsigned() })),
  /** Set for a data set (core/data-sets.ts). */
  immutable: appended(boolean),
  /** The parentless directory of the mount's retained inodes, while there are any. */
  kept: appended(inodeId),
  /** Operations with lower ids precede a chmod or move that opens, or closes, a directory's files. */
  openedOp: appended(unsigned()),
  closedOp: appended(unsigned()),
  /** The latest operation whose place is far ahead of its id (writeback/places.ts). */
  aheadOp: appended(unsigned()),
  /** The mount was once made read-only, so its UFS may have hidden files that no operation deletes. */
  wasWritable: appended(boolean),
  /** Set if the mount may have `leftPlaces` rows. */
  hasLeftPlaces: appended(boolean),
  /** The latest operation that gives changed default rights to known entries. It may have ended. */
  defaultsOp: appended(unsigned<TreeOpId>()),
  /** Set if and only if `immutable` is. */
  index: appended(mountIndex),
});
export type Mount = Infer<typeof mount>;

/** `ufsplace/<mount>/<hash>`: places of uploads that left the queue with their file, for its successor. */
export const leftPlaces = list(struct({ path: name, place: unsigned<WritebackOpId>() }));

export const mountIds = list(mountId);

/** `worker/<id>`: a registered worker. */
export const worker = struct({
  id: workerId,
  uuid: text,
  host: text,
  address: text,
  state: workerState,
  tiers: list(struct({ medium, quotaBytes: unsigned() })),
  /** The worker's dirty replicas are being moved to other workers. */
  draining: appended(boolean),
  /** Rate limit for draining. Absent means unlimited. */
  drainBytesPerSecond: appended(unsigned()),
  /** The worker has been silent for longer than its write-back lease. Registering clears this. */
  isSuspect: appended(boolean),
  zone: appended(text),
  /** The zone, if the worker shares a cache with that zone alone (`worker.cachePerZone`). */
  cacheZone: appended(text),
  /** The worker is lost, but for less than `master.workerTimeoutMs`. It still owns its stripes. */
  mayReturn: appended(boolean),
  nats: appended(natsServer),
  /** All effective ids that the worker's process has had. Its files in the UFS keep them. */
  hasRunAs: appended(list(struct({ uid: unsigned(), gid: unsigned() }))),
  /** The build with which the worker last registered. */
  build: appended(build),
  /** The random id of the process that last registered. Only that one may act as this worker. */
  incarnation: appended(text),
  /** The name in the certificate with which it last registered: that of its host, if it has joined. */
  certificateName: appended(text),
  /** The log index at which it became lost. It has no data of later writes. */
  lostAt: appended(unsigned()),
});
export type Worker = Infer<typeof worker>;

export const count = unsigned();
export const storedId = unsigned();
/** Placeholder value for keys whose existence is the only information. */
export const presence: Uint8Array = encode(signed, 1);
