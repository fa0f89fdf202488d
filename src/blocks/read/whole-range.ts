import { copyBytes, recycle } from "../../lib/memory/buffer-pool.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { BlockClient, BlockRead, ReadControl } from "../types.ts";
import { sentBytesOf } from "./limits.ts";

/**
 * Returns a range in a buffer of its own, which is empty after a hint or a load.
 * @throws WeirError as `BlockClient.read`
 */
export async function readRange(
  client: Pick<BlockClient, "read">,
  worker: WorkerId,
  request: BlockRead,
  control: ReadControl = {},
): Promise<Buffer> {
  const bytes = Buffer.allocUnsafe(sentBytesOf(request));
  let at = 0;
  for await (const chunk of client.read(worker, request, control)) {
    copyBytes(chunk, bytes, at);
    at += chunk.length;
    recycle(chunk);
  }
  return bytes;
}
