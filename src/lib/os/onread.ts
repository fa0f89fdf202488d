/**
 * Gives a connected socket Node's `onread` option, which `tls.connect` ignores when it upgrades a
 * socket. Without it, each TLS record of 16 KiB gets a new buffer. This sets private fields of the
 * socket (test/lib/private-apis.test.ts).
 */
import type { Socket } from "node:net";

export interface OnRead {
  /** Returns the memory for the next bytes; never empty. */
  readonly buffer: () => Uint8Array;
  readonly callback: (count: number) => void;
}

/** Returns false, and changes nothing, if the socket has unread data or Node's internals differ. */
export function setOnRead(socket: Socket, { buffer, callback }: OnRead): boolean {
  const symbols = Object.getOwnPropertySymbols(socket);
  const [current, onBytes, next] = ["kBuffer", "kBufferCb", "kBufferGen"].map((name) =>
    symbols.find(({ description }) => description === name),
  );
  const handle = (socket as { _handle?: { useUserBuffer?(memory: Uint8Array): void } })._handle;
  if (!current || !onBytes || !next || !handle?.useUserBuffer) return false;
  if (socket.readableLength > 0) return false;
  const first = buffer();
  Object.assign(socket, { [current]: first, [onBytes]: callback, [next]: buffer });
  handle.useUserBuffer(first);
  return true;
}
