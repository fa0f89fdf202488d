/**
 * Reads and verifies the pieces of a read. These functions are synchronous, take plain data and never
 * wait for a disk, so any thread can run them.
 */
import { readSync } from "node:fs";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";
import { crc32 } from "../../lib/codec/crc32.ts";
import { copyBytes } from "../../lib/memory/buffer-pool.ts";
import { type CachedRead, loadCachedRead } from "../../lib/os/cached-read.ts";

/** This much stays in the processor's cache between its copy and its checksum. */
const stepBytes = 4 * unitBytes;
/** Smaller pieces are copied, because a vectored write takes a limited number. */
const minKeptBytes = 16 * 1024;

/** A tier file that this process has open. */
export interface StoredFile {
  readonly descriptor: number;
  readonly inMemory: boolean;
}

/** Bytes [position, position + length) of a tier file, of which the read wants [from, to). */
export interface StoredPiece extends StoredFile {
  readonly position: number;
  readonly length: number;
  /** Both count from `position`. */
  readonly from: number;
  readonly to: number;
  /** One per 64 KiB unit. Absent if the bytes were verified recently, and then all are wanted. */
  readonly crcs: readonly number[] | undefined;
  /** All `length` bytes, unverified, once they have been read from a disk. */
  loaded?: Uint8Array;
}

/** Verified bytes that were received, a range of a tier file, or the length of a hole. */
export type Piece = Uint8Array | StoredPiece | number;

export interface Fault {
  /** An index in the pieces. */
  readonly piece: number;
  /** The first byte of the piece that is corrupt or unreadable, or that only its disk has. */
  readonly offset: number;
  readonly needsDisk: boolean;
}

let readCached: CachedRead = () => false;
let preparing: Promise<unknown> | undefined;
/** Holds a unit of which only a part is wanted. */
let edge: Buffer | undefined;
let scratch = Buffer.alloc(0);

/** Lets this thread read the part of a disk's files that is in the page cache. */
export function prepareDiskReads(): Promise<unknown> {
  return (preparing ??= loadCachedRead().then((loaded) => (readCached = loaded)));
}

export function isStored(piece: Piece): piece is StoredPiece {
  return typeof piece === "object" && "descriptor" in piece;
}

export function lengthOf(piece: Piece): number {
  if (typeof piece === "number") return piece;
  return isStored(piece) ? piece.to - piece.from : piece.length;
}

/** Fills `target` from `position` if that needs no disk. After false, `target` holds garbage. */
export function readNow(file: StoredFile, target: Uint8Array, position: number): boolean {
  if (!file.inMemory) return readCached(file.descriptor, target, position);
  try {
    return readSync(file.descriptor, target, 0, target.length, position) === target.length;
  } catch {
    return false;
  }
}

/** Copies the verified bytes to the start of `target`. After a fault, it holds garbage. */
export function fillFrom(pieces: readonly Piece[], target: Uint8Array): Fault | undefined {
  const chunks = assemble(pieces, target, Infinity);
  return Array.isArray(chunks) ? undefined : chunks;
}

/**
 * Returns the verified bytes in a few chunks, without copying large ones that are in memory already.
 * They are valid until this thread's next call.
 */
export function readPieces(pieces: readonly Piece[]): Uint8Array[] | Fault {
  const length = pieces.reduce((sum: number, piece) => sum + lengthOf(piece), 0);
  if (scratch.length < length) scratch = Buffer.allocUnsafeSlow(length);
  return assemble(pieces, scratch, minKeptBytes);
}

export function verifyPieces(pieces: readonly Piece[]): Fault | undefined {
  const chunks = readPieces(pieces);
  return Array.isArray(chunks) ? undefined : chunks;
}

/** Returns the functions that a data thread offers for pieces. */
export function pieceFunctions() {
  const ready = prepareDiskReads();
  return {
    fill: (pieces: readonly Piece[], target: Uint8Array) =>
      ready.then(() => fillFrom(pieces, target)),
    verify: (pieces: readonly Piece[]) => ready.then(() => verifyPieces(pieces)),
  };
}

/** Puts each piece at its offset in `space`, unless it has `keptBytes` and is in memory. */
function assemble(pieces: readonly Piece[], space: Uint8Array, keptBytes: number) {
  const chunks: Uint8Array[] = [];
  /** `space` has the bytes [start, end), which are in no chunk yet. */
  let [start, end] = [0, 0];
  for (const [index, piece] of pieces.entries()) {
    const target = space.subarray(end, end + lengthOf(piece));
    let bytes: Uint8Array = target;
    if (typeof piece === "number") target.fill(0);
    else if (!isStored(piece)) bytes = piece;
    else {
      const fault = readStored(piece, target);
      if (fault !== undefined) return { piece: index, ...fault };
      bytes = piece.loaded?.subarray(piece.from, piece.to) ?? target;
    }
    if (bytes !== target && bytes.length >= keptBytes) {
      if (end > start) chunks.push(space.subarray(start, end));
      chunks.push(bytes);
      start = end + bytes.length;
    } else if (bytes !== target) copyBytes(bytes, target);
    end += bytes.length;
  }
  if (end > start) chunks.push(space.subarray(start, end));
  return chunks;
}

/** Verifies a piece, and puts its wanted bytes in `target` unless it is loaded. */
function readStored(piece: StoredPiece, target: Uint8Array): Omit<Fault, "piece"> | undefined {
  const { position, length, from, to, crcs, loaded } = piece;
  /** The end of the units that are wanted whole. */
  const wholeEnd = to === length ? to : to - (to % unitBytes);
  for (let at = 0; at < length;) {
    const isWhole = at >= from && at < wholeEnd;
    const end = isWhole ? Math.min(wholeEnd, at + stepBytes) : Math.min(length, at + unitBytes);
    const bytes =
      loaded?.subarray(at, end) ??
      (isWhole
        ? target.subarray(at - from, end - from)
        : (edge ??= Buffer.allocUnsafeSlow(unitBytes)).subarray(0, end - at));
    if (loaded === undefined && !readNow(piece, bytes, position + at))
      return { offset: at, needsDisk: !piece.inMemory };
    for (let unit = at; crcs !== undefined && unit < end; unit += unitBytes) {
      if (crc32(bytes.subarray(unit - at, unit - at + unitBytes)) !== crcs[unit / unitBytes])
        return { offset: unit, needsDisk: false };
    }
    if (loaded === undefined && !isWhole)
      copyBytes(bytes.subarray(Math.max(0, from - at), to - at), target, Math.max(0, at - from));
    at = end;
  }
  return undefined;
}
