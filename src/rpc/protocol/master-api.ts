/** The procedures that masters serve. Reads take a consistency; only the leader takes writes, others answer `NotLeader`. */
import type {
  InodeId,
  LineageId,
  MountId,
  Position,
  WritebackOpId,
  WorkerId,
  WriteId,
} from "../../lib/ids.ts";
import {
  appended,
  boolean,
  bytes,
  type Infer,
  list,
  name,
  optional,
  pair,
  signed,
  struct,
  text,
  textMap,
  union,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { conflictInfo } from "./conflicts.ts";
import { backupItem } from "./backup-items.ts";
import { clientCommand } from "./client-commands.ts";
import { commandResult } from "./command-result.ts";
import { fsckItem } from "./fsck-items.ts";
import { inodeId as inode, sessionId as session } from "./ids.ts";
import { fileLock } from "../posix/locks.ts";
import { problem } from "./problems.ts";
import { method, streamMethod } from "../transport/method.ts";
import {
  postOpAttributes,
  caller,
  dataPolicyInfo,
  fileReplicas,
  fileLayout,
  fileStatus,
  inodeUsage,
  lineageInfo,
  lineageNode,
  medium,
  mountInfo,
  spaceOutlook,
  stagedObject,
  treeOpInfo,
  workerInfo,
  writeType,
} from "./namespace.ts";
import { recoveryBound } from "./recovery-bound.ts";
import { effectivePolicy, pathPolicy } from "./path-policy.ts";
import { heartbeat, heartbeatReply, mountTarget, taskResult } from "./tasks.ts";
import { formatMark } from "../../lib/codec/format-version.ts";
import { dirtyFiles, flushProgress } from "./durability.ts";

/** `linearizable`: reflects everything acknowledged before the call. `stale`: what this master has applied. */
export const consistency = word("linearizable", "stale");

/** Every read's answer says which log index it reflects. */
const appliedIndex = unsigned();

const nothing = struct({});

/** Who asks; absent: the superuser. */
const by = appended(caller);

/** A master of the configuration. `outgoing`: it decides until the change in flight is done, and then no more. */
export const clusterMember = struct({
  nodeId: text,
  name: text,
  host: text,
  raftPort: unsigned(),
  rpcPort: unsigned(),
  role: word("voter", "learner", "outgoing"),
  promote: boolean,
  isLeader: boolean,
  /** How much of the leader's log it is known to hold; absent before it first answered. */
  matchIndex: optional(unsigned()),
  /** Whether the leader heard of it within an election timeout. */
  isActive: optional(boolean),
});
export type ClusterMember = Infer<typeof clusterMember>;

/** A side effect on a store that is not done. */
export const writebackEntry = struct({
  op: unsigned<WritebackOpId>(),
  mountId: unsigned<MountId>(),
  /** Where the mount is, and the path below its root. */
  mount: name,
  kind: word("persist", "delete", "rename", "mkdir", "symlink", "migrate", "setAttributes"),
  path: name,
  /** Of a rename. */
  to: optional(name),
  state: word("waiting", "inFlight", "failed"),
  /** That failed: in this leader term, or until it was given up. */
  attempts: unsigned(),
  /** What the last attempt met with. */
  error: optional(text),
  /** Since it was queued. */
  ageMs: optional(unsigned()),
});
export type WritebackEntry = Infer<typeof writebackEntry>;

export const masterApi = {
  // Sessions and commands
  openSession: method(
    "openSession",
    struct({ format: formatMark, clientName: text }),
    struct({ session, timeoutMs: unsigned() }),
  ),
  /** To be called every third of the timeout. `SessionExpired` when it is too late. */
  keepSession: method("keepSession", struct({ session }), nothing),
  /** `clientName`: only if it is of that client, as who ends it for another process must say. */
  closeSession: method("closeSession", struct({ session, clientName: appended(text) }), nothing),
  /** Executes commands exactly once: a repeated (session, sequence) is answered with the first results. */
  mutate: method(
    "mutate",
    struct({
      session,
      sequence: unsigned(),
      acknowledgedBelow: unsigned(),
      atomic: boolean,
      commands: list(clientCommand),
      caller: by,
    }),
    struct({
      position: unsigned<Position>(),
      results: list(commandResult),
      postOpAttributes: appended(postOpAttributes),
    }),
  ),

  // Reads
  lookup: method(
    "lookup",
    struct({ parent: inode, name, consistency, caller: by }),
    struct({ appliedIndex, status: fileStatus }),
  ),
  /** Walks an absolute path; a symbolic link at its end is followed with `follow` alone. `parent` is absent for `/`. */
  resolve: method(
    "resolve",
    struct({ path: name, consistency, caller: by, follow: appended(boolean) }),
    struct({ appliedIndex, status: fileStatus, parent: optional(inode) }),
  ),
  /** `access`: a sum of permissions that the caller must have, as access(2) and open(2) ask; without it none is needed. */
  getStatus: method(
    "getStatus",
    struct({ inode, consistency, caller: by, access: appended(unsigned()) }),
    struct({
      appliedIndex,
      status: fileStatus,
      /**
       * The last index, up to `appliedIndex`, that this master's change feed tells of: who has heard of it misses no
       * change up to `appliedIndex`.
       */
      feedIndex: unsigned(),
    }),
  ),
  /** `NoData` where the inode has no such attribute, or the caller must not know of it. */
  getXattr: method(
    "getXattr",
    struct({ inode, name, consistency, caller: by }),
    struct({ appliedIndex, value: bytes }),
  ),
  /** The names of all attributes that the caller may know of, in byte order: at most `maxXattrs`. */
  listXattrs: method(
    "listXattrs",
    struct({ inode, consistency, caller: by }),
    struct({ appliedIndex, names: list(name) }),
  ),
  /** Who is in the way of a lock, whether its owner has it, and whether he still waits for it since the command at `wait`. */
  testLock: method(
    "testLock",
    struct({ inode, lock: fileLock, wait: optional(unsigned<Position>()) }),
    struct({
      appliedIndex,
      status: fileStatus,
      obstacle: optional(fileLock),
      isHeld: boolean,
      isWaiting: boolean,
    }),
  ),
  /** Returns the locks that a session holds on a file, and its waits for more. */
  sessionLocks: method(
    "sessionLocks",
    struct({ inode, session }),
    struct({ appliedIndex, held: list(fileLock), waits: list(unsigned<Position>()) }),
  ),
  /** Names in byte order, `after` exclusive; `more` when the page was full. It may be shorter than asked for: 500 names. */
  list: method(
    "list",
    struct({
      directory: inode,
      after: optional(name),
      limit: unsigned(),
      consistency,
      caller: by,
      /** Do not fetch attributes that would cost a UFS request for each name. */
      namesOnly: appended(boolean),
    }),
    struct({
      appliedIndex,
      entries: list(struct({ name, status: fileStatus })),
      more: boolean,
    }),
  ),
  /**
   * Where the bytes [offset, offset + length) of a file are. Of a file whose holders are all lost: waits for the
   * recovery by its lineage, or `Lost` with what can be done. It waits for `attemptTimeoutMs`; then it answers what that `waitsFor`, and
   * is to be asked again: the layout is none to read by. Needs the right to read, unless no bytes
   * are asked for; `opened`: it was asked for before, when the file was opened, and the file's owner need not have it still.
   * `changed` is the fingerprint of a store's object that a worker did not find there: the store is asked anew before that
   * is answered again. `max`: of more extents than that only the first ones are told, and the layout says where it ends.
   */
  layout: method(
    "layout",
    struct({
      inode,
      offset: unsigned(),
      length: unsigned(),
      consistency,
      caller: by,
      opened: appended(boolean),
      changed: appended(text),
      max: appended(unsigned()),
      /** As that of `getStatus`, for who opens the file with the same call. */
      access: appended(unsigned()),
      /** Absent: until the deadline of the call. */
      attemptTimeoutMs: appended(unsigned()),
    }),
    struct({ appliedIndex, layout: fileLayout, waitsFor: appended(text) }),
  ),
  /** The path of an inode by its first link, for people and stores. */
  pathOf: method("pathOf", struct({ inode, caller: by }), struct({ path: name })),
  workers: method(
    "workers",
    struct({ consistency }),
    struct({ appliedIndex, workers: list(workerInfo) }),
  ),
  /** What a worker keeps that no store has, counted up to 100,000 block files. */
  dutiesOf: method(
    "dutiesOf",
    struct({ worker: unsigned<WorkerId>() }),
    struct({
      blockFiles: unsigned(),
      bytes: unsigned(),
      /** Of the block files those that no other live worker keeps. */
      alone: unsigned(),
      /** There are more. */
      more: boolean,
    }),
  ),
  mounts: method("mounts", nothing, struct({ mounts: list(mountInfo) })),
  /**
   * Drops the cached copies of a persisted file, but as many as its policies ask for, for who may write it;
   * answers how many block files were asked to go.
   */
  free: method("free", struct({ inode, caller: by }), struct({ blockFiles: unsigned() })),
  /** Number of side effects on stores that are queued or in flight, in all or below one inode. */
  pendingWritebackOps: method(
    "pendingWritebackOps",
    struct({ inode: optional(inode) }),
    struct({ count: unsigned() }),
  ),
  /** Tells the writer of a file, whose workers are full, whether to keep waiting. */
  spaceOutlook: method("spaceOutlook", struct({ inode }), spaceOutlook),
  /** How far the store is with a file, for who waits until it has it. Not older than the question. */
  persistProgress: method(
    "persistProgress",
    struct({ inode }),
    struct({
      appliedIndex,
      status: fileStatus,
      /** The latest version that the store has had; 0: none. */
      storedVersion: unsigned(),
      /** What the last attempt failed with, in this leader term or for good. Absent while another one is in flight. */
      error: optional(text),
      /** For how long nothing has gone well that the store was asked for, while this was one of them. */
      quietMs: unsigned(),
    }),
  ),
  /** They themselves, in the order of their mounts and ids, as the leader has come with them; `after` is exclusive. */
  writeback: method(
    "writeback",
    struct({
      after: optional(struct({ mountId: unsigned<MountId>(), op: unsigned<WritebackOpId>() })),
      /** Only those that were given up. */
      onlyFailed: boolean,
      limit: unsigned(),
      caller: by,
    }),
    struct({
      writeback: list(writebackEntry),
      /** Where to go on; absent: this was the last page. */
      next: optional(struct({ mountId: unsigned<MountId>(), op: unsigned<WritebackOpId>() })),
    }),
  ),
  /**
   * Brings a directory in line with its store, unless that was begun at the cluster time `since` or later; `since` absent:
   * now, -1: only if it was never loaded. Answered after at most `waitMs` with what was done so far; when it is not `done`,
   * to be asked again with the `since` of the answer.
   */
  syncDirectory: method(
    "syncDirectory",
    struct({ directory: inode, since: optional(signed), waitMs: unsigned(), caller: by }),
    struct({
      since: signed,
      done: boolean,
      names: unsigned(),
      added: unsigned(),
      changed: unsigned(),
      removed: unsigned(),
      kept: unsigned(),
    }),
  ),
  /** As `syncDirectory`, for one name in a directory. */
  syncName: method(
    "syncName",
    struct({ parent: inode, name, caller: by }),
    struct({ added: unsigned(), changed: unsigned(), removed: unsigned(), kept: unsigned() }),
  ),
  /** Directories in a directory, as far as it is loaded: no names of files, of which there may be millions. */
  subdirectories: method(
    "subdirectories",
    struct({ directory: inode, after: optional(name), limit: unsigned(), caller: by }),
    struct({ entries: list(struct({ name, inode })), after: optional(name) }),
  ),
  /** How old what is known of a directory may get before its store is asked again, where that is said, and how old it is. */
  syncInterval: method(
    "syncInterval",
    struct({ directory: inode, caller: by }),
    struct({
      intervalMs: signed,
      /** The directory that it is set on, or whose mount has it; absent: the configuration says so. */
      from: optional(inode),
      /** Since the last whole listing began; absent when none is known of. */
      ageMs: optional(unsigned()),
    }),
  ),
  /**
   * Without an inode: the workers' tiers. With one: its quota if it has any, else the space for new
   * files there, which have `writeType` unless a policy says otherwise. Cache never counts as used.
   */
  statFs: method(
    "statFs",
    struct({ inode: appended(inode), caller: by, writeType: appended(writeType) }),
    struct({
      inodes: unsigned(),
      capacityBytes: unsigned(),
      usedBytes: unsigned(),
      /** Beside `inodes`, where a quota limits them. */
      freeInodes: appended(unsigned()),
    }),
  ),

  /** Operations on trees that are in flight or ended lately, in the order of their start: of the caller, or all. */
  treeOps: method(
    "treeOps",
    struct({ caller: by }),
    struct({ appliedIndex, treeOps: list(treeOpInfo) }),
  ),
  /** Data policies with their last runs; for the superuser. */
  dataPolicies: method(
    "dataPolicies",
    struct({ caller: by }),
    struct({ appliedIndex, policies: list(dataPolicyInfo) }),
  ),

  // Paths
  /** What lies below directories, and what other inodes themselves are; inodes that do not exist are left out. */
  usageOf: method(
    "usageOf",
    struct({ inodes: list(inode), consistency, caller: by }),
    struct({ appliedIndex, usages: list(inodeUsage) }),
  ),
  /** What an inode itself says, and what holds for it. */
  policyOf: method(
    "policyOf",
    struct({ inode, consistency, caller: by }),
    struct({
      appliedIndex,
      own: pathPolicy,
      effective: effectivePolicy,
      /** Of a file with content. */
      replicas: appended(fileReplicas),
      /** Of a file that its store does not take: why. */
      refusal: appended(text),
    }),
  ),
  /** Lists the conditions that need an operator. Only the leader answers. */
  problems: method("problems", struct({ caller: by }), struct({ problems: list(problem) })),
  /** One page of the conflicts with outside changes. Only for the superuser. */
  conflicts: method(
    "conflicts",
    struct({ after: optional(name), caller: by }),
    struct({ conflicts: list(conflictInfo), next: optional(name) }),
  ),
  /**
   * Files that have fewer copies than were asked for, as the leader has come across them: how many, and for the
   * superuser up to `limit` of them with the reason.
   */
  underReplicatedPaths: method(
    "underReplicatedPaths",
    struct({ limit: unsigned(), caller: by }),
    struct({
      count: unsigned(),
      files: list(struct({ path: name, replicas: fileReplicas, reason: text })),
    }),
  ),
  /**
   * Whether the clock is trusted that times to live go by, as of the last entry: by how much more wall time than cluster
   * time has passed since it was (below 0: less), and how much there may be.
   */
  ttlClock: method(
    "ttlClock",
    nothing,
    struct({ trusted: boolean, driftMs: signed, toleranceMs: unsigned() }),
  ),
  /**
   * Of which of these files workers are not to evict their copies, as this master knows it: those that are pinned, and those
   * that have no more copies than they are to have. `any`: whether there may be some, anywhere.
   */
  pinned: method(
    "pinned",
    struct({ inodes: list(inode) }),
    struct({
      any: boolean,
      pinned: list(inode),
      /** For each of them where its copies are to lie, if that is said. */
      media: appended(list(optional(medium))),
    }),
  ),
  /** Inodes that have a policy of their own, in the order of their ids. */
  policies: method(
    "policies",
    struct({ after: optional(inode), limit: unsigned(), caller: by }),
    struct({
      appliedIndex,
      policies: list(struct({ inode, path: name, policy: pathPolicy })),
      more: boolean,
    }),
  ),

  // Lineage: what jobs are run with is the superuser's to know and to do, all but to have a file made again that one may read
  lineageOf: method(
    "lineageOf",
    struct({ lineage: unsigned<LineageId>(), caller: by }),
    struct({ appliedIndex, lineage: lineageInfo }),
  ),
  lineages: method(
    "lineages",
    struct({
      after: optional(unsigned<LineageId>()),
      limit: unsigned(),
      caller: by,
      /** Only jobs that have all of these. */
      labels: appended(textMap),
    }),
    struct({
      appliedIndex,
      lineages: list(lineageInfo),
      more: boolean,
      /** Behind which the next page begins. Absent: behind the last one of this page. */
      next: appended(unsigned<LineageId>()),
    }),
  ),
  /**
   * The recorded jobs that a file, or all that a lineage makes, depends on, and those that depend on that: each behind those that
   * make its inputs. `TooLarge` beyond 10,000.
   */
  lineageGraph: method(
    "lineageGraph",
    struct({
      inode: optional(unsigned<InodeId>()),
      lineage: optional(unsigned<LineageId>()),
      caller: by,
    }),
    struct({ appliedIndex, nodes: list(lineageNode) }),
  ),
  /** The jobs that would run now to have a file again, each behind those that it waits for; none when it is whole. */
  recoveryPlan: method(
    "recoveryPlan",
    struct({ inode, caller: by }),
    struct({ appliedIndex, steps: list(lineageNode) }),
  ),
  /** How long it may take, and would take, to have outputs again that are in no store. */
  recoveryBound: method(
    "recoveryBound",
    struct({ caller: by }),
    struct({ appliedIndex, bound: recoveryBound }),
  ),
  /** Runs the lineage's job (and what it needs first) and answers when its outputs are committed. */
  runLineage: method(
    "runLineage",
    struct({ lineage: unsigned<LineageId>(), caller: by }),
    struct({ lineage: lineageInfo }),
  ),
  /** Rebuilds a lost file; answers when it is whole, at once if it is. `jobs` counts the jobs that were run. */
  recover: method("recover", struct({ inode, caller: by }), struct({ jobs: unsigned() })),

  // Cluster
  status: method(
    "status",
    /** `exact`: first puts on disk all that is applied when the call arrives, so that `hashIndex` is no less than that. */
    struct({ exact: optional(boolean) }),
    struct({
      clusterId: text,
      clusterName: text,
      nodeId: text,
      role: word("leader", "follower", "candidate", "learner"),
      leader: optional(text),
      leaderAddress: optional(text),
      term: unsigned(),
      commitIndex: unsigned(),
      appliedIndex: unsigned(),
      flushedIndex: unsigned(),
      /** Incremental sum over the state as of `hashIndex`, equal on all masters at an equal one; hex. */
      stateHash: text,
      inodes: unsigned(),
      masters: list(struct({ name: text, address: text })),
      natsUrl: text,
      /** Of the software that this master runs. */
      version: optional(text),
      /** The log index that `stateHash` belongs to. */
      hashIndex: unsigned(),
      /** Longest time that it went without a turn of its event loop in the last two to three seconds. */
      longestPauseMs: appended(unsigned()),
      /** The same without the time that it waited for a processor, or the host of its machine had them. */
      longestTurnMs: appended(unsigned()),
    }),
  ),
  /**
   * Who leads, as soon as this master knows a leader at another address than `than`; what it knows then, after `waitMs`.
   * For clients to whom the leader has fallen silent. Every master answers it.
   */
  otherLeader: method(
    "otherLeader",
    struct({ than: text, waitMs: unsigned() }),
    struct({ leaderAddress: optional(text) }),
  ),
  /** The members as the leader knows them: its active configuration, and how far each has come. */
  clusterMembers: method(
    "clusterMembers",
    nothing,
    struct({
      clusterId: text,
      term: unsigned(),
      lastIndex: unsigned(),
      commitIndex: unsigned(),
      members: list(clusterMember),
    }),
  ),
  /**
   * The members are the superuser's to change. Admits the new, empty master that listens at that address, as a learner; with `promote` it becomes a voter by itself
   * as soon as it has caught up. Answered when the change is committed.
   */
  addMember: method(
    "addMember",
    struct({
      name: text,
      host: text,
      raftPort: unsigned(),
      rpcPort: unsigned(),
      promote: boolean,
      caller: by,
    }),
    struct({ nodeId: text }),
  ),
  /** Answered when the cluster decides without the member. The leader itself can be removed: another one follows. */
  removeMember: method("removeMember", struct({ name: text, caller: by }), nothing),
  /** Makes a learner a voter, when it has caught up. */
  promoteMember: method("promoteMember", struct({ name: text, caller: by }), nothing),
  /** Puts a new, empty master in the place of one whose data is gone, under the same name. */
  replaceMember: method(
    "replaceMember",
    struct({ name: text, host: text, raftPort: unsigned(), rpcPort: unsigned(), caller: by }),
    struct({ nodeId: text }),
  ),
  /** Hands the leadership to the member `to`, or to the one that is furthest; answered when this master leads no more. */
  transferLeadership: method(
    "transferLeadership",
    struct({ to: optional(text), caller: by }),
    struct({ from: text }),
  ),
  /** The metadata as of one index, with credentials, for the superuser, from any master; how far that one is, the header says. */
  backup: streamMethod("backup", struct({ caller: by }), backupItem),
  /**
   * Looks through the whole state as of one index, on any master, beside its work, for the superuser: at most `rowsPerSecond` (0: what it
   * likes). At most `limit` findings are given.
   */
  fsck: streamMethod(
    "fsck",
    struct({ rowsPerSecond: unsigned(), limit: unsigned(), caller: by }),
    fsckItem,
  ),
  /** The change feed. It is told to everybody, so it tells ids alone: no name, of which some are secret. */
  subscribe: streamMethod(
    "subscribe",
    struct({ after: unsigned() }),
    union({
      /**
       * Committed changes up to `index`, of one entry or several: inodes whose attributes or content changed.
       */
      change: {
        index: unsigned(),
        inodes: list(inode),
        /** Inodes whose write lease another session waits for: its holder is to publish and let it go. */
        recalled: appended(list(inode)),
        /** For each name that came or went its directory, and the inode that it names or named. */
        links: appended(list(pair(inode, inode))),
        /** Waits for locks that are over, by the positions of their commands. */
        endedWaits: appended(list(unsigned<Position>())),
      },
      /** Changes after `after` are not all known any more: drop every cache; the stream goes on from `index`. */
      gap: { index: unsigned() },
    }),
  ),

  // Workers
  /** Asks for the nonce of a `workerProof`; absent: this master takes everybody for a worker. */
  workerChallenge: method("workerChallenge", nothing, struct({ nonce: optional(text) })),
  /**
   * Makes this connection a worker's, by `proofOf` the last nonce that it was given. While the cluster has a secret, the
   * other calls of workers are answered `PermissionDenied` before.
   */
  workerProof: method("workerProof", struct({ proof: text }), nothing),
  registerWorker: method(
    "registerWorker",
    struct({
      format: formatMark,
      uuid: text,
      host: text,
      address: text,
      tiers: list(struct({ medium, quotaBytes: unsigned() })),
      /** Its own; refused with `ConfigInvalid`, and no id given, when the cluster has another one. */
      blockSizeBytes: optional(unsigned()),
    }),
    struct({
      worker: unsigned<WorkerId>(),
      clusterId: text,
      /** Size of all blocks of the cluster, fixed when it was founded: a worker with another one must not join. */
      blockSizeBytes: optional(unsigned()),
      /** Of the leader that answers: orders of earlier ones are not to be followed any more. */
      term: appended(unsigned()),
    }),
  ),
  /** A long poll: answered at once when there are tasks, else after `waitMs`. Served by every master. */
  heartbeat: method("heartbeat", heartbeat, heartbeatReply),
  taskResults: method(
    "taskResults",
    struct({ worker: unsigned<WorkerId>(), results: list(taskResult) }),
    nothing,
  ),
  /** Lets a worker upload an output of its running job to a new staging path of this mount. */
  stageOutput: method(
    "stageOutput",
    struct({ inode, writeId: unsigned<WriteId>(), path: name }),
    struct({ mount: mountTarget }),
  ),
  /** Finds the staging object of a block file; for workers. */
  stagedObject: method(
    "stagedObject",
    struct({ inode, writeId: unsigned<WriteId>() }),
    struct({ staged: optional(stagedObject) }),
  ),
  /**
   * Queues write-back of the dirty files on a worker (absent: on any), except MUST_CACHE ones.
   * Returns the id of the latest operation.
   */
  beginFlush: method(
    "beginFlush",
    struct({ worker: optional(unsigned<WorkerId>()) }),
    struct({ lastOp: unsigned() }),
  ),
  /** Counts the queued write-back operations up to `lastOp` (absent: all). */
  flushProgress: method("flushProgress", struct({ lastOp: optional(unsigned()) }), flushProgress),
  dirtyFiles: method("dirtyFiles", struct({ worker: optional(unsigned<WorkerId>()) }), dirtyFiles),
  /** Counts the staging objects that no file needs, and that have yet to be deleted. */
  obsoleteStaging: method("obsoleteStaging", nothing, struct({ count: unsigned() })),
  /** Copies the dirty block files that only this worker holds to other workers. */
  handOff: method(
    "handOff",
    struct({ worker: unsigned<WorkerId>() }),
    struct({ copied: unsigned(), failed: unsigned() }),
  ),
  /** Mounts with credentials; for workers. */
  mountTargets: method("mountTargets", nothing, struct({ mounts: list(mountTarget) })),
} as const;
