/** Reads blocks from a data file and verifies the checksum of every 64 KiB unit. */
import type { Demand, Sent } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import { rememberChunkChecksums, partOf, unitBytes } from "../../lib/codec/chunk-checksums.ts";
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import { unitIsIntact } from "./block-file.ts";
import { isDiskError, isHang } from "../tiers/disk-errors.ts";
import type { ReadableFile } from "../../lib/os/guarded-file.ts";
import { shareEventLoop } from "../../lib/event-loop.ts";
import { pooledBuffer, recycle } from "../../lib/memory/buffer-pool.ts";

/** Maximum chunk size. */
const pieceBytes = 512 * 1024;

/**
 * Yields a range of the block at file offset `blockPosition`, verifying its checksums. `demand`
 * returns how many bytes the reader can accept. If it is given, buffers are reused, so each chunk
 * is valid only until the next one is requested.
 *
 * @throws WeirError `Corrupt` at the first corrupt or unreadable 64 KiB unit
 */
export async function* readBlockFile(
  { file, inMemory }: { readonly file: ReadableFile; readonly inMemory: boolean },
  blockPosition: number,
  block: BlockInfo,
  range: { readonly offset: number; readonly length: number },
  demand?: Demand<Sent>,
): AsyncIterable<Uint8Array> {
  const end = range.offset + range.length;
  let at = range.offset;
  while (at < end) {
    const from = Math.floor(at / unitBytes) * unitBytes;
    const max = demand === undefined ? pieceBytes : pieceFor(await demand());
    const unitEnd = Math.ceil(Math.min(end, from + max) / unitBytes) * unitBytes;
    const to = Math.min(unitEnd, block.length);
    // A file in memory is read synchronously.
    if (inMemory) await shareEventLoop(to - from);
    const pooled = demand && pooledBuffer(max);
    const piece = pooled?.subarray(0, to - from) ?? Buffer.allocUnsafeSlow(to - from);
    try {
      const cause = await fill(file, piece, blockPosition + from);
      const [damaged = Infinity] = damagedUnits(block, from, piece);
      const stop = Math.min(end, to, damaged * unitBytes);
      // Attach the verified checksums to the chunk, so that they are not recomputed when it is
      // sent.
      const crcs = block.crcs.subarray(from / unitBytes, Math.ceil(to / unitBytes));
      if (damaged === Infinity) rememberChunkChecksums(piece, crcs);
      if (stop > at) yield partOf(piece, at - from, stop - from);
      at = stop;
      if (at < end && at < to) {
        const message = `Cannot read a block: checksum mismatch at offset ${at}`;
        throw new WeirError("Corrupt", message, { cause });
      }
    } finally {
      if (pooled !== undefined) recycle(pooled);
    }
  }
}

/**
 * Picks a chunk size for the number of bytes that the reader can accept. Sizes are powers of two,
 * so that buffers can be pooled.
 */
function pieceFor(demanded: number): number {
  let length = pieceBytes;
  while (length > demanded && length > unitBytes) length /= 2;
  return length;
}

/**
 * Returns the indexes of the 64 KiB units that fail their checksum, in a chunk that starts at block
 * offset `from`.
 */
function damagedUnits(block: BlockInfo, from: number, piece: Buffer): number[] {
  const damaged: number[] = [];
  for (let at = 0; at < piece.length; at += unitBytes) {
    const unitIndex = (from + at) / unitBytes;
    const unit = piece.subarray(at, at + unitBytes);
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
  let cause = await readFully(file, buffer, position).catch((error: unknown) => error);
  if (cause === undefined) return undefined;
  // Read again in 64 KiB units, so that one bad sector does not make the whole buffer unreadable.
  for (let at = 0; at < buffer.length; at += unitBytes) {
    const unit = buffer.subarray(at, at + unitBytes);
    const error = await readFully(file, unit, position + at).catch((thrown: unknown) => thrown);
    if (error === undefined) continue;
    if (isHang(error)) throw error as Error;
    unit.fill(0);
    cause = error;
  }
  return cause;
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
        const where = `${buffer.length} bytes at ${position} of its file`;
        throw isDiskError(cause)
          ? new WeirError("Corrupt", `Cannot read a block: the disk failed to read ${where}`, {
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
