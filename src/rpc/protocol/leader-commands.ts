/** Commands that the leader proposes itself, for client, worker and UFS events and housekeeping. */
import type { SessionId, TreeOpId, WritebackOpId } from "../../lib/ids.ts";
import { fieldSince, variantSince } from "../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  textMap,
  unsigned,
} from "../../lib/codec/schema.ts";
import { inodeId as inode, workerId, writeId } from "./ids.ts";
import { skippedLinks } from "./links.ts";
import { extent } from "./types/layouts.ts";
import { pastRun } from "./types/restores.ts";
import { medium, natsServer } from "./types/workers.ts";
import { login, sessionHold, storedToken, tokenInfo, user } from "./users.ts";
import { leaseMode, leaseRecall } from "./directory-leases.ts";
import { returning } from "./command-result.ts";
import { trashItemName } from "./trash.ts";
import { hostKey, storedJoinToken } from "./hosts.ts";
import { resealing, revocations } from "./revocations.ts";
import { build } from "../../lib/codec/format-version.ts";
import { ufsCommands } from "./commands/leader-ufs.ts";
import { lineageCommands } from "./commands/leader-lineage.ts";

export const idsPerLookupRange = 4096;

/** Maximum number of directory entries that one `expire` command removes. */
export const maxExpired = 250;

/** Maximum number of block files in one `holderGone` or `addHolder`. */
export const maxHolderBatch = 500;

/** Maximum number of names in one `stepTreeOp`. */
export const maxTreeStep = 200;

/** Maximum number of failures that one step reports individually. */
export const maxFailures = 8;

/** Bytes of cache space on workers. */
export const cacheShares = list(struct({ worker: workerId, bytes: unsigned() }));
export type CacheShares = Infer<typeof cacheShares>;

/** Results for the files processed in one step of a load, free, persist or replicate job. */
export const filesDone = struct({
  /** Number and total size of the files that the job selected. */
  matched: unsigned(),
  matchedBytes: unsigned(),
  /**
   * Number of files that were processed successfully, and the bytes moved for them. Files that
   * needed no work add no bytes.
   */
  done: unsigned(),
  movedBytes: unsigned(),
  failed: unsigned(),
  /** Details of the first `maxFailures` failures. */
  failures: list(struct({ inode, code: text, detail: text })),
  /**
   * Progress within large files that are not finished yet: the bytes counted before (`was`) and
   * after (`is`) this step. A step whose `was` differs from the stored value is rejected as stale.
   */
  ahead: appended(struct({ was: unsigned(), is: unsigned() })),
  /** The cache space that the finished files of a load use. */
  cached: appended(cacheShares),
  /** The rows of a data set's index that were examined. Unlike `scanned`, they have no limit. */
  rows: appended(unsigned()),
  skippedLinks: fieldSince(18, skippedLinks),
});
export type FilesDone = Infer<typeof filesDone>;

export const leaderCommands = {
  // Sessions
  /** Opens a client session. */
  openSession: returning(["session"], {
    clientName: text,
    timeoutMs: unsigned(),
    owner: appended(text),
    hold: appended(sessionHold),
    build: appended(build),
  }),
  /** Renews a batch of sessions, restarting the timeout of each. `count` is the number renewed. */
  touchSessions: returning(["count"], {
    sessions: list(unsigned<SessionId>()),
    /** Set if the client has no valid token. */
    isHold: appended(boolean),
    /** With `isHold`: the token was revoked, and has not merely expired. */
    isRevoked: appended(boolean),
    /** Without `isHold`: the client's token, if it uses one. */
    token: appended(tokenInfo),
  }),
  /**
   * Cleans up part of a closed or expired session. The leader repeats the command while the
   * result says `hasMore`.
   */
  closeSession: returning(["hasMore"], { session: unsigned<SessionId>() }),

  // Directory leases
  /**
   * Grants a directory lease to a session that requested one along with a directory listing. Has
   * the same effect as the client command `acquireDirectories`.
   */
  grantDirectory: {
    session: unsigned<SessionId>(),
    directory: inode,
    mode: leaseMode,
    isWide: appended(boolean),
  },
  /**
   * Asks clients to give up directory leases, even ones that they have reacquired in the meantime.
   * With `isContended`, new exclusive leases on those directories are refused for a while. The
   * leader repeats the command until the result's `count` of remaining recalls is 0.
   */
  recallDirectories: returning(["count"], { recalls: list(leaseRecall), isContended: boolean }),
  /** Revokes directory leases that clients were asked to give up at least `revokeAfterMs` ago. */
  revokeDirectories: { recalls: list(leaseRecall) },
  /** Ends all directory leases of a client that is known to have stopped using them. */
  endDirectoryLeases: { session: unsigned<SessionId>() },

  // Workers
  /** Registers a worker by its UUID, or marks a lost worker as live again. */
  registerWorker: returning(["worker"], {
    uuid: text,
    host: text,
    address: text,
    tiers: list(struct({ medium, quotaBytes: unsigned() })),
    zone: appended(text),
    cachePerZone: appended(boolean),
    nats: appended(natsServer),
    /** The effective ids of the worker's process. */
    runsAs: appended(struct({ uid: unsigned(), gid: unsigned() })),
    build: appended(build),
    incarnation: appended(text),
    certificateName: appended(text),
  }),
  /** Records that a worker has been silent for so long that its write-back lease has expired. */
  workerSuspect: { worker: workerId },
  /**
   * Gives a worker up. It becomes suspect as well, unless it still `holdsLease`. If it `mayReturn`,
   * it still owns its stripes, until the command is repeated without that.
   */
  workerLost: { worker: workerId, holdsLease: appended(boolean), mayReturn: appended(boolean) },
  /**
   * Records that the worker is no longer responsible for storing these dirty block files (at most
   * `maxHolderBatch`), because its replicas are missing, incomplete or not needed. Skips block
   * files that are being written.
   */
  holderGone: { worker: workerId, blockFiles: list(struct({ inode, writeId })) },
  /**
   * Records that the worker has copied these dirty block files (at most `maxHolderBatch`) and must
   * now retain them, in place of a lost or draining worker if there is one. Skips block files that
   * changed size, are being written or are no longer needed. `count` is the number accepted.
   */
  addHolder: returning(["count"], {
    worker: workerId,
    blockFiles: list(struct({ inode, writeId, size: unsigned() })),
  }),
  /** Records the workers that cache all of a UFS object, so that its owners ask them for it. */
  setLastHolders: {
    inode,
    writeId,
    holders: list(workerId),
    /** An owner is full, so readers need the holders to avoid another download. */
    overflows: appended(boolean),
  },

  // Staging
  /**
   * Records that a fully written block file is about to be uploaded to `path`, a hidden temporary
   * location in its mount's UFS (a staging object).
   */
  startStaging: { inode, writeId, path: name },
  /**
   * Records that the upload of a staging object has finished. The data is now durable in the UFS,
   * so workers no longer have to keep the block file.
   */
  finishStaging: { inode, writeId, path: name, fingerprint: text },
  /** Removes the record of an unused staging object after it has been deleted from the UFS. */
  forgetStaging: { inode, writeId, path: name },

  // UFS
  ...ufsCommands,

  // Lineage
  ...lineageCommands,

  // Mounts
  /**
   * A command that always fails with this error. The leader logs it in place of a client's mount or
   * rename that the UFS cannot accept, under the same sequence number, so that every retry of the
   * request gets the same error.
   */
  refuseCommand: { code: text, detail: text },

  // Leases
  /** Revokes a write lease whose owner was asked to release it and did not do so in time. */
  fenceLease: { inode, writeId },
  /** Lets lock requests pass the waiters that one holder has blocked for too long. */
  passLockWaiters: { inode },
  /** Removes the records of abandoned writes whose data no worker has. */
  forgetAbandonedWrites: { writeIds: list(writeId) },

  // Background
  /**
   * Deletes the data of overwritten or removed files, once the grace period for clients that may
   * still be reading it has expired.
   */
  reapGarbage: {
    keys: list(name),
    /** Inodes whose data must stay because recorded jobs may need it for recomputation. */
    retained: appended(list(inode)),
  },
  /**
   * Applies a tree operation to up to `maxTreeStep` entries of a directory that follow the cursor
   * `after` in byte order. `last` finishes the directory. If `error` is set, the directory could
   * not be listed and is skipped.
   *
   * Recursive removal uses no cursor: entries may be anywhere in the tree or already gone, and the
   * root comes last. There, `last` reports entries that cannot be removed as failures instead of
   * leaving them for a retry, and empty `names` restarts the removal and clears its failures.
   * `count` is the number of directories that are known and not finished yet.
   */
  stepTreeOp: returning(["count"], {
    treeOp: unsigned<TreeOpId>(),
    directory: inode,
    after: optional(name),
    names: list(name),
    /** The last name scanned. It may be missing from `names`, which omits skipped files. */
    upTo: optional(name),
    scanned: unsigned(),
    last: boolean,
    error: optional(text),
    /**
     * The results for the files processed in this step of a load, free, persist or replicate job.
     * `names` is then empty; such a job uses it only in earlier steps, to queue subdirectories.
     */
    files: appended(filesDone),
  }),
  /**
   * Continues a restore with the `run` that follows the key `after`, in the pass for the commit markers
   * at `level`, or else in the first one. Without `run`, ends that pass. `error` ends the job.
   */
  stepRestore: returning(
    ["inode?"],
    variantSince(18, {
      treeOp: unsigned<TreeOpId>(),
      level: optional(unsigned()),
      after: optional(name),
      run: optional(pastRun),
      error: optional(struct({ code: text, detail: text })),
    }),
  ),
  /** Deletes a bounded batch of obsolete extents. */
  clearExtents: returning(["hasMore"], { inode, generation: unsigned() }),
  /**
   * Starts compacting the fragmented range [from, to) on a worker. The result's `writeId`
   * identifies the new block file. Any change to the range aborts the compaction.
   */
  startCompaction: returning(["writeId"], { inode, from: unsigned(), to: unsigned() }),
  /** Replaces the compacted range with the new block file, which holds it from offset 0. */
  compactContent: { inode, writeId, holders: list(workerId) },
  /**
   * Aborts a compaction. Without `writeId`, records that `version` of the file needs no compaction
   * for now, or fails with `Stale` if the file has changed.
   */
  endCompaction: { inode, writeId: optional(writeId), version: appended(unsigned()) },
  /**
   * Starts copying the live data out of a file's mostly overwritten block files. The result's
   * `writeId` identifies the new block file.
   */
  startBlockFileGc: returning(["writeId"], { inode }),
  /**
   * Points extents at the new block file into which garbage collection copied them back to back.
   * Skips extents that the file no longer has. `count` is the number moved.
   */
  moveExtents: returning(["count"], {
    inode,
    writeId,
    holders: list(workerId),
    extents: list(extent),
  }),
  /**
   * Ends block file garbage collection and subtracts `deadBytes` from the file's count of dead
   * bytes. If `deadBytes` is 0, the file stays queued for collection.
   */
  endBlockFileGc: { inode, deadBytes: unsigned() },
  /** Removes a bounded batch of entries from a directory in a removed tree. */
  reapRemoved: { directory: inode, names: list(name) },
  /**
   * Aborts a multipart upload if it is open, and otherwise releases the parts with these numbers.
   * Fails with `Stale` if the upload was used after `idleSinceMs`.
   */
  reapUpload: { upload: unsigned(), idleSinceMs: unsigned(), numbers: list(unsigned()) },
  /**
   * Removes up to `maxExpired` unused files and empty directories whose TTL has expired. Result:
   * `count` is the number removed.
   */
  expire: returning(["count"], { directory: inode, names: list(name) }),
  /** Deletes up to `maxEmptiedItems` items of the trash whose retention time has ended. */
  expireTrash: { items: list(trashItemName) },

  // Users
  /**
   * Adds a token from single sign-on. With `subject`, also creates or updates that subject's user.
   * Without it, the user must exist as given. `derivedId` is reserved for the subject for good.
   */
  addLogin: {
    user,
    subject: optional(text),
    token: storedToken,
    nowMs: unsigned(),
    derivedId: appended(unsigned()),
  },
  /** Revokes all tokens and S3 keys of the user who has the token `id`, if that is still valid. */
  revokeAllTokens: { id: text },
  /** Records the renewal of a token, and the current groups of its user. */
  updateLogin: { id: text, login, groups: appended(list(unsigned())) },
  /**
   * Adds a user's token and deletes those that expired before `nowMs`. The leader supplies the time
   * because the state machine's own wall time never decreases: after a clock jumped ahead, it would
   * keep deleting valid tokens.
   */
  addToken: { name: text, token: storedToken, nowMs: unsigned() },

  // Cluster
  /** The first command of a cluster. Sets its identity, permanent block size and root mount. */
  bootstrap: {
    clusterId: text,
    clusterName: text,
    blockSizeBytes: unsigned(),
    rootUri: text,
    rootOptions: textMap,
    hiddenKey: text,
    uid: unsigned(),
    gid: unsigned(),
    /** The first cluster version. */
    version: unsigned(),
  },
  /** Finalizes an upgrade. A master that does not support `version` stops here. */
  raiseClusterVersion: { version: unsigned() },
  /** Records revocations, and ignores known ones. Fails if the entry `unless` is recorded. */
  addRevocations: { revocations, unless: optional(text) },
  /** Replaces encrypted credentials in the row `key`, where they are still present. */
  reseal: { key: name, changes: list(resealing) },

  // Joining
  /** At the limit, the token replaces one that was revoked or that expired before `nowMs`. */
  addJoinToken: { token: storedJoinToken, nowMs: unsigned() },
  revokeJoinTokens: { ids: list(text) },
  /**
   * Records keys of a host, unless one is revoked. `joining` is absent for a renewal. With it, a
   * name that is taken requires one of its keys, among `keys` or as `provenId`.
   */
  addHostKeys: {
    name: text,
    address: text,
    keys: list(hostKey),
    joining: optional(struct({ token: text, provenId: optional(text) })),
  },
  setHostRevision: { name: text, revision: unsigned() },
  /** Forgets a host, and revokes its keys. */
  removeHost: { name: text, atMs: unsigned() },

  // Commit markers
  /**
   * Moves a commit marker behind the data that waits for it. `affected` and `scannedUpTo` are as in
   * `ufsConflict`. `freeId` is the id of an earlier operation that has ended.
   */
  deferMarker: {
    op: unsigned<WritebackOpId>(),
    affected: list(unsigned<WritebackOpId>()),
    scannedUpTo: unsigned<WritebackOpId>(),
    freeId: unsigned<WritebackOpId>(),
  },
} as const;
