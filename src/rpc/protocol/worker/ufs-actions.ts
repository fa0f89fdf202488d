/** The changes that write-back tasks apply to a UFS. */
import { fieldSince, variantSince } from "../../../lib/codec/additions.ts";
import type { WritebackOpId } from "../../../lib/ids.ts";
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
} from "../../../lib/codec/schema.ts";
import { rights, rightsPatch } from "../acls.ts";
import { baseVersion, knownDirectory, objectVersion, ufsObstacle } from "../conflicts.ts";
import { fileLayout } from "../types/layouts.ts";
import { pastFile } from "../types/restores.ts";
import { timestamp } from "../namespace.ts";
import { clientProperties } from "../../../lib/object-properties.ts";

/** A hidden UFS path to which a deleted file's object is moved while clients may still read it. */
const unlinkedTarget = struct({
  path: name,
  /** If false, move the object only if that is as cheap as deleting it. */
  must: boolean,
});

/**
 * A change that write-back applies to the UFS. Paths are relative to the mount's root. `base` is
 * the object version that Weir expects at the path. Any other version is an external change and
 * must not be replaced, moved or deleted. Directories and Weir's hidden files have no `base`.
 */
/** A client waits for the UFS to accept or reject the action (worker/writeback/conditional-writes.ts). */
const isConditional = fieldSince(18, boolean);

export const ufsAction = union({
  /**
   * Uploads a file directly to its final path, creating parents as needed. If `layout` covers only
   * part of the file, the worker fetches the rest of the layout from the masters.
   */
  persist: {
    path: name,
    layout: fileLayout,
    rights,
    mtime: timestamp,
    base: appended(baseVersion),
    /**
     * The file's previous UFS object is gone. From cluster version 18 on, `layout` omits its ranges.
     * Before that, the worker writes zeros for those that it cannot read.
     */
    salvage: appended(boolean),
    /**
     * UFS objects of the file's other hard links, to read from if `layout.ufs` no longer exists.
     */
    replicas: appended(list(struct({ path: name, fingerprint: text }))),
    properties: appended(clientProperties),
    /** The path must hold exactly `base.object`. A missing or an identical object is an obstacle. */
    isConditional: appended(boolean),
    /** A hidden path at which to keep the replaced object, which recorded jobs still need. */
    retainAt: appended(name),
    /** Identifies the bytes of a large upload, so that a retry can use an earlier attempt's work. */
    contentId: appended(text),
  },
  /**
   * Looks for the object of an upload whose result was lost, and changes nothing. Returns its
   * fingerprint if it matches `wanted` and cannot be one of the `others`. `uid` owns the file.
   */
  findUpload: { path: name, uid: unsigned(), wanted: baseVersion, others: baseVersion },
  /**
   * Deletes the old object that was kept during an overwrite in case the upload had to be retried.
   * Sent once the upload is committed.
   */
  forgetReplaced: { path: name, fingerprint: text },
  /** Removes a file or an empty directory. Succeeds if it is already missing. */
  delete: {
    path: name,
    of: word("file", "emptyDirectory"),
    base: appended(baseVersion),
    unlinked: appended(unlinkedTarget),
    /** Keep the directory if it has a marker, which another program must have written. */
    keepsMarker: appended(boolean),
    /** For a directory: one that has replaced it is left alone. */
    directory: appended(knownDirectory),
    isConditional,
  },
  /**
   * Moves an object or tree. Succeeds if already moved. With `unlinked`, an existing target is
   * moved to that hidden path instead of being overwritten.
   */
  rename: {
    from: name,
    to: name,
    of: appended(word("file", "directory")),
    unlinked: appended(unlinkedTarget),
    /** The file's fingerprint before the move. */
    fingerprint: appended(text),
    base: appended(baseVersion),
    targetBase: appended(baseVersion),
    /**
     * If the UFS rejects the target name, return an `obstacle` so that the leader picks another.
     */
    maySubstitute: appended(boolean),
    /** Stands for the properties of the object at `to`, which the moved object may inherit. */
    replacedProperties: appended(clientProperties),
    /** For a directory: one that has replaced it is left alone. */
    directory: appended(knownDirectory),
    /** Only these files, relative to `from`, are still to be moved. */
    remaining: appended(list(name)),
    /** For a directory: the names of further commit markers, from its path policy. */
    commitMarkers: appended(list(text)),
    isConditional,
  },
  mkdir: {
    path: name,
    rights,
    /** False if an object store must not get a directory marker. */
    hasMarker: appended(boolean),
    /** Conflicts with a prefix that has keys and no stored rights, unless it shows this owner. */
    isExclusive: appended(boolean),
    mtime: appended(timestamp),
    isConditional,
  },
  symlink: {
    path: name,
    target: name,
    base: appended(baseVersion),
    attributes: appended(struct({ uid: unsigned(), gid: unsigned(), mtime: timestamp })),
  },
  /** Moves or copies an object between union layers, if its fingerprint matches. */
  migrate: {
    path: name,
    from: text,
    to: text,
    keep: boolean,
    fingerprint: appended(text),
    properties: appended(clientProperties),
    base: appended(baseVersion),
  },
  /** Changes the properties of an object or, without `base`, of a directory's marker. */
  setProperties: { path: name, properties: clientProperties, base: optional(baseVersion) },
  setAttributes: {
    path: name,
    rights: rightsPatch,
    mtime: optional(timestamp),
    /** The rights that the entry must still have. */
    baseRights: appended(rights),
    base: appended(baseVersion),
    /** Also creates or deletes a directory's marker in an object store. */
    hasMarker: appended(boolean),
  },
  /** Copies an old version to `path` inside the bucket, and gives it the rights of `file`. */
  restore: variantSince(18, { path: name, file: pastFile, base: baseVersion }),
  /** Batched `delete`, with one operation per file. The task's `op` is that of the first file. */
  deleteFiles: {
    files: list(
      struct({
        op: unsigned<WritebackOpId>(),
        path: name,
        base: optional(baseVersion),
        unlinked: optional(unlinkedTarget),
      }),
    ),
  },
});
export type UfsAction = Infer<typeof ufsAction>;

/** Operations of one batch that a worker runs at a time. */
export const batchConcurrency = 8;

/** The result of one operation of a batch: an error, or the fields of `ufsDone`. */
export const batchOutcome = struct({
  fingerprint: appended(text),
  stored: appended(objectVersion),
  skipped: appended(boolean),
  obstacle: appended(ufsObstacle),
  /** The rights that the operation left on the entry, if it set any. */
  rights: appended(rights),
  /** The uploaded object was not seen to have the client's tags. */
  lacksTags: appended(boolean),
  /** The store's time of the directory marker that the operation wrote. */
  markerSec: appended(unsigned()),
  error: appended(struct({ code: text, message: text })),
});
export type BatchOutcome = Infer<typeof batchOutcome>;
