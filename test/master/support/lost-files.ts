/** Detects lost file data from the metadata alone. */
import type { InodeId } from "../../../src/lib/ids.ts";
import type { StateReader } from "../../../src/master/metastore/types.ts";
import { isBlockFileLost } from "../../../src/master/state/core/block-file-queries.ts";
import { blockFilesOf } from "../../../src/master/reads/listings.ts";

/** Whether some of the file's bytes have lost all their holders. */
export async function isLost(reader: StateReader, inode: InodeId): Promise<boolean> {
  const blockFiles = await blockFilesOf(reader, inode);
  return blockFiles.some((each) => isBlockFileLost(reader, each));
}
