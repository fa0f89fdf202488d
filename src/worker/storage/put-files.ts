import type { BlockPut } from "../../blocks/types.ts";
import type { BlockFileWriters } from "./sink.ts";

/** Implements `BlockService.putWhole`, for requests over NATS and over the control connection. */
export async function putFiles(
  writers: Pick<BlockFileWriters, "put">,
  { files, toDisk = false, sync = toDisk }: BlockPut,
): Promise<boolean> {
  const puts = files.map(({ blockFile, bytes }) => writers.put(blockFile, bytes, { sync, toDisk }));
  // Wait for all writes before reporting a failure. The request must count toward the server's
  // limit for as long as any write still uses its data.
  await Promise.allSettled(puts);
  return !(await Promise.all(puts)).includes(false);
}
