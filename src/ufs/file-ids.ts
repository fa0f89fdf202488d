/** Reads a file's identity from its fingerprint, which in a union starts with a layer's name. */

/** Size, mtime, inode number, birth time and ctime; see local/stat.ts. */
const local = /^([a-z0-9-]+:)?\d+--?\d+-(\d+-[1-9]\d*)--?\d+$/;
/** File id, mtime and size; see webhdfs/webhdfs.ts. */
const hdfs = /^([a-z0-9-]+:)?(\d*)\.-?\d+\.\d+$/;

/**
 * Returns whether two fingerprints certainly belong to one file, whatever its mtime. An inode number
 * without a birth time proves nothing, because the next file can reuse it.
 */
export function isSameFile(one: string, other: string): boolean {
  const id = fileIdOf(one);
  return id !== undefined && id === fileIdOf(other);
}

/** Returns whether two fingerprints of local files have one inode number and birth time, if any. */
export function haveSameInode(one: string | undefined, other: string): boolean {
  const inodeOf = (fingerprint = "") => /^\d+--?\d+-(\d+--?\d+)--?\d+$/.exec(fingerprint)?.[1];
  return inodeOf(other) !== undefined && inodeOf(one) === inodeOf(other);
}

function fileIdOf(fingerprint: string): string | undefined {
  const [, layer = "", id = ""] = local.exec(fingerprint) ?? hdfs.exec(fingerprint) ?? [];
  return id === "" ? undefined : layer + id;
}
