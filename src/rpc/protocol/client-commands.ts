/**
 * The commands that clients send. They identify entries by parent inode and name, so they need no
 * path walk and are unaffected by concurrent renames of ancestors.
 */
import type { TreeOpId, WritebackOpId } from "../../lib/ids.ts";
import { fieldSince, variantSince } from "../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  bytes,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  textMap,
  union,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { inodeId as inode, lineageId, workerId, writeId } from "./ids.ts";
import { leaseMode, leaseRelease } from "./directory-leases.ts";
import { jobMove } from "./lineage/job-location.ts";
import { jobPlace } from "./lineage/saved-files.ts";
import { multipartCommands, uploadCompletion } from "./multipart.ts";
import { restoreRequestFields } from "./types/restores.ts";
import { dataJob, treeChange } from "./types/tree-ops.ts";
import { fileKind, timestamp, writeType } from "./namespace.ts";
import { job, existingOutput, lineageInput } from "./lineage/jobs.ts";
import { pathPolicy, policyKey } from "./path-policy.ts";
import { user } from "./users.ts";
import { reservedId, reservedInodeCommands } from "./reserved-inodes.ts";
import { clientProperties } from "../../lib/object-properties.ts";
import { returning } from "./command-result.ts";
import { trashCommands } from "./trash.ts";
import { build } from "../../lib/codec/format-version.ts";
import { expectedFile, prune, seenAt, observed } from "./commands/client-fields.ts";
import { contentCommands } from "./commands/client-content.ts";
import { mountCommands } from "./commands/client-mounts.ts";

/** Maximum number of reads in one `touchAtimes`. */
export const maxAtimes = 500;

export const clientCommands = {
  // Namespace
  /**
   * Creates an inode. `lease` also acquires a file's write lease. With `exclusive: false`, an
   * existing file is returned.
   */
  create: returning(["status", "writeId?", "inode?"], {
    parent: inode,
    name,
    fileKind,
    mode: unsigned(),
    uid: unsigned(),
    gid: unsigned(),
    target: optional(name),
    lease: boolean,
    exclusive: boolean,
    writeType: optional(writeType),
    /** Device number of a device node: major · 2^32 + minor. */
    rdev: appended(unsigned()),
    /** Bits to clear from `mode`, unless the directory has a default ACL. */
    umask: appended(unsigned()),
    /**
     * If true, `writeType` is the client's default rather than an explicit choice, so a write type
     * set by a path policy takes precedence.
     */
    byDefault: appended(boolean),
    /** With `lease`, marks the new file as unfinished, which delays write-back (see `endDraft`). */
    draft: appended(boolean),
    /**
     * With `lease`, creates a file with no directory entry, like O_TMPFILE. It exists until the
     * session sends `release`, unless `publish` links it. The name and permissions are checked now
     * too, so that the client fails before writing any data.
     */
    unnamed: appended(boolean),
    /**
     * An inode id that the client reserved earlier. If set, the leader does not check whether the
     * name exists in the UFS; the client is responsible for that check.
     */
    reserved: appended(reservedId),
    seenAt,
    /** Also asks for an exclusive lease on a new directory; see `acquireDirectories`. */
    leaseDirectory: appended(boolean),
    /**
     * With `unnamed`, the multipart upload of which the file will be a part. The result's `inode` is
     * then the inode under which the writer must store its block files.
     */
    partOf: appended(unsigned()),
    /**
     * With `unnamed`, returns the empty file of this multipart upload, without a lease, for
     * `joinParts`. Fails with `Busy` while another request has that file.
     */
    joins: appended(unsigned()),
    /** The caller would keep the bytes of an existing file, so the leader looks for one in the UFS. */
    keepsContent: appended(boolean),
  }),
  /**
   * Links a temporary file (created with `unnamed`) into `parent`. If a file has that name, the new
   * one replaces it and inherits its owner and permissions.
   */
  publish: returning(["status", "replaced?"], {
    inode,
    parent: inode,
    name,
    /**
     * The inode and version that the name must currently have. If both are absent, the name must
     * not exist. A mismatch fails with `VersionConflict`.
     */
    expected: optional(struct({ inode: optional(inode), version: optional(unsigned()) })),
    /** Extended attributes of the `user` namespace that appear together with the file. */
    xattrs: appended(list(struct({ name, value: bytes }))),
    /** Makes the file a new S3 object, which inherits no properties from the replaced one. */
    properties: appended(clientProperties),
    /**
     * The rest of the file's path after `name`. Missing directories are created as implicit ones.
     * If this is set, even to an empty list, the file may come from any directory of the same
     * mount.
     */
    below: appended(list(name)),
    /** The multipart upload that the file completes. Fails with `Conflict` unless it is open. */
    completes: appended(uploadCompletion),
    observed,
    /**
     * Links the file only after the UFS has accepted it in place of the current file. The result's
     * `nlink` is then 0, and `awaitConditional` reports the outcome. Ignored for `MUST_CACHE`.
     */
    isConditional: appended(boolean),
  }),
  /**
   * Gives a directory an S3 directory marker. The directory and its parents are created as for
   * `publish`.
   */
  putMarker: returning(["status"], {
    parent: inode,
    name,
    below: list(name),
    /** Stands for the caller's uid if the caller is the superuser. */
    uid: unsigned(),
    /** Fails with `VersionConflict` if the marker exists. */
    exclusive: boolean,
    properties: clientProperties,
  }),
  /**
   * Like `putMarker`, but the UFS decides first whether there is a marker. `inode` is an unnamed file of
   * the session, which records the outcome as for `unlinkConditionally`.
   */
  putMarkerConditionally: returning(
    ["status"],
    variantSince(18, {
      inode,
      parent: inode,
      name,
      below: list(name),
      uid: unsigned(),
      /** Whether the marker must be missing. Otherwise it must exist. */
      exclusive: boolean,
      properties: clientProperties,
      /** The permissions that a new directory may have at most. */
      maxMode: optional(unsigned()),
    }),
  ),
  link: returning(["status"], { inode, parent: inode, name, seenAt }),
  /**
   * Removes a directory entry. The client sets `held` if it still has the file open; the data is
   * then kept until the client sends `release`.
   */
  unlink: returning(["status"], {
    parent: inode,
    name,
    held: boolean,
    expected: expectedFile,
    prune,
    seenAt,
    observed,
  }),
  /**
   * Like `unlink` with `prune`, but removes the name only after the UFS has deleted the expected
   * version. `inode` is an unnamed file, for which `awaitConditional` reports the outcome.
   */
  unlinkConditionally: returning(["status?"], {
    inode,
    parent: inode,
    name,
    expected: expectedFile,
  }),
  /**
   * With `whenEmpty`, the command also succeeds for a directory that has entries. The directory
   * then loses its marker and becomes implicit, so that it can be pruned with its last entry.
   */
  rmdir: { parent: inode, name, prune, whenEmpty: appended(boolean), seenAt },
  /**
   * Detaches a subtree, which is then deleted in the background. If the caller's
   * permissions must first be checked inside the subtree, the command fails with `NotEmpty` or,
   * with `inSteps`, starts a background tree operation that removes the entries one by one.
   */
  deleteTree: returning(["treeOp?"], { parent: inode, name, inSteps: appended(boolean) }),
  /**
   * rename(2) within one mount. `noReplace` and `exchange` are the renameat2(2) flags. Result: the
   * moved inode's status. `replaced` is the inode that had the target name.
   */
  rename: returning(["status", "replaced?"], {
    sourceParent: inode,
    sourceName: name,
    targetParent: inode,
    targetName: name,
    noReplace: boolean,
    exchange: appended(boolean),
    expectedSource: expectedFile,
    expectedTarget: expectedFile,
    seenAt,
    /** The headers and tags that the moved file inherits, in place of those of the target. */
    inherits: fieldSince(18, clientProperties),
  }),
  ...reservedInodeCommands,

  // Directory leases
  /**
   * Requests leases on up to `maxLeaseBatch` directories. Those that cannot be leased at once are
   * skipped, and other clients' leases are never recalled. The `mutate` response lists the granted
   * leases.
   */
  acquireDirectories: { inodes: list(inode), mode: leaseMode },
  /**
   * Releases up to `maxLeaseBatch` directory leases, or downgrades them to shared. A lease is left
   * alone if the session has since reacquired it under a newer `id`.
   */
  releaseDirectories: { leases: list(leaseRelease) },

  // Attributes
  setAttributes: returning(["status"], {
    inode,
    mode: optional(unsigned()),
    uid: optional(unsigned()),
    gid: optional(unsigned()),
    atime: optional(timestamp),
    mtime: optional(timestamp),
    /** Sets atime and mtime to the log entry's time instead. Needs only write permission. */
    touch: appended(boolean),
    seenAt,
  }),
  /**
   * Updates the access times of up to `maxAtimes` files that were read; see `setsAtime`. The client
   * applies the relatime rule. Skips inodes that are missing or inaccessible.
   */
  touchAtimes: returning(["count"], {
    reads: list(struct({ inode, at: timestamp, previous: timestamp })),
  }),
  /**
   * Starts a recursive chmod or chown: changes the inode now and its descendants in the background,
   * checking permissions on each.
   */
  startTreeOp: returning(["status", "treeOp"], { inode, change: treeChange }),
  /**
   * Loads, replicates, frees or persists a file or subtree in the background. Checks access to the
   * directory now and to each file when it is processed.
   */
  startDataJob: returning(["treeOp"], { inode, job: dataJob }),
  /** Restores a path from the old versions in its bucket, in the background, in place or at `to`. */
  startRestore: returning(
    ["treeOp"],
    variantSince(18, { ...restoreRequestFields, to: optional(struct({ parent: inode, name })) }),
  ),
  /** Stops a tree operation without undoing it. Succeeds if it has already ended. */
  cancelTreeOp: { treeOp: unsigned<TreeOpId>() },
  /** setxattr(2). `create` fails if the attribute exists; `replace` fails if it does not. */
  setXattr: returning(["status"], {
    inode,
    name,
    value: bytes,
    how: word("set", "create", "replace"),
  }),
  removeXattr: returning(["status"], { inode, name }),
  /** Replaces the S3 tags of a file, or the headers and tags of a directory marker. */
  setProperties: returning(["status"], { inode, properties: clientProperties }),

  // Policies
  /** Sets the keys present in `policy` on a file or subtree. */
  setPathPolicy: returning(["status"], { inode, policy: pathPolicy }),
  /** Clears the given policy keys, or all keys if the list is empty. */
  clearPathPolicy: returning(["status"], { inode, keys: list(policyKey) }),

  /**
   * Sets the baseline for detecting wall clock jumps, which suspend deletion by TTL. The leader
   * does this periodically. After a jump it fails, unless the superuser sets `accept` to confirm
   * that the new time is right.
   */
  setTtlClock: { accept: boolean },

  // Content
  ...contentCommands,

  // Write-back
  /** Retries a failed write-back operation. Superuser only. */
  retryWriteback: { op: unsigned<WritebackOpId>() },
  /**
   * Discards a failed write-back operation, leaving the UFS unchanged. A deleted name reappears at
   * the next directory sync, and a file stays unpersisted until its next write. A rename to a name
   * that the UFS rejects gets a substitute name; other renames can only be retried. Superuser only.
   */
  discardWriteback: { op: unsigned<WritebackOpId>() },
  /** Deletes the given conflict reports without changing any file. Superuser only. */
  dismissConflicts: { ids: list(name) },

  // Workers
  /**
   * Moves a worker's dirty replicas to other workers and stops new writes to it. `end` cancels the
   * drain; `bytesPerSecond` sets or changes its rate limit. Superuser only.
   */
  drainWorker: { worker: workerId, end: boolean, bytesPerSecond: appended(unsigned()) },
  /**
   * Removes a lost worker from the cluster, which accepts the loss of data that only this worker
   * held. If the worker comes back, it registers under a new id and its remaining data is used
   * again. Superuser only.
   */
  forgetWorker: { worker: workerId },

  // Mounts
  ...mountCommands,

  // Lineage
  /** Records a job and atomically creates empty placeholders for its outputs. */
  recordLineage: returning(["lineage"], {
    inputs: list(lineageInput),
    outputs: list(
      struct({
        path: name,
        parent: inode,
        name,
        kind: appended(word("directory")),
        existing: appended(existingOutput),
      }),
    ),
    job,
    /**
     * The uid and gid that own the output files if the caller is an admin. For any other caller
     * they are ignored, and the caller owns the outputs.
     */
    uid: unsigned(),
    gid: unsigned(),
    /** Default: the name of the replaced version. */
    name: appended(text),
    /** The version to update. Its outputs stay in place until the new version first commits. */
    replaces: appended(lineageId),
    /** See `versionHistory`. */
    recipe: appended(text),
    /** Copy the kept outputs of a run with the same recipe and inputs, if there is one. */
    reuses: appended(boolean),
    /** Copy the outputs of this run of the job, and take over its inputs. `inputs` is ignored. */
    checkout: appended(lineageId),
    /** See `versionHistory`. `checkout` must be the current run. */
    tagsReplaced: appended(text),
  }),
  /** Replaces the settings of a job that cannot affect its result. The fields are those of `job`. */
  configureLineage: {
    lineage: lineageId,
    name: optional(text),
    labels: textMap,
    timeoutMs: optional(unsigned()),
    attempts: optional(unsigned()),
    checkpoint: word("eager", "lazy"),
    keepRuns: appended(unsigned()),
    keepMs: appended(unsigned()),
    partition: appended(text),
    /** The new location of the job's project. */
    move: appended(jobMove),
  },
  /** Adds or removes a tag of a run. Tags are unique among the runs of an owner. */
  tagRun: { lineage: lineageId, tag: text, isRemoved: boolean },
  /** Deletes a recorded job. Fails with `NotEmpty` if it is still needed to recompute a file. */
  deleteLineage: { lineage: lineageId },
  /** Drops failed attempts and checkpoints of a job, with their files. */
  dropAttempts: { place: jobPlace, epochs: list(writeId) },

  /**
   * Lets a new process take over the session. Ends the old process's write leases, so that their
   * write ids are not reused, and abandons its unfinished creates and overwrites, except
   * `keptDrafts`. Locks and the data retained for open files remain. With `hasMore`, the command
   * must be sent again to finish. `build` is that of the process that takes over.
   */
  resumeSession: returning(["hasMore"], { keptDrafts: list(inode), build: appended(build) }),
  /** Reverts a closed file to its UFS version. Unpersisted content is saved under another name. */
  revert: returning(["status"], { inode }),

  ...multipartCommands,
  ...trashCommands,

  // Users
  addUser: { user },
  /** Removes a user together with the user's tokens. */
  removeUser: { name: text },
  revokeToken: { id: text },
} as const;

/** Maximum number of subdirectories in `lowerHeight`; each costs one row read. */
export const maxLoweredDirectories = 4096;

export const clientCommand = union(clientCommands);
export type ClientCommand = Infer<typeof clientCommand>;
