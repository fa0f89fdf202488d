/** Reads blocks from a data file and verifies the checksum of every 64 KiB unit. */
import { readSync } from "node:fs";
import type { Demand, Sent } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import { rememberChunkChecksums, partOf } from "../../lib/codec/chunk-checksums.ts";
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import { crcUnitBytes, unitIsIntact } from "./block-file.ts";
import { isDiskError, isHang } from "../tiers/disk-errors.ts";
import type { ReadableFile } from "../../lib/os/guarded-file.ts";
import { shareEventLoop } from "../../lib/event-loop.ts";

/** Maximum chunk size. */
const pieceBytes = 512 * 1024;
/** Pool of reusable buffers, keyed by length. */
const spares = new Map<number, Buffer[]>();
/** Maximum number of pooled buffers per length. */
const maxSpares = 8;

/**
 * An open data file. If it is in a memory tier, it is read synchronously, which is faster than
 * going through the thread pool.
 */
export interface DataFile {
  readonly file: ReadableFile;
  readonly inMemory: boolean;
}

/**
 * Yields a range of the block at file offset `blockPosition`, verifying its checksums. `demand`
 * returns how many bytes the reader can accept. If it is given, buffers are reused, so each chunk
 * is valid only until the next one is requested.
 *
 * @throws WeirError `Corrupt` at the first corrupt or unreadable 64 KiB unit
 */
export async function* readBlockFile(
  { file, inMemory }: DataFile,
  blockPosition: number,
  block: BlockInfo,
  range: { readonly offset: number; readonly length: number },
  demand?: Demand<Sent>,
): AsyncIterable<Uint8Array> {
  const end = range.offset + range.length;
  let at = range.offset;
  while (at < end) {
    const from = Math.floor(at / crcUnitBytes) * crcUnitBytes;
    const max = demand === undefined ? pieceBytes : pieceFor(await demand());
    const unitEnd = Math.ceil(Math.min(end, from + max) / crcUnitBytes) * crcUnitBytes;
    const to = Math.min(unitEnd, block.length);
    if (inMemory) await shareEventLoop(to - from);
    let pooled = demand === undefined ? undefined : takeSpare(max);
    const piece = pooled?.subarray(0, to - from) ?? Buffer.allocUnsafeSlow(to - from);
    try {
      const position = blockPosition + from;
      const isFilled = inMemory && fillNow(file, piece, position);
      const filling = isFilled ? undefined : fill(file, piece, position);
      const cause = await filling?.catch((error: unknown) => {
        // Do not return this buffer to the pool: the read that timed out may still write to it.
        pooled = undefined;
        throw error;
      });
      const [damaged = Infinity] = damagedUnits(block, from, piece);
      const stop = Math.min(end, to, damaged * crcUnitBytes);
      // Attach the verified checksums to the chunk, so that they are not recomputed when it is
      // sent.
      if (damaged === Infinity) rememberChunkChecksums(piece, checksumsIn(block, from, to));
      if (stop > at) yield partOf(piece, at - from, stop - from);
      at = stop;
      if (at < end && at < to) {
        const message = `Cannot read a block: checksum mismatch at offset ${at}`;
        throw new WeirError("Corrupt", message, { cause });
      }
    } finally {
      if (pooled !== undefined) putSpare(pooled);
    }
  }
}

/**
 * Picks a chunk size for the number of bytes that the reader can accept. Sizes are powers of two,
 * so that buffers can be pooled.
 */
function pieceFor(demanded: number): number {
  let length = pieceBytes;
  while (length > demanded && length > crcUnitBytes) length /= 2;
  return length;
}

function takeSpare(length: number): Buffer {
  return spares.get(length)?.pop() ?? Buffer.allocUnsafeSlow(length);
}

function putSpare(buffer: Buffer): void {
  const known = spares.get(buffer.length) ?? [];
  spares.set(buffer.length, known);
  if (known.length < maxSpares) known.push(buffer);
}

function checksumsIn(block: BlockInfo, from: number, to: number): Uint32Array {
  return block.crcs.subarray(from / crcUnitBytes, Math.ceil(to / crcUnitBytes));
}

/** Tries a synchronous read. On failure, the caller retries with `fill` to get the error. */
function fillNow(file: ReadableFile, buffer: Buffer, position: number): boolean {
  try {
    return readSync(file.fd, buffer, 0, buffer.length, position) === buffer.length;
  } catch {
    return false;
  }
}

/**
 * Returns the indexes of the 64 KiB units that fail their checksum, in a chunk that starts at block
 * offset `from`.
 */
function damagedUnits(block: BlockInfo, from: number, piece: Buffer): number[] {
  const damaged: number[] = [];
  for (let at = 0; at < piece.length; at += crcUnitBytes) {
    const unitIndex = (from + at) / crcUnitBytes;
    const unit = piece.subarray(at, at + crcUnitBytes);
    if (!unitIsIntact(block, unitIndex, unit)) damaged.push(unitIndex);
  }
  return damaged;
}

export interface CheckedPiece {
  readonly length: number;
  /** Indexes of the block's 64 KiB checksum units that are corrupt or unreadable. */
  readonly damaged: readonly number[];
  /** The read error, if part of the chunk was unreadable. */
  readonly cause: unknown;
}

/** Verifies a whole block, yielding one result per chunk. */
export async function* checkBlock(
  file: ReadableFile,
  blockPosition: number,
  block: BlockInfo,
): AsyncIterable<CheckedPiece> {
  const buffer = Buffer.allocUnsafeSlow(Math.min(pieceBytes, block.length));
  for (let from = 0; from < block.length; from += pieceBytes) {
    const piece = buffer.subarray(0, Math.min(pieceBytes, block.length - from));
    await shareEventLoop(piece.length);
    const cause = await fill(file, piece, blockPosition + from);
    yield { length: piece.length, damaged: damagedUnits(block, from, piece), cause };
  }
}

/**
 * Reads into `buffer`, zero-filling unreadable units. Returns the read error, if any.
 * @throws WeirError `Unavailable` if the disk hangs
 */
export async function fill(file: ReadableFile, buffer: Buffer, position: number): Promise<unknown> {
  let cause = await errorOf(readFully(file, buffer, position));
  if (cause === undefined) return undefined;
  // Read again in 64 KiB units, so that one bad sector does not make the whole buffer unreadable.
  for (let at = 0; at < buffer.length; at += crcUnitBytes) {
    const unit = buffer.subarray(at, at + crcUnitBytes);
    const error = await errorOf(readFully(file, unit, position + at));
    if (error === undefined) continue;
    if (isHang(error)) throw error as Error;
    unit.fill(0);
    cause = error;
  }
  return cause;
}

function errorOf(done: Promise<void>): Promise<unknown> {
  return done.then(
    () => undefined,
    (error: unknown) => error,
  );
}

/** Fills `buffer`. @throws WeirError `Corrupt` on a short file or a disk error */
export async function readFully(
  file: ReadableFile,
  buffer: Buffer,
  position: number,
): Promise<void> {
  let filled = 0;
  while (filled < buffer.length) {
    const { bytesRead } = await file
      .read(buffer, filled, buffer.length - filled, position + filled)
      .catch((cause: unknown) => {
        const place = `${buffer.length} bytes at ${position} of its file`;
        throw isDiskError(cause)
          ? new WeirError("Corrupt", `Cannot read a block: the disk failed to read ${place}`, {
              cause,
            })
          : cause;
      });
    if (bytesRead === 0) {
      throw new WeirError(
        "Corrupt",
        `Cannot read a block: its file ends at ${position + filled}, expected ${position + buffer.length}`,
      );
    }
    filled += bytesRead;
  }
}
