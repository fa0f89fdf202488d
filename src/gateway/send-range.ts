/** Streams a part of a file into an HTTP response, with two buffers of memory. */
import type { ServerResponse } from "node:http";
import type { FileHandle, ReadRange } from "../client/file-system.ts";

const chunkBytes = 1024 * 1024;

/**
 * Sends `range`, which must lie within the file, and ends the response. Stops if the peer leaves.
 * @param writeHead Called after the first read, so that an unreadable file still gets an error
 *   status. It returns false to send nothing.
 * @throws WeirError of `FileHandle.readInto`. If the head was written, destroy the response.
 */
export async function sendRange(
  response: ServerResponse,
  file: FileHandle,
  { offset, length }: ReadRange,
  writeHead: () => boolean,
): Promise<void> {
  const buffers: Buffer[] = [];
  const read = async (index: number) => {
    const done = index * chunkBytes;
    const size = Math.max(0, Math.min(chunkBytes, length - done));
    const target = (buffers[index % 2] ??= Buffer.allocUnsafeSlow(size)).subarray(0, size);
    return size === 0 ? target : target.subarray(0, await file.readInto(target, offset + done));
  };
  let chunk = await read(0);
  if (!writeHead()) return;
  for (let index = 1; chunk.length > 0 && !response.req.socket.destroyed; index++) {
    [, chunk] = await Promise.all([write(response, chunk), read(index)]);
  }
  response.end();
}

/** Resolves when `chunk` may be reused. Node drops the callback if the connection has ended. */
function write(response: ServerResponse, chunk: Buffer): Promise<void> {
  const { socket } = response.req;
  return new Promise((resolve) => {
    const done = () => {
      socket.off("close", done);
      resolve();
    };
    socket.on("close", done);
    response.write(chunk, done);
  });
}
