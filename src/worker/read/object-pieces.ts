/**
 * Read-ahead for a worker's own reads of UFS objects. The cache fetches only what it is asked for, so
 * without this a file would be read one request at a time, and a fragmented one page by page.
 */
import { type Layout, sourceOf } from "../../blocks/read/layout-reader.ts";
import type { BlockRead } from "../../blocks/types.ts";

export const pieceBytes = 4 * 1024 * 1024;
/** Pieces that are requested before the reader needs them. */
const piecesAhead = 3;

/** The bytes that a read returned, and the error that ended it early, if any. */
export interface Outcome {
  readonly bytes: Uint8Array;
  readonly error?: unknown;
}

export class ObjectPieces {
  readonly #read: (request: BlockRead) => Promise<Outcome>;
  /** The pieces in the order of need. Each spans the needed bytes of one aligned part of a block. */
  readonly #pieces: BlockRead[] = [];
  readonly #indexes = new Map<string, number>();
  readonly #started = new Map<number, Promise<Outcome>>();

  constructor(
    layout: Layout,
    range: { readonly offset: number; readonly length: number },
    read: (request: BlockRead) => Promise<Outcome>,
  ) {
    this.#read = read;
    for (const { block, fileOffset, length, locations: holders } of layout.segments) {
      const ufs = block && sourceOf(layout, block);
      if (block === undefined || ufs === undefined) continue;
      const { writeId, blockIndex, length: blockLength } = block;
      const base = { blockFile: { inode: layout.status.inode, writeId }, blockIndex, blockLength };
      const end = block.offset + Math.min(length, range.offset + range.length - fileOffset);
      for (let offset = block.offset + Math.max(0, range.offset - fileOffset); offset < end;) {
        const to = Math.min(end, offset - (offset % pieceBytes) + pieceBytes);
        const name = nameOf({ ...base, offset });
        const index = this.#indexes.get(name) ?? this.#pieces.length;
        const known = this.#pieces[index] ?? { offset, length: 0 };
        const from = Math.min(offset, known.offset);
        const span = { offset: from, length: Math.max(to, known.offset + known.length) - from };
        this.#indexes.set(name, index);
        this.#pieces[index] = { ufs, holders, cache: true, ...base, ...span };
        offset = to;
      }
    }
  }

  /** Returns the start of a range, or undefined if its block is not in the UFS. Never rejects. */
  async read(request: BlockRead): Promise<Outcome | undefined> {
    const index = this.#indexes.get(nameOf(request));
    if (index === undefined) return undefined;
    for (const [i, piece] of this.#pieces.slice(index, index + 1 + piecesAhead).entries()) {
      if (!this.#started.has(index + i)) this.#started.set(index + i, this.#read(piece));
    }
    for (const old of this.#started.keys()) {
      if (old < index - 1 || old > index + piecesAhead) this.#started.delete(old);
    }
    const { bytes, error } = await this.#started.get(index)!;
    const start = request.offset - this.#pieces[index]!.offset;
    return { bytes: bytes.subarray(start, start + request.length), error };
  }
}

function nameOf(at: Pick<BlockRead, "blockFile" | "blockIndex" | "offset">): string {
  return `${at.blockFile.writeId}.${at.blockIndex}.${Math.floor(at.offset / pieceBytes)}`;
}
