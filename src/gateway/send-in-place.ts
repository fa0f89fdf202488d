/**
 * Sends verified data of a local tier to a plain TCP socket with sendfile(2), if it is in memory or
 * in the page cache. Node has no such call, so this uses the socket's private descriptor. Ordinary
 * writes are the fallback, at about half the speed.
 *
 * Invariant: sendfile is called only while Node has nothing queued for the socket.
 */
import { readSync } from "node:fs";
import type { ServerResponse } from "node:http";
import { TLSSocket } from "node:tls";
import type { StoredPiece } from "../client/executor/pieces.ts";
import { pooledBuffer, retain } from "../lib/memory/buffer-pool.ts";
import { WeirError } from "../lib/errors.ts";
import { type CLibrary, loadCLibrary } from "../lib/os/libc.ts";

let loading: Promise<ReturnType<CLibrary["declare"]> | undefined> | undefined;

/**
 * Sends as much of a piece that was just verified as the socket takes, and returns a copy of the rest,
 * which the caller must write and recycle.
 * @throws WeirError `Corrupt` if the tier file has been truncated
 */
export type InPlaceSender = (piece: StoredPiece) => Uint8Array[];

/** Returns undefined if the response's next bytes cannot be sent in place. */
export async function inPlaceSender(response: ServerResponse): Promise<InPlaceSender | undefined> {
  if (descriptorOf(response) === undefined) return undefined;
  const sendfile = await (loading ??= loadCLibrary().then(
    (library) => library.declare("long sendfile(int to, int from, int64_t *at, size_t length)"),
    () => undefined,
  ));
  if (sendfile === undefined) return undefined;
  return ({ descriptor, position, from, to, loaded }) => {
    if (loaded !== undefined) return [retain(loaded.subarray(from, to))];
    const [start, length] = [position + from, to - from];
    const target = response.writableLength > 0 ? undefined : descriptorOf(response);
    // After an error, the ordinary write finds it too.
    const sent =
      target === undefined ? 0 : Math.max(0, sendfile(target, descriptor, [start], length));
    // Node counts only its own writes as activity.
    const { socket } = response.req;
    if (socket.timeout) socket.setTimeout(socket.timeout);
    // The socket is full, and only a write of Node's can wait for it.
    return sent < length
      ? [fill(pooledBuffer(length).subarray(sent), descriptor, start + sent)]
      : [];
  };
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
