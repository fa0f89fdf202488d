/**
 * Finds the object stores behind a mount or a file.
 *
 * A version of a file keeps the ETag with which the S3 API first showed it (`firstEtag`). Computing
 * the bucket's ETag in advance would hash every write, and is impossible with KMS, Azure and Google
 * Cloud Storage.
 */
import { unpinFingerprint } from "../../../lib/pinned-fingerprints.ts";
import { capabilitiesOf, type PropertyLimits } from "../../../lib/ufs-capabilities.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode, Mount } from "../core/model.ts";
import { mountOf } from "../core/queries.ts";
import { layerOf } from "./fingerprints.ts";
import { oldObjectIn, sourceOf } from "../core/file-states.ts";

/** `name` is set for a layer of a union. */
type Bucket = Pick<Mount, "uri" | "readOnly"> & { readonly name?: string };

/** Returns the stores of an inode's mount whose objects have ETags, headers and tags. */
export function bucketsOf(reader: PointReader, { mountId }: Inode): Bucket[] {
  const mount = mountOf(reader, mountId);
  if (mount === undefined) return [];
  const stores: readonly Bucket[] = mount.layers ?? [mount];
  return stores.filter((store) => capabilitiesOf(store).propertyLimits !== "none");
}

/** Returns the limits of the object stores that write-back or a migration may put the inode in. */
export function propertyLimitsOf(reader: PointReader, inode: Inode): PropertyLimits[] {
  const writable = bucketsOf(reader, inode).filter(({ readOnly }) => !readOnly);
  return writable.map((bucket) => capabilitiesOf(bucket).propertyLimits);
}

/** Returns the object store that has the object with this fingerprint, by default the file's. */
export function bucketWith(
  reader: PointReader,
  file: Inode,
  fingerprint = (sourceOf(file) ?? oldObjectIn(file))?.fingerprint,
): Bucket | undefined {
  if (fingerprint === undefined) return undefined;
  const layer = layerOf(fingerprint);
  return bucketsOf(reader, file).find(({ name = layer }) => name === layer);
}

/** Returns the ETag of the file's current version, if an object store has that version. */
export function ufsEtagOf(reader: PointReader, file: Inode): string | undefined {
  if (file.content.kind === "cached" || file.persistedVersion !== file.version) return undefined;
  const bucket = bucketWith(reader, file);
  const { fingerprint } = unpinFingerprint(file.content.source.fingerprint);
  return bucket && fingerprint.slice(bucket.name === undefined ? 0 : bucket.name.length + 1);
}

/** Returns the ETag under which the file's current version was found in an object store, if it was. */
export function firstEtagOf(reader: PointReader, file: Inode): string | undefined {
  if (file.content.kind !== "object") return undefined;
  return (file.content.source.firstEtag ?? ufsEtagOf(reader, file)) || undefined;
}

/** Returns the fields that give a file's source a new fingerprint, and keep its ETag in the S3 API. */
export function withSameEtag(reader: PointReader, file: Inode, fingerprint: string) {
  const source = sourceOf(file);
  const isSame = source?.fingerprint === fingerprint && file.content.kind === "object";
  if (isSame || bucketsOf(reader, file).length === 0)
    return { fingerprint, firstEtag: source?.firstEtag };
  return { fingerprint, firstEtag: firstEtagOf(reader, file) ?? "" };
}
