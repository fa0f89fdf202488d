/**
 * Stores the cached pages of UFS objects. A stripe is a clean, sparse block file whose "blocks" are
 * pages, so it is moved, verified, evicted and recovered like any other block file.
 *
 * Invariant: a read visits at most the stripes of one block.
 */
import { type BlockInfo, GrowingBlocks } from "../../blocks/block-checksums.ts";
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import { type BlockFileId, blockFileName, type BlockRead } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import { writeAllFully } from "../../lib/os/file-io.ts";
import { markSecondCopy } from "../eviction/second-copies.ts";
import type { Placement } from "../tiers/placement.ts";
import type { BlockFile, NewBlockFile } from "./block-file.ts";

/** The part of the block store that stripes are built on. */
export interface Store {
  readonly blockSizeBytes: number;
  readonly placement: Pick<Placement, "exclusively">;
  peek(id: BlockFileId): BlockFile | undefined;
  lookUp(id: BlockFileId): Promise<BlockFile | undefined>;
  create(id: BlockFileId, options: NewBlockFile): Promise<BlockFile>;
  grow(blockFile: BlockFile, bytes: number): boolean;
  shrink(blockFile: BlockFile, bytes: number): void;
  move(blockFile: BlockFile, bytes: number): Promise<void>;
  publish(
    blockFile: BlockFile,
    blocks: ReadonlyMap<number, BlockInfo>,
    options: { sync: boolean },
  ): Promise<void>;
  dropClean(blockFile: BlockFile): void;
}

type Block = Pick<BlockRead, "blockFile" | "blockIndex">;

type Kind = Pick<BlockRead, "blockLength"> & Pick<NewBlockFile, "isSecondCopy">;

/** Cached bytes that start at `offset` of block `index` of a stripe or an ordinary block file. */
export interface Cached {
  readonly blockFile: BlockFile;
  readonly index: number;
  readonly offset: number;
  /** Where they end in the object's block. */
  readonly end: number;
}

/** Stripes visited per event loop iteration. */
const perTurn = 200;
/** Below this size, a write to memory costs less than three trips to the thread pool. */
const smallWriteBytes = 1024 * 1024;

export class Stripes {
  readonly #store: Store;
  /** The stripes of each object, and the bytes that they use. */
  readonly #objects = new Map<string, { readonly stripes: Set<BlockFile>; bytes: number }>();
  /** The last queued write of each stripe. Writes take turns, because growing may move the file. */
  readonly #writes = new Map<string, Promise<unknown>>();

  constructor(store: Store) {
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
   * owner's stripe comes first, which would otherwise look unused. So does one in a faster tier.
   */
  find(block: Block, from: number, to: number): Cached | undefined {
    const whole = this.#store.peek(block.blockFile);
    if (whole === undefined || to > (whole.blocks.get(block.blockIndex)?.length ?? 0))
      return this.#findPages(block, from, to);
    const mayHaveStripes = whole.isSecondCopy || (whole.tier.place > 0 && !whole.record);
    const pages = mayHaveStripes ? this.#findPages(block, from, to) : undefined;
    if (pages?.end === to) {
      const { tier, isSecondCopy } = pages.blockFile;
      if (tier.place < whole.tier.place || (whole.isSecondCopy && !isSecondCopy)) return pages;
    }
    return { blockFile: whole, index: block.blockIndex, offset: from, end: to };
  }

  #findPages(block: Block, from: number, to: number): Cached | undefined {
    const stripe = this.#store.peek(this.idOf(block, from));
    if (stripe === undefined) return undefined;
    const start = from - (from % stripeBytes);
    const index = Math.floor((from - start) / pageBytes);
    let end = start + index * pageBytes;
    for (let i = index; end < to && end === start + i * pageBytes; i++) {
      end += stripe.blocks.get(i)?.length ?? 0;
    }
    if (end <= from) return undefined;
    return { blockFile: stripe, index, offset: from % pageBytes, end: Math.min(end, to) };
  }

  /**
   * Stores whole pages of one stripe, which start at byte `offset` of a block.
   * @throws WeirError `NoSpace`; disk errors
   */
  async put(block: Block & Kind, offset: number, chunks: readonly Uint8Array[]) {
    const id = this.idOf(block, offset);
    const put = () => this.#put(id, block, offset % stripeBytes, chunks);
    await this.inTurn(id, put);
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
      bytes += storedBytesOf(stripe);
      blockLength = Math.max(blockLength ?? 0, stripe.blockLength!);
    }
    return { blockIndex, bytes, isWhole: bytes === blockLength };
  }

  /** The block store calls `add`, `charged` and `delete` for all block files. */
  add(blockFile: BlockFile): void {
    if (blockFile.id.stripe === undefined) return;
    const name = objectName(blockFile.id);
    const object = this.#objects.get(name) ?? { stripes: new Set(), bytes: 0 };
    this.#objects.set(name, object);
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

  /** Runs `write` after the earlier writes of the same stripe or block file. */
  async inTurn<T>(id: BlockFileId, write: () => Promise<T>): Promise<T> {
    const key = blockFileName(id);
    const writing = (this.#writes.get(key) ?? Promise.resolve()).then(write, write);
    this.#writes.set(key, writing);
    try {
      return await writing;
    } finally {
      if (this.#writes.get(key) === writing) this.#writes.delete(key);
    }
  }

  async #put(
    id: BlockFileId,
    { blockLength, isSecondCopy }: Kind,
    position: number,
    chunks: readonly Uint8Array[],
  ) {
    const store = this.#store;
    const bytes = chunks.reduce((sum, { length }) => sum + length, 0);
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
    await this.write(stripe, position, [chunks], {
      reserved: bytes,
      isSmall: bytes < smallWriteBytes,
    });
  }

  /** Reserves `bytes` more in a file, moving it if necessary. */
  async #grow(target: BlockFile, bytes: number): Promise<void> {
    if (target.dropped) throw wasDropped(target);
    // Count as a writer, so that making space does not evict this file.
    target.writers += 1;
    try {
      if (!this.#store.grow(target, bytes)) await this.#store.move(target, bytes);
    } finally {
      target.writers -= 1;
    }
  }

  /** Writes and publishes blocks of a clean file. Releases the `reserved` bytes after an error. */
  async write(
    target: BlockFile,
    position: number,
    batches: AsyncIterable<readonly Uint8Array[]> | Iterable<readonly Uint8Array[]>,
    { reserved, isSmall = false }: { readonly reserved: number; readonly isSmall?: boolean },
  ): Promise<void> {
    const store = this.#store;
    while (target.exclusiveLock !== undefined) await target.exclusiveLock;
    if (target.dropped) throw wasDropped(target);
    const { directory, path, blocks } = target;
    const fill = async (): Promise<ReadonlyMap<number, BlockInfo>> => {
      const checksums = new GrowingBlocks(target.blockSizeBytes);
      const flags = blocks.size === 0 ? "w" : "r+";
      const file = await (isSmall
        ? directory.openForPieces(path, flags)
        : directory.openFile(path, flags));
      let at = position;
      try {
        for await (const chunks of batches) {
          await writeAllFully(file, chunks, at);
          for (const chunk of chunks) {
            checksums.add(at, chunk);
            at += chunk.length;
          }
        }
      } finally {
        await file.close();
      }
      return checksums.infos();
    };
    await store.placement.exclusively(target, async () => {
      const written = await fill().catch((error: unknown) => {
        // An error of a join's source is not the fault of this disk.
        if (!(error instanceof WeirError)) directory.noteError(error, "write");
        // A joined file has the only copy of its earlier blocks.
        if (target.id.stripe === undefined) store.shrink(target, reserved);
        else store.dropClean(target);
        throw error;
      });
      for (const index of written.keys()) store.shrink(target, blocks.get(index)?.length ?? 0);
      await store.publish(target, written, { sync: false });
    });
  }
}

function wasDropped({ key }: BlockFile): WeirError {
  return new WeirError("NotFound", `Cannot cache "${key}": it was dropped`);
}

function objectName({ inode, writeId }: BlockFileId): string {
  return blockFileName({ inode, writeId });
}

export function storedBytesOf({ blocks }: BlockFile): number {
  let bytes = 0;
  for (const [, { length }] of blocks) bytes += length;
  return bytes;
}
