/** Writes cached pages into the data file of a stripe or a filling file. */
import { type BlockInfo, GrowingBlocks } from "../../blocks/block-checksums.ts";
import { writeAllFully } from "../../lib/os/file-io.ts";
import type { BlockFile } from "./block-file.ts";

/** Below this size, a write to memory costs less than three trips to the thread pool. */
const smallWriteBytes = 1024 * 1024;

/**
 * Returns the checksums of the pages, which the caller publishes. `isNew` creates the data file.
 * Without it, calls for different pages of a file may run at once.
 * @throws disk errors, which count against the directory
 */
export async function writePages(
  { directory, path, blockSizeBytes }: BlockFile,
  position: number,
  chunks: readonly Uint8Array[],
  { isNew = false } = {},
): Promise<ReadonlyMap<number, BlockInfo>> {
  const flags = isNew ? "w" : "r+";
  try {
    const file = await (lengthOf(chunks) < smallWriteBytes
      ? directory.openForPieces(path, flags)
      : directory.openFile(path, flags));
    await writeAllFully(file, chunks, position).finally(() => file.close());
  } catch (error) {
    directory.noteError(error, "write");
    throw error;
  }
  const checksums = new GrowingBlocks(blockSizeBytes);
  let at = position;
  for (const chunk of chunks) {
    checksums.add(at, chunk);
    at += chunk.length;
  }
  return checksums.infos();
}

export function lengthOf(chunks: readonly Uint8Array[]): number {
  return chunks.reduce((sum, { length }) => sum + length, 0);
}
