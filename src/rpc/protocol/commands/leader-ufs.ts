/** The leader's commands that record what a UFS contains, and the results of write-back. */
import type { WritebackOpId } from "../../../lib/ids.ts";
import { fieldSince, variantSince } from "../../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
} from "../../../lib/codec/schema.ts";
import { ctimeRecord } from "../../../lib/own-ctimes.ts";
import { encodedAcls, rights, xattrChanges } from "../acls.ts";
import { localDisks } from "../disks.ts";
import { objectVersion, ufsObstacle } from "../conflicts.ts";
import { inodeId as inode, mountId } from "../ids.ts";
import { fileKind, timestamp } from "../namespace.ts";
import { returning } from "../command-result.ts";
import { indexedFields } from "../data-sets.ts";

/** One entry of a UFS directory listing. */
export const ufsEntry = struct({
  name,
  kind: fileKind,
  size: unsigned(),
  mode: unsigned(),
  uid: unsigned(),
  gid: unsigned(),
  mtime: timestamp,
  fingerprint: text,
  target: optional(name),
  /** Mode, owner and mtime are placeholders, because the UFS listing does not include them. */
  attributesPending: appended(boolean),
  /** Absent if the UFS cannot store ACLs. */
  acls: appended(encodedAcls),
  /** Bytes of a sparse file that take no space. */
  holes: appended(unsigned()),
  /** For a directory of an object store: whether it has a marker, if that is known. */
  hasMarker: appended(boolean),
  /** The UFS stores no mode or owner for this entry, so it shows the mount's defaults. */
  hasDefaultRights: appended(boolean),
  /** Tells a directory from an earlier one at its path. Absent if the UFS cannot. */
  directoryId: appended(text),
  /** The UFS refused to show the mode and owner, so they admit only the superuser. */
  hasGuessedRights: appended(boolean),
  /** If a lookup named a `known` fingerprint, and this is Weir's copy of it: that fingerprint. */
  copyOf: appended(text),
  /** Set for the objects of an object store. `UfsStat` describes these four fields. */
  writtenSec: appended(unsigned()),
  isWriteTime: appended(boolean),
  isCopiedTime: appended(boolean),
  markerSec: appended(unsigned()),
  /** The UFS shows no time for the entry, so `mtime` is 0. */
  lacksMtime: appended(boolean),
  /** The `user` attributes of a local entry, if it has any. */
  xattrs: fieldSince(18, xattrChanges),
  /** The device and inode number of a local file that has other hard links. */
  hostFile: fieldSince(18, text),
  /** Other names under which the leader has seen `hostFile`. */
  otherNames: fieldSince(18, list(struct({ parent: inode, name }))),
  /** The number of hard links of `hostFile`. */
  linkCount: fieldSince(18, unsigned()),
  storageClass: fieldSince(18, text),
});
export type UfsEntry = Infer<typeof ufsEntry>;

export const ufsCommands = {
  /**
   * Applies one page of a UFS listing taken at `listedAtIndex`, skipping names changed since.
   * `last` marks the directory as fully loaded.
   */
  loadPage: {
    directory: inode,
    entries: list(ufsEntry),
    listedAtIndex: unsigned(),
    last: boolean,
    /** Known entries that the UFS no longer has. Entries awaiting write-back are preserved. */
    missing: appended(list(struct({ name, inode }))),
    /** Cluster time when the listing began. With `last`, it becomes the directory's sync time. */
    startedAtMs: appended(unsigned()),
    /**
     * Normally a page is rejected as stale if write-back changed the directory after it was listed.
     * This flag skips that check, because the leader has left the affected names out of the page.
     */
    omitsChanged: appended(boolean),
    /** In the first page from an object store: whether the directory has a marker. */
    hasMarker: appended(boolean),
    /** The status of the directory itself, taken after the listing. */
    self: appended(ufsEntry),
    /** For each of `entries`, the id of its inode if the name is new. See `reserveLookupIds`. */
    ids: appended(list(inode)),
  },
  /** Reserves `idsPerLookupRange` inode ids from `inode` on. The leader must use each only once. */
  reserveLookupIds: returning(["inode"], {}),
  /**
   * Stores the mode, owner and mtime fetched from the UFS for inodes that had only placeholders.
   */
  loadAttributes: {
    inodes: list(
      struct({
        inode,
        rights,
        mtime: timestamp,
        hasMarker: appended(boolean),
        /** The file's version that the attributes belong to. Any other version ignores them. */
        version: appended(unsigned()),
        hasDefaultRights: appended(boolean),
        /** For a directory of a union: the layer that it was found in. */
        layer: appended(text),
      }),
    ),
  },
  /** Stores the rights of directories that have no marker, before their parent's change. */
  markPrefixes: { inodes: list(inode) },
  /**
   * Gives a restored cluster its own id, skips the inode ids below `firstInode`, and marks all cached
   * UFS metadata as stale.
   */
  markRestored: { restoredId: text, restoredAt: unsigned(), firstInode: unsigned() },
  /** The first command of each leader. `startedMs` is its wall-clock time. */
  beginTerm: { term: unsigned(), startedMs: unsigned() },
  /** Completes a write-back operation. With `error`, the operation failed and is dropped. */
  ufsDone: {
    op: unsigned<WritebackOpId>(),
    fingerprint: optional(text),
    error: optional(text),
    /**
     * The removed or replaced object was moved to a hidden UFS path instead of being deleted,
     * because clients may still be reading it.
     */
    movedToUnlinkedPath: appended(boolean),
    /** The version and size that were persisted, if newer than the queued version. */
    written: appended(struct({ version: unsigned(), size: unsigned() })),
    /**
     * The object version that was written, and whether the operation was skipped because of an
     * external change. Both come from the worker's task result.
     */
    stored: appended(objectVersion),
    skipped: appended(boolean),
    /** The rights that the operation left on the entry, if it set any. */
    rights: appended(rights),
    /** The uploaded object was not seen to have the client's tags. */
    lacksTags: appended(boolean),
    /** The store's time of the directory marker that the operation wrote. */
    markerSec: appended(unsigned()),
    /** The leader skips a failed operation. Fails with `Stale` if that was retried or replaced since. */
    hadFailed: appended(boolean),
  },
  /** Adds local disks to those on which a mount must stay. */
  recordDisks: { mount: mountId, disks: localDisks },
  /** Makes all metadata of a mount due for a comparison with the UFS on its next access. */
  expireMount: { mount: mountId },
  /** Records the result of a build's task. `work` is a `workKey`. */
  addIndexPart: { mount: mountId, build: unsigned(), work: name, ...indexedFields },
  /** Ends a build that cannot succeed. The current generation stays. */
  failIndexBuild: { mount: mountId, build: unsigned(), error: text },
  /** Records that a part of this revision of an index is unreadable, and starts its repair. */
  markIndexDamaged: { mount: mountId, revision: unsigned(), reason: text },
  /** Removes a generation that has been replaced, unless it is named or mounted. */
  dropGeneration: { mount: mountId, number: unsigned() },
  /** Removes entries from before a mount became a data set. */
  dropHiddenEntries: { mount: mountId, names: list(name) },
  /**
   * Records the size and mtime of an upload before it starts, so that a retry can recognize the
   * object as Weir's own rather than as an external change. Also ends the merging of changes into
   * an operation of any kind. `revision` is the operation's when its task was built.
   */
  ufsAttempt: {
    op: unsigned<WritebackOpId>(),
    size: appended(unsigned()),
    mtime: appended(timestamp),
    revision: appended(unsigned()),
    version: appended(unsigned()),
    uid: appended(unsigned()),
  },
  /**
   * Reports that a write-back operation conflicts with an external change. `affected` lists the
   * queued operations, up to id `scannedUpTo`, that use the conflicting path.
   */
  ufsConflict: {
    op: unsigned<WritebackOpId>(),
    obstacle: ufsObstacle,
    affected: list(unsigned<WritebackOpId>()),
    scannedUpTo: unsigned<WritebackOpId>(),
  },
  /** Batched `ufsDone` for file removals. Ignores operations that are no longer queued. */
  filesRemoved: {
    files: list(
      struct({
        op: unsigned<WritebackOpId>(),
        movedToUnlinkedPath: boolean,
        skipped: appended(boolean),
      }),
    ),
  },
  /**
   * Drops the delete `op`, and leaves its object to the last of the operations that follow on its path
   * and its ancestors. None of those may have changed since the leader saw this revision.
   */
  handOverObject: {
    op: unsigned<WritebackOpId>(),
    later: list(struct({ op: unsigned<WritebackOpId>(), revision: unsigned() })),
  },
  /** Marks a write-back operation as failed because the UFS rejects it permanently. */
  ufsFailed: {
    op: unsigned<WritebackOpId>(),
    error: text,
    attempts: unsigned(),
    /** The `ErrorCode` of the last attempt. */
    code: appended(text),
  },
  /** Stores what a worker has done to the ctimes of local files. */
  recordCtimes: variantSince(18, { records: list(ctimeRecord) }),
} as const;
