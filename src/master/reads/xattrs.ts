/** Reads the extended attributes that lookups and listings return together with a status. */
import { decode, optional, struct, text, unsigned } from "../../lib/codec/schema.ts";
import { WeirError } from "../../lib/errors.ts";
import {
  isDigestOf,
  objectChecksum,
  objectParts,
  storageClassField,
  type UploadDigest,
} from "../../lib/object-properties.ts";
import {
  digestXattr,
  maxXattrNameBytes,
  maxXattrs,
  partsXattr,
  type Xattr,
} from "../../rpc/inode-rules/xattr.ts";
import type { Actor, FileStatus } from "../../rpc/protocol/namespace.ts";
import type { PointReader, StateReader } from "../metastore/types.ts";
import { xattrRefusal } from "../state/access/xattr-permissions.ts";
import { xattrKey } from "../state/core/keys.ts";
import { sourceOf } from "../state/core/file-states.ts";
import type { Inode } from "../state/core/model.ts";
import { clusterOf, inodeOf, may, xattrOf } from "../state/core/queries.ts";
import { firstEtagOf, ufsEtagOf } from "../state/mounts/buckets.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import { beforeOverwrite, hidesPrevious } from "../state/extents/previous-content.ts";

/** Listings omit larger values, which bounds the size of a page. */
const maxListedBytes = 1024;

/** Returns the attributes in `names` that exist and that the caller may read. */
export function readableXattrs(
  reader: PointReader,
  caller: Actor,
  inode: Inode,
  names: readonly string[],
): Xattr[] {
  checkNames(names);
  const found: Xattr[] = [];
  for (const name of new Set(names)) {
    if (found.length === (inode.xattrCount ?? 0)) break;
    const value = readable(reader, caller, inode, name);
    if (value !== undefined) found.push({ name, value });
  }
  return found;
}

/** Adds the value of one attribute, and the ETag in the UFS, to the entries of a listing. */
export async function withXattr(
  reader: StateReader,
  entries: readonly { name: string; status: FileStatus }[],
  xattrName: string,
  caller: Actor,
): Promise<{ name: string; status: FileStatus; xattr: Uint8Array | undefined }[]> {
  checkNames([xattrName]);
  const candidates = entries.filter(({ status }) => status.hasXattrs === true);
  await reader.readAhead(candidates.map(({ status }) => xattrKey(status.inode, xattrName)));
  return entries.map(({ name, status }) => {
    const inode = status.hasXattrs === true ? inodeOf(reader, status.inode) : undefined;
    const listed = inode && (inode.version === status.version ? inode : beforeOverwrite(inode));
    const value = listed && readable(reader, caller, listed, xattrName);
    return {
      name,
      status: { ...withUfsEtag(reader, caller, status), ...storageClassOf(reader, status) },
      xattr: value && value.length <= maxListedBytes ? value : undefined,
    };
  });
}

/** Returns the class in which a file's object was found, or else the one that a client has asked for. */
function storageClassOf(reader: PointReader, { kind, inode }: FileStatus) {
  const file = kind === "file" ? inodeOf(reader, inode) : undefined;
  return storageClassField(sourceOf(file)?.storageClass ?? file?.properties?.values.storageClass);
}

/**
 * Adds the fields from which the S3 API makes an ETag. An object's ETag needs read permission,
 * because it is a hash of the content.
 */
export function withUfsEtag(reader: PointReader, caller: Actor, given: FileStatus): FileStatus {
  const restoredAt = clusterOf(reader)?.restoredAt;
  const status = restoredAt === undefined ? given : { ...given, restoredAt };
  const current = inodeOf(reader, status.inode);
  const inode = current && beforeOverwrite(current);
  if (inode?.version !== status.version || hidesPrevious(inode, caller)) return status;
  const ufsEtag = ufsEtagOf(reader, inode);
  const firstEtag = firstEtagOf(reader, inode);
  const isShown = (ufsEtag ?? firstEtag) && may(reader, caller, inode, permission.read);
  return isShown ? { ...status, ufsEtag, firstEtag } : status;
}

const digestSubject = struct({ inode: unsigned(), version: unsigned() });
const wholeDigest = struct({
  inode: unsigned(),
  version: unsigned(),
  etag: text,
  checksum: optional(objectChecksum),
});

/** Returns the digest of a file's version, if an S3 client has uploaded that version. */
export function uploadDigestOf(
  reader: PointReader,
  file: Pick<FileStatus, "inode" | "version" | "size">,
): UploadDigest | undefined {
  const value = xattrOf(reader, file.inode, digestXattr);
  try {
    const found = value && decode(wholeDigest, value, "an S3 digest");
    if (found?.inode !== file.inode || found.version !== file.version) return undefined;
    const { etag, checksum } = found;
    const stored = etag.includes("-") ? xattrOf(reader, file.inode, partsXattr) : undefined;
    const digest = { etag, checksum, parts: stored && decode(objectParts, stored, "S3 parts") };
    return isDigestOf(file.size, digest) ? digest : undefined;
  } catch {
    // Any writer can set the attribute.
    return undefined;
  }
}

/**
 * Returns whether an attribute holds the S3 API's hashes of content that the file no longer has.
 * It then counts as absent, because it would confirm a guess of the removed bytes.
 */
export function isOutdatedDigest(reader: PointReader, file: Inode, name: string): boolean {
  if (name !== digestXattr && name !== partsXattr) return false;
  const value = xattrOf(reader, file.id, digestXattr);
  try {
    const subject = value && decode(digestSubject, value, "an S3 digest");
    return subject?.inode !== file.id || subject.version !== file.version;
  } catch {
    // Any writer can set the attribute.
    return true;
  }
}

function readable(reader: PointReader, caller: Actor, inode: Inode, name: string) {
  if (name.startsWith("user.s3.") && hidesPrevious(inode, caller)) return undefined;
  if (isOutdatedDigest(reader, inode, name)) return undefined;
  const refusal = xattrRefusal(reader, caller, inode, { name, isWrite: false });
  return refusal === undefined ? xattrOf(reader, inode.id, name) : undefined;
}

function checkNames(names: readonly string[]): void {
  if (names.length <= maxXattrs && names.every(({ length }) => length <= maxXattrNameBytes)) return;
  const expected = `expected at most ${maxXattrs} names of up to ${maxXattrNameBytes} bytes`;
  throw new WeirError("InvalidArgument", `Cannot read extended attributes: ${expected}`);
}
