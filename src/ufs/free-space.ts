/** Free space of a UFS. */
import { statfs } from "node:fs/promises";
import { parseUfsUri } from "./uri.ts";

/** Returns the bytes that a UFS can still take; `Number.MAX_SAFE_INTEGER` if it states no limit. */
export async function freeBytesOf(uri: string): Promise<number> {
  const address = parseUfsUri(uri);
  if (address.scheme !== "file") return Number.MAX_SAFE_INTEGER;
  const { blocks, bavail, bsize } = await statfs(address.directory);
  // Some FUSE file systems report no size at all.
  return Math.min(blocks === 0 ? Infinity : bavail * bsize, Number.MAX_SAFE_INTEGER);
}
