/** The RPC methods of a master. Only the leader accepts writes; others respond with `NotLeader`. */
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
import { leaseGrant, leaseMode, leaseRecall } from "./directory-leases.ts";
import { fsckItem } from "./fsck-items.ts";
import { blockFileId, inodeId as inode, sessionId as session, workerId, writeId } from "./ids.ts";
import { inputChanges } from "./lineage-inputs.ts";
import { jobStatus, lossImpact, outputChanges, recoveryInfo } from "./lineage-status.ts";
import { jobFileMethods } from "./job-files.ts";
import { fileLock } from "../posix/locks.ts";
import { multipartMethods } from "./multipart.ts";
import { problem } from "./problems.ts";
import { method, streamMethod } from "../transport/method.ts";
import {
  postOpAttributes,
  cacheState,
  caller,
  dataPolicyInfo,
  fileReplicas,
  fileLayout,
  fileStatus,
  inodeUsage,
  lineageInfo,
  lineageNode,
  lineageOutput,
  medium,
  mountInfo,
  spaceOutlook,
  stagedObject,
  treeOpInfo,
  workerInfo,
  writeType,
  recoveryBound,
} from "./namespace.ts";
import { codeFile } from "./job-code.ts";
import { effectivePolicy, pathPolicy } from "./path-policy.ts";
import {
  processApi,
  processEntry,
  registration,
  relayedCall,
  relayedResult,
} from "./process-api.ts";
import { trafficReport, trafficSample } from "./traffic.ts";
import { heartbeat, heartbeatReply, mountTarget, taskResult } from "./tasks.ts";
import { formatMark } from "../../lib/codec/format-version.ts";
import { dirtyFiles, flushProgress } from "./durability.ts";
import { userFields, userInfo } from "./users.ts";
import { blockToken } from "../../security/block-tokens.ts";

/**
 * `linearizable` reads see all acknowledged writes. `stale` reads use whatever state the contacted
 * master has, which may lag behind the leader.
 */
export const consistency = word("linearizable", "stale");

/** The log index that a read's response reflects. */
const appliedIndex = unsigned();

const nothing = struct({});

/** The calling user; absent for the superuser. */
const optionalCaller = appended(caller);
/**
 * The reading client's session, if it uses directory leases. It is sent so that a client's own
 * reads never make the masters ask for its leases back.
 */
const holder = appended(session);
const namedAddress = { name: text, host: text, raftPort: unsigned(), rpcPort: unsigned() };
const syncCounts = {
  added: unsigned(),
  changed: unsigned(),
  removed: unsigned(),
  kept: unsigned(),
};

/** A Raft member. An `outgoing` member votes only until the current membership change ends. */
export const clusterMember = struct({
  nodeId: text,
  ...namedAddress,
  role: word("voter", "learner", "outgoing"),
  promote: boolean,
  isLeader: boolean,
  /** Highest log index known to be replicated to the member; absent until it responds. */
  matchIndex: optional(unsigned()),
  /** Whether the leader heard from the member within an election timeout. */
  isActive: optional(boolean),
});
export type ClusterMember = Infer<typeof clusterMember>;

/** A term's leader, and when a master first saw it, in milliseconds since 1970. */
const election = struct({ term: unsigned(), leader: text, atMs: unsigned() });
export type Election = Infer<typeof election>;

/** An unfinished write-back operation. */
export const writebackEntry = struct({
  op: unsigned<WritebackOpId>(),
  mountId: unsigned<MountId>(),
  /** The mount point. `path` is relative to it. */
  mount: name,
  kind: word("persist", "delete", "rename", "mkdir", "symlink", "migrate", "setAttributes"),
  path: name,
  /** The target of a rename. */
  to: optional(name),
  state: word("waiting", "inFlight", "failed"),
  /** Failed attempts in this leader term, or before the operation was marked failed. */
  attempts: unsigned(),
  /** The error of the last attempt. */
  error: optional(text),
  /** Time since the operation was queued. */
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
  /** Renews a session; call every third of its timeout. Fails with `SessionExpired` if late. */
  keepSession: method("keepSession", struct({ session }), nothing),
  /** Closes a session. To close another process's session, pass its matching `clientName`. */
  closeSession: method("closeSession", struct({ session, clientName: appended(text) }), nothing),
  /** Executes commands exactly once: a repeated (session, sequence) gets the original results. */
  mutate: method(
    "mutate",
    struct({
      session,
      sequence: unsigned(),
      acknowledgedBelow: unsigned(),
      atomic: boolean,
      commands: list(clientCommand),
      caller: optionalCaller,
    }),
    struct({
      position: unsigned<Position>(),
      results: list(commandResult),
      postOpAttributes: appended(postOpAttributes),
      /**
       * For each result that grants a write lease, the token that authorizes sending data to
       * workers.
       */
      writeTokens: appended(list(optional(blockToken))),
      /** The directory leases that the commands asked for and that the session now holds. */
      leases: appended(list(leaseGrant)),
    }),
  ),
  /**
   * Returns all directory leases of a session, for a client that has missed some change
   * notifications. Linearizable. A lease with an unchanged id has been held without interruption.
   */
  directoryLeases: method(
    "directoryLeases",
    struct({ session }),
    struct({ appliedIndex, leases: list(leaseGrant), recalls: list(leaseRecall) }),
  ),

  // Reads
  lookup: method(
    "lookup",
    struct({ parent: inode, name, consistency, caller: optionalCaller, holder }),
    struct({ appliedIndex, status: fileStatus }),
  ),
  /**
   * Resolves an absolute path. If `follow` is set, a symbolic link in the last component is
   * followed. The response has no `parent` for the root.
   */
  resolve: method(
    "resolve",
    struct({
      path: name,
      consistency,
      caller: optionalCaller,
      follow: appended(boolean),
      holder,
      /** Also checks read permission, which saves a round trip when opening a file. */
      forReading: appended(boolean),
      /** With `forReading`, the leader adds the file's complete layout if that is short. */
      withLayout: appended(boolean),
      /** Follows no symbolic link. One before the last component fails with `NotDirectory`. */
      noSymlinks: appended(boolean),
      /** Names of extended attributes to read together with the status. */
      xattrs: appended(list(name)),
    }),
    struct({
      appliedIndex,
      status: fileStatus,
      parent: optional(inode),
      layout: appended(fileLayout),
      /** The requested attributes that exist and that the caller may read. */
      xattrs: appended(list(struct({ name, value: bytes }))),
    }),
  ),
  /** Returns an inode's status, after checking the `access` permission bits if given. */
  getStatus: method(
    "getStatus",
    struct({ inode, consistency, caller: optionalCaller, access: appended(unsigned()), holder }),
    struct({
      appliedIndex,
      status: fileStatus,
      /**
       * Log index of the latest event on the `subscribe` stream. A client that has received that
       * event has seen every change up to `appliedIndex`.
       */
      feedIndex: unsigned(),
    }),
  ),
  /** Reads an extended attribute. `NoData` if it is missing or hidden from the caller. */
  getXattr: method(
    "getXattr",
    struct({ inode, name, consistency, caller: optionalCaller, holder }),
    struct({ appliedIndex, value: bytes }),
  ),
  /** Lists the extended attributes visible to the caller, in byte order. */
  listXattrs: method(
    "listXattrs",
    struct({ inode, consistency, caller: optionalCaller, holder }),
    struct({ appliedIndex, names: list(name) }),
  ),
  /**
   * Returns a lock that conflicts with `lock`, if any. Also reports whether `lock` has been
   * granted, and whether the blocked request with id `wait` is still queued.
   */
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
  /** Returns a session's held locks and queued lock requests on a file. */
  sessionLocks: method(
    "sessionLocks",
    struct({ inode, session }),
    struct({ appliedIndex, held: list(fileLock), waits: list(unsigned<Position>()) }),
  ),
  /** Lists a directory in byte order, starting after `after`. A page has at most 500 names. */
  list: method(
    "list",
    struct({
      directory: inode,
      after: optional(name),
      limit: unsigned(),
      consistency,
      caller: optionalCaller,
      /** Do not fetch attributes that would cost a UFS request for each name. */
      namesOnly: appended(boolean),
      /** Also return `layouts` and `token`. Only the leader can do this. */
      withLayouts: appended(boolean),
      holder,
      /**
       * Requests a lease on the directory for the session in `holder`. Only the leader can grant
       * it.
       */
      lease: appended(leaseMode),
      /** An extended attribute to return with each entry, if it is readable and at most 1 KiB. */
      xattr: appended(name),
      /** A listing starts at `after`, so the directory is synced with the UFS if that is due. */
      isFirstPage: appended(boolean),
    }),
    struct({
      appliedIndex,
      entries: list(struct({ name, status: fileStatus, xattr: appended(bytes) })),
      more: boolean,
      /**
       * The data locations of the listed files that the caller may read, limited to their first
       * extents. The client calls `layout` for any file or range that is not included.
       */
      layouts: appended(list(fileLayout)),
      /** A block token that authorizes reading all the data in `layouts` from the workers. */
      token: appended(blockToken),
      /** The requested lease, if it was granted. It covers this page and `status`. */
      lease: appended(leaseGrant),
      /** The directory's own status. Present with `lease`. */
      status: appended(fileStatus),
    }),
  ),
  /**
   * Returns the locations of a file's bytes [offset, offset + length), up to `max` extents.
   *
   * If every worker with the data is lost, the call waits for the file to be recomputed or fails
   * with `Lost`. If it is still waiting after `attemptTimeoutMs`, the response sets `waitsFor`; the
   * client must then ignore the layout and call again.
   *
   * A non-empty range needs read permission, except for an owner who already `opened` the file. If
   * a worker no longer found the expected object version in the UFS, the client passes that
   * fingerprint as `changed`, and the master checks the file against the UFS again.
   */
  layout: method(
    "layout",
    struct({
      inode,
      offset: unsigned(),
      length: unsigned(),
      consistency,
      caller: optionalCaller,
      opened: appended(boolean),
      changed: appended(text),
      max: appended(unsigned()),
      /** Permission bits to check, as in `getStatus`. Saves a round trip when opening a file. */
      access: appended(unsigned()),
      /**
       * How long to wait for lost data to be recovered before responding with `waitsFor`. By
       * default, the call waits until its deadline.
       */
      attemptTimeoutMs: appended(unsigned()),
      holder,
    }),
    struct({ appliedIndex, layout: fileLayout, waitsFor: appended(text) }),
  ),
  /**
   * Renews a block token that was issued to this client, even if it has expired. A write token is
   * renewed only while its write lease still exists.
   */
  renewBlockToken: method(
    "renewBlockToken",
    struct({ token: blockToken }),
    struct({ token: blockToken }),
  ),
  /** Tells a worker whether a block file's write lease exists, and how much of it is committed. */
  writeState: method(
    "writeState",
    blockFileId,
    struct({ isLeased: boolean, committedBytes: unsigned() }),
  ),
  /**
   * Issues a token that lets a client send workers the data of files that it has not created yet,
   * using inode ids that it has reserved.
   */
  reservationToken: method(
    "reservationToken",
    struct({ writeId }),
    struct({ token: optional(blockToken) }),
  ),
  /**
   * Returns whether all these block files have inode ids that are reserved for files not yet
   * created. Workers use it to validate writes that arrive before their file exists.
   */
  areReserved: method(
    "areReserved",
    struct({ blockFiles: list(blockFileId) }),
    struct({ areReserved: boolean }),
  ),
  /** Returns whether a name is free, checking the UFS whenever an exclusive `create` would. */
  checkName: method(
    "checkName",
    struct({ parent: inode, name, caller: optionalCaller }),
    struct({ isFree: boolean }),
  ),
  /** Returns an inode's path. For a file with several hard links, returns the primary one. */
  pathOf: method("pathOf", struct({ inode, caller: optionalCaller }), struct({ path: name })),
  workers: method(
    "workers",
    struct({ consistency }),
    struct({ appliedIndex, workers: list(workerInfo) }),
  ),
  /** Counts the dirty block files that a worker holds, up to 100,000. */
  unpersistedOn: method(
    "unpersistedOn",
    struct({ worker: unsigned<WorkerId>() }),
    struct({
      blockFiles: unsigned(),
      bytes: unsigned(),
      /** How many of these block files no other live worker is required to keep. */
      soleReplicas: unsigned(),
      /** Counting stopped at the limit. */
      more: boolean,
    }),
  ),
  mounts: method("mounts", nothing, struct({ mounts: list(mountInfo) })),
  /**
   * Evicts a persisted file's cached replicas, keeping only as many as its replication policy
   * requires. Needs write permission. Returns the number of block files scheduled for eviction.
   */
  free: method(
    "free",
    struct({ inode, caller: optionalCaller }),
    struct({ blockFiles: unsigned() }),
  ),
  /** Counts queued and running write-back operations, in total or under one inode. */
  pendingWritebackOps: method(
    "pendingWritebackOps",
    struct({ inode: optional(inode) }),
    struct({ count: unsigned() }),
  ),
  /** Reports whether a writer that is blocked by full workers can expect space to be freed. */
  spaceOutlook: method("spaceOutlook", struct({ inode }), spaceOutlook),
  /** Returns a file's write-back progress. Linearizable. */
  persistProgress: method(
    "persistProgress",
    struct({ inode }),
    struct({
      appliedIndex,
      status: fileStatus,
      /** The latest persisted version, or 0 if there is none. */
      storedVersion: unsigned(),
      /**
       * The file's last write-back error under the current leader, or the error that made
       * write-back fail permanently. Absent while an attempt is running.
       */
      error: optional(text),
      /** How long this file has been waiting without any write-back to its UFS succeeding. */
      quietMs: unsigned(),
    }),
  ),
  /** Lists write-back operations by mount and id, starting after `after`. */
  writeback: method(
    "writeback",
    struct({
      after: optional(struct({ mountId: unsigned<MountId>(), op: unsigned<WritebackOpId>() })),
      /** List only failed operations. */
      onlyFailed: boolean,
      limit: unsigned(),
      caller: optionalCaller,
    }),
    struct({
      writeback: list(writebackEntry),
      /** Cursor for the next page; absent on the last page. */
      next: optional(struct({ mountId: unsigned<MountId>(), op: unsigned<WritebackOpId>() })),
    }),
  ),
  /**
   * Syncs a directory with its UFS, unless a sync began at or after cluster time `since` (default:
   * now; -1: sync only if never loaded). Responds within `waitMs`. Until `done`, call again with
   * the returned `since`.
   */
  syncDirectory: method(
    "syncDirectory",
    struct({
      directory: inode,
      since: optional(signed),
      waitMs: unsigned(),
      caller: optionalCaller,
    }),
    struct({ since: signed, done: boolean, names: unsigned(), ...syncCounts }),
  ),
  /** As `syncDirectory`, for one name in a directory. */
  syncName: method(
    "syncName",
    struct({ parent: inode, name, caller: optionalCaller }),
    struct(syncCounts),
  ),
  /**
   * Lists the subdirectories that the master has loaded for a directory. Unlike `list`, it does not
   * return the files, of which there may be millions.
   */
  subdirectories: method(
    "subdirectories",
    struct({ directory: inode, after: optional(name), limit: unsigned(), caller: optionalCaller }),
    struct({ entries: list(struct({ name, inode })), after: optional(name) }),
  ),
  /** Returns a directory's sync interval, where it is set, and the age of the last sync. */
  syncInterval: method(
    "syncInterval",
    struct({ directory: inode, caller: optionalCaller }),
    struct({
      intervalMs: signed,
      /** The directory or mount root that sets the interval; absent if the configuration does. */
      from: optional(inode),
      /** Time since the last complete listing began, if known. */
      ageMs: optional(unsigned()),
    }),
  ),
  /**
   * Returns the capacity and usage of worker storage. With `inode`, returns the quota that applies
   * there, or else the space available to new files of `writeType` (a path policy may override the
   * type). Evictable cached data counts as free space.
   */
  statFs: method(
    "statFs",
    struct({ inode: appended(inode), caller: optionalCaller, writeType: appended(writeType) }),
    struct({
      inodes: unsigned(),
      capacityBytes: unsigned(),
      usedBytes: unsigned(),
      /** Remaining inodes, if a quota limits them. */
      freeInodes: appended(unsigned()),
      /** Remaining bytes, if a quota limits them. */
      freeQuotaBytes: appended(unsigned()),
    }),
  ),

  /**
   * Lists the running and recent background jobs over directory trees that the caller may see,
   * oldest first.
   */
  treeOps: method(
    "treeOps",
    struct({ caller: optionalCaller }),
    struct({ appliedIndex, treeOps: list(treeOpInfo) }),
  ),
  /** Lists the data policies, each with the outcome of its latest run. Superuser only. */
  dataPolicies: method(
    "dataPolicies",
    struct({ caller: optionalCaller }),
    struct({ appliedIndex, policies: list(dataPolicyInfo) }),
  ),

  ...multipartMethods,

  // Paths
  /** Returns the usage of each file or subtree, omitting inodes that do not exist. */
  usageOf: method(
    "usageOf",
    struct({ inodes: list(inode), consistency, caller: optionalCaller }),
    struct({ appliedIndex, usages: list(inodeUsage) }),
  ),
  /**
   * Caches up to `maxBulkLoadFiles` small files of a directory, preferably on a worker in `near`.
   * Returns those that were read from the UFS. Skips files that fail or have `NO_CACHE`.
   */
  prefetch: method(
    "prefetch",
    struct({
      directory: inode,
      inodes: list(inode),
      near: list(unsigned<WorkerId>()),
      caller: optionalCaller,
    }),
    struct({ loaded: list(inode) }),
  ),
  /**
   * Caches the next few partitions, after the file `after`, of the data set that contains
   * `samples`. Returns those that were read from the UFS, in order, which total at most `maxBytes`.
   */
  prefetchPartitions: method(
    "prefetchPartitions",
    struct({
      samples: list(inode),
      after: inode,
      maxBytes: unsigned(),
      workers: list(unsigned<WorkerId>()),
      caller: optionalCaller,
    }),
    struct({ loaded: list(struct({ inode, size: unsigned() })) }),
  ),
  /** Returns the cache state of up to 500 inodes, omitting those that do not exist. */
  cacheStates: method(
    "cacheStates",
    struct({ inodes: list(inode) }),
    struct({ states: list(cacheState) }),
  ),
  /**
   * Sums the cached bytes of one page of a directory's files, without contacting the UFS. If there
   * are more entries, `next` is the `after` of the next page. A missing directory counts as empty.
   */
  cacheUsage: method(
    "cacheUsage",
    struct({ directory: inode, after: optional(name) }),
    struct({
      bytes: unsigned(),
      cachedBytes: unsigned(),
      workers: list(struct({ worker: workerId, bytes: unsigned() })),
      subdirectories: list(inode),
      /** False if the directory has not been listed from the UFS yet. */
      loaded: boolean,
      next: optional(name),
    }),
  ),
  /** Returns an inode's own policy and its effective policy after inheritance. */
  policyOf: method(
    "policyOf",
    struct({ inode, consistency, caller: optionalCaller }),
    struct({
      appliedIndex,
      own: pathPolicy,
      effective: effectivePolicy,
      /** Present only for non-empty files. */
      replicas: appended(fileReplicas),
      /** The reason why the UFS rejects the file, if it does. */
      refusal: appended(text),
    }),
  ),
  /** Lists the conditions that need an operator. Only the leader answers. */
  problems: method(
    "problems",
    struct({
      caller: optionalCaller,
      /** First test every UFS from every worker. Ignored unless the caller is an admin. */
      thorough: appended(boolean),
    }),
    struct({ problems: list(problem) }),
  ),
  /** Lists the problems of the called master's own disk. Needs no leader. */
  ownProblems: method("ownProblems", nothing, struct({ problems: list(problem) })),
  /** Lists one page of conflicts between write-back and external UFS changes. Superuser only. */
  conflicts: method(
    "conflicts",
    struct({ after: optional(name), caller: optionalCaller }),
    struct({ conflicts: list(conflictInfo), next: optional(name) }),
  ),
  /** Counts known under-replicated files. The superuser also gets details of up to `limit`. */
  underReplicatedPaths: method(
    "underReplicatedPaths",
    struct({ limit: unsigned(), caller: optionalCaller }),
    struct({
      count: unsigned(),
      files: list(struct({ path: name, replicas: fileReplicas, reason: text })),
    }),
  ),
  /**
   * Reports whether the wall clock is reliable enough to expire files by TTL. `driftMs` is how much
   * further it has advanced than the cluster's monotonic time since the two were last aligned.
   */
  ttlClock: method(
    "ttlClock",
    nothing,
    struct({ trusted: boolean, driftMs: signed, toleranceMs: unsigned() }),
  ),
  /**
   * Returns which of `inodes` must not be evicted, because they are pinned or have only their
   * minimum number of replicas. `any` is false if no file in the cluster can be protected that way.
   */
  pinned: method(
    "pinned",
    struct({ inodes: list(inode) }),
    struct({
      any: boolean,
      pinned: list(inode),
      /** The required medium, if any, for each entry of `pinned`. */
      media: appended(list(optional(medium))),
    }),
  ),
  /** Inodes that have a policy of their own, in the order of their ids. */
  policies: method(
    "policies",
    struct({ after: optional(inode), limit: unsigned(), caller: optionalCaller }),
    struct({
      appliedIndex,
      policies: list(struct({ inode, path: name, policy: pathPolicy })),
      more: boolean,
    }),
  ),

  // Lineage. Users see and run only their own jobs, but may recover any file that they can read.
  lineageOf: method(
    "lineageOf",
    struct({ lineage: unsigned<LineageId>(), caller: optionalCaller }),
    struct({ appliedIndex, lineage: lineageInfo }),
  ),
  /**
   * Compares the files that a job read with those that its inputs select now, by hash where it is
   * known. Runs no jobs. Only the leader answers.
   */
  inputChanges: method(
    "inputChanges",
    struct({ lineage: unsigned<LineageId>(), caller: optionalCaller }),
    inputChanges,
  ),
  /** Lists the files of a job that were removed or modified. Lost files are not among them. */
  outputChanges: method(
    "outputChanges",
    struct({ lineage: unsigned<LineageId>(), caller: optionalCaller }),
    outputChanges,
  ),
  /** Finds the newest version of the caller's job that has `name`, or else one of `outputs`. */
  findLineage: method(
    "findLineage",
    struct({ name: optional(text), outputs: list(name), caller: optionalCaller }),
    struct({
      lineage: optional(unsigned<LineageId>()),
      /** The caller after the masters' user mapping. Absent for an admin. */
      caller: optionalCaller,
    }),
  ),
  /** Returns the code files of a running attempt, with their content. */
  jobCode: method(
    "jobCode",
    struct({ lineage: unsigned<LineageId>(), epoch: unsigned<WriteId>() }),
    struct({ files: list(codeFile) }),
  ),
  lineages: method(
    "lineages",
    struct({
      after: optional(unsigned<LineageId>()),
      limit: unsigned(),
      caller: optionalCaller,
      /** Only jobs that have all these labels. */
      labels: appended(textMap),
    }),
    struct({
      appliedIndex,
      lineages: list(lineageInfo),
      more: boolean,
      /** Cursor for the next page. Default: the last id of this page. */
      next: appended(unsigned<LineageId>()),
    }),
  ),
  /**
   * Returns the jobs upstream and downstream of a file or lineage, in topological order. Fails with
   * `TooLarge` above 10,000 jobs.
   */
  lineageGraph: method(
    "lineageGraph",
    struct({
      inode: optional(unsigned<InodeId>()),
      lineage: optional(unsigned<LineageId>()),
      caller: optionalCaller,
    }),
    struct({ appliedIndex, nodes: list(lineageNode) }),
  ),
  /**
   * Like `lineageGraph`, but with each job's live state, and for all jobs if neither a file nor a
   * lineage is given. Returns the newest `limit` jobs, at most 10,000. Only the leader answers.
   */
  jobStatuses: method(
    "jobStatuses",
    struct({
      inode: optional(inode),
      lineage: optional(unsigned<LineageId>()),
      limit: unsigned(),
      caller: optionalCaller,
    }),
    struct({ jobs: list(jobStatus), more: boolean }),
  ),
  /** Lists the jobs being rerun to recover lost files, followed by recently finished reruns. */
  recoveries: method(
    "recoveries",
    struct({ caller: optionalCaller }),
    struct({ recoveries: list(recoveryInfo) }),
  ),
  /**
   * Predicts which files would be recomputed or lost if the given worker failed. Superuser only.
   */
  lossImpact: method(
    "lossImpact",
    struct({ worker: unsigned<WorkerId>(), caller: optionalCaller }),
    lossImpact,
  ),
  /** Returns the jobs needed to recover a file, in dependency order; none if it is intact. */
  recoveryPlan: method(
    "recoveryPlan",
    struct({ inode, caller: optionalCaller }),
    struct({ appliedIndex, steps: list(lineageNode) }),
  ),
  /**
   * Returns the longest time that recomputing any unpersisted job output could take, and the
   * configured limit for that time.
   */
  recoveryBound: method(
    "recoveryBound",
    struct({ caller: optionalCaller }),
    struct({ appliedIndex, bound: recoveryBound }),
  ),
  /** Runs a job and its missing dependencies. Responds once the outputs are committed. */
  runLineage: method(
    "runLineage",
    struct({ lineage: unsigned<LineageId>(), caller: optionalCaller }),
    struct({ lineage: lineageInfo }),
  ),
  /** Lists the files of the directory output `root`, starting at manifest index `from`. */
  lineageManifest: method(
    "lineageManifest",
    struct({
      lineage: unsigned<LineageId>(),
      root: inode,
      from: unsigned(),
      caller: optionalCaller,
    }),
    struct({ files: list(lineageOutput), next: optional(unsigned()) }),
  ),
  /** Publishes the outputs of rerun `epoch`, which differed from the recorded ones. */
  acceptLineage: method(
    "acceptLineage",
    struct({ lineage: unsigned<LineageId>(), epoch: writeId, caller: optionalCaller }),
    nothing,
  ),
  /**
   * Recomputes a lost file, or the lost files of a directory, retrying the caller's failed jobs.
   * Returns the number of jobs run. With `verify`, first waits for fresh block reports.
   */
  recover: method(
    "recover",
    struct({ inode, caller: optionalCaller, verify: appended(boolean) }),
    struct({ jobs: unsigned() }),
  ),

  // Users
  /** Describes the credential of this connection. Only a token has `user` and `tokenId`. */
  whoami: method(
    "whoami",
    nothing,
    struct({
      kind: word("certificate", "token", "insecure"),
      name: text,
      role: text,
      expiresAtMs: appended(unsigned()),
      tokenId: appended(text),
      user: appended(caller),
    }),
  ),
  /** Lists one page of users in the order of their names. */
  users: method(
    "users",
    struct({ after: optional(name), caller: optionalCaller }),
    struct({ users: list(userInfo), more: boolean }),
  ),
  createToken: method(
    "createToken",
    struct({ name: text, ttlMs: unsigned(), caller: optionalCaller }),
    struct({ id: text, token: text, expiresAtMs: unsigned() }),
  ),
  createS3Key: method(
    "createS3Key",
    struct({ name: text, ttlMs: unsigned(), caller: optionalCaller }),
    struct({ accessKeyId: text, secretAccessKey: text, expiresAtMs: unsigned() }),
  ),
  /** Gives a gateway the secret of a valid S3 access key, and a token for its user's files. */
  findS3Key: method(
    "findS3Key",
    struct({ id: text }),
    struct({ key: optional(struct({ user: struct(userFields), secret: text, token: text })) }),
  ),
  /** Returns the public key that verifies users' tokens. Needs no leader. */
  tokenKey: method("tokenKey", nothing, struct({ pem: text })),
  /** Checks a token for a worker or gateway. Returns the user, or fails with `Unauthenticated`. */
  verifyToken: method(
    "verifyToken",
    struct({ token: text }),
    struct({ ...userFields, tokenId: text, expiresAtMs: unsigned() }),
  ),

  // Cluster
  status: method(
    "status",
    /** `exact` flushes the metastore first, so that `hashIndex` covers all applied entries. */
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
      /** Hex hash of the state at `hashIndex`. All masters agree at the same index. */
      stateHash: text,
      inodes: unsigned(),
      masters: list(struct({ name: text, address: text })),
      natsUrl: text,
      /** The master's software version. */
      version: optional(text),
      /** The log index that `stateHash` belongs to. */
      hashIndex: unsigned(),
      /** Longest event loop stall in the last two to three seconds. */
      longestPauseMs: appended(unsigned()),
      /**
       * Like `longestPauseMs`, but without the time that the process spent waiting for a CPU (in
       * the kernel's run queue, or stolen by the hypervisor).
       */
      longestTurnMs: appended(unsigned()),
      /** The latest leaders that this master has seen since it started, oldest first. */
      elections: appended(list(election)),
    }),
  ),
  /** Waits up to `waitMs` for a leader whose address differs from `than`. Any master can answer. */
  otherLeader: method(
    "otherLeader",
    struct({ than: text, waitMs: unsigned() }),
    struct({ leaderAddress: optional(text) }),
  ),
  /** Issues a NATS login that expires no later than the caller's credential. Needs no leader. */
  natsLogin: method("natsLogin", nothing, struct({ connectionId: text, jwt: text })),
  /** Returns the leader's active Raft configuration and each member's replication progress. */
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
   * Adds an empty master as a learner. With `promote`, it becomes a voter once it has caught up.
   * Responds when the change is committed. Only the superuser may change membership.
   */
  addMember: method(
    "addMember",
    struct({ ...namedAddress, promote: boolean, caller: optionalCaller }),
    struct({ nodeId: text }),
  ),
  /** Removes a member, which may be the leader. Responds once it is out of the quorum. */
  removeMember: method("removeMember", struct({ name: text, caller: optionalCaller }), nothing),
  /** Makes a learner a voter, when it has caught up. */
  promoteMember: method("promoteMember", struct({ name: text, caller: optionalCaller }), nothing),
  /** Replaces a master that lost its data with an empty one of the same name. */
  replaceMember: method(
    "replaceMember",
    struct({ ...namedAddress, caller: optionalCaller }),
    struct({ nodeId: text }),
  ),
  /** Transfers leadership to `to` or the most up-to-date member. Responds after stepping down. */
  transferLeadership: method(
    "transferLeadership",
    struct({ to: optional(text), caller: optionalCaller }),
    struct({ from: text }),
  ),
  /** Streams a consistent metadata backup, with credentials, from any master. Superuser only. */
  backup: streamMethod("backup", struct({ caller: optionalCaller }), backupItem),
  /**
   * Checks a snapshot of the state online, on any master. Reads at most `rowsPerSecond` (0:
   * unlimited) and returns at most `limit` findings. Superuser only.
   */
  fsck: streamMethod(
    "fsck",
    struct({ rowsPerSecond: unsigned(), limit: unsigned(), caller: optionalCaller }),
    fsckItem,
  ),
  /**
   * Streams metadata change notifications. An ordinary user is notified only of inodes whose parent
   * directories that user may traverse.
   */
  subscribe: streamMethod(
    "subscribe",
    struct({ after: unsigned() }),
    union({
      /** The inodes whose attributes or content changed in the log entries up to `index`. */
      change: {
        index: unsigned(),
        inodes: list(inode),
        /**
         * Inodes that another client is waiting to write. The writer must commit and release its
         * lease.
         */
        recalled: appended(list(inode)),
        /** (directory, inode) for each directory entry that was added or removed. */
        links: appended(list(pair(inode, inode))),
        /**
         * The queued lock requests that were granted or cancelled, identified by their log
         * positions.
         */
        endedWaits: appended(list(unsigned<Position>())),
        /** Directory leases that must be given up. A client ignores those of other sessions. */
        leaseRecalls: appended(list(leaseRecall)),
      },
      /** Some changes were missed. Drop all caches; the stream resumes at `index`. */
      gap: { index: unsigned() },
    }),
  ),

  // Monitoring
  ...processApi,
  /**
   * Lists the cluster's processes as this master knows them. It does not check the other masters,
   * so it never reports them as up.
   */
  processes: method("processes", nothing, struct({ appliedIndex, processes: list(processEntry) })),
  /**
   * The long poll through which a gateway or FUSE mount receives diagnostic calls from a master.
   * Each poll registers the process, delivers the results of earlier calls and waits for new ones.
   */
  pollRelay: method(
    "pollRelay",
    struct({ registration, results: list(relayedResult) }),
    struct({ calls: list(relayedCall) }),
  ),
  /** Adds a process's traffic to the leader's statistics. A follower forwards the call. */
  reportTraffic: method("reportTraffic", trafficReport, nothing),
  /**
   * Returns the cluster's traffic samples after `afterMs`, and the total size of unpersisted files.
   */
  trafficHistory: method(
    "trafficHistory",
    struct({ afterMs: unsigned() }),
    struct({ samples: list(trafficSample), unpersistedBytes: unsigned() }),
  ),

  // Workers
  registerWorker: method(
    "registerWorker",
    struct({
      format: formatMark,
      uuid: text,
      host: text,
      address: text,
      tiers: list(struct({ medium, quotaBytes: unsigned() })),
      /** The worker's block size. A mismatch fails with `ConfigInvalid` and assigns no id. */
      blockSizeBytes: optional(unsigned()),
      /**
       * A fingerprint of the worker's cluster secret, which lets the master detect a worker
       * configured with the wrong secret. It does not authenticate the worker.
       */
      secretFingerprint: appended(text),
    }),
    struct({
      worker: unsigned<WorkerId>(),
      clusterId: text,
      /** The cluster's block size, fixed at bootstrap. Every worker must use it. */
      blockSizeBytes: optional(unsigned()),
      /** The leader's term. The worker must ignore tasks from earlier terms. */
      term: appended(unsigned()),
    }),
  ),
  /** Long poll served by every master. Responds when there are tasks, or after `waitMs`. */
  heartbeat: method("heartbeat", heartbeat, heartbeatReply),
  taskResults: method(
    "taskResults",
    struct({ worker: unsigned<WorkerId>(), results: list(taskResult) }),
    nothing,
  ),
  ...jobFileMethods,
  /** Registers a hidden UFS path to which a worker will upload a job output. Returns the mount. */
  stageOutput: method(
    "stageOutput",
    struct({ inode, writeId: unsigned<WriteId>(), path: name }),
    struct({ mount: mountTarget }),
  ),
  /**
   * Returns the temporary UFS object (staging object) to which a block file was uploaded, if any.
   * Only workers may call this.
   */
  stagedObject: method(
    "stagedObject",
    struct({ inode, writeId: unsigned<WriteId>() }),
    struct({ staged: optional(stagedObject) }),
  ),
  /**
   * Queues write-back of all dirty files, or only those on `worker`, except MUST_CACHE files.
   * Returns the id of the last queued operation, to pass to `flushProgress`.
   */
  beginFlush: method(
    "beginFlush",
    struct({ worker: optional(unsigned<WorkerId>()) }),
    struct({ lastOp: unsigned() }),
  ),
  /**
   * Counts the write-back operations that are still queued, optionally only those up to `lastOp`.
   */
  flushProgress: method("flushProgress", struct({ lastOp: optional(unsigned()) }), flushProgress),
  dirtyFiles: method("dirtyFiles", struct({ worker: optional(unsigned<WorkerId>()) }), dirtyFiles),
  /**
   * Counts the temporary UFS copies of dirty data that are no longer needed but not yet deleted.
   */
  obsoleteStaging: method("obsoleteStaging", nothing, struct({ count: unsigned() })),
  /** Copies the dirty block files that only this worker holds to other workers. */
  handOff: method(
    "handOff",
    struct({ worker: unsigned<WorkerId>() }),
    struct({ copied: unsigned(), failed: unsigned() }),
  ),
  /** Returns all mounts including their UFS credentials. Only workers may call this. */
  mountTargets: method("mountTargets", nothing, struct({ mounts: list(mountTarget) })),
} as const;
