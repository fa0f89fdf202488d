/** Rules for mounts that write to an object store, which has no real directories. */
import { capabilitiesOf, writeCapabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode, Mount } from "../core/model.ts";
import { edgeOf, inodeOf, mountOf, type UnloadedName } from "../core/queries.ts";
import { persistOpOf } from "../core/op-queries.ts";
import { hasCtime } from "./fingerprints.ts";
import { sourceOf } from "../core/file-states.ts";

/** Returns a file's object if it is in a bucket, where Weir's own copies can change its ETag. */
export function bucketObjectOf(reader: PointReader, file: Inode | undefined) {
  const mount = file && mountOf(reader, file.mountId);
  const source = sourceOf(file);
  if (source === undefined || !writeCapabilitiesOf(mount).changesByCopy) return undefined;
  const { fingerprint, size } = source;
  return hasCtime(mount, fingerprint) ? undefined : { fingerprint, size };
}

/** Returns whether a directory's mode and owner are stored in its marker. */
export function storesRightsInMarkers(mount: Mount | undefined): boolean {
  const written = mount?.layers?.find(({ name }) => name === mount.writeLayer) ?? mount;
  return !capabilitiesOf(written).hasDirectories && written?.options["attributes"] !== "false";
}

/**
 * Returns whether a directory from mkdir would give its owner an existing prefix of that name. One
 * from an S3 request has its parent's rights, and shares its prefix with outside writers.
 */
export function wouldTakePrefix(reader: PointReader, directory: Inode): boolean {
  const { uid, link, mountId, hasMarker } = directory;
  if (uid === 0 || link === undefined) return false;
  if (writeCapabilitiesOf(mountOf(reader, mountId)).hasDirectories) return false;
  const queued = persistOpOf(reader, directory)?.action;
  if (queued?.kind === "mkdir") return queued.isExclusive === true;
  const parent = inodeOf(reader, link.parent)!;
  return hasMarker === undefined && (parent.mountPoint || parent.uid !== uid);
}

/**
 * Returns whether a name is a file that may have been found by a HEAD request alone, which
 * overlooks a prefix of the same name.
 */
export function mayHideDirectory(reader: PointReader, { directory, name }: UnloadedName): boolean {
  const parent = inodeOf(reader, directory);
  const edge = parent?.loaded === false ? edgeOf(reader, directory, name) : undefined;
  if (edge?.kind !== "file" || sourceOf(inodeOf(reader, edge.child))?.since === undefined)
    return false;
  return !writeCapabilitiesOf(mountOf(reader, parent!.mountId)).hasDirectories;
}
