/**
 * The four states that tie an inode to its entry in the UFS. Each answers one question:
 *
 *   content      Where are the file's bytes?              object, overlay, spliced, cached
 *   writeback    Will the UFS get the current version?    unqueued, queued, failed, persisted
 *   unfinished   Must the content stay out of the UFS?    (no), new, overwrite, reverting
 *   location     Where is the entry, if not at its path?  (there), removing, left, inherited,
 *                                                         unlinked, detached
 *
 * They are independent, so they are not one union: a file that is being overwritten can still have
 * a queued upload, and an unlinked file can still be edited. Only file-events.ts changes them.
 * These are the states of a stored file during `echo new > f`, and then `rm f` while a program has
 * it open:
 *
 *   After            content                   writeback   unfinished   location
 *   loading f        object                    persisted
 *   the open         cached, with old object   unqueued    overwrite
 *   the last close   the same                  queued
 *   the upload       object                    persisted
 *   rm f             object                    persisted                removing
 *   the delete       object                    persisted                unlinked
 */
import { fieldSince } from "../../../lib/codec/additions.ts";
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
} from "../../../lib/codec/schema.ts";
import type { WritebackOpId } from "../../../lib/ids.ts";
import { rights } from "../../../rpc/protocol/acls.ts";
import { inodeId, sessionId, workerId, writeId } from "../../../rpc/protocol/ids.ts";
import { type persistence, timestamp } from "../../../rpc/protocol/namespace.ts";

const opId = unsigned<WritebackOpId>();

/** The UFS object from which a file reads bytes. It is cached as block file (inode, writeId). */
const source = struct({
  writeId,
  fingerprint: text,
  size: unsigned(),
  /** When the object was first seen in the UFS (Unix seconds). Absent if Weir created it. */
  since: appended(unsigned()),
  /** How many of the bytes that the file uses from this object are known to be holes, for `du`. */
  holes: appended(unsigned()),
  /** Workers that had all of the object when it was uploaded or loaded. They may have evicted it. */
  lastHolders: appended(list(workerId)),
  /**
   * The ETag under which the S3 API has shown this version, if the fingerprint may differ from it.
   * Empty if that was no object's ETag, as for a file that was written through Weir.
   */
  firstEtag: appended(text),
  /** The storage class in which Weir has found the object, unless that was the standard one. */
  storageClass: fieldSince(18, text),
});
export type Source = Infer<typeof source>;

/**
 * The object that is still at a file's path although the file uses none of its bytes. A failed
 * overwrite returns to it. `inode` and `rights` are those of the file whose content it was, which is
 * another file if this one took over the name.
 */
const oldObject = struct({
  fingerprint: text,
  size: unsigned(),
  mtime: timestamp,
  inode: optional(inodeId),
  rights,
});
export type OldObject = Infer<typeof oldObject>;

/**
 * For a modified input of a job: the object that still has the version which the job read
 * (`Inode.persistedVersion`). The job can run again from it until write-back touches that object.
 */
const former = struct({ writeId, fingerprint: text, size: unsigned() });
export type FormerObject = Infer<typeof former>;

const content = union({
  /** The file equals its UFS object, and has no extents. */
  object: { source },
  /** The file was edited. Gaps between its extents below `shown` are read from the object. */
  overlay: { source, shown: unsigned(), former: appended(former) },
  /**
   * A hole was punched into the object's range, so a gap must read as zeros. Extents therefore point
   * to the remaining parts of the object. They do so by the write id `named`, if a later upload has
   * given the object a new one.
   */
  spliced: { source, named: appended(writeId), former: appended(former) },
  /** All bytes are in block files, and gaps are holes. Every inode but a regular file stays so. */
  cached: { oldObject: appended(oldObject), former: appended(former) },
});
export type Content = Infer<typeof content>;

/** `op` is the inode's latest upload, mkdir or symlink operation, which supersedes earlier ones. */
const writeback = union({
  /** The UFS lacks the current version, and nothing is queued to store it. */
  unqueued: {},
  /** An operation is queued. If the file has changed since, a later one follows or replaces it. */
  queued: { op: opId },
  /** Retries have stopped. Holders keep the data until an operator retries or discards it. */
  failed: { op: opId },
  /** The UFS has the current version. `op` remains if an earlier operation has stored it first. */
  persisted: { op: appended(opId) },
});
export type WritebackState = Infer<typeof writeback>;

/** The content that a file had before its unfinished overwrite (extents/previous-content.ts). */
const previousContent = struct({
  version: unsigned(),
  size: unsigned(),
  mtime: timestamp,
  content,
  /** The generation of its extents, which await deletion. */
  generation: unsigned(),
  extentCount: unsigned(),
  tailFrom: optional(unsigned()),
  rights,
  /** It is in the UFS, or its write-back continues during the overwrite. */
  isWrittenBack: boolean,
  /** False once its extents are being deleted, or the file's permissions have changed. */
  isReadable: boolean,
  /** When the writer last gave up its lease, as it does just before the last close. */
  flushedAt: optional(timestamp),
  /** Its extended attributes other than ACLs. The commands that undo an overwrite cannot scan. */
  xattrNames: appended(list(name)),
});
export type PreviousContent = Infer<typeof previousContent>;

const draftFields = {
  session: sessionId,
  /** The file's version when the create or overwrite began. */
  version: unsigned(),
  /** Another session has written to the file too. */
  isShared: boolean,
  previous: appended(previousContent),
  /** The file's version when the writer last closed a descriptor, unless it has written since. */
  closedVersion: fieldSince(18, unsigned()),
};

/** The first two are *drafts*, which belong to a session (content/drafts.ts). */
const unfinished = union({
  /** The file was created or emptied, and the UFS has nothing under its name. */
  new: draftFields,
  /** The file was emptied, and its old object must survive if the writer fails. */
  overwrite: draftFields,
  /** The file returns to its UFS object as soon as the operations that may change that have ended. */
  reverting: {
    /** The discarded content is kept as `.NAME.partial-N`. */
    keepsBytes: boolean,
    previous: appended(previousContent),
    /** Stands in for `previous.xattrNames` if no overwrite was in progress. */
    xattrNames: appended(list(name)),
    /** The content may include acknowledged writes that are not part of the failed overwrite. */
    hasLaterWrites: appended(boolean),
  },
});
type Unfinished = Infer<typeof unfinished>;
export type Draft = Exclude<Unfinished, { kind: "reverting" }>;
export type Revert = Omit<Extract<Unfinished, { kind: "reverting" }>, "kind">;

/** A file without a name may still have readers, and these states tell them where its object is. */
const location = union({
  /** The object is at the path that the queued operation `op` deletes or overwrites. */
  removing: { op: opId },
  /** That operation did not run, so the object stayed. It follows renames of the directory `parent`. */
  left: { parent: inodeId, path: name },
  /** The object is at the path of the job output `heir`, until an upload of that overwrites it. */
  inherited: { heir: inodeId },
  /** Cluster `owner` has moved the object to its `unlinkedPath`, until the inode is reclaimed. */
  unlinked: { owner: text },
  /** A directory outside the namespace: a mount's `kept`, or a removed tree that still has objects. */
  detached: { path: name },
});
export type Location = Infer<typeof location>;

/** These fields of an inode change only through events. */
export const stateFields = {
  content,
  writeback,
  unfinished: appended(unfinished),
  location: appended(location),
  /**
   * The latest queued write-back of mode, owner or mtime. It may change the UFS object's
   * fingerprint although the content stays the same.
   */
  attributesOp: appended(opId),
  /** Queued operations with a lower id must not change the rights of the inode's UFS entry. */
  rightsFromOp: appended(opId),
  /** The latest operation, possibly ended, that moves the inode to another directory. */
  moveOp: appended(opId),
};
export type FileStates = {
  readonly [K in keyof typeof stateFields]: Infer<(typeof stateFields)[K]>;
};

type With<K extends keyof FileStates> = Partial<Pick<FileStates, K>> | undefined;

export function sourceOf(file: With<"content">): Source | undefined {
  return file?.content?.kind === "cached" ? undefined : file?.content?.source;
}

export function oldObjectIn({ content }: Pick<FileStates, "content">): OldObject | undefined {
  return content.kind === "cached" ? content.oldObject : undefined;
}

export function formerOf(file: With<"content">): FormerObject | undefined {
  return file?.content?.kind === "object" ? undefined : file?.content?.former;
}

export function isPersisted(inode: With<"writeback">): boolean {
  return inode?.writeback?.kind === "persisted";
}

/** Returns whether the UFS is known to have a directory. A mount's root always exists there. */
export function existsInUfs(inode: Pick<FileStates, "writeback"> & { mountPoint: boolean }) {
  return inode.mountPoint || isPersisted(inode);
}

/** Returns the id of the inode's latest upload, mkdir or symlink operation, until that has ended. */
export function uploadOpOf(inode: With<"writeback">): WritebackOpId | undefined {
  return inode?.writeback?.kind === "unqueued" ? undefined : inode?.writeback?.op;
}

/** How clients see each write-back state. */
export const persistenceOf: Record<WritebackState["kind"], Infer<typeof persistence>> = {
  unqueued: "none",
  queued: "pending",
  failed: "none",
  persisted: "persisted",
};

/** Returns whether the UFS lacks the current version, and will not get it without a further command. */
export function lacksWriteback({ writeback }: Pick<FileStates, "writeback">): boolean {
  return persistenceOf[writeback.kind] === "none";
}

export function draftOf(file: With<"unfinished">): Draft | undefined {
  return file?.unfinished?.kind === "reverting" ? undefined : file?.unfinished;
}

export function revertOf(file: With<"unfinished">): Revert | undefined {
  return file?.unfinished?.kind === "reverting" ? file.unfinished : undefined;
}

/** Returns the UFS path of a directory that is outside the namespace. */
export function detachedPathOf(directory: With<"location">): string | undefined {
  return directory?.location?.kind === "detached" ? directory.location.path : undefined;
}

/** Returns whether an unlinked file's object is still at a name that another file now has. */
export function isAtOthersName({ location }: Partial<FileStates>): boolean {
  return location?.kind === "inherited" || location?.kind === "left";
}
