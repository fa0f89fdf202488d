/** Turns positions in files into the ranges of blocks that requests to workers name. */
import { allowsRead } from "../../blocks/access.ts";
import { blockInodeOf, stripeBytes } from "../../blocks/pages.ts";
import { sourceOf } from "../../blocks/read/layout-reader.ts";
import type { BlockRange } from "../../blocks/types.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { StripeAt } from "../../rpc/placement.ts";
import type { FileLayout, Segment } from "../../rpc/protocol/types/layouts.ts";
import type { ReadType } from "../../rpc/protocol/path-policy.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import { objectWindow, readAs, segmentAt, segmentEnd } from "./layouts.ts";
import type { BlockOffset } from "./located-pages.ts";

/** A hint covers this much of a file. Read-ahead has a large window by then. */
export const maxHintedBytes = 64 * 1024 * 1024;

/** A file offset, and the segment that contains it. The segment is not a hole. */
export interface Cursor {
  readonly layout: FileLayout;
  readonly segment: Segment;
  readonly position: number;
}

/** A range within one stripe of a block file. */
export interface Piece {
  readonly layout: Pick<FileLayout, "tokens" | "blockSizeBytes" | "ufs">;
  readonly range: BlockRange & { readonly holders: readonly WorkerId[] };
  /** Set once the piece has succeeded. It is empty after a hint or a load. */
  content?: Uint8Array | undefined;
  /** Whether a worker had no space to keep it. */
  isDeclined?: boolean;
}

export function blockOffsetOf({ layout, segment, position }: Cursor): BlockOffset {
  const { writeId, blockIndex, offset } = segment.block!;
  const blockFile = { inode: blockInodeOf(layout), writeId };
  return { blockFile, blockIndex, offset: offset + position - segment.fileOffset };
}

export function pieceAt(cursor: Cursor, length: number): Piece {
  const { layout, segment } = cursor;
  const { blockFile, blockIndex, offset } = blockOffsetOf(cursor);
  const range = {
    blockFile,
    blockIndex,
    blockLength: segment.block!.length,
    offset,
    length,
    ufs: sourceOf(layout, segment.block!),
    holders: segment.locations,
    cache: layout.cache !== false,
    promote: layout.promote,
  };
  return { layout, range };
}

/** Yields the pieces of a range within a file, without its holes. */
export function* piecesOf(
  first: FileLayout,
  { offset, length }: { readonly offset: number; readonly length: number },
): Generator<Piece> {
  for (let position = offset; position < offset + length;) {
    const layout = first.objectHolders ? objectWindow(first, position) : first;
    const segment = segmentAt(layout, position);
    let size = Math.min(offset + length, segmentEnd(layout, position)) - position;
    if (segment?.block !== undefined) {
      const cursor = { layout, segment, position };
      size = Math.min(size, stripeBytes - (blockOffsetOf(cursor).offset % stripeBytes));
      yield pieceAt(cursor, size);
    }
    position += size;
  }
}

/** Yields the pieces that a hint or a load covers. Data that is not in a UFS is on workers already. */
export function* piecesToKeep(layout: FileLayout, keep: BlockRange["keep"]): Generator<Piece> {
  const length = Math.min(layout.status.size, keep === "hint" ? maxHintedBytes : Infinity);
  for (const piece of piecesOf(layout, { offset: 0, length }))
    if (piece.range.ufs !== undefined) yield piece;
}

/** Completes a layout of `resolveFiles`. Returns undefined if the file needs an ordinary open. */
export function batchLayoutOf(
  found: FileLayout,
  token: BlockToken | undefined,
  readType: ReadType,
): FileLayout | undefined {
  const layout = found.objectHolders ? { ...objectWindow(found, 0), end: undefined } : found;
  if (layout.end !== undefined || layout.status.draft !== undefined) return undefined;
  return readAs({ ...layout, tokens: token && [token] }, readType);
}

export function tokenOf({
  layout: { tokens, blockSizeBytes },
  range,
}: Piece): BlockToken | undefined {
  const isOnly = tokens?.length === 1;
  return isOnly ? tokens[0] : tokens?.find((each) => allowsRead(each, range, blockSizeBytes));
}

/** Returns undefined for dirty data, which has no owner. */
export function stripeOf({ layout: { blockSizeBytes }, range }: Piece): StripeAt | undefined {
  const { blockFile, blockIndex, ufs } = range;
  const offset = blockIndex * blockSizeBytes + range.offset;
  return ufs && { inode: blockFile.inode, offset, blockSizeBytes, wholeBytes: ufs.wholeBytes };
}
