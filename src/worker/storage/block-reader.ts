/** Reading blocks from a data file, every 64 KiB of them checked. */
import { readSync } from "node:fs";
import type { Demand } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import { rememberChunkChecksums, partOf } from "../../lib/codec/chunk-checksums.ts";
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import { crcUnitBytes, unitIsIntact } from "./block-file.ts";
import { isDiskError, isHang } from "../integrity/disk-errors.ts";
import type { ReadableFile } from "../../lib/os/guarded-file.ts";

/** Most bytes in one piece. */
const pieceBytes = 512 * 1024;
/** Memory of pieces that is used again, by its length. */
const spares = new Map<number, Buffer[]>();
/** Of each length. */
const maxSpares = 8;

/** A data file that is open. In memory it is read at once: that takes less time than to have another thread do it. */
export interface DataFile {
  readonly file: ReadableFile;
  readonly inMemory: boolean;
}

/**
 * Bytes [offset, offset + length) of the block whose byte 0 is at `blockPosition` of the file. The caller may keep what is
 * yielded, but with `demand`: see there.
 * @throws WeirError `Corrupt` behind the last 64 KiB before damage, or before what the disk does not give
 */
export async function* readBlockFile(
  { file, inMemory }: DataFile,
  blockPosition: number,
  block: BlockInfo,
  range: { readonly offset: number; readonly length: number },
  demand?: Demand,
): AsyncIterable<Uint8Array> {
  const end = range.offset + range.length;
  let at = range.offset;
  while (at < end) {
    const from = Math.floor(at / crcUnitBytes) * crcUnitBytes;
    const max = demand === undefined ? pieceBytes : pieceFor(await demand());
    const wanted = Math.ceil(Math.min(end, from + max) / crcUnitBytes) * crcUnitBytes;
    const to = Math.min(wanted, block.length);
    let space = demand === undefined ? undefined : takeSpare(max);
    const piece = space?.subarray(0, to - from) ?? Buffer.allocUnsafeSlow(to - from);
    try {
      const position = blockPosition + from;
      const isFilled = inMemory && fillNow(file, piece, position);
      const filling = isFilled ? undefined : fill(file, piece, position);
      const cause = await filling?.catch((error: unknown) => {
        // A disk that hangs may write there at any time.
        space = undefined;
        throw error;
      });
      const [damaged = Infinity] = damagedUnits(block, from, piece);
      const stop = Math.min(end, to, damaged * crcUnitBytes);
      // Who sends it needs its sum again.
      if (damaged === Infinity) rememberChunkChecksums(piece, checksumsIn(block, from, to));
      if (stop > at) yield partOf(piece, at - from, stop - from);
      at = stop;
      if (at < end && at < to) {
        const what = `Cannot read a block: its bytes at ${at} are not what was written`;
        throw new WeirError("Corrupt", what, { cause });
      }
    } finally {
      if (space !== undefined) putSpare(space);
    }
  }
}

/** The length of a piece that can leave nearly at once: of a few lengths, so that its memory fits others. */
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

/** Whether the file gave all bytes at once; why it did not is found out by `fill`. */
function fillNow(file: ReadableFile, buffer: Buffer, position: number): boolean {
  try {
    return readSync(file.fd, buffer, 0, buffer.length, position) === buffer.length;
  } catch {
    return false;
  }
}

/** Units that are not what was written, by their index in the block, of a piece that begins at byte `from` of it. */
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
  /** Units that are not what was written or cannot be read, by their index in the block. */
  readonly damaged: readonly number[];
  /** Why a unit could not be read. */
  readonly cause: unknown;
}

/** Compares all of a block with its crcs, piece by piece. */
export async function* checkBlock(
  file: ReadableFile,
  blockPosition: number,
  block: BlockInfo,
): AsyncIterable<CheckedPiece> {
  const buffer = Buffer.allocUnsafeSlow(Math.min(pieceBytes, block.length));
  for (let from = 0; from < block.length; from += pieceBytes) {
    const piece = buffer.subarray(0, Math.min(pieceBytes, block.length - from));
    const cause = await fill(file, piece, blockPosition + from);
    yield { length: piece.length, damaged: damagedUnits(block, from, piece), cause };
  }
}

/**
 * Fills the buffer with what the disk gives, and zeros in the place of the rest; returns why there is a rest.
 * @throws WeirError `Unavailable` when the disk hangs
 */
export async function fill(file: ReadableFile, buffer: Buffer, position: number): Promise<unknown> {
  let cause = await errorOf(readFully(file, buffer, position));
  if (cause === undefined) return undefined;
  // A piece that cannot be read as a whole may be good but for one unit.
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

/** @throws WeirError `Corrupt` when the file ends before, or the disk does not give the bytes */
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
          ? new WeirError("Corrupt", `Cannot read a block: the disk does not give ${place}`, {
              cause,
            })
          : cause;
      });
    if (bytesRead === 0) {
      throw new WeirError(
        "Corrupt",
        `Cannot read a block: its file ends at ${position + filled}, wanted ${position + buffer.length}`,
      );
    }
    filled += bytesRead;
  }
}
