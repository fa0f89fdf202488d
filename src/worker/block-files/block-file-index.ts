/**
 * The table of a worker's block files, with the eviction order of each tier. A clean pack record
 * that is not in use exists only as a row of typed arrays, and gets a `BlockFile` on demand.
 *
 * Invariants
 * 1. A block file never has two objects. The index refers weakly to the object of an idle record, so
 *    code that holds it across an await sees every move and drop.
 * 2. A block file calls `onChange` after each change to state that its row stores.
 * 3. Each row is in one heap of its share and tier: `held` if it is dirty or known to be pinned, else
 *    `free`. So a search for victims does not have to pass over those.
 * 4. `charged` is called for each change of a block file's size, so `heldIn` needs no scan.
 */
import type { BlockFileId } from "../../blocks/types.ts";
import { Column } from "../../lib/collections/column.ts";
import { RowHeap } from "../../lib/collections/row-heap.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import type { InodeId } from "../../lib/ids.ts";
import { rankOf, type Usage } from "../eviction/eviction-policy.ts";
import { IdleRecords } from "./packs/idle-records.ts";
import type { Pack } from "./packs/pack.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import { BlockFile, type Tier } from "./block-file.ts";
import { IdRows } from "./id-rows.ts";
import { ShareGroups } from "./share-groups.ts";
import { noShare, type ShareId, type ShareUse } from "../../rpc/protocol/types/cache-shares.ts";
import { noUse } from "../../rpc/share-tree.ts";
import { addCount } from "../../lib/collections/counts.ts";
import { tagOfBlockFile } from "../../security/object-ids.ts";

/** Rows visited per event loop iteration in a full scan. */
const perTurn = 1000;
const flag = { reused: 1, dirty: 2, pinned: 4, secondCopy: 8 };
/** Puts second copies before all other block files. It is small enough to keep their order. */
const secondCopyRankMs = -(2 ** 41);

/** The facts about a block file that are available without creating its object. */
export interface Summary {
  readonly row: number;
  readonly id: BlockFileId;
  readonly directory: TierDirectory;
  readonly isUnverified: boolean;
}

/** The bytes in a tier that other cached data cannot displace. Dirty data does not count as pinned. */
export interface HeldBytes {
  pinnedBytes: number;
  dirtyBytes: number;
}

export interface BlockFileIndexOptions {
  readonly tiers: readonly Tier[];
  readonly blockSizeBytes: number;
  readonly protectMs: number;
}

export class BlockFileIndex {
  /** The bytes of each data set by its tag, without second copies (security/object-ids.ts). */
  readonly bytesByTag = new Map<number, number>();
  readonly #options: BlockFileIndexOptions;
  readonly #ids = new IdRows();
  /** A row's object, or the pack of an idle record. Undefined for a free row. */
  readonly #homes = new Column<BlockFile | Pack | undefined>(Array);
  readonly #idle: IdleRecords;
  readonly #idleObjects = new Map<number, WeakRef<BlockFile>>();
  readonly #collected = new FinalizationRegistry<number>((row) => {
    if (this.#idleObjects.get(row)?.deref() === undefined) this.#idleObjects.delete(row);
  });
  readonly #levels = new Column(Uint8Array);
  readonly #flags = new Column(Uint8Array);
  readonly #usedMs = new Column(Float64Array);
  readonly #groups: ShareGroups;
  readonly #heldBytes: readonly HeldBytes[];
  #pinnedCount = 0;

  constructor(options: BlockFileIndexOptions) {
    this.#options = options;
    this.#idle = new IdleRecords(options.blockSizeBytes);
    this.#groups = new ShareGroups(options.tiers.length, (row) => this.#rankAt(row));
    this.#heldBytes = options.tiers.map(() => ({ pinnedBytes: 0, dirtyBytes: 0 }));
  }

  get size(): number {
    return this.#ids.size;
  }

  /** Number of block files that are marked as pinned. */
  get pinnedCount(): number {
    return this.#pinnedCount;
  }

  countIn({ level }: Tier): number {
    const all = this.#groups.byShare.values().map(({ heaps }) => heaps[level]!);
    return all.reduce((sum, { free, held }) => sum + free.size + held.size, 0);
  }

  /** The shares of the cache that have block files here. */
  get shares(): ShareId[] {
    return [...this.#groups.byShare.keys()];
  }

  /** Returns what this worker stores of a share, without the nested ones. */
  useOf(share: ShareId): ShareUse {
    return this.#groups.byShare.get(share)?.use ?? noUse;
  }

  /** Returns the share of a block file in the index. */
  shareOf({ row }: BlockFile): ShareId {
    return this.#groups.of(row!).share;
  }

  setShare(id: BlockFileId, share: ShareId): void {
    const row = this.#ids.find(id);
    if (row === undefined || this.#groups.of(row).share === share) return;
    const { bytes } = this.at(row)!;
    this.#count(row, -bytes);
    this.#heapOf(row).delete(row);
    this.#groups.leave(row);
    this.#groups.join(row, share);
    this.#heapOf(row).add(row);
    this.#count(row, bytes);
  }

  heldIn({ level }: Tier): Readonly<HeldBytes> {
    return this.#heldBytes[level]!;
  }

  /** Call before a block file's size changes by `bytes`. */
  charged({ row }: BlockFile, bytes: number): void {
    if (row !== undefined) this.#count(row, bytes);
  }

  has(id: BlockFileId): boolean {
    return this.#ids.find(id) !== undefined;
  }

  get(id: BlockFileId): BlockFile | undefined {
    const row = this.#ids.find(id);
    return row === undefined ? undefined : this.at(row);
  }

  at(row: number): BlockFile | undefined {
    const home = this.#homes.get(row);
    if (home === undefined || home instanceof BlockFile) return home;
    const known = this.#idleObjects.get(row)?.deref();
    if (known !== undefined) return known;
    const tier = this.#options.tiers[this.#levels.get(row)]!;
    const blockFile = this.#idle.load(row, this.#ids.idAt(row), home, tier);
    blockFile.row = row;
    blockFile.onChange = this.#update;
    this.#holdWeakly(row, blockFile);
    return blockFile;
  }

  idAt(row: number): BlockFileId {
    return this.#ids.idAt(row);
  }

  /**
   * Adds a block file and returns its row. If it is an idle record, the index keeps no reference to
   * this object, and the caller must not use it again.
   */
  add(
    blockFile: BlockFile,
    { usedMs, isReused }: Usage,
    isPinned = false,
    share = noShare,
  ): number {
    const row = this.#ids.add(blockFile.id);
    this.#groups.join(row, share);
    this.#levels.set(row, blockFile.tier.level);
    this.#flags.set(row, (isReused ? flag.reused : 0) | flagsOf(blockFile));
    this.#usedMs.set(row, usedMs);
    this.#heapOf(row).add(row);
    this.#count(row, blockFile.bytes);
    this.#setPinned(row, isPinned, blockFile.bytes);
    if (this.#save(row, blockFile)) return row;
    blockFile.row = row;
    blockFile.onChange = this.#update;
    return row;
  }

  delete(blockFile: BlockFile): void {
    const row = blockFile.row!;
    this.#setPinned(row, false, blockFile.bytes);
    this.#count(row, -blockFile.bytes);
    this.#heapOf(row).delete(row);
    this.#groups.leave(row);
    this.#homes.set(row, undefined);
    this.#idleObjects.delete(row);
    this.#ids.delete(row);
    blockFile.row = undefined;
    blockFile.onChange = undefined;
  }

  /** Returns how a block file in the index has been used. */
  usageOf({ row }: BlockFile): Usage {
    return this.#usageAt(row!);
  }

  /** Returns the position of a block file of the index in the eviction order. */
  rankOf({ row }: BlockFile): number {
    return this.#rankAt(row!);
  }

  setUsage(blockFile: BlockFile, { usedMs, isReused }: Usage): void {
    const row = blockFile.row!;
    this.#heapOf(row).delete(row);
    this.#usedMs.set(row, usedMs);
    this.#flags.set(row, this.#flagsWith(row, flag.reused, isReused));
    this.#heapOf(row).add(row);
  }

  isPinned({ row }: BlockFile): boolean {
    return (this.#flags.get(row!) & flag.pinned) !== 0;
  }

  setPinned(id: BlockFileId, isPinned: boolean): void {
    const row = this.#ids.find(id);
    if (row === undefined || this.#flagsWith(row, flag.pinned, isPinned) === this.#flags.get(row))
      return;
    this.#setPinned(row, isPinned, this.at(row)!.bytes);
  }

  #setPinned(row: number, isPinned: boolean, bytes: number): void {
    const flags = this.#flagsWith(row, flag.pinned, isPinned);
    if (flags !== this.#flags.get(row)) this.#pinnedCount += isPinned ? 1 : -1;
    this.#refile(row, this.#levels.get(row), flags, bytes);
  }

  /**
   * Yields the block files in some of a tier's heaps, except those of the inodes to `skip` that are
   * not second copies. The index must not change during the iteration.
   */
  coldestFirst(
    { level }: Tier,
    heaps: readonly ("free" | "held")[],
    skip?: (inode: InodeId) => boolean,
  ): Generator<BlockFile, undefined> {
    const groups = [...this.#groups.byShare.values()];
    const all = groups.flatMap((group) => heaps.map((name) => group.heaps[level]![name]));
    return this.#ascending(all, skip);
  }

  /** Like `coldestFirst`, for some shares in several tiers. */
  coldestOf(
    shares: readonly ShareId[],
    tiers: readonly Tier[],
    heap: "free" | "held",
    skip?: (inode: InodeId) => boolean,
  ): Generator<BlockFile, undefined> {
    const groups = shares.flatMap((share) => this.#groups.byShare.get(share) ?? []);
    const all = groups.flatMap(({ heaps }) => tiers.map(({ level }) => heaps[level]![heap]));
    return this.#ascending(all, skip);
  }

  *#ascending(
    heaps: readonly RowHeap[],
    skip: ((inode: InodeId) => boolean) | undefined,
  ): Generator<BlockFile, undefined> {
    for (const row of RowHeap.ascending(heaps)) {
      if (this.#isSecondCopy(row) || skip?.(this.#ids.idAt(row).inode) !== true)
        yield this.at(row)!;
    }
  }

  /**
   * Describes each block file, yielding to the event loop periodically. Block files that are added
   * meanwhile may be left out.
   */
  async *summaries(signal?: AbortSignal): AsyncGenerator<Summary, void> {
    for (let row = 0, end = this.#ids.rowCount; row < end; row++) {
      if (row % perTurn === perTurn - 1) await ownLoopIteration();
      if (signal?.aborted === true) return;
      const home = this.#homes.get(row);
      if (home === undefined) continue;
      const isUnverified =
        home instanceof BlockFile ? home.isUnverified : this.#idle.isUnverified(row);
      yield { row, id: this.#ids.idAt(row), directory: home.directory, isUnverified };
    }
  }

  /**
   * Yields the sizes of the block files, in turns. Idle records are small, and slow to load. So at most
   * `maxRecords` of them are drawn at random, and scaled to stand for the others.
   */
  async *sizes(maxRecords: number): AsyncGenerator<{ inode: InodeId; bytes: number }[], void> {
    const end = this.#ids.rowCount;
    const stride = Math.max(1, end / maxRecords);
    for (let from = 0; from < end; from += perTurn) {
      const found: { inode: InodeId; bytes: number }[] = [];
      for (let row = from; row < Math.min(end, from + perTurn); row++) {
        const home = this.#homes.get(row);
        const weight = home instanceof BlockFile ? 1 : stride;
        if (home === undefined || Math.random() * weight >= 1) continue;
        found.push({ inode: this.#ids.inodeAt(row), bytes: weight * this.at(row)!.bytes });
      }
      yield found;
      await ownLoopIteration();
    }
  }

  /** Like `summaries`, but yields the objects of the block files that match. */
  async *inTurns(
    matches: (summary: Summary) => boolean,
    signal?: AbortSignal,
  ): AsyncGenerator<BlockFile, void> {
    for await (const summary of this.summaries(signal)) {
      // Look it up by id, because its row may have been reused during the await.
      const blockFile = matches(summary) ? this.get(summary.id) : undefined;
      if (blockFile !== undefined) yield blockFile;
    }
  }

  *[Symbol.iterator](): Generator<BlockFile, undefined> {
    for (let row = 0; row < this.#ids.rowCount; row++) {
      const blockFile = this.at(row);
      if (blockFile !== undefined) yield blockFile;
    }
  }

  readonly #update = (blockFile: BlockFile): void => {
    const row = blockFile.row!;
    this.#refile(
      row,
      blockFile.tier.level,
      (this.#flags.get(row) & (flag.reused | flag.pinned)) | flagsOf(blockFile),
      blockFile.bytes,
    );
    if (this.#save(row, blockFile)) this.#holdWeakly(row, blockFile);
  };

  /** Stores a block file as an idle record if possible, and returns whether it did. */
  #save(row: number, blockFile: BlockFile): boolean {
    const pack = this.#idle.save(row, blockFile);
    pack?.setRow(blockFile.record!, row);
    this.#homes.set(row, pack ?? blockFile);
    return pack !== undefined;
  }

  #holdWeakly(row: number, blockFile: BlockFile): void {
    if (this.#idleObjects.get(row)?.deref() === blockFile) return;
    this.#idleObjects.set(row, new WeakRef(blockFile));
    this.#collected.register(blockFile, row);
  }

  #refile(row: number, level: number, flags: number, bytes: number): void {
    if (level === this.#levels.get(row) && flags === this.#flags.get(row)) return;
    this.#count(row, -bytes);
    this.#heapOf(row).delete(row);
    this.#levels.set(row, level);
    this.#flags.set(row, flags);
    this.#heapOf(row).add(row);
    this.#count(row, bytes);
  }

  #count(row: number, bytes: number): void {
    const [held, flags] = [this.#heldBytes[this.#levels.get(row)]!, this.#flags.get(row)];
    const { use } = this.#groups.of(row);
    use[(flags & flag.secondCopy) === 0 ? "bytes" : "copyBytes"] += bytes;
    const isPinned = (flags & (flag.pinned | flag.secondCopy)) === flag.pinned;
    const kind = (flags & flag.dirty) !== 0 ? "dirtyBytes" : isPinned ? "pinnedBytes" : undefined;
    if (kind !== undefined) {
      held[kind] += bytes;
      use[kind] += bytes;
    }
    const tag = (flags & flag.secondCopy) === 0 ? tagOfBlockFile(this.#ids.inodeAt(row)) : 0;
    if (tag !== 0) addCount(this.bytesByTag, tag, bytes);
  }

  #flagsWith(row: number, bit: number, isSet: boolean): number {
    return isSet ? this.#flags.get(row) | bit : this.#flags.get(row) & ~bit;
  }

  #heapOf(row: number): RowHeap {
    const { free, held } = this.#groups.of(row).heaps[this.#levels.get(row)]!;
    const isHeld = (this.#flags.get(row) & (flag.dirty | flag.pinned)) !== 0;
    return isHeld && !this.#isSecondCopy(row) ? held : free;
  }

  #isSecondCopy(row: number): boolean {
    return (this.#flags.get(row) & flag.secondCopy) !== 0;
  }

  #usageAt(row: number): Usage {
    return { usedMs: this.#usedMs.get(row), isReused: (this.#flags.get(row) & flag.reused) !== 0 };
  }

  #rankAt(row: number): number {
    const rank = rankOf(this.#usageAt(row), this.#options.protectMs);
    return this.#isSecondCopy(row) ? rank + secondCopyRankMs : rank;
  }
}

function flagsOf({ dirty, isSecondCopy }: BlockFile): number {
  return dirty ? flag.dirty : isSecondCopy ? flag.secondCopy : 0;
}
