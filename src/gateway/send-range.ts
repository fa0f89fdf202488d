/** Streams a byte range of a file into an HTTP response, chunk by chunk. */
import type { ServerResponse } from "node:http";
import { TLSSocket } from "node:tls";
import { isStored } from "../client/executor/pieces.ts";
import type { ReadPlan } from "../client/executor/read-plan.ts";
import type { FileHandle, ReadRange } from "../client/file-system.ts";
import { shareEventLoop } from "../lib/event-loop.ts";
import { recycle, retain, sharedBuffer } from "../lib/memory/buffer-pool.ts";
import { chunkTurn } from "./admission.ts";
import { write } from "./exchange.ts";
import { type InPlaceSender, inPlaceSender } from "./send-in-place.ts";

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
  for (let at = offset; at < offset + length && !response.req.socket.destroyed;) {
    // An aligned chunk never spans two stripes.
    const range = {
      offset: at,
      length: Math.min(offset + length - at, chunkBytes - (at % chunkBytes)),
    };
    await shareEventLoop(range.length);
    const send = at === offset ? undefined : await inPlaceSender(response);
    const leave = await chunkTurn(response.req, range.length);
    // A small chunk would retain a whole message.
    const mayRetain = chunkBytes === largeChunkBytes;
    const chunk = await nextChunk(file, range, { send, mayRetain }).finally(leave);
    try {
      if (at === offset && !writeHead()) return;
      await writeInSlices(response, chunk.unsent);
    } finally {
      for (const bytes of chunk.unsent) recycle(bytes);
    }
    if (chunk.length === 0) break;
    at += chunk.length;
  }
  response.end();
}

interface Chunk {
  readonly length: number;
  /** The bytes that are not in the socket yet. The caller must recycle them. */
  readonly unsent: Uint8Array[];
}

interface Shortcuts {
  readonly send: InPlaceSender | undefined;
  readonly mayRetain: boolean;
}

async function nextChunk(
  file: FileHandle,
  range: ReadRange,
  { send, mayRetain }: Shortcuts,
): Promise<Chunk> {
  const plan = await file.plan?.(range);
  try {
    const { pieces = [], length = 0 } = plan ?? {};
    if (plan && mayRetain && pieces.every((piece) => piece instanceof Uint8Array))
      return { length, unsent: pieces.map(retain) };
    if (!plan || !send || pieces.length !== 1 || !isStored(pieces[0]!))
      return await copy(file, range, plan);
    if (await plan.verify()) return { length, unsent: send(pieces[0]) };
    return await copy(file, range, undefined);
  } finally {
    plan?.release();
  }
}

async function copy(
  file: FileHandle,
  range: ReadRange,
  plan: ReadPlan | undefined,
): Promise<Chunk> {
  const buffer = sharedBuffer(range.length);
  try {
    const length = (await plan?.fill(buffer))
      ? plan!.length
      : await file.readInto(buffer, range.offset);
    return { length, unsent: [retain(buffer.subarray(0, length))] };
  } finally {
    recycle(buffer);
  }
}

async function writeInSlices(response: ServerResponse, pieces: Uint8Array[]): Promise<void> {
  const { socket } = response.req;
  const sliceBytes = socket instanceof TLSSocket ? tlsSliceBytes : largeChunkBytes;
  for (const piece of pieces) {
    for (let at = 0; at < piece.length && !socket.destroyed; at += sliceBytes)
      await write(response, piece.subarray(at, at + sliceBytes));
  }
}
