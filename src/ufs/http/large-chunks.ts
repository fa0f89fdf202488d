/**
 * Joins the chunks of a download. Over TLS they have only 16 KiB, and each would pass through every
 * layer between the socket and the cache. They would also outlive the young generation there, and so
 * cause page faults and full garbage collections. Copying them into pooled buffers costs less.
 */
import { IncomingMessage } from "node:http";
import { pooledBuffer, recycle, retain } from "../../lib/memory/buffer-pool.ts";

const bufferBytes = 1024 * 1024;
/** A slow download is passed on at this interval, so that its readers and timeouts see progress. */
const maxDelayMs = 25;
/** Smaller buffers may be part of Node's pool. */
const minFreedBytes = 16 * 1024;

/**
 * Yields the bytes of `source`, of which `length` are expected, in chunks of up to 1 MiB. The caller
 * may keep them, or `recycle` each once. Bytes that precede an error are yielded before it.
 */
export async function* largeChunks(
  source: AsyncIterable<Uint8Array>,
  length: number,
): AsyncIterable<Uint8Array> {
  // Other sources may still use their chunks.
  const ownsChunks = source instanceof IncomingMessage;
  let buffer: Buffer = Buffer.alloc(0);
  let [from, to] = [0, 0];
  let dueMs = performance.now() + maxDelayMs;
  const take = () => {
    const chunk = retain(buffer.subarray(from, to));
    from = to;
    dueMs = performance.now() + maxDelayMs;
    return chunk;
  };
  try {
    for await (const chunk of source) {
      for (let at = 0; at < chunk.length;) {
        if (to === buffer.length) {
          recycle(buffer);
          buffer = pooledBuffer(Math.min(bufferBytes, Math.max(length, chunk.length - at)));
          length -= buffer.length;
          from = to = 0;
        }
        const piece = chunk.subarray(at, at + buffer.length - to);
        buffer.set(piece, to);
        to += piece.length;
        at += piece.length;
        if (to === buffer.length) yield take();
      }
      if (ownsChunks) discard(chunk);
      if (to > from && performance.now() >= dueMs) yield take();
    }
    if (to > from) yield take();
  } catch (error) {
    if (to > from) yield take();
    throw error;
  } finally {
    recycle(buffer);
  }
}

/** Frees a buffer of the HTTP parser, so that the next one reuses the memory. */
function discard({ buffer, length }: Uint8Array): void {
  if (length >= minFreedBytes && length === buffer.byteLength) (buffer as ArrayBuffer).transfer(0);
}
