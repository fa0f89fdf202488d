/**
 * Rejects names and sizes that the UFS cannot store, because otherwise the client's call would
 * succeed and only the later write-back would fail. A local UFS accepts every valid path. Only new
 * names and growth are checked, so existing objects can always be truncated or removed.
 */
import { escapePrefix, isEscaped } from "../../../lib/escaped-names.ts";
import type { MountId } from "../../../lib/ids.ts";
import {
  encodeTarget,
  maxKeyBytes,
  maxObjectBytes,
  maxPortableObjectBytes,
  maxTargetBytes,
  partOf,
} from "../../../lib/s3-limits.ts";
import { tryParseUfsUri } from "../../../lib/ufs-uri.ts";
import { markNameBytes, markPrefix } from "../../../lib/reserved-names.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import type { FileKind } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, refuse } from "../context/context.ts";
import type { Inode, Link } from "../core/model.ts";
import { edgeOf, mountOf } from "../core/queries.ts";
import { ufsPathOfLink } from "../mounts/ufs-paths.ts";

/** Returns the bytes that a name takes in an S3 key. */
export function keyBytesOfName(name: string): number {
  return Buffer.byteLength(partOf(name));
}

/**
 * Returns the longest S3 key prefix of a mount's writable buckets, in bytes with the trailing
 * slash. Returns undefined if the mount has no writable bucket.
 */
function prefixBytesOf(reader: PointReader, mountId: MountId): number | undefined {
  const mount = mountOf(reader, mountId);
  if (mount === undefined) return undefined;
  let longest: number | undefined;
  for (const { uri, readOnly } of mount.layers ?? [mount]) {
    if (readOnly || !capabilitiesOf({ uri }).hasS3Limits) continue;
    const address = tryParseUfsUri(uri);
    const prefix = typeof address === "string" || "directory" in address ? "" : address.prefix;
    longest = Math.max(longest ?? 0, prefix === "" ? 0 : Buffer.byteLength(prefix) + 1);
  }
  return longest;
}

/**
 * Returns the length of the S3 key for a directory entry, or undefined if its mount does not write
 * to S3.
 */
export function keyBytesOf(reader: PointReader, mountId: MountId, link: Link): number | undefined {
  const prefixBytes = prefixBytesOf(reader, mountId);
  if (prefixBytes === undefined) return undefined;
  const names = ufsPathOfLink(reader, link)?.split("/");
  return names?.reduce((sum, name) => sum + 1 + keyBytesOfName(name), prefixBytes - 1);
}

/**
 * Returns how many bytes to reserve in an S3 key beyond the path itself: for a directory's trailing
 * slash, or for the deletion marker (whiteout) of a union mount.
 */
export function extraKeyBytes(name: string, kind: FileKind, isUnion: boolean): number {
  return Math.max(kind === "directory" ? 1 : 0, isUnion ? markNameBytes - keyBytesOfName(name) : 0);
}

/** Spares most creates the parsing of the mount's URI and the encoding of each name in the path. */
function isFarBelowLimit(reader: PointReader, mountId: MountId, link: Link): boolean {
  const mount = mountOf(reader, mountId);
  if (mount === undefined || !capabilitiesOf(mount).hasS3Limits) return false;
  const path = ufsPathOfLink(reader, link) ?? "";
  // Printable ASCII other than "%" is stored as it is.
  return !/[^ -$&-~]/.test(path) && Buffer.byteLength(mount.uri) + path.length < maxKeyBytes;
}

/** Refuses to give an inode a name under which its UFS cannot store it. */
export function requireStorableName(
  reader: PointReader,
  { mountId, kind, target }: Pick<Inode, "mountId" | "kind" | "target">,
  link: Link,
): void {
  const isUnion = mountOf(reader, mountId)?.layers !== undefined;
  if (isUnion && link.name.startsWith(markPrefix)) {
    refuse("InvalidArgument", `names that begin with "${markPrefix}" are reserved in a union`);
  }
  if (target === undefined && !isEscaped(link.name) && isFarBelowLimit(reader, mountId, link))
    return;
  const keyBytes = keyBytesOf(reader, mountId, link);
  if (keyBytes === undefined) return;
  if (isEscaped(link.name) && edgeOf(reader, link.parent, link.name)?.kind !== kind) {
    refuse("InvalidArgument", `names that begin with "${escapePrefix}" are reserved in a bucket`);
  }
  const bytes = keyBytes + extraKeyBytes(link.name, kind, isUnion);
  if (bytes > maxKeyBytes) {
    refuse("NameTooLong", `it needs an S3 key of ${bytes} bytes, expected at most ${maxKeyBytes}`);
  }
  if (target !== undefined && encodeTarget(target).length > maxTargetBytes) {
    refuse("NameTooLong", `S3 stores link targets of at most ${maxTargetBytes} bytes, URL-encoded`);
  }
}

/** Refuses to grow a file beyond the largest object of its UFS. */
export function requireStorableSize(context: Context, file: Inode, size: number): void {
  if (size <= Math.max(file.size, maxPortableObjectBytes)) return;
  const mount = mountOf(context.state, file.mountId);
  for (const ufs of mount === undefined ? [] : (mount.layers ?? [mount])) {
    const { hasS3Limits, hasHugeObjects } = capabilitiesOf(ufs);
    if (ufs.readOnly || !hasS3Limits) continue;
    const isHuge = hasHugeObjects && context.clusterVersion >= 18;
    if (isHuge && size <= maxObjectBytes) continue;
    const limit = isHuge ? "50,000 GiB" : "5 TiB";
    refuse("FileTooLarge", `it would have ${size} bytes, expected at most ${limit} in a bucket`);
  }
}
