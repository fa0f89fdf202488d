/** Converts the responses of an object store to UFS types and fingerprints. */
import type { DefaultRights } from "../../lib/default-rights.ts";
import { storageClassField } from "../../lib/object-properties.ts";
import { pinFingerprint } from "../../lib/pinned-fingerprints.ts";
import type { HeadObjectCommandOutput } from "@aws-sdk/client-s3";
import type { TimeTest } from "../types.ts";
import type { UfsListEntry, UfsStat, UfsTimestamp } from "../entries.ts";
import { fromMetadata, targetOf, timestampOf, toMetadata } from "./keys.ts";

/** The description of an object. Other stores translate theirs to S3's field names. */
export type Head = Omit<HeadObjectCommandOutput, "$metadata"> &
  Pick<UfsStat, "lacksMetadata"> &
  Pick<ListedObject, "pinnedVersion"> & {
    /** The MD5 of the content in hex, from a store whose ETag is something else. */
    readonly md5?: string | undefined;
  };

/** The mount options that determine an object's mode and owner. */
export interface AttributeOptions {
  /** If false, objects have default modes and owners, and changes to them are not persisted. */
  readonly attributes: boolean;
  /** The owner and modes of objects and directories whose metadata names none. */
  readonly defaults: DefaultRights;
}

export interface ListedObject {
  readonly key: string;
  readonly size: number;
  readonly etag: string;
  readonly modified: Date | undefined;
  /** Absent for the standard class. */
  readonly storageClass?: string;
  /** In a view of the past: the id of this version, which becomes a part of its fingerprint. */
  readonly pinnedVersion?: string | undefined;
  /** If the store lists metadata: a description that has the object's attributes. */
  readonly head?: Head | undefined;
}

/** An object's key and its HEAD response. */
export interface ObjectHead {
  readonly key: string;
  readonly head: Head;
}

export interface ListedPage {
  readonly keys: readonly ListedObject[];
  /** Common prefixes, each ending with the delimiter. */
  readonly prefixes: readonly string[];
  /** The greatest key or prefix in byte order; "" for an empty page. */
  readonly lastKey: string;
  /** Continuation token; undefined on the last page. */
  readonly token: string | undefined;
}

/** Normalizes an ETag by removing quotes and the weak prefix `W/`. */
export function fingerprintOf(etag: string): string {
  const strong = etag.startsWith("W/") ? etag.slice(2) : etag;
  return strong.includes('"') ? strong.replaceAll('"', "") : strong;
}

/** Matches the empty or all-zero ETags that some file-backed servers return for every object. */
const placeholderEtag = /^(0+(-\d+)?)?$/;

/** Returns whether an ETag identifies the content, rather than being a placeholder. */
export function isUsableEtag(etag: string | undefined): boolean {
  return !placeholderEtag.test(fingerprintOf(etag ?? ""));
}

/**
 * When an object is copied to a hidden key to keep it readable, this metadata key records the
 * original's fingerprint.
 */
const originKey = "weir-copy-of";

/**
 * Returns an object's fingerprint, which is normally its ETag. If the server sends dummy ETags,
 * size and modification time are appended. The time is in whole seconds, as in HEAD responses.
 */
export function objectFingerprint(
  object:
    | Pick<Head, "ETag" | "ContentLength" | "LastModified" | "Metadata" | "pinnedVersion">
    | undefined,
): string {
  if (object?.pinnedVersion !== undefined) {
    const { pinnedVersion, ...plain } = object;
    return pinFingerprint(objectFingerprint(plain), pinnedVersion);
  }
  const etag = fingerprintOf(object?.ETag ?? "");
  if (object === undefined || isUsableEtag(etag)) return etag;
  const origin = object.Metadata?.[originKey];
  // Anybody who can write the object sets its metadata, and must not be able to pin a version.
  if (origin !== undefined) return fingerprintOf(origin);
  return `${etag}-${object.ContentLength ?? 0}-${timestampOf(object.LastModified).sec}`;
}

/**
 * Returns how long to wait before overwriting an object. On servers with dummy ETags, two versions
 * written in the same second could get the same fingerprint, so wait for the next second. Returns 0
 * if the wait would exceed two seconds, which indicates clock skew.
 */
export function overwriteDelayMs(
  { ETag, LastModified }: Pick<Head, "ETag" | "LastModified">,
  nowMs: number,
): number {
  if (isUsableEtag(ETag) || LastModified === undefined) return 0;
  const secondOverMs = 1000 * (timestampOf(LastModified).sec + 1);
  const leftMs = secondOverMs - nowMs;
  return leftMs > 0 && leftMs <= 2000 ? leftMs : 0;
}

/** Returns the fingerprint of a listed object. */
export function listedFingerprint({
  etag,
  size,
  modified,
  pinnedVersion,
}: Omit<ListedObject, "key">): string {
  return objectFingerprint({
    ETag: etag,
    ContentLength: size,
    LastModified: modified,
    pinnedVersion,
  });
}

/** Returns whether an object's fingerprint matches `fingerprint`, which may be a bare ETag. */
export function objectMatchesFingerprint(print: string, fingerprint: string): boolean {
  return (
    print === fingerprint || (!isUsableEtag(fingerprint) && print.startsWith(`${fingerprint}-`))
  );
}

/** Returns whether `isExpected`, if given, accepts the times of an object. */
export function hasTime(
  head: Pick<Head, "LastModified" | "Metadata">,
  isExpected: TimeTest | undefined,
): boolean {
  return isExpected === undefined || isExpected(timesOf(head));
}

function timesOf({ LastModified, Metadata = {} }: Pick<Head, "LastModified" | "Metadata">) {
  const written = timestampOf(LastModified);
  const { mtime, isCopiedTime } = fromMetadata(Metadata);
  return {
    mtime: mtime ?? written,
    writtenSec: Math.max(0, written.sec),
    ...(mtime === undefined ? { isWriteTime: true as const } : postdating(mtime, LastModified)),
    ...(isCopiedTime && { isCopiedTime }),
  };
}

function postdating(mtime: UfsTimestamp, written: Date | undefined) {
  const isPostdated = written !== undefined && mtime.sec > timestampOf(written).sec;
  return isPostdated ? { isPostdated } : {};
}

/** Returns the If-Match value for a fingerprint, or undefined if it is based on a dummy ETag. */
export function conditionOf(fingerprint: string | undefined): string | undefined {
  const isWeak = fingerprint === undefined || /^(0+(-\d+)?)?(-\d+-\d+)?$/.test(fingerprint);
  return isWeak ? undefined : fingerprint;
}

/**
 * Returns the metadata for copying an object to a hidden key. With dummy ETags, the fingerprint
 * depends on the modification time, which copying changes, so the original fingerprint is saved in
 * the metadata. Returns undefined if the object has a real ETag.
 */
export function hiddenCopyMetadata(head: Head): Record<string, string> | undefined {
  return isUsableEtag(head.ETag)
    ? undefined
    : { ...head.Metadata, [originKey]: objectFingerprint(head) };
}

/**
 * Returns metadata that preserves an object's mtime in a copy. If the object's metadata has no
 * mtime, its LastModified time is stored there, marked as such.
 */
export function withMtime(head: Head, metadata = head.Metadata): Record<string, string> {
  const written = toMetadata({ mtime: timestampOf(head.LastModified), isCopiedTime: true });
  return { ...written, ...metadata };
}

/** Converts a HEAD response. If `attributes` is false, ignores the stored mode and owner. */
export function statOf(head: Head, { attributes, defaults }: AttributeOptions): UfsStat {
  const metadata = head.Metadata ?? {};
  const target = targetOf(metadata);
  const { mode, uid, gid } = fromMetadata(attributes ? metadata : {});
  return {
    kind: target === undefined ? "file" : "symlink",
    size: target === undefined ? (head.ContentLength ?? 0) : target.length,
    mode: target === undefined ? (mode ?? defaults.fileMode) : 0o777,
    uid: uid ?? defaults.uid,
    gid: gid ?? defaults.gid,
    ...timesOf(head),
    fingerprint: objectFingerprint(head),
    target,
    ...storageClassField(head.StorageClass),
    hasDefaultRights: (mode ?? uid ?? gid) === undefined,
    ...(head.lacksMetadata && { lacksMetadata: true, hasGuessedRights: attributes }),
  };
}

export function fileEntry(
  name: string,
  object: ListedObject,
  options: AttributeOptions,
): UfsListEntry {
  const { etag: ETag, size: ContentLength, modified, pinnedVersion } = object;
  // A listing can have fractions of a second that a HEAD request does not show.
  const LastModified = modified && new Date(1000 * timestampOf(modified).sec);
  const stat = statOf({ ETag, ContentLength, LastModified, pinnedVersion }, options);
  return { name, ...stat, ...storageClassField(object.storageClass) };
}
