/**
 * Streams a byte range of a file into an HTTP response. Reads into one buffer while sending
 * another.
 */
import type { ServerResponse } from "node:http";
import { TLSSocket } from "node:tls";
import type { FileHandle, ReadRange } from "../client/file-system.ts";
import { disposableBuffer, isDisposable } from "../lib/os/guarded-file.ts";
import { Gather } from "../client/read/gather.ts";
import { chunkTurn } from "./admission.ts";
import { write } from "./exchange.ts";
import { maySendInPlace, sendInPlace } from "./send-in-place.ts";

/**
 * Chunks are large, because each read from a disk tier costs a round trip to the thread pool. Still
 * larger ones leave the processor's cache between their verification and their sending.
 */
const largeChunkBytes = 1024 * 1024;
/** Responses beyond the first `maxLargeResponses` use smaller buffers, which bounds memory. */
const smallChunkBytes = 128 * 1024;
const maxLargeResponses = 12;
/** Node encrypts a whole write before it sends any of it. This much stays in the processor's cache. */
const tlsSliceBytes = 256 * 1024;
let largeResponses = 0;
/**
 * Buffers of finished responses, kept for reuse. Allocating new ones costs page faults and triggers
 * garbage collections.
 */
const spareBuffers: Buffer[] = [];

/**
 * Sends `range`, which must lie within the file, and ends the response. Stops early if the client
 * disconnects.
 * @param writeHead Writes the HTTP headers, or returns false to skip the body. It is called after
 *   the first read, so that an unreadable file still gets an error status.
 * @throws WeirError if a read fails. If headers were already sent, the caller must destroy the
 *   response.
 */
export async function sendRange(
  response: ServerResponse,
  file: FileHandle,
  { offset, length }: ReadRange,
  writeHead: () => boolean,
): Promise<void> {
  file.expect?.({ offset, length });
  if (length <= smallChunkBytes) {
    const body = Buffer.allocUnsafe(length);
    const size = length === 0 ? 0 : await file.readInto(body, offset);
    if (writeHead()) response.end(body.subarray(0, size));
    return;
  }
  const isLarge = largeResponses < maxLargeResponses;
  const chunkBytes = isLarge ? largeChunkBytes : smallChunkBytes;
  if (isLarge) largeResponses++;
  try {
    await sendChunks(response, file, { offset, length, chunkBytes }, writeHead);
  } finally {
    if (isLarge) largeResponses--;
  }
}

async function sendChunks(
  response: ServerResponse,
  file: FileHandle,
  { offset, length, chunkBytes }: ReadRange & { readonly chunkBytes: number },
  writeHead: () => boolean,
): Promise<void> {
  const buffers: Buffer[] = [];
  // A small chunk would retain a whole message.
  const gathers = chunkBytes === largeChunkBytes ? [new Gather(), new Gather()] : [];
  /** The bytes that have been read or sent. */
  let done = 0;
  const read = async (index: number, maxBytes = chunkBytes): Promise<Uint8Array[]> => {
    const gather = gathers[index % 2];
    gather?.clear();
    const bufferBytes = Math.min(chunkBytes, length - done);
    const size = Math.min(maxBytes, bufferBytes);
    if (size === 0) return [];
    const buffer = (buffers[index % 2] ??= allocate(bufferBytes));
    const target = buffer.subarray(0, size);
    const leave = await chunkTurn(response.req, size);
    const count = await file.readInto(target, offset + done, gather).finally(leave);
    const filled = target.subarray(0, count);
    if (isDisposable(buffer)) {
      done += size;
      return count === 0 ? [] : (gather?.piecesOf(filled) ?? [filled]);
    }
    // A disk read timed out, and may overwrite the buffer with unverified bytes at any time.
    buffers[index % 2] = allocate(bufferBytes);
    return read(index, maxBytes);
  };
  let chunk = await read(0);
  if (!writeHead()) return;
  for (let index = 1; chunk.length > 0 && !response.req.socket.destroyed; index++) {
    const writing = writeInSlices(response, chunk);
    let maxBytes = chunkBytes;
    if (done < length && maySendInPlace(response, file, offset + done)) {
      await writing;
      const rest = { offset: offset + done, length: length - done, chunkBytes };
      done += await sendInPlace(response, file, rest);
      // A disk tier refuses a short chunk, so end the copy where a whole one starts.
      maxBytes -= (offset + done) % chunkBytes;
    }
    [, chunk] = await Promise.all([writing, read(index, maxBytes)]);
  }
  response.end();
  // Do not reuse the buffers after a disconnect: an interrupted write may still refer to one.
  if (response.req.socket.destroyed) return;
  for (const gather of gathers) gather.clear();
  for (const buffer of buffers) {
    const isWanted =
      buffer.length === largeChunkBytes && spareBuffers.length < 2 * maxLargeResponses;
    if (isWanted) spareBuffers.push(buffer);
  }
}

/**
 * Returns a buffer for a chunk. Spare buffers are reserved for large chunks, for which a new
 * allocation costs the most.
 */
function allocate(size: number): Buffer {
  return (size > smallChunkBytes ? spareBuffers.pop() : undefined) ?? disposableBuffer(size);
}

async function writeInSlices(response: ServerResponse, pieces: Uint8Array[]): Promise<void> {
  const { socket } = response.req;
  const sliceBytes = socket instanceof TLSSocket ? tlsSliceBytes : largeChunkBytes;
  for (const piece of pieces) {
    for (let at = 0; at < piece.length && !socket.destroyed; at += sliceBytes)
      await write(response, piece.subarray(at, at + sliceBytes));
  }
}
