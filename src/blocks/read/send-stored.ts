/**
 * Sends stored bytes with their stored checksums, which the reader verifies. It runs on a data
 * thread or on the main thread.
 *
 * Invariant: a checksum is computed from stored bytes only if their unit has just been verified.
 */
import { readSync } from "node:fs";
import {
  bufferChecksumOf,
  partOf,
  rememberChunkChecksums,
  unitBytes,
} from "../../lib/codec/chunk-checksums.ts";
import { crc32 } from "../../lib/codec/crc32.ts";
import { WeirError } from "../../lib/errors.ts";
import { shareEventLoop } from "../../lib/event-loop.ts";
import type { BlockConnection } from "../nats-connection/connection.ts";
import { pooledBuffer, recycle } from "../../lib/memory/buffer-pool.ts";
import type { StoredRange } from "../types.ts";

/** The place of a stored range in a read stream. */
export interface Destination {
  readonly inbox: string;
  /** The position of the first byte in its block. */
  readonly offset: number;
  /** Whether the range ends the stream. */
  readonly isLast: boolean;
  readonly ufsMs: number | undefined;
}

/** @throws WeirError `Corrupt` or `Unavailable`, or an I/O error. Some chunks may have been sent. */
export async function sendStored(
  connection: Pick<BlockConnection, "sendChunk" | "maxChunkBytes">,
  { source, length, crcs, from, to }: StoredRange,
  { inbox, offset, isLast, ufsMs }: Destination,
): Promise<void> {
  const { maxChunkBytes } = connection;
  const step = Math.max(unitBytes, maxChunkBytes - (maxChunkBytes % unitBytes));
  const buffer = source instanceof Uint8Array ? undefined : pooledBuffer(Math.min(step, length));
  for (let start = 0; start < length; start += step) {
    const size = Math.min(step, length - start);
    await shareEventLoop(size);
    const units =
      source instanceof Uint8Array
        ? source.subarray(start, start + size)
        : readNow(source.fd, buffer!.subarray(0, size), source.position + start);
    const own = Uint32Array.from(crcs.slice(start / unitBytes, (start + step) / unitBytes));
    rememberChunkChecksums(units, own);
    const end = Math.min(size, to - start);
    for (let at = Math.max(0, from - start); at < end; at += maxChunkBytes) {
      const stop = Math.min(end, at + maxChunkBytes);
      verifyIfCut(units, own, at);
      verifyIfCut(units, own, stop);
      const chunk = partOf(units, at, stop);
      const header = {
        kind: "chunk",
        offset: offset + start + at - from,
        crc: bufferChecksumOf(chunk),
        last: isLast && start + stop === to,
        ufsMs: start + at === from ? ufsMs : undefined,
      } as const;
      await connection.sendChunk(inbox, header, chunk);
    }
  }
  if (buffer !== undefined) recycle(buffer);
}

function readNow(fd: number, buffer: Uint8Array, position: number): Uint8Array {
  if (readSync(fd, buffer, 0, buffer.length, position) === buffer.length) return buffer;
  throw new WeirError("Corrupt", "Cannot read a block: its file is too short");
}

/** Verifies the unit that a chunk boundary at `at` divides, if any. */
function verifyIfCut(units: Uint8Array, crcs: Uint32Array, at: number): void {
  const start = at - (at % unitBytes);
  if (at === start || at === units.length) return;
  if (crc32(units.subarray(start, start + unitBytes)) === crcs[start / unitBytes]) return;
  throw new WeirError("Corrupt", "Cannot read a block: checksum mismatch");
}
