/**
 * The ids under which workers cache the objects of data sets. An id depends only on the data set and on
 * the object's location, version and size, so an unchanged file stays cached in the next generation.
 *
 * It also depends on a key that only the servers have. An id therefore proves that a worker has put the
 * object in the data set's index. A client cannot make one for a hidden object, for another version, or
 * for other bytes under the id of a cached file.
 */
import { hash } from "node:crypto";
import { firstDataSetId, type InodeId, type MountId, type WriteId } from "../lib/ids.ts";

/**
 * Returns 88 bits as 22 hex digits. `ufs` is a `locationDigest`. Truncation prevents length extension,
 * so this needs no HMAC, which would take longer than all else that a build does for a row.
 */
export function objectId(key: string, dataSet: MountId, size: number, ufs: string): string {
  return hash("sha256", `weir-object-id ${key} ${dataSet} ${size} ${ufs}`, "hex").slice(0, 22);
}

/** Like `objectId`, for a part of a sealed index (sealed-rows.ts). No object's location gives such an id. */
export function sealedPartId(key: string, dataSet: MountId, size: number, ufs: string): string {
  return objectId(`${key} part`, dataSet, size, ufs);
}

const tagCount = 2 ** 20;

/**
 * Returns the block file that caches an object. Its inode id carries the data set's tag, so that a
 * worker can count, pin and drop a data set without its index. The parts of indexes have no tag.
 */
export function blockFileOfObject(id: string, dataSet: MountId | undefined) {
  const tag = dataSet === undefined ? 0 : tagOfDataSet(dataSet);
  return {
    inode: (firstDataSetId + tag * 2 ** 32 + Number.parseInt(id.slice(0, 8), 16)) as InodeId,
    writeId: (firstDataSetId + Number.parseInt(id.slice(8, 21), 16)) as WriteId,
  };
}

/** Two data sets have the same tag only if a million mounts were added between them. */
export function tagOfDataSet(dataSet: MountId): number {
  return 1 + ((dataSet - 1) % (tagCount - 1));
}

/** Returns the tag in the inode id of a block file, or 0 if it is no object of a data set. */
export function tagOfBlockFile(inode: InodeId): number {
  return inode < firstDataSetId ? 0 : Math.floor((inode - firstDataSetId) / 2 ** 32);
}
