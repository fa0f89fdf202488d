/**
 * Stores the digest and parts of an object in extended attributes of its file. Anyone who may write
 * the file can set these attributes, so a malformed one counts as absent.
 *
 * Invariant: the digest attribute (ETag and checksum) records the inode and version that it
 * describes. The digest and parts are therefore ignored once the content changes, and in a copy of
 * the file.
 */
import {
  decode,
  encode,
  optional,
  type Schema,
  struct,
  text,
  unsigned,
} from "../../../lib/codec/schema.ts";
import { versionEtag } from "../../../rpc/inode-rules/version-etag.ts";
import {
  digestXattr,
  maxXattrValueBytes,
  partsXattr,
  type Xattr,
} from "../../../rpc/inode-rules/xattr.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { objectChecksum, objectParts, type UploadDigest } from "../../../lib/object-properties.ts";
import type { Checksum } from "../checksums.ts";

/** The MD5 of no bytes, which is the ETag of a directory marker. */
export const emptyEtag = "d41d8cd98f00b204e9800998ecf8427e";

export interface ObjectPart {
  readonly size: number;
  /** In base64, computed with the algorithm of the object's checksum. */
  readonly checksum?: string | undefined;
}

export interface ObjectDigest {
  /** Without quotes. */
  readonly etag: string;
  /** The value of a composite checksum ends in "-" and the number of parts. */
  readonly checksum?: Checksum | undefined;
  /** Only for an object from a multipart upload. */
  readonly parts?: readonly ObjectPart[] | undefined;
}

/** The masters read it too, to hide an outdated digest and to write it back. */
export const digestSchema = struct({
  inode: unsigned(),
  version: unsigned(),
  etag: text,
  checksum: optional(objectChecksum),
});
export const partsSchema = objectParts;

/** Returns the attributes that describe this version of `file`. */
export function encodeRecord(file: FileStatus, record: ObjectDigest): Xattr[] {
  const { etag, checksum, parts } = record;
  const { inode, version } = file;
  return Object.entries({
    [digestXattr]: encode(digestSchema, { inode, version, etag, checksum }),
    [partsXattr]: parts && encodeParts(parts),
  }).flatMap(([name, value]) => (value === undefined ? [] : [{ name, value }]));
}

/**
 * Encodes an object's parts as one extended attribute. The sizes always fit, even for 10,000 parts.
 * The checksums are omitted if they do not fit or if a part has none.
 */
function encodeParts(parts: readonly ObjectPart[]): Buffer {
  const sizes = parts.map(({ size }) => size);
  const checksums = parts.flatMap(({ checksum }) => checksum ?? []);
  const full = encode(partsSchema, { sizes, checksums });
  const isUsable = full.length <= maxXattrValueBytes && checksums.length === sizes.length;
  return isUsable ? full : encode(partsSchema, { sizes, checksums: [] });
}

/** @param stored What the bucket has of an object that was not uploaded through this mount. */
export function decodeRecord(
  file: FileStatus,
  xattrs: readonly Xattr[] = [],
  stored?: UploadDigest,
): ObjectDigest {
  const valueOf = (wanted: string) => xattrs.find(({ name }) => name === wanted)?.value;
  const digest = digestOf(file, valueOf(digestXattr));
  const parts = digest ? tryDecode(partsSchema, valueOf(partsXattr)) : stored?.parts;
  const isWhole = parts?.sizes.reduce((sum, size) => sum + size, 0) === file.size;
  return {
    // Listings do not fetch `stored`, and must show the same ETag.
    etag: digest?.etag ?? etagOf(file, undefined),
    checksum: (digest ?? stored)?.checksum,
    parts: isWhole
      ? parts.sizes.map((size, index) => ({ size, checksum: parts.checksums[index] }))
      : undefined,
  };
}

/**
 * Returns the ETag without quotes, given the value of the file's `digestXattr`. A version keeps the
 * ETag with which it appeared, whatever its object gets in the bucket: DuckDB fails a query if the
 * ETags of its range reads differ.
 */
export function etagOf(file: FileStatus, value: Uint8Array | undefined): string {
  return digestOf(file, value)?.etag ?? file.firstEtag ?? versionEtag(file);
}

export function checksumTypeOf({ value }: Checksum): "COMPOSITE" | "FULL_OBJECT" {
  return value.includes("-") ? "COMPOSITE" : "FULL_OBJECT";
}

function digestOf(file: FileStatus, value: Uint8Array | undefined): ObjectDigest | undefined {
  if (file.kind === "directory") return { etag: emptyEtag };
  const digest = tryDecode(digestSchema, value);
  if (digest?.inode !== file.inode || digest.version !== file.version) return undefined;
  const isValid =
    /^[\da-f]{32}(-\d{1,5})?$/.test(digest.etag) &&
    /^[\w+/=-]{0,64}$/.test(digest.checksum?.value ?? "");
  return isValid ? digest : undefined;
}

function tryDecode<T>(schema: Schema<T>, value: Uint8Array | undefined): T | undefined {
  try {
    return value && decode(schema, value, "an S3 attribute");
  } catch {
    return undefined;
  }
}
