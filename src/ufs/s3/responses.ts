/** What an S3 store answers, in the words of an under file system. */
import type { HeadObjectCommandOutput, ListObjectsV2CommandOutput } from "@aws-sdk/client-s3";
import {
  decodeListed,
  defaultDirectoryMode,
  defaultFileMode,
  fromMetadata,
  targetOf,
  timestampOf,
  toMetadata,
} from "./keys.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import type { UfsListEntry, UfsStat } from "../types.ts";

export interface ListedObject {
  readonly key: string;
  readonly size: number;
  readonly etag: string;
  readonly modified: Date | undefined;
}

export interface ListedPage {
  readonly keys: readonly ListedObject[];
  /** Each ends with the delimiter. */
  readonly prefixes: readonly string[];
  /** The greatest of both, by bytes; "" of an empty page. */
  readonly lastKey: string;
  /** For the next page; undefined after the last one. */
  readonly token: string | undefined;
}

export function toPage(answer: ListObjectsV2CommandOutput): ListedPage {
  const keys = (answer.Contents ?? []).map((each) => ({
    key: decodeListed(each.Key ?? ""),
    size: each.Size ?? 0,
    etag: each.ETag ?? "",
    modified: each.LastModified,
  }));
  const prefixes = (answer.CommonPrefixes ?? []).map((each) => decodeListed(each.Prefix ?? ""));
  const ends = [keys.at(-1)?.key, prefixes.at(-1)].filter((each) => each !== undefined);
  // By bytes of UTF-8, as the store sorts.
  const greatest = ends.sort((a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b))).at(-1);
  const token = answer.IsTruncated === true ? answer.NextContinuationToken : undefined;
  return { keys, prefixes, lastKey: greatest ?? "", token };
}

/** Writes in progress and what they replaced: ours, and nobody's to see. */
export function isHidden(part: string): boolean {
  return part.startsWith(temporaryPrefix);
}

/** The text of a latin1 name that came from a key. */
export function textOf(name: string): string {
  return Buffer.from(name, "latin1").toString("utf8");
}

/** Without quotes, which some stores leave out, and without the mark of a weak one. */
export function fingerprintOf(etag: string): string {
  return etag.replace(/^W\//, "").replaceAll('"', "");
}

/** Of each object the same, or none: so say some servers that give files of theirs as a bucket. */
const alike = /^(0+(-\d+)?)?$/;

/** Whether equal etags are those of equal bytes. */
export function isTelling(etag: string | undefined): boolean {
  return !alike.test(fingerprintOf(etag ?? ""));
}

/** In the metadata of a hidden copy: the fingerprint of what it is a copy of. */
const originKey = "weir-copy-of";

/**
 * What tells an object from others: its etag, or where that tells nothing size and time of the last write as well, in whole seconds,
 * since that is how some answers have them.
 */
export function printOf(
  object:
    | Pick<HeadObjectCommandOutput, "ETag" | "ContentLength" | "LastModified" | "Metadata">
    | undefined,
): string {
  const etag = fingerprintOf(object?.ETag ?? "");
  if (object === undefined || isTelling(etag)) return etag;
  const origin = object.Metadata?.[originKey];
  if (origin !== undefined) return origin;
  return `${etag}-${object.ContentLength ?? 0}-${timestampOf(object.LastModified).sec}`;
}

/**
 * How long to wait before another object takes the place of this one. Where only time and size tell them apart, it is to be written
 * in a later second; clocks that differ by more than that are not accounted for.
 */
export function untilToldApartMs(
  { ETag, LastModified }: Pick<HeadObjectCommandOutput, "ETag" | "LastModified">,
  nowMs: number,
): number {
  if (isTelling(ETag) || LastModified === undefined) return 0;
  const secondOverMs = 1000 * (timestampOf(LastModified).sec + 1);
  const leftMs = secondOverMs - nowMs;
  return leftMs > 0 && leftMs <= 2000 ? leftMs : 0;
}

/** The same of an object in a listing. */
export function listedPrintOf({
  etag,
  size,
  modified,
}: Pick<ListedObject, "size" | "etag" | "modified">): string {
  return printOf({ ETag: etag, ContentLength: size, LastModified: modified });
}

/** Whether an object may be the one that is known by `fingerprint`, which may be a bare etag. */
export function isOf(print: string, fingerprint: string): boolean {
  return print === fingerprint || (!isTelling(fingerprint) && print.startsWith(`${fingerprint}-`));
}

/** The etag in a fingerprint, for requests that are about that object alone; undefined where it would be that of others, too. */
export function conditionOf(fingerprint: string | undefined): string | undefined {
  const isWeak = fingerprint === undefined || /^(0+(-\d+)?)?(-\d+-\d+)?$/.test(fingerprint);
  return isWeak ? undefined : fingerprint;
}

/**
 * Metadata for a hidden copy of an object, by which it keeps its fingerprint where that has a time in it; undefined where the store
 * copies all that is needed. Without it the copy of a later object of the same size could pass for this one.
 */
export function metadataOfKept(head: HeadObjectCommandOutput): Record<string, string> | undefined {
  return isTelling(head.ETag) ? undefined : { ...head.Metadata, [originKey]: printOf(head) };
}

/** Returns metadata for a copy of the object that keeps its mtime, which may be the upload time. */
export function withMtime(
  head: HeadObjectCommandOutput,
  metadata = head.Metadata,
): Record<string, string> {
  return { ...toMetadata({ mtime: timestampOf(head.LastModified) }), ...metadata };
}

/** Without `attributes`, mode and owner in the metadata are ignored. */
export function statOf(head: HeadObjectCommandOutput, attributes = true): UfsStat {
  const metadata = head.Metadata ?? {};
  const target = targetOf(metadata);
  const { mtime } = fromMetadata(metadata);
  const { mode, uid, gid } = fromMetadata(attributes ? metadata : {});
  return {
    kind: target === undefined ? "file" : "symlink",
    size: target === undefined ? (head.ContentLength ?? 0) : target.length,
    mode: target === undefined ? (mode ?? defaultFileMode) : 0o777,
    uid: uid ?? 0,
    gid: gid ?? 0,
    mtime: mtime ?? timestampOf(head.LastModified),
    fingerprint: printOf(head),
    target,
  };
}

export function fileEntry(
  name: string,
  object: Pick<ListedObject, "size" | "etag" | "modified">,
): UfsListEntry {
  return {
    name,
    kind: "file",
    size: object.size,
    mode: defaultFileMode,
    uid: 0,
    gid: 0,
    mtime: timestampOf(object.modified),
    fingerprint: listedPrintOf(object),
    target: undefined,
  };
}

export const directory: UfsStat = {
  kind: "directory",
  size: 0,
  mode: defaultDirectoryMode,
  uid: 0,
  gid: 0,
  mtime: { sec: 0, nsec: 0 },
  fingerprint: "directory",
  target: undefined,
};
