/**
 * Stores the cached pages of UFS objects. A stripe is a clean, sparse block file whose "blocks" are
 * pages, so it is moved, verified, evicted and recovered like any other block file. An object's
 * filling file (`filling-files.ts`) counts as one of its stripes.
 *
 * Invariant: a read visits at most the stripes of one block.
 */
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import { type BlockFileId, blockFileName, type BlockRead } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import { markSecondCopy } from "../block-files/second-copies.ts";
import {
  type BlockFile,
  fillingIdOf,
  fillingStripe,
  type NewBlockFile,
} from "../block-files/block-file.ts";
import type { FillingFiles } from "./filling-files.ts";
import { lengthOf, writePages } from "../block-files/page-writes.ts";
import type { Store } from "./store.ts";

export interface StripedStore extends Store {
  readonly stripes: Stripes;
  readonly fillings: FillingFiles;
  readonly whole: { grown(id: BlockFileId): Promise<void> };
}

type Block = Pick<BlockRead, "blockFile" | "blockIndex">;

type Kind = Pick<BlockRead, "blockLength"> & Pick<NewBlockFile, "isSecondCopy">;

/** Cached bytes that start at `offset` of block `index` of a file of pages or an ordinary block file. */
export interface Cached {
  readonly blockFile: BlockFile;
  readonly index: number;
  readonly offset: number;
  /** Where they end in the object's block. */
  readonly end: number;
}

/** Stripes visited per event loop iteration. */
const perTurn = 200;

export class Stripes {
  readonly #store: StripedStore;
  /** The stripes of each object, and the bytes that they use. */
  readonly #objects = new Map<string, { readonly stripes: Set<BlockFile>; bytes: number }>();

  constructor(store: StripedStore) {
    this.#store = store;
  }

  /** Returns the id of the stripe that contains byte `offset` of a block. */
  idOf({ blockFile: { inode, writeId }, blockIndex }: Block, offset: number): BlockFileId {
    const stripe = blockIndex * this.#store.blockSizeBytes + offset - (offset % stripeBytes);
    return { inode, writeId, stripe };
  }

  /** Returns the bytes that an object's stripes use. */
  bytesOf(id: BlockFileId): number {
    return this.#objects.get(objectName(id))?.bytes ?? 0;
  }

  /**
   * Returns the longest start of bytes [from, to) of a block that one file has, without recording an
   * access. The ordinary block file is used only if it has them all. If it is a second copy, the
   * owner's stripe comes first, which would otherwise look unused.
   */
  find(block: Block, from: number, to: number): Cached | undefined {
    const whole = this.#store.peek(block.blockFile);
    if (whole === undefined || to > (whole.blocks.get(block.blockIndex)?.length ?? 0))
      return this.#findPages(block, from, to);
    const pages = whole.isSecondCopy ? this.#findPages(block, from, to) : undefined;
    if (pages?.end === to && !pages.blockFile.isSecondCopy) return pages;
    return { blockFile: whole, index: block.blockIndex, offset: from, end: to };
  }

  #findPages(block: Block, from: number, to: number): Cached | undefined {
    const store = this.#store;
    const found = this.findIn(store.peek(this.idOf(block, from)), block, from, to);
    if (found?.end === to) return found;
    const filled = this.findIn(store.peek(fillingIdOf(block.blockFile)), block, from, to);
    return (filled?.end ?? 0) > (found?.end ?? 0) ? filled : found;
  }

  /** Like `find`, in one stripe or filling file. The result never leaves the stripe of `from`. */
  findIn(blockFile: BlockFile | undefined, block: Block, from: number, to: number) {
    if (blockFile === undefined) return undefined;
    const start = from - (from % stripeBytes);
    const limit = Math.min(to, start + stripeBytes);
    const first =
      blockFile.id.stripe === fillingStripe ? this.idOf(block, from).stripe! / pageBytes : 0;
    const page = Math.floor((from - start) / pageBytes);
    let end = start + page * pageBytes;
    for (let i = page; end < limit && end === start + i * pageBytes; i++) {
      end += blockFile.blocks.get(first + i)?.length ?? 0;
    }
    if (end <= from) return undefined;
    const offset = from % pageBytes;
    return { blockFile, index: first + page, offset, end: Math.min(end, limit) } satisfies Cached;
  }

  /**
   * Stores whole pages of one stripe, which start at byte `offset` of a block.
   * @throws WeirError `NoSpace`; disk errors
   */
  async put(block: Block & Kind, offset: number, chunks: readonly Uint8Array[]) {
    const { fillings, turns, whole } = this.#store;
    const [id, within] = [this.idOf(block, offset), offset % stripeBytes];
    const pages = { position: id.stripe! + within, isSecondCopy: block.isSecondCopy === true };
    // The writes of a stripe take turns, because growing may move the file.
    if (!(await fillings.put(id, pages, chunks)))
      await turns.run(id, () => this.#put(id, block, within, chunks));
    await whole.grown(block.blockFile);
  }

  /** Drops all stripes of an object. */
  async drop(id: BlockFileId): Promise<void> {
    await this.forEachOf(id, (stripe) => this.#store.dropClean(stripe));
  }

  /** Visits the stripes of an object, yielding to the event loop periodically. */
  async forEachOf(id: BlockFileId, visit: (stripe: BlockFile) => void): Promise<void> {
    let count = 0;
    for (const stripe of [...(this.#objects.get(objectName(id))?.stripes ?? [])]) {
      if (!stripe.dropped) visit(stripe);
      if (++count % perTurn === 0) await ownLoopIteration();
    }
  }

  /** Returns how much of a block is in stripes. */
  pagesOf(blockFile: BlockFileId, blockIndex: number) {
    let bytes = 0;
    let blockLength: number | undefined;
    for (let at = 0; at < (blockLength ?? this.#store.blockSizeBytes); at += stripeBytes) {
      const stripe = this.#store.peek(this.idOf({ blockFile, blockIndex }, at));
      if (stripe === undefined) continue;
      bytes += stripe.blocks.bytes;
      blockLength = Math.max(blockLength ?? 0, stripe.blockLength!);
    }
    return { blockIndex, bytes, isWhole: bytes === blockLength };
  }

  /** The block store calls `add`, `charged` and `delete` for all block files. */
  add(blockFile: BlockFile): void {
    if (blockFile.id.stripe === undefined) return;
    const name = objectName(blockFile.id);
    const object = this.#objects.getOrInsertComputed(name, () => ({
      stripes: new Set(),
      bytes: 0,
    }));
    object.stripes.add(blockFile);
    object.bytes += blockFile.bytes;
  }

  charged(blockFile: BlockFile, bytes: number): void {
    const object = this.#objectWith(blockFile);
    if (object !== undefined) object.bytes += bytes;
  }

  delete(blockFile: BlockFile): void {
    const object = this.#objectWith(blockFile);
    if (object === undefined) return;
    object.bytes -= blockFile.bytes;
    object.stripes.delete(blockFile);
    if (object.stripes.size === 0) this.#objects.delete(objectName(blockFile.id));
  }

  #objectWith(blockFile: BlockFile) {
    if (blockFile.id.stripe === undefined) return undefined;
    const object = this.#objects.get(objectName(blockFile.id));
    return object?.stripes.has(blockFile) === true ? object : undefined;
  }

  async #put(
    id: BlockFileId,
    { blockLength, isSecondCopy }: Kind,
    position: number,
    chunks: readonly Uint8Array[],
  ) {
    const store = this.#store;
    const bytes = lengthOf(chunks);
    let stripe = await store.lookUp(id);
    for (; stripe?.exclusiveLock !== undefined; stripe = store.peek(id)) await stripe.exclusiveLock;
    // An earlier reader gave another length, so the last page may be incomplete.
    if (stripe !== undefined && stripe.blockLength !== blockLength) store.dropClean(stripe);
    if (stripe === undefined || stripe.dropped) {
      stripe = await store.create(id, {
        loaded: true,
        dirty: false,
        bytes,
        blockLength,
        isSecondCopy,
      });
    } else await this.#grow(stripe, bytes);
    if (isSecondCopy !== true) markSecondCopy(stripe, false);
    await this.#write(stripe, position, chunks);
  }

  /** Reserves `bytes` more in a file, moving it if necessary. */
  async #grow(target: BlockFile, bytes: number): Promise<void> {
    // Count as a writer, so that making space does not evict this file.
    target.writers += 1;
    try {
      if (!this.#store.grow(target, bytes)) await this.#store.move(target, bytes);
    } finally {
      target.writers -= 1;
    }
  }

  async #write(stripe: BlockFile, position: number, chunks: readonly Uint8Array[]): Promise<void> {
    const store = this.#store;
    while (stripe.exclusiveLock !== undefined) await stripe.exclusiveLock;
    if (stripe.dropped)
      throw new WeirError("NotFound", `Cannot cache "${stripe.key}": it was dropped`);
    const { blocks } = stripe;
    await store.placement.exclusively(stripe, async () => {
      const writing = writePages(stripe, position, chunks, { isNew: blocks.size === 0 });
      const written = await writing.catch((error: unknown) => {
        store.dropClean(stripe);
        throw error;
      });
      for (const index of written.keys()) store.shrink(stripe, blocks.get(index)?.length ?? 0);
      await store.publish(stripe, written, { sync: false });
    });
  }
}

function objectName({ inode, writeId }: BlockFileId): string {
  return blockFileName({ inode, writeId });
}
