/**
 * Maps a file's uncommitted byte ranges (pieces) to their data in the write log, the client's
 * append-only memory buffer. Does no I/O.
 *
 * Invariants
 * 1. Pieces are sorted by file offset and do not overlap: the latest write of a byte wins.
 * 2. Pieces that are adjacent both in the file and in the log are merged.
 */
import type { WriteId } from "../../lib/ids.ts";
import type { Extent } from "../../rpc/protocol/types/layouts.ts";
import type { WriteLog } from "./log.ts";
import { bisect } from "../../lib/collections/sorted-ids.ts";

/** Bytes [fileOffset, fileOffset + length) of the file are at `logOffset` of the log. */
export interface Piece {
  readonly fileOffset: number;
  readonly length: number;
  readonly logOffset: number;
}

export class PendingExtents {
  #pieces: Piece[] = [];

  get count(): number {
    return this.#pieces.length;
  }

  /** The file offset at which the last uncommitted range ends; 0 if there is none. */
  get end(): number {
    const last = this.#pieces[this.#pieces.length - 1];
    return last === undefined ? 0 : last.fileOffset + last.length;
  }

  /** All uncommitted ranges, sorted by file offset. */
  get pieces(): readonly Piece[] {
    return this.#pieces;
  }

  /** Records a write, replacing any ranges that it overlaps. */
  insert(fileOffset: number, length: number, logOffset: number): void {
    if (length === 0) return;
    const end = fileOffset + length;
    const pieces = this.#pieces;
    const last = pieces[pieces.length - 1];
    if (last !== undefined && follows(last, fileOffset, logOffset)) {
      pieces[pieces.length - 1] = { ...last, length: last.length + length };
      return;
    }
    const from = this.#firstEndingAfter(fileOffset);
    let to = from;
    const replacement: Piece[] = [];
    while (to < pieces.length && pieces[to]!.fileOffset < end) {
      const old = pieces[to++]!;
      if (old.fileOffset < fileOffset) {
        replacement.push({ ...old, length: fileOffset - old.fileOffset });
      }
    }
    const before = replacement[0] ?? pieces[from - 1];
    if (before !== undefined && follows(before, fileOffset, logOffset)) {
      const merged = { ...before, length: before.length + length };
      if (replacement.length > 0) replacement[0] = merged;
      else pieces[from - 1] = merged;
    } else {
      replacement.push({ fileOffset, length, logOffset });
    }
    const lastOverlapped = to > from ? pieces[to - 1]! : undefined;
    if (lastOverlapped !== undefined) {
      const over = lastOverlapped.fileOffset + lastOverlapped.length - end;
      if (over > 0) {
        replacement.push({
          fileOffset: end,
          length: over,
          logOffset: lastOverlapped.logOffset + lastOverlapped.length - over,
        });
      }
    }
    pieces.splice(from, to - from, ...replacement);
  }

  /** Returns the parts of [offset, offset + length) that have uncommitted writes, in order. */
  within(offset: number, length: number): Piece[] {
    const end = offset + length;
    const found: Piece[] = [];
    for (let i = this.#firstEndingAfter(offset); i < this.#pieces.length; i++) {
      const piece = this.#pieces[i]!;
      if (piece.fileOffset >= end) break;
      const from = Math.max(piece.fileOffset, offset);
      const to = Math.min(piece.fileOffset + piece.length, end);
      found.push({
        fileOffset: from,
        length: to - from,
        logOffset: piece.logOffset + from - piece.fileOffset,
      });
    }
    return found;
  }

  clear(): void {
    this.#pieces = [];
  }

  /** Returns the index of the first piece that ends after `offset`. */
  #firstEndingAfter(offset: number): number {
    const pieces = this.#pieces;
    return bisect(pieces.length, (i) => pieces[i]!.fileOffset + pieces[i]!.length <= offset);
  }
}

function follows(piece: Piece, fileOffset: number, logOffset: number): boolean {
  return (
    piece.fileOffset + piece.length === fileOffset && piece.logOffset + piece.length === logOffset
  );
}

/**
 * Converts written ranges to extents, split at block boundaries. `base` is the offset in the write
 * log that corresponds to the block file's first byte.
 */
export function extentsOf(
  pieces: readonly Piece[],
  blockFile: { writeId: WriteId; base: number; blockSizeBytes: number },
): Extent[] {
  const extents: Extent[] = [];
  for (const piece of pieces) {
    let done = 0;
    while (done < piece.length) {
      const position = piece.logOffset + done - blockFile.base;
      const offset = position % blockFile.blockSizeBytes;
      const length = Math.min(piece.length - done, blockFile.blockSizeBytes - offset);
      extents.push({
        fileOffset: piece.fileOffset + done,
        length,
        writeId: blockFile.writeId,
        blockIndex: (position - offset) / blockFile.blockSizeBytes,
        offset,
      });
      done += length;
    }
  }
  return extents;
}

interface Range {
  readonly offset: number;
  readonly length: number;
}

/**
 * Copies uncommitted writes into `target`, a read buffer for the file range starting at `offset`.
 * `layers` are sets of writes, newest first. Returns the ranges that no write covers, in order.
 */
export function overlaid(
  target: Uint8Array,
  offset: number,
  options: { readonly layers: readonly (PendingExtents | undefined)[]; readonly log: WriteLog },
): Range[] {
  let gaps: Range[] = [{ offset, length: target.length }];
  for (const layer of options.layers) {
    if (layer === undefined || layer.count === 0) continue;
    const left: Range[] = [];
    for (const gap of gaps) {
      let position = gap.offset;
      for (const piece of layer.within(gap.offset, gap.length)) {
        const from = piece.fileOffset - offset;
        options.log.copy(piece.logOffset, target.subarray(from, from + piece.length));
        if (piece.fileOffset > position) {
          left.push({ offset: position, length: piece.fileOffset - position });
        }
        position = piece.fileOffset + piece.length;
      }
      const end = gap.offset + gap.length;
      if (position < end) left.push({ offset: position, length: end - position });
    }
    gaps = left;
  }
  return gaps;
}
