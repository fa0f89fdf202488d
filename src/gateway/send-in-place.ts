/**
 * Sends verified data of a local tier to a plain TCP socket with sendfile(2), if it is in memory or
 * in the page cache. See docs/internals/private-apis.md for the socket's descriptor.
 *
 * Invariant: sendfile is called only while Node has nothing queued for the socket.
 */
import { readSync } from "node:fs";
import type { ServerResponse } from "node:http";
import { TLSSocket } from "node:tls";
import type { FileBytes, FileHandle, ReadRange } from "../client/file-system.ts";
import { pooledBuffer, recycle } from "../lib/memory/buffer-pool.ts";
import { unitBytes } from "../lib/codec/chunk-checksums.ts";
import { WeirError } from "../lib/errors.ts";
import { shareEventLoop } from "../lib/event-loop.ts";
import { type CLibrary, loadCLibrary } from "../lib/os/libc.ts";
import { chunkTurn } from "./admission.ts";
import { write } from "./exchange.ts";

let loading: Promise<ReturnType<CLibrary["declare"]> | undefined> | undefined;

/** Returns whether `sendInPlace` is likely to send the bytes from `offset` on. */
export function maySendInPlace(response: ServerResponse, file: FileHandle, offset: number) {
  if (descriptorOf(response) === undefined) return false;
  let isInMemory = false;
  file.readInPlace({ offset, length: unitBytes }, (bytes) => {
    isInMemory = "descriptor" in bytes;
    return false;
  });
  return isInMemory;
}

/**
 * Sends the longest start of `range` that is in memory, and returns its length. The response's
 * earlier writes must have ended. A slow client ties up at most `chunkBytes` of memory.
 * @throws WeirError `Corrupt` if a tier file has been truncated
 */
export async function sendInPlace(
  response: ServerResponse,
  file: FileHandle,
  range: ReadRange & { readonly chunkBytes: number },
) {
  const sendfile = await (loading ??= loadCLibrary().then(
    (library) => library.declare("long sendfile(int to, int from, int64_t *at, size_t length)"),
    () => undefined,
  ));
  const end = range.offset + range.length;
  let offset = range.offset;
  while (offset < end && sendfile !== undefined) {
    // An aligned chunk never spans two stripes.
    const length = Math.min(end - offset, range.chunkBytes - (offset % range.chunkBytes));
    await shareEventLoop(length);
    const leave = await chunkTurn(response.req, length);
    let rest: Buffer | undefined;
    const take = (bytes: FileBytes | Uint8Array): boolean => {
      const socket = descriptorOf(response);
      if (socket === undefined || response.writableLength > 0) return false;
      if (!("descriptor" in bytes) || bytes.length !== length) return false;
      // After an error, the ordinary write finds it too.
      const sent = Math.max(0, sendfile(socket, bytes.descriptor, [bytes.position], length));
      // The socket is full, and only a write of Node's can wait for it.
      if (sent < length)
        rest = fill(pooledBuffer(length).subarray(sent), bytes.descriptor, bytes.position + sent);
      return true;
    };
    try {
      if (!file.readInPlace({ offset, length }, take)) break;
    } finally {
      leave();
    }
    offset += length;
    // Node counts only its own writes as activity.
    const { socket } = response.req;
    if (socket.timeout) socket.setTimeout(socket.timeout);
    if (rest === undefined) continue;
    await write(response, rest);
    // An interrupted write may still refer to the buffer.
    if (!socket.destroyed) recycle(rest);
  }
  return offset - range.offset;
}

function fill(buffer: Buffer, descriptor: number, position: number): Buffer {
  if (readSync(descriptor, buffer, 0, buffer.length, position) === buffer.length) return buffer;
  throw new WeirError("Corrupt", "Cannot read a block: its file is too short");
}

/** Returns the socket's descriptor if the body goes to it as it is, and it is this response's turn. */
function descriptorOf({ socket, chunkedEncoding }: ServerResponse): number | undefined {
  if (socket === null || socket instanceof TLSSocket || socket.destroyed || chunkedEncoding)
    return undefined;
  const { fd = -1 } = (socket as { _handle?: { fd?: number } })._handle ?? {};
  return fd < 0 ? undefined : fd;
}
