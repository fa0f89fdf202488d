/**
 * The interface of an under file system (UFS), the storage behind a mount. Paths are latin1 strings
 * (one character per byte) relative to the mount's root, without a leading slash; "" is the root.
 *
 * All operations are idempotent, reject with a WeirError that names the UFS and the path, and never
 * read a whole object into memory.
 */
import type { WeirError } from "../lib/errors.ts";
import type { ObjectTimes } from "../rpc/inode-rules/object-versions.ts";
import type { EncodedAcls } from "../rpc/inode-rules/acl.ts";
import type { XattrChange } from "../lib/mirrored-xattrs.ts";
import type { ClientProperties } from "../lib/object-properties.ts";
import type { Priority } from "../lib/ufs-rate-limits.ts";
import type { Rights, RightsPatch } from "../rpc/inode-rules/rights.ts";
import type {
  CommitOptions,
  CommitPage,
  Head,
  UfsTimestamp,
  UfsStat,
  UfsVersion,
  UfsPage,
  Pace,
  ListOptions,
  KeyOptions,
  KeyPage,
  PastOptions,
  PastPage,
  TreeOptions,
  TreeDirectory,
} from "./entries.ts";

/** File properties other than mode, owner and mtime, in a form that another UFS can store. */
export interface PortableProperties {
  /** HTTP headers and tags of an object, by their names in the S3 API. */
  readonly headers?: Readonly<Record<string, string | undefined>> | undefined;
  readonly metadata?: Readonly<Record<string, string>> | undefined;
  readonly grants?: Readonly<Record<string, string | undefined>> | undefined;
  /** The ACL in Google Cloud Storage, as `ROLE:ENTITY` words. Empty if the service showed none. */
  readonly nativeAcl?: string | undefined;
  /** Extended attributes of a local file. */
  readonly xattrs?: ReadonlyMap<string, Buffer> | undefined;
}

/** Reports a condition that does not fail the operation. */
export type Warn = (message: string) => void;

export interface UfsAttributes extends RightsPatch {
  /**
   * Replaces both ACLs, and requires `mode`. A UFS that cannot store them stores a mode that grants
   * no more. Default: a written file has none, and other entries keep theirs.
   */
  readonly acls?: EncodedAcls | undefined;
  readonly mtime?: UfsTimestamp | undefined;
  /** Only a local UFS applies these, as far as its file system allows. */
  readonly xattrs?: readonly XattrChange[] | undefined;
  /** See `UfsStat`. Only object stores record it. */
  readonly isCopiedTime?: true | undefined;
}

export interface DirectoryAttributes extends UfsAttributes {
  /**
   * Whether the directory should have a marker, in an object store. If false, `mkdir` writes none
   * and `setAttributes` deletes it. Other kinds of UFS ignore this.
   */
  readonly hasMarker?: boolean | undefined;
}

/** Lets the caller cancel a UFS operation, or veto it just before it changes anything. */
export interface OperationControl {
  readonly pace?: Pace | undefined;
  readonly signal?: AbortSignal | undefined;
  /** Called right before each externally visible change. Throws to forbid the change. */
  readonly permit?: (() => void) | undefined;
  /** Receives a promise for work that is still running in the UFS after the call was aborted. */
  readonly onStillRunning?: ((ended: Promise<unknown>) => void) | undefined;
  /**
   * Called after work that a retry need not repeat. With a `position`, the call counts as progress
   * only if no attempt has reached that position before.
   */
  readonly onProgress?: ((position?: number) => void) | undefined;
  /**
   * Called if a file that is deleted or renamed stays at its path, although the call succeeds. Another
   * program has written it just before the last request.
   */
  readonly onSpared?: (() => void) | undefined;
}

/** A precondition: the required fingerprint, null for "must not exist", undefined for no check. */
export type Expected = string | null | undefined;

/**
 * Options for a conditional change. If the file does not match `expected`, the operation fails with
 * `Conflict` and changes nothing.
 */
export interface Conditional extends OperationControl {
  readonly expected?: Expected;
  /**
   * Receives the store's time of a successful write, if its response has one. See `writtenSec`.
   * `lacksMtime` is true if the store could not add the mtime to the object's metadata.
   */
  readonly onWritten?: ((writtenSec: number, lacksMtime?: boolean) => void) | undefined;
  /** The file's `UfsStat.head`, from a `stat` just before, which `setAttributes` then does not repeat. */
  readonly head?: Head | undefined;
  /** For `setAttributes` in a local UFS: the entry must be this version's file, with any content. */
  readonly sameFileAs?: string | undefined;
}

/** Requests that a deleted or replaced file be retained for clients that have it open. */
export interface RetainOptions {
  /** The hidden UFS path at which the file stays readable; see `unlinkedPath`. */
  readonly path: string;
  /**
   * If true, the file must be retained even if that needs a copy, as in S3. If false, it is
   * retained only where that costs no more than deleting it.
   */
  readonly must: boolean;
}

export type StoredTime = Pick<UfsStat, "mtime" | "isCopiedTime">;
/** `isExpectedVersion` for one base version. */
export type TimeTest = (object: ObjectTimes) => boolean;

/** Protects a local file that was rewritten with its old size and mtime. */
export interface CtimeCondition {
  /** The file must also have the expected fingerprint's ctime, or one that Weir has caused since. */
  readonly isExact?: boolean | undefined;
}

/**
 * What to delete: a single entry that is not a directory, or a directory provided that it is empty.
 */
export type Removal =
  | (CtimeCondition & {
      readonly of: "file";
      /**
       * Delete the file only if it has this fingerprint, so that a version written outside Weir is
       * not lost.
       */
      readonly fingerprint?: string | undefined;
      /**
       * In an object store or a union, also require an mtime or a time of writing that passes this
       * test, because writing the same bytes again can give the same fingerprint.
       */
      readonly isExpectedTime?: TimeTest | undefined;
      readonly unlinked?: RetainOptions | undefined;
    })
  | { readonly of: "emptyDirectory" };

/** One file in a batch delete. */
export type FileToRemove = { readonly path: string } & Omit<
  Extract<Removal, { readonly of: "file" }>,
  "of"
>;

export interface DirectoryToRemove {
  readonly path: string;
  /** Weir knew no marker, so one that exists now belongs to another program. */
  readonly keepsMarker?: boolean | undefined;
}

/** The result of deleting one file. */
export interface FileDeleteResult {
  /** Whether the file is now retained at the requested hidden path. */
  readonly movedToUnlinkedPath: boolean;
  /** The file was not deleted because its fingerprint differs. */
  readonly isChanged?: true;
  /** The error that prevented the delete. */
  readonly error?: WeirError;
}

export interface Move {
  readonly of: "file" | "directory";
  /**
   * The fingerprint that the target must have, or null if it must not exist. When renaming a
   * directory, null means that no file under the target may be overwritten.
   */
  readonly expected?: Expected;
  /**
   * Precondition on the source file. Null means that the source must already be gone, in which case
   * the call only finishes an interrupted earlier attempt.
   */
  readonly source?: Expected;
  /** In a local UFS, `source` names only the file, to which another program may go on writing. */
  readonly isSourceGrowing?: boolean | undefined;
  /** As in `Conditional`, for the source file. */
  readonly head?: Head | undefined;
  /** Weir knows the source file only by its present fingerprint and time. */
  readonly isCurrent?: boolean | undefined;
  /** As in `Conditional`, for the copy of a file. */
  readonly onWritten?: Conditional["onWritten"];
  /** In an object store, a source that fails this test was written again, and is only copied. */
  readonly isSourceTime?: TimeTest | undefined;
  /**
   * In an object store, another program's object with the bytes of a source stays in place of the
   * copy, which a later delete would take for Weir's own.
   */
  readonly keepsEqualTargets?: boolean | undefined;
  /** Globs for further names that an object store copies last (lib/commit-markers.ts). */
  readonly commitMarkers?: readonly string[] | undefined;
  /**
   * Properties of the file that the rename replaces. A union mount passes them when that file is in
   * a different layer, where this UFS cannot read them.
   */
  readonly replacedProperties?: PortableProperties | undefined;
  /** Where to retain the file that the rename replaces. */
  readonly unlinked?: RetainOptions | undefined;
  /**
   * Lets a directory rename go on without the files that the UFS refuses to copy, such as archived
   * objects. They stay in place with their directories. It may throw to end the rename.
   */
  readonly onDenied?: ((path: string, error: WeirError) => void) | undefined;
}

/**
 * Returns a part of a `sharedBuffer` for the next chunk, which starts at `offset`. The chunk may be
 * shorter, and has cached checksums, whose units count from the start of the buffer. The function is
 * called only after the previous chunk has been consumed.
 */
export type ChunkMemory = (offset: number) => Uint8Array;

export interface ReadOptions {
  readonly offset: number;
  readonly length: number;
  /** Read the file only if it has this fingerprint. A pinned one selects a version of an object. */
  readonly fingerprint?: string | undefined;
  /** A local file must also have the fingerprint's ctime, unless Weir has hidden it since. */
  readonly isExact?: boolean | undefined;
  /** In S3, read it only if it has this size. An ETag does not prove the size that an inventory gave. */
  readonly size?: number | undefined;
  readonly signal?: AbortSignal | undefined;
  /**
   * Allows the whole range to be read into memory in one step, with a single timeout. For a small
   * range, that is cheaper than streaming.
   */
  readonly buffered?: boolean | undefined;
  /** Chunks may be views of this memory, which a data thread has filled and checksummed. */
  readonly into?: ChunkMemory | undefined;
  /** Returns the read's current priority under a rate limit. Default: that of the UFS view. */
  readonly priority?: (() => Priority) | undefined;
  /** Receives the file's attributes if the UFS sends them with the content, as S3 does. */
  readonly onAttributes?: ((attributes: ReadAttributes) => void) | undefined;
}

export type ReadAttributes = Rights & Pick<UfsStat, "mtime" | "hasDefaultRights">;

export interface WriteOptions extends CtimeCondition, Conditional {
  /** Exact length of the source, in bytes. */
  readonly size: number;
  /**
   * Identifies the source's bytes, so that a write can continue an interrupted one with the same id.
   * Different bytes must never have the same id. Write-back's ids start with the cluster id and a dot,
   * which tells whose unfinished upload it is.
   */
  readonly contentId?: string | undefined;
  readonly attributes?: UfsAttributes | undefined;
  /** Properties for the new file. Default: those of the file that it replaces. */
  readonly properties?: PortableProperties | undefined;
  /** A change that overrides `properties`. Only object stores apply it. */
  readonly clientProperties?: ClientProperties | undefined;
  /**
   * If the replaced file has this fingerprint, keep it readable until `forgetReplaced`, because a
   * retry of the write may read from it. Best effort.
   */
  readonly keeps?: string | undefined;
  /**
   * The source is a new version of the file `expected`, and not another file that takes its name. A local
   * UFS then keeps the inode for an append, or if it has other hard links. Such a write is not atomic.
   */
  readonly isEdit?: boolean | undefined;
  /** The bytes that the new file shares with the version `keeps`. A UFS may copy them by itself. */
  readonly unchanged?: Unchanged | undefined;
  /** Gets the status of the replaced file if the UFS reads that anyway. Throws to refuse the write. */
  readonly checkReplaced?: ((replaced: UfsStat) => void) | undefined;
  /** A hidden path (see `unlinkedPath`) at which to retain the replaced file. Needs `expected`. */
  readonly retainAt?: string | undefined;
  /**
   * Returns the total size of the file's holes. A UFS that stores holes as zeros calls it, for
   * large files only, to enforce its limit on them.
   */
  readonly holeBytes?: (() => Promise<number>) | undefined;
  /**
   * Pauses the write timeout until `waiting` settles. Used for waits that the UFS did not cause,
   * such as waiting for upload memory, and for long requests that have their own timeout.
   */
  readonly untimed?: (<T>(waiting: Promise<T>) => Promise<T>) | undefined;
}

/** Bytes [from, to) of a file. */
export interface ByteRange {
  readonly from: number;
  readonly to: number;
}

export interface Unchanged {
  /** Sorted, and not adjacent. Both files have these bytes at the same offsets. */
  readonly ranges: readonly ByteRange[];
  /** Makes the source skip these sorted parts of `ranges`. Call it before reading the source. */
  omit(copied: readonly ByteRange[]): void;
}

/** A small file for `createFiles`. */
export interface NewFile {
  readonly path: string;
  readonly attributes: ReadAttributes;
  readonly bytes: Uint8Array;
}

export interface CreateOptions extends OperationControl {
  /** Maximum number of calls in flight. */
  readonly concurrency: number;
  /** Called after each file, so that the caller can extend its timeout. */
  readonly onProgress?: (() => void) | undefined;
}

export interface MkdirOptions extends Conditional {
  /**
   * Null makes an object store fail with `Conflict` if the directory has a marker. It may then overlook
   * a file of the same name. A local UFS fails if the directory exists.
   */
  readonly expected?: Expected;
  /** Another program may be creating the same marker, so every kind of server gets the condition. */
  readonly isContested?: boolean | undefined;
}

export interface LinkOptions extends Conditional {
  readonly attributes?: UfsAttributes | undefined;
}

/** `key` and the pinned `fingerprint` are from `listPast`. `attributes` override the version's own. */
export type RestoreOptions = LinkOptions & { readonly key: string; readonly fingerprint: string };

export interface FoundProperties {
  readonly fingerprint: string;
  readonly properties: ClientProperties;
}

export type PropertyTarget = Pick<Move, "of"> & OperationControl;

/** One step of a search for hidden files that Weir has left behind; see sweep.ts. */
export interface SweepOptions extends OperationControl {
  /** Only files that have not changed for this long are considered. */
  readonly ageMs: number;
  /** The cursor that the previous step returned. */
  readonly after?: string | undefined;
  /** Candidates that an earlier call with the same cursor returned, and that are to be deleted. */
  readonly unused?: readonly string[] | undefined;
  /** Files of the directory whose previous versions must stay, even if they are in `unused`. */
  readonly busy?: readonly string[] | undefined;
}

export interface SweepPage {
  /** Names of old hidden files of which only the masters know whether they are in use. */
  readonly candidates: readonly string[];
  /** The cursor for the next step, if there is more to examine. */
  readonly after?: string | undefined;
}

/** An inode number and, if known, a birth time in nanoseconds since the epoch, both in decimal. */
export interface DirectoryIdentity {
  readonly inode: string;
  readonly birthNs: string | undefined;
}

/** The file system on which a worker saw a directory of a local UFS (local/disks.ts). */
export interface LocalDisk {
  /** The UFS, which may be a layer of a union. */
  readonly uri: string;
  /** The directory: "" for the root, or the UFS path of a mount point below it. */
  readonly path: string;
  readonly directory: DirectoryIdentity;
  /** The file system's type, such as "ext4". */
  readonly type: string;
  /** The host path of the file system's mount point, and the directory mounted there. */
  readonly mountPoint: string;
  readonly mounted: DirectoryIdentity;
}

/**
 * Saves requests in an object store, and is ignored elsewhere.
 * - A kind, as a listing showed it: looks for that kind first.
 * - `marked`, `unmarked`: a directory whose own listing has just shown a marker, or none.
 * - `likelyFile`: one request for a file, but overlooks a directory of the same name.
 * - `unknown`: one request for a missing name or a directory without a marker, and else two.
 * - `known`: like `unknown`, but describes a file as a listing does, with one request.
 * - `likelyMarked`: one request for a directory with a marker, and else one more than `known`.
 * - `toChange`: like `file`, and returns `head`.
 * - `copy`: like `toChange`, and spends a request on finding an mtime that a copy could not store.
 */
export type StatHint =
  | UfsStat["kind"]
  | "marked"
  | "unmarked"
  | "likelyFile"
  | "unknown"
  | "known"
  | "likelyMarked"
  | "toChange"
  | "copy";

/** A running download of the first `length` bytes of the file version that `stat` describes. */
export interface FileStart {
  readonly stat: UfsStat;
  readonly length: number;
  /** May fail or end early. It has no timeout. */
  readonly chunks: AsyncIterable<Uint8Array>;
  readonly cancel: () => void;
}

/** Asks `stat` for up to `length` bytes of a file, if they cost no further request. */
export interface StartRequest {
  readonly length: number;
  /** As in `ReadOptions`. It is not called before `take`. */
  readonly into?: ChunkMemory | undefined;
  /** Must consume or cancel the download. */
  readonly take: (start: FileStart) => void;
  /** Receives the result of `clientPropertiesOf`, if the download shows all of it. */
  readonly onProperties?: ((found: FoundProperties) => void) | undefined;
}

export interface UnderFileSystem {
  /** The URI for display, without credentials. */
  readonly uri: string;
  readonly readOnly: boolean;
  /**
   * Lists one page of a directory, sorted by name in byte order. S3 keys that are not valid file
   * names are listed under escaped names (lib/escaped-names.ts). Those are paged by their original
   * key, so they may appear out of order.
   */
  list(path: string, options: ListOptions): Promise<UfsPage>;
  /**
   * Lists directories at and below `path` with one recursive listing, and omits the missing ones.
   * Returns undefined if the tree is too large.
   * @throws WeirError `NotSupported` if the server cannot list trees
   */
  listTree?(path: string, options: TreeOptions): Promise<readonly TreeDirectory[] | undefined>;
  /**
   * Lists the keys below `path` in byte order. `after` can be any text, such as a key. In a versioned
   * bucket, the fingerprints are pinned.
   */
  listKeys?(path: string, options: KeyOptions): Promise<KeyPage>;
  /**
   * Lists one page of the file or tree that was at `path` in a versioned bucket.
   * @throws WeirError `InvalidArgument` without versioning, or for a time in the future
   */
  listPast?(path: string, options: PastOptions): Promise<PastPage>;
  /** Copies an old version to `path` inside the bucket, and returns the copy's fingerprint. */
  restore?(path: string, options: RestoreOptions): Promise<string | undefined>;
  /** Lists one page of a commit's files, at all depths. See commit-files.ts. */
  listCommit?(path: "", options: CommitOptions): Promise<CommitPage>;
  /** Returns a path's status, or undefined if it is missing. */
  stat(
    path: string,
    hint?: StatHint,
    start?: StartRequest,
    control?: Pick<ListOptions, "onProgress">,
  ): Promise<UfsStat | undefined>;
  /** Returns the properties of a file, for a `write` to another UFS; undefined if it is missing. */
  propertiesOf?(path: string): Promise<PortableProperties | undefined>;
  /**
   * Returns the uid that `write` or `createFiles` recorded because it could not make that user the
   * owner (intended-owner.ts). Undefined if there is none, or the file no longer has `fingerprint`.
   */
  intendedOwnerOf?(path: string, fingerprint: string): Promise<number | undefined>;
  /**
   * Returns whether the file, which has the fingerprint `now`, is what a write with `isEdit` has made of
   * the version `base`. That write may have been interrupted.
   */
  isEditOf?(path: string, versions: { base: string; now: string }): Promise<boolean | undefined>;
  /** Returns an object's or marker's properties without Weir's own; undefined if it is missing. */
  clientPropertiesOf?(path: string, of: Move["of"]): Promise<FoundProperties | undefined>;
  /**
   * Replaces the tags of an object, which keeps its fingerprint, or the properties of a marker.
   * Returns the object's new `writtenSec`, if that has changed and no stored mtime identifies it.
   */
  setClientProperties?(
    path: string,
    change: ClientProperties,
    options: PropertyTarget,
  ): Promise<number | undefined>;
  /**
   * On a UFS where renaming a file changes its fingerprint, returns the fingerprints that the same
   * content had earlier. `fingerprint` must be the current one. Reads, writes and deletes accept
   * the earlier ones too.
   */
  previousFingerprints?(path: string, fingerprint: string): Promise<readonly string[]>;
  /**
   * Returns the latest version of an object in a versioned bucket, or undefined unless it has or
   * had `fingerprint`.
   */
  versionOf?(path: string, fingerprint: string): Promise<UfsVersion | "unversioned" | undefined>;
  /**
   * Yields the bytes [offset, offset + length), in chunks of any size.
   * @throws WeirError `Stale` if the file no longer has `fingerprint`, `NotFound` if it is missing
   */
  read(path: string, options: ReadOptions): AsyncIterable<Uint8Array>;
  /**
   * Writes a whole file, creating its parents. Returns its fingerprint once it is durable. A chunk in
   * shared memory is valid only until the next one is requested.
   */
  write(path: string, source: AsyncIterable<Uint8Array>, options: WriteOptions): Promise<string>;
  /**
   * Creates several new files in existing directories, more cheaply than calling `write` for each.
   * Returns their fingerprints in order once they are durable, with undefined for each failure. A
   * failed file is never left partly written. Retry it with `write`, which reports the error.
   */
  createFiles?(files: readonly NewFile[], options: CreateOptions): Promise<(string | undefined)[]>;
  /** Deletes the old version that `WriteOptions.keeps` preserved, if it has this fingerprint. */
  forgetReplaced(path: string, fingerprint: string): Promise<void>;
  /**
   * Deletes Weir's abandoned hidden files in a directory, which may be one of Weir's own or missing.
   * In `uploadsDirectory`, records of any age are candidates, and `unused` aborts their uploads.
   * A read-only UFS lacks this method or does nothing.
   */
  sweep?(directory: string, options: SweepOptions): Promise<SweepPage>;
  /** Deletes a file or an empty directory. A missing path counts as success. */
  delete(path: string, options: Removal & OperationControl): Promise<FileDeleteResult>;
  /**
   * Deletes files with distinct paths, in batches where the UFS supports that. Returns one result
   * per file, in order. One file's failure does not affect the others.
   * @throws WeirError if the UFS is unreachable or the operation is cancelled
   */
  deleteFiles(
    files: readonly FileToRemove[],
    control: OperationControl,
  ): Promise<readonly FileDeleteResult[]>;
  /**
   * Deletes several empty directories, none below another, more cheaply than calling `delete` for
   * each. Returns the paths that are now gone. The others need `delete`, which reports any refusal.
   */
  deleteDirectories?(
    directories: readonly DirectoryToRemove[],
    control: OperationControl,
  ): Promise<readonly string[]>;
  /**
   * Renames a file or directory tree, replacing a file at the target. Succeeds if the source is
   * missing and the target exists. Returns whether the replaced file was retained.
   */
  rename(
    from: string,
    to: string,
    options: Move & OperationControl,
  ): Promise<{ movedToUnlinkedPath: boolean }>;
  mkdir(path: string, attributes?: DirectoryAttributes, control?: MkdirOptions): Promise<void>;
  symlink(path: string, target: string, control?: LinkOptions): Promise<void>;
  /**
   * Makes `path` a hard link of the file `from`, and returns its fingerprint. Returns undefined if `from`
   * lacks the fingerprint `source`, or cannot be linked.
   */
  link?(
    path: string,
    from: string,
    options: Conditional & { readonly source: string },
  ): Promise<string | undefined>;
  /** Sets attributes. Returns the new fingerprint, or undefined if attributes do not affect it. */
  setAttributes(
    path: string,
    attributes: DirectoryAttributes,
    control?: Conditional,
  ): Promise<string | undefined>;
  /**
   * Checks that a file can be created in the root, and leaves nothing behind. A read-only UFS
   * lacks this method or does nothing.
   * @throws WeirError as `write`
   */
  checkWritable?(): Promise<void>;
  /** Returns whether the disk of the root is about to run out of space or inodes. */
  isNearlyFull?(): Promise<boolean | undefined>;
  /**
   * Returns the local disks on the way to the directory `listed` that the UFS was not opened with.
   * Without `listed`, looks at the whole UFS, and checks the disks that it was opened with.
   * @throws WeirError `Unavailable` if one of those is absent
   */
  newDisks?(listed?: string): Promise<readonly LocalDisk[]>;
  close(): Promise<void>;
}
