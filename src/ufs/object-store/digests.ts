/**
 * Keeps the checksum and the parts with which an S3 client has uploaded an object, in the metadata
 * `weir-digest`. Most stores have no field for them, and S3 drops the parts in a copy.
 *
 * Invariant: a record counts only for the bytes that it was written with. A tool may store other bytes
 * with the old metadata, and clients would then reject the download for its checksum. So the record has
 * the client's ETag, which the store must confirm: by its own ETag, by its MD5, or by a note
 * (previous-fingerprints.ts).
 */
import { checksumAlgorithms, isDigestOf, type UploadDigest } from "../../lib/object-properties.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import type { OperationControl } from "../types.ts";
import { maxParts, smallestPartBytes } from "./parts.ts";
import { noteFormer, previousFingerprints } from "./previous-fingerprints.ts";
import { digestName, hasRoomFor, type ObjectProperties } from "./properties.ts";
import { type Head, objectFingerprint, type ObjectHead } from "./responses.ts";
import type { ObjectStore } from "./store.ts";

/** The ETag is the client's word, so it must not pass for the fingerprint of an object. */
const aliasOf = (etag: string) => `digest:${etag}`;

/** Adds the record. Where the client's metadata leaves little room, the details go first. */
export function withDigest(properties: ObjectProperties, digest: UploadDigest | undefined) {
  if (digest === undefined || (digest.checksum ?? digest.parts) === undefined) return properties;
  const { etag, checksum, parts } = digest;
  const fields = [etag, checksum ? `${checksum.algorithm}:${checksum.value}` : ""];
  if (parts !== undefined) fields.push(encodeSizes(parts.sizes), parts.checksums.join());
  const record = [4, 3, 2]
    .map((count) => fields.slice(0, count).join(";"))
    .find((text) => hasRoomFor(properties, text));
  if (record === undefined) return properties;
  return { ...properties, Metadata: { ...properties.Metadata, [digestName]: record } };
}

/**
 * Ties the record to a new object if the store cannot. That takes a request, so a small upload of one
 * request relies on the store's MD5.
 */
export async function confirmDigest(
  store: ObjectStore,
  { key, size, fingerprint }: { key: string; size: number; fingerprint: string },
  { etag, checksum, parts }: UploadDigest,
  control: OperationControl,
  operation: string,
): Promise<void> {
  const needsNote = parts !== undefined || (checksum !== undefined && size > smallestPartBytes);
  if (!needsNote || fingerprint === etag) return;
  const note = { former: [aliasOf(etag)], now: fingerprint };
  await noteFormer(store, key, note, control, operation).catch(ignoreRefusal);
}

/** Returns an object's record, if its description alone confirms it. */
export function evidentDigestIn(head: Head): UploadDigest | undefined {
  const digest = decodeRecord(head);
  return digest && [objectFingerprint(head), head.md5].includes(digest.etag) ? digest : undefined;
}

/** Like `evidentDigestIn`, and reads the object's note if that is needed. */
export async function readDigest(
  store: ObjectStore,
  seen: ObjectHead,
  operation: string,
): Promise<UploadDigest | undefined> {
  const digest = decodeRecord(seen.head);
  if (digest === undefined || evidentDigestIn(seen.head) !== undefined) return digest;
  const former = (await previousFingerprints(store, seen, operation).catch(ignoreRefusal)) ?? [];
  return former.includes(digest.etag) || former.includes(aliasOf(digest.etag)) ? digest : undefined;
}

/** Writes equal neighbours once, as in "8388608*12,443". */
function encodeSizes(sizes: readonly number[]): string {
  const runs: [size: number, count: number][] = [];
  for (const size of sizes) {
    const last = runs.at(-1);
    if (last?.[0] === size) last[1]++;
    else runs.push([size, 1]);
  }
  return runs.map(([size, count]) => (count === 1 ? size : `${size}*${count}`)).join();
}

/** Anyone who can write the object can set its metadata, so a malformed record counts as absent. */
function decodeRecord({ Metadata, ContentLength = 0 }: Head): UploadDigest | undefined {
  const [etag, sum = "", runs, sums] = Metadata?.[digestName]?.split(";") ?? [];
  if (etag === undefined) return undefined;
  const [name, value = ""] = sum.split(":");
  const algorithm = checksumAlgorithms.find((each) => each === name);
  const sizes: number[] = [];
  for (const run of runs?.split(",") ?? []) {
    const [, size, count = "1"] = /^(\d{1,13})(?:\*(\d{1,5}))?$/.exec(run) ?? [];
    if (size === undefined || sizes.length + Number(count) > maxParts) return undefined;
    sizes.push(...Array<number>(Number(count)).fill(Number(size)));
  }
  const parts = runs ? { sizes, checksums: sums ? sums.split(",") : [] } : undefined;
  const digest = { etag, checksum: algorithm && { algorithm, value }, parts };
  return isDigestOf(ContentLength, digest) ? digest : undefined;
}
