/** Record schemas of queued write-back operations and their conflicts. ../model.ts has the invariants. */
import { variantSince } from "../../../../lib/codec/additions.ts";
import type { TreeOpId, WritebackOpId } from "../../../../lib/ids.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  union,
  unsigned,
  word,
} from "../../../../lib/codec/schema.ts";
import { rights, rightsPatch } from "../../../../rpc/protocol/acls.ts";
import { timestamp } from "../../../../rpc/protocol/namespace.ts";
import { knownDirectory, conflictKind } from "../../../../rpc/protocol/conflicts.ts";
import { inodeId, mountId } from "../../../../rpc/protocol/ids.ts";
import { pastFile } from "../../../../rpc/protocol/types/restores.ts";
import { clientProperties } from "../../../../lib/object-properties.ts";

/**
 * The change that a queued write-back operation (`ufsop/<mount>/<id>`) makes in the UFS. Paths are
 * relative to the mount root, as of the time when it was queued.
 */
export const writebackOpAction = union({
  /** Uploads the file's content at `version`. `primary` is false for an additional hard link. */
  persist: {
    path: name,
    inode: inodeId,
    version: unsigned(),
    size: unsigned(),
    primary: boolean,
    /**
     * The UFS object from which the upload reads any bytes that workers have not cached. It must
     * not be moved or deleted until the upload completes.
     */
    reads: appended(name),
    /** The file's original UFS object is gone, so upload only the ranges written through Weir. */
    salvage: appended(boolean),
    /** The file that this one was renamed over, if the upload stands for that rename too. */
    replaces: appended(inodeId),
    /** The file's rights at this point in the queue (writeback/overtaking.ts). */
    rights: appended(rights),
  },
  delete: {
    path: name,
    of: word("file", "emptyDirectory"),
    /** The deleted file, if this path was its last hard link. */
    inode: appended(inodeId),
    /** Keep the directory if it has a marker, which another program must have written. */
    keepsMarker: appended(boolean),
    /** For a directory: what tells it from another one that has taken its path. */
    directory: appended(knownDirectory),
    /** For a directory with a marker: its last rights (master/writeback/next-save.ts). */
    rights: appended(rights),
  },
  rename: {
    from: name,
    to: name,
    inode: inodeId,
    of: appended(word("file", "directory")),
    /** The file that the rename overwrites, if the target path was its last hard link. */
    replaces: appended(inodeId),
    /**
     * If the UFS rejects the target name, use a generated name instead. Set when an operator
     * discards the failed rename.
     */
    maySubstitute: appended(boolean),
    /** Stands for the properties of the object at `to`, which the moved object may inherit. */
    replacedProperties: appended(clientProperties),
    /**
     * The directory has been moved, except for these files, which the UFS refuses to copy. Paths
     * are relative to it. Everything else below `to` is in place, and need not wait for the rename.
     */
    remaining: appended(list(name)),
    /** The file had no object yet, and none to return to, when it was renamed. */
    awaitsUpload: appended(boolean),
  },
  mkdir: {
    path: name,
    inode: inodeId,
    rights,
    /** False if an object store must not get a directory marker. */
    hasMarker: appended(boolean),
    /** Conflicts with a prefix that has keys and no stored rights, unless it shows this owner. */
    isExclusive: appended(boolean),
    mtime: appended(timestamp),
  },
  symlink: { path: name, inode: inodeId, target: name },
  /** Moves or copies a file version between union layers for a data policy. */
  migrate: {
    path: name,
    inode: inodeId,
    version: unsigned(),
    from: text,
    to: text,
    keep: boolean,
    treeOp: unsigned<TreeOpId>(),
  },
  setAttributes: {
    path: name,
    inode: inodeId,
    rights: rightsPatch,
    mtime: appended(timestamp),
    /** If set, the operation changes these and no attributes. */
    properties: appended(clientProperties),
    /** Also creates or deletes a directory's marker in an object store. */
    hasMarker: appended(boolean),
  },
  /** Copies an old version of the path `source` back (commands/writeback/restored-objects.ts). */
  restore: variantSince(18, {
    path: name,
    /** The file that it replaces. */
    inode: optional(inodeId),
    treeOp: unsigned<TreeOpId>(),
    source: name,
    file: pastFile,
  }),
});
export type WritebackOpAction = Infer<typeof writebackOpAction>;

/** Links in the doubly linked list of operations queued for one name. */
const neighbours = struct({
  before: optional(unsigned<WritebackOpId>()),
  after: optional(unsigned<WritebackOpId>()),
});

export const writebackOp = struct({
  id: unsigned<WritebackOpId>(),
  mountId,
  action: writebackOpAction,
  /** Directories whose UFS entries change. For a rename, the source directory comes first. */
  directories: list(inodeId),
  /**
   * The directory entry that this operation removes from the UFS. Until then, metadata syncs ignore
   * the name, so that it does not reappear in Weir.
   */
  tombstone: optional(struct({ directory: inodeId, name })),
  /** The operation moves or removes a directory. */
  moves: boolean,
  /** Cluster time at which the operation was queued. */
  queuedMs: appended(unsigned()),
  /**
   * The same in Unix milliseconds, only for ages that people see. Cluster time would understate those:
   * it stops during downtime, and a new leader resumes it from the last entry, which may be hours old.
   */
  queuedWallMs: appended(unsigned()),
  /** Set once retries have stopped. The UFS is unchanged; an operator must retry or discard. */
  failed: appended(
    struct({
      error: text,
      attempts: unsigned(),
      sinceMs: unsigned(),
      /** An `ErrorCode`, possibly from another Weir version. */
      code: appended(text),
      /** Later operations wait, because they rely on an object being replaced or restricted. */
      keepsPlace: appended(boolean),
    }),
  ),
  /** The directory entry that a rename or a new hard link is about to create in the UFS. */
  arrival: appended(struct({ directory: inodeId, name })),
  /**
   * Links to the other queued operations that remove (`tombstoneChain`) or create (`arrivalChain`)
   * the same name. See writeback/pending-names.ts.
   */
  tombstoneChain: appended(neighbours),
  arrivalChain: appended(neighbours),
  /** Set on an upload whose object will afterwards be renamed over another file. */
  precedesReplacement: appended(boolean),
  /**
   * For an upload: the queued renames that will move the uploaded object over another file,
   * destroying that file's only copy in the UFS.
   */
  replacements: appended(list(unsigned<WritebackOpId>())),
  /**
   * Set on a rename if the source's new content never reached the UFS. The operation then only
   * deletes the source, so that outdated data does not replace the target.
   */
  isOutdated: appended(boolean),
  /**
   * The namespace changes only if this operation succeeds (commands/writeback/conditional-writes.ts). With
   * `isOutdated`, a conflict has moved its directory, and the operation is dropped.
   */
  isConditional: appended(boolean),
  /** Set while later changes may be merged into the operation (writeback/merging.ts). */
  mergeable: appended(
    struct({
      /** How many uploads of the file were withdrawn before this one. */
      requeues: unsigned(),
      /** The uploads of the file's further links, in their order. */
      linkUploads: list(unsigned<WritebackOpId>()),
    }),
  ),
  /** Counts merged attribute changes. A task that was built for an earlier revision must not run. */
  revision: appended(unsigned()),
  /** Paths that only order this operation: those of operations that it stands for, or a primary link. */
  formerPaths: appended(list(name)),
  /**
   * Set on a delete whose client had just compared the name with the UFS. Another object there was
   * written after the request, which is no conflict.
   */
  isObserved: appended(boolean),
  /**
   * The oldest withdrawn or superseded operation that this one stands for. A wait for that one includes
   * this one, which also has its place in the queue (writeback/places.ts).
   */
  formerId: appended(unsigned<WritebackOpId>()),
  /** Like `mergeable`, but for attributes only: the upload replaces an object, so it must stay. */
  takesAttributes: appended(boolean),
  /** For a directory's attribute update: whether somebody may gain, or lose, access through it. */
  grants: appended(boolean),
  revokes: appended(boolean),
  /** A chmod that leaves an outdated object to its owner (writeback/private-objects.ts). */
  hides: appended(boolean),
  /** For a change of a file's rights, the version of the file when it was queued. */
  forVersion: appended(unsigned()),
  /** Set if it brings a commit marker into place: the number of path components below its tree. */
  markerDepth: appended(unsigned()),
  /** For a commit marker that was queued again unchanged, the id that it had first. */
  markerPlace: appended(unsigned<WritebackOpId>()),
});
export type WritebackOp = Infer<typeof writebackOp>;

/**
 * `conflict/<parent>/<name>`: a write-back conflict to report to the user. `path` is relative to
 * the mount, as of the time of the conflict.
 */
export const conflict = struct({
  kind: conflictKind,
  mountId,
  parent: inodeId,
  name,
  path: name,
  at: timestamp,
});
export type Conflict = Infer<typeof conflict>;
