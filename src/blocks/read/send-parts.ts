/**
 * Sends the data of reads in as few messages as possible, on a data thread or on the main thread.
 * Stored bytes go with their stored checksums, which the reader verifies.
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
import { encodeMessage, type PartHeader, partHeaderBytes } from "../messages.ts";
import type { BlockConnection } from "../nats-connection/connection.ts";
import { pooledBuffer, recycle, retain } from "../../lib/memory/buffer-pool.ts";
import type { StoredRange } from "../types.ts";

/** Bytes of the request's range number `range`, from `offset` of its block. */
export interface Part {
  readonly range: number;
  readonly offset: number;
  /** Verified bytes, or the location of stored ones. */
  readonly data: Uint8Array | StoredRange;
}

export interface Destination {
  readonly inbox: string;
  readonly ufsMs: number | undefined;
}

/** A shorter message is copied, and shares its write to the socket with those that follow soon. */
const maxCopiedBytes = 32 * 1024;

export function lengthOf(...parts: readonly Part[]): number {
  let bytes = 0;
  for (const { data } of parts)
    bytes += data instanceof Uint8Array ? data.length : data.to - data.from;
  return bytes;
}

/** @throws WeirError `Corrupt` or `Unavailable`, or an I/O error. Some parts may have been sent. */
export async function sendParts(
  connection: BlockConnection,
  parts: readonly Part[],
  destination: Destination,
): Promise<void> {
  const { maxChunkBytes } = connection;
  const message = new DataMessage(connection, destination);
  for (const part of parts) {
    let { offset } = part;
    for (const chunk of chunksOf(part.data, maxChunkBytes)) {
      if (!message.hasRoomFor(chunk)) await message.send();
      message.add({ range: part.range, offset }, chunk);
      offset += chunk.length;
      // This frees the buffer before the next chunk is read.
      if (chunk.length === maxChunkBytes) await message.send();
    }
  }
  await message.send();
}

/** Collects the chunks of one message at a time. */
class DataMessage {
  readonly #connection: BlockConnection;
  readonly #inbox: string;
  readonly #ufsMs: number | undefined;
  /** The range with which the previous message ended. Its reader knows `#ufsMs` already. */
  #lastRange: number | undefined;
  readonly #parts: PartHeader[] = [];
  readonly #chunks: Uint8Array[] = [];
  #bytes = 0;

  constructor(connection: BlockConnection, { inbox, ufsMs }: Destination) {
    this.#connection = connection;
    this.#inbox = inbox;
    this.#ufsMs = ufsMs;
  }

  hasRoomFor({ length }: Uint8Array): boolean {
    const headerBytes = this.#parts.length * partHeaderBytes;
    return this.#bytes + headerBytes + length <= this.#connection.maxChunkBytes;
  }

  add({ range, offset }: Omit<Part, "data">, chunk: Uint8Array): void {
    this.#parts.push({ range, offset, length: chunk.length, crc: bufferChecksumOf(chunk) });
    this.#chunks.push(retain(chunk));
    this.#bytes += chunk.length;
  }

  async send(): Promise<void> {
    if (this.#parts.length === 0) return;
    const connection = this.#connection;
    const { range } = this.#parts.at(-1)!;
    const ufsMs = range === this.#lastRange ? undefined : this.#ufsMs;
    const header = { kind: "data", parts: this.#parts.splice(0), ufsMs } as const;
    const [chunks, bytes] = [this.#chunks.splice(0), this.#bytes];
    [this.#bytes, this.#lastRange] = [0, range];
    // A message that waits for the socket holds up its request, whose limits thus bound the memory.
    if (bytes > maxCopiedBytes || connection.isBacklogged) {
      await connection.sendChunk(this.#inbox, header, chunks);
      await shareEventLoop(bytes);
    } else connection.sendSoon(this.#inbox, encodeMessage(header, ...chunks));
    chunks.forEach(recycle);
  }
}

/** Yields data in chunks with remembered checksums. To use one after the next, `retain` it. */
function* chunksOf(data: Part["data"], maxBytes: number): Generator<Uint8Array> {
  if (data instanceof Uint8Array) {
    for (let at = 0; at === 0 || at < data.length; at += maxBytes)
      yield partOf(data, at, at + maxBytes);
    return;
  }
  const { source, length, crcs, from, to } = data;
  const step = Math.max(unitBytes, maxBytes - (maxBytes % unitBytes));
  for (let start = 0; start < length; start += step) {
    const size = Math.min(step, length - start);
    const units =
      source instanceof Uint8Array
        ? retain(source.subarray(start, start + size))
        : readNow(source.fd, pooledBuffer(size), source.position + start);
    const own = Uint32Array.from(crcs.slice(start / unitBytes, (start + step) / unitBytes));
    rememberChunkChecksums(units, own);
    const end = Math.min(size, to - start);
    for (let at = Math.max(0, from - start); at < end; at += maxBytes) {
      const stop = Math.min(end, at + maxBytes);
      verifyIfCut(units, own, at);
      verifyIfCut(units, own, stop);
      yield partOf(units, at, stop);
    }
    recycle(units);
  }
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
