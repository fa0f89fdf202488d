/** Describes the entries of a UFS, and their listings. types.ts has the interface. */
import type { EncodedAcls } from "../rpc/inode-rules/acl.ts";
import type { XattrChange } from "../lib/mirrored-xattrs.ts";
import type { Rights } from "../rpc/inode-rules/rights.ts";

/**
 * An object store's description of an object. It is opaque: a caller only hands it back to the UFS
 * that returned it, which then need not fetch it again.
 */
export type Head = object;

export interface UfsTimestamp {
  readonly sec: number;
  readonly nsec: number;
}

export interface UfsStat extends Rights {
  readonly kind:
    | "file"
    | "directory"
    | "symlink"
    | "fifo"
    | "socket"
    | "charDevice"
    | "blockDevice";
  readonly size: number;
  /** Valid POSIX ACLs that agree with `mode`. Absent if the UFS cannot store any. */
  readonly acls?: EncodedAcls | undefined;
  readonly mtime: UfsTimestamp;
  /**
   * Identifies a version of the content: an object's ETag, or a local file's size and times. The
   * fingerprints `X` and `X-suffix` denote the same content.
   */
  readonly fingerprint: string;
  /** The target of a symbolic link. Links are never followed in the UFS. */
  readonly target: string | undefined;
  /** Bytes of a sparse file that take no space. */
  readonly holes?: number | undefined;
  /** The storage class of an object, unless it is the standard one. */
  readonly storageClass?: string | undefined;
  /** From `stat` of a local file: the number of its device on this machine. */
  readonly device?: number | undefined;
  /** The device and inode number of a local file that has other hard links. */
  readonly hostFile?: string | undefined;
  /** The number of hard links of `hostFile`. */
  readonly linkCount?: number | undefined;
  /** The `user` attributes of a local entry, if it has any. */
  readonly xattrs?: readonly XattrChange[] | undefined;
  /**
   * From `stat` of a directory in an object store that keeps attributes: whether it has a marker.
   * Without one, its mode and owner are only defaults.
   */
  readonly hasMarker?: boolean | undefined;
  /** The UFS stores no mode or owner for this entry, so it shows the mount's defaults. */
  readonly hasDefaultRights?: boolean | undefined;
  /** Tells a directory from an earlier one at its path. Absent if the UFS cannot. */
  readonly directoryId?: string | undefined;
  /** When an object store wrote the object, by its own clock, in whole seconds since the epoch. */
  readonly writtenSec?: number | undefined;
  /** For a directory: the `writtenSec` of the marker from which its rights were read. */
  readonly markerSec?: number | undefined;
  /** The object's stored mtime is later than its time of writing, so `utimes` has set it. */
  readonly isPostdated?: true;
  /** No stored mtime is known for the object, so `mtime` is its time of writing. */
  readonly isWriteTime?: true;
  /** Nobody has set the stored mtime. It is the time of writing of the object that was copied. */
  readonly isCopiedTime?: true | undefined;
  /** The UFS shows no time for the entry, so `mtime` is 0. */
  readonly lacksMtime?: true | undefined;
  /** The UFS refused to show the object's metadata, so its kind, rights and mtime are guesses. */
  readonly lacksMetadata?: true;
  /** Like `lacksMetadata`, if the mount takes rights from the metadata. */
  readonly hasGuessedRights?: boolean | undefined;
  /** Listings show the object under another name. Only queued changes may still use this one. */
  readonly isUnlisted?: true;
  /** An object store's response, if the hint asked for it. */
  readonly head?: Head;
}

/** The status of a directory for which the UFS stores no attributes. */
export const defaultDirectory: UfsStat = {
  kind: "directory",
  size: 0,
  mode: 0o755,
  uid: 0,
  gid: 0,
  mtime: { sec: 0, nsec: 0 },
  lacksMtime: true,
  fingerprint: "directory",
  target: undefined,
  hasDefaultRights: true,
};

export interface UfsVersion extends UfsStat {
  /** "null" for an object that is older than the bucket's versioning. */
  readonly versionId: string;
}

export interface UfsListEntry extends UfsStat {
  readonly name: string;
  /**
   * True if the listing did not include the real mode, owner and mtime. Call `stat` to get them.
   */
  readonly attributesPending?: boolean | undefined;
}

export interface UfsPage {
  readonly entries: readonly UfsListEntry[];
  readonly last: boolean;
  /** Cursor for the next page. Defaults to the name of the last entry. */
  readonly after?: string | undefined;
  /** In the first page from an object store, below its root: whether the directory has a marker. */
  readonly hasMarker?: boolean | undefined;
  /** The directory's marker has not changed since it had the time `markerSec`. */
  readonly hasSameMarker?: true;
}

/**
 * Waits until the mount's rate limits allow one more request, with `bytes` of content. A call that
 * sends many requests awaits this before each step, and before that step checks a version or permit.
 */
export type Pace = (bytes?: number) => Promise<void> | undefined;

export interface ListOptions {
  readonly pace?: Pace | undefined;
  /** See `hasSameMarker` in the result. */
  readonly markerSec?: number | undefined;
  /** Makes the root of a bucket report `hasMarker`, which is true unless the page rules one out. */
  readonly findsRootMarker?: boolean | undefined;
  /** List only names that sort after this one. */
  readonly after?: string | undefined;
  /** Maximum number of entries. 0 only checks, in constant time, that the directory exists. */
  readonly limit: number;
  readonly signal?: AbortSignal | undefined;
  /** Called periodically during a long scan, so that the caller can extend its timeout. */
  readonly onProgress?: (() => void) | undefined;
}

/** An object or a directory's marker, in a listing of all depths. */
export interface ListedKey {
  /** Relative to the listed directory, in latin1. Unlike a path, it has no escaped names. */
  readonly key: string;
  /** `key`, or its directories up to the first component that is hidden or needs escaping. */
  readonly shown: string;
  readonly size: number;
  readonly mtimeSec: number;
  readonly fingerprint: string;
}

export interface KeyOptions extends ListOptions {
  /** In a versioned bucket, ignores the versions that are later than this Unix time. */
  readonly untilMs?: number | undefined;
}

/** Only the last page can be empty. */
export interface KeyPage {
  readonly keys: readonly ListedKey[];
  readonly last: boolean;
}

export interface PastOptions extends Pick<ListOptions, "signal" | "onProgress" | "pace"> {
  /** Unix time, by the store's clock. */
  readonly asOfMs: number;
  /** The `after` of the previous page, or the `upTo` of one of its runs. */
  readonly after?: string | undefined;
  /** Lists only the commit markers whose trees have `level` path components. */
  readonly markers?: { readonly level: number; readonly patterns: readonly string[] } | undefined;
}

export interface PastDirectory {
  readonly name: string;
  /** Undefined if the store has no record of them. */
  readonly rights: Rights | undefined;
  readonly mtime: UfsTimestamp | undefined;
}

export interface PastFile {
  /** Relative to the mount's root. */
  readonly key: string;
  readonly entry: UfsListEntry;
}

/** Consecutive files of the last of `directories` or, without any, that directory's marker. */
export interface PastRun {
  readonly directories: readonly PastDirectory[];
  readonly files: readonly PastFile[];
  /** The last key of the run. */
  readonly upTo: string;
}

export interface PastPage {
  /** In key order, so a directory precedes its entries. There may be none. */
  readonly runs: readonly PastRun[];
  /** Undefined in the last page. */
  readonly after: string | undefined;
}

export interface CommitOptions extends Pick<ListOptions, "signal" | "pace"> {
  /** Default: the commit that the mount's revision names now. */
  readonly commit?: string | undefined;
  /** The cursor of the previous page, which also fixes the commit. */
  readonly after?: string | undefined;
}

export interface CommitPage {
  readonly commit: string;
  /** The selected files, in no particular order. There may be none. */
  readonly keys: readonly ListedKey[];
  /** Undefined in the last page. */
  readonly after: string | undefined;
}

/** A directory's UFS path, with the `markerSec` of its known rights. */
export interface WantedDirectory {
  readonly path: string;
  readonly markerSec?: number | undefined;
}

export interface TreeOptions extends Pick<ListOptions, "signal" | "onProgress" | "pace"> {
  /** The directories to report, or undefined for all. */
  readonly directories: readonly WantedDirectory[] | undefined;
  /** Maximum number of list requests. */
  readonly maxPages: number;
}

export interface TreeDirectory {
  readonly path: string;
  /** All entries, in no particular order. */
  readonly entries: readonly UfsListEntry[];
  /** Undefined for the root. */
  readonly hasMarker: boolean | undefined;
  /** The directory's own status, unless its marker still has the given time. */
  readonly self: UfsListEntry | undefined;
}
