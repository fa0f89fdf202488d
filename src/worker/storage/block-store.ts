/**
 * The worker's block store: tracks its block files and coordinates access to them. `space` and
 * `placement` decide which tier holds each one.
 *
 * Invariants
 * 1. Bytes never change once they are readable. Deletion only unlinks a file, so readers that have
 *    it open are unaffected.
 * 2. Block files that are dirty, leased, being written or being loaded are never evicted.
 * 3. `index` holds exactly the block files that are readable or being created. Their bytes
 *    count toward their tiers' usage.
 */
import { pageBytes } from "../../blocks/pages.ts";
import { type BlockFileId, blockFileName, type Demand, type Sent } from "../../blocks/types.ts";
import { assert } from "../../lib/assert.ts";
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { type ShareId, unknownShare } from "../../rpc/protocol/types/cache-shares.ts";
import type { DiskTrouble, TierUsage } from "../../rpc/protocol/types/workers.ts";
import type { BlockFileReport } from "../../rpc/protocol/worker/heartbeats.ts";
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import {
  BlockFile,
  maxPackedBytes,
  type NewBlockFile,
  type Tier,
} from "../block-files/block-file.ts";
import { BlockReads, notHere } from "./block-reads.ts";
import {
  blockOf,
  discard,
  syncNewRecord,
  writeSidecar,
  writeWhole,
} from "../block-files/data-files.ts";
import { CarryOvers } from "./carry-overs.ts";
import { BlockFileMoves } from "./moves.ts";
import { Stripes } from "./stripes.ts";
import { BlockFileScan } from "./startup-scan.ts";
import { ReplicaChecks, type ReadOthers } from "../block-files/replica-checks.ts";
import { diskTroubleOf } from "./disk-trouble.ts";
import { isEvictable } from "../eviction/eviction.ts";
import { CacheUses, type MissReason } from "./cache-uses.ts";
import type { Usage } from "../eviction/eviction-policy.ts";
import { BlockFileIndex } from "../block-files/block-file-index.ts";
import { FileRemovals } from "../block-files/file-removals.ts";
import { reportOf, TrackedReplicas } from "./tracked-replicas.ts";
import { FillingFiles } from "./filling-files.ts";
import { Turns } from "./turns.ts";
import { VerifiedFiles } from "./verified-files.ts";
import { WholeFiles } from "./whole-files.ts";
import { Placement } from "./placement.ts";
import { Capacity } from "./capacity.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import { limitMemory } from "./tiers.ts";
import { isDataSetId, type WriteId } from "../../lib/ids.ts";

export interface BlockStoreOptions {
  readonly tiers: readonly Tier[];
  readonly blockSizeBytes: number;
  /** How much longer reused data stays cached than data that was used once. */
  readonly protectMs: number;
  readonly clock: Clock;
  readonly logger: Logger;
}

/** Deletions that `dropCache` starts before it waits for them. */
const dropsAtOnce = 1000;
interface PutOptions extends Pick<NewBlockFile, "loaded" | "isSecondCopy"> {
  /** Fsyncs the block file if it is in a disk tier. */
  readonly sync?: boolean;
  /** Prefers a disk tier to memory. */
  readonly toDisk?: boolean;
}

/** How long the store counts as full after it has refused a write. */
const fullForMs = 3000;

export class BlockStore {
  readonly blockSizeBytes: number;
  readonly tiers: readonly Tier[];
  readonly index: BlockFileIndex;
  readonly tracked: TrackedReplicas;
  readonly uses: CacheUses;
  readonly stripes: Stripes = new Stripes(this);
  readonly fillings: FillingFiles;
  readonly whole: WholeFiles;
  readonly turns = new Turns();
  readonly carryOvers: CarryOvers;
  readonly checks: ReplicaChecks;
  readonly verified: VerifiedFiles;
  readonly space: Capacity;
  readonly placement: Placement;
  /** While it is set, new block files wait for it. It never rejects. See `ClusterBinding`. */
  beforeCreate: Promise<unknown> | undefined;
  /** The highest write id in each directory at startup. Known before the scan completes. */
  readonly highestWriteIds = new Map<TierDirectory, WriteId>();
  /** Called when a block file was created or deleted, has lost a block, or has become clean. */
  readonly listeners = new Set<(id: BlockFileId) => void>();
  readonly #options: BlockStoreOptions;
  readonly #reads: BlockReads;
  readonly #removals: FileRemovals;
  readonly #moves: BlockFileMoves;
  #fullUntilMs = Number.NEGATIVE_INFINITY;
  #scan: BlockFileScan | undefined;
  #scanned: Promise<void> = Promise.resolve();

  private constructor(options: BlockStoreOptions) {
    this.#options = options;
    this.blockSizeBytes = options.blockSizeBytes;
    const { tiers, protectMs, clock, logger } = options;
    this.tiers = tiers;
    const index = (this.index = new BlockFileIndex(options));
    const drop = (blockFile: BlockFile) => this.drop(blockFile);
    this.tracked = new TrackedReplicas(index, drop);
    this.#reads = new BlockReads(this, logger);
    this.#removals = new FileRemovals(logger);
    this.fillings = new FillingFiles(this, clock);
    this.whole = new WholeFiles(this, logger);
    this.carryOvers = new CarryOvers(this, logger);
    const open = (blockFile: BlockFile) =>
      this.#reads.open(blockFile, (directory, path) => directory.openFile(path, "r"));
    const changed = (blockFile: BlockFile) => this.tracked.changed(blockFile);
    this.#moves = new BlockFileMoves({
      removals: this.#removals,
      open,
      noteDamage: (blockFile, blocks) => this.checks.noteAll(blockFile, blocks),
      moved: (blockFile) => this.verified.moved(blockFile),
      grown: (blockFile, bytes) => {
        index.charged(blockFile, bytes);
        this.stripes.charged(blockFile, bytes);
      },
    });
    this.checks = new ReplicaChecks({
      open,
      dropBlock: (blockFile, blockIndex) => this.#dropBlock(blockFile, blockIndex),
      changed,
      logger,
    });
    this.verified = new VerifiedFiles(this.checks);
    const dropClean = (blockFile: BlockFile) => this.dropClean(blockFile);
    this.space = new Capacity({ tiers, index, dropClean, clock, logger });
    this.uses = new CacheUses({ tiers, index, space: this.space, protectMs, clock });
    this.placement = new Placement({
      tiers,
      index,
      space: this.space,
      moves: this.#moves,
      checks: this.checks,
      changed,
      drop,
    });
  }

  /**
   * Opens the block store and recovers existing block files in the background (see `scanned`).
   * `lookUp` works before the scan completes.
   */
  static async open(options: BlockStoreOptions): Promise<BlockStore> {
    const { tiers, logger } = options;
    await limitMemory(tiers, { isUsageKnown: false, logger });
    const blockStore = new BlockStore(options);
    const found = (blockFile: BlockFile, ageMs: number) => {
      blockFile.directory.found(blockFile.bytes);
      const row = blockStore.#add(blockFile, blockStore.uses.recovered(ageMs), unknownShare);
      if (blockStore.tracked.has(blockFile)) blockStore.tracked.changes.note(row);
    };
    const takeBack = (id: BlockFileId) => {
      const blockFile = blockStore.peek(id);
      if (blockFile === undefined) return undefined;
      blockFile.directory.found(-blockFile.bytes);
      blockStore.#delete(blockFile);
      return blockFile;
    };
    const listed = (directory: TierDirectory, writeId: WriteId) => {
      const { highestWriteIds } = blockStore;
      if (isDataSetId(writeId)) return;
      if (writeId > (highestWriteIds.get(directory) ?? 0)) highestWriteIds.set(directory, writeId);
    };
    const scan = await BlockFileScan.begin({ ...options, listed, found, takeBack });
    blockStore.#scan = scan;
    const finish = async (): Promise<void> => {
      // If the scan was stopped early, leave `#scan` set, so that `isScanned` remains false.
      if (!(await scan.run())) return;
      if (scan.isWhole) blockStore.#scan = undefined;
      await limitMemory(tiers, { isUsageKnown: true, logger });
    };
    blockStore.#scanned = finish().catch((err: unknown) => {
      logger.warn({ err }, "failed to determine the capacity of the MEM tiers");
    });
    return blockStore;
  }

  /** Resolves when the startup scan has covered all responsive disks, or on close. */
  get scanned(): Promise<void> {
    return this.#scanned;
  }

  get isScanned(): boolean {
    return this.#scan?.isWhole !== false;
  }

  get usage(): readonly TierUsage[] {
    return this.tiers.map(({ medium, quotaBytes, usedBytes }) => ({
      medium,
      quotaBytes,
      usedBytes,
    }));
  }

  get dirtyBlockFiles(): Iterable<BlockFile> {
    return this.tracked.dirty;
  }

  get count(): number {
    return this.index.size;
  }

  /** Known disk problems, or undefined if there are none. */
  get diskTrouble(): DiskTrouble | undefined {
    return diskTroubleOf(this);
  }

  /** Whether a write was refused for lack of space in the last few seconds. */
  get isFull(): boolean {
    return this.#options.clock.monotonicMs() < this.#fullUntilMs;
  }

  get dirtyBytes(): number {
    return this.tiers.reduce((sum, tier) => sum + this.index.heldIn(tier).dirtyBytes, 0);
  }

  /**
   * Like `peek`, but also finds block files that the startup scan has not reached.
   * @throws WeirError `Unavailable` if the file may be on a disk that has hung since startup
   */
  async lookUp(id: BlockFileId): Promise<BlockFile | undefined> {
    await this.#scan?.look(blockFileName(id));
    return this.peek(id);
  }

  /** Returns a known block file without recording an access. */
  peek(id: BlockFileId): BlockFile | undefined {
    return this.index.get(id);
  }

  /**
   * Returns a block and records a read of `bytes`, if at least its first `endOffset` bytes are stored
   * here.
   */
  find(id: BlockFileId, blockIndex: number, endOffset: number, bytes = endOffset) {
    const blockFile = this.peek(id);
    const block = blockFile?.blocks.get(blockIndex);
    if (blockFile === undefined || block === undefined || endOffset > block.length)
      return undefined;
    this.touch(blockFile, blockIndex, bytes);
    return block;
  }

  /** Records a read of a block, or of a page of a stripe, for eviction and promotion. */
  touch(blockFile: BlockFile, blockIndex = 0, bytes = blockFile.bytes): void {
    this.uses.touch(blockFile, blockIndex, bytes);
  }

  /**
   * Decides, before the fetch, whether to cache `bytes` more of a block file. Call it once per miss.
   * In a stripe, the missing bytes start at `page`.
   */
  admits(id: BlockFileId, bytes: number, reason: MissReason, page = 0): boolean {
    return this.uses.admits(id, bytes, reason, page);
  }

  /** Queues a block file for background promotion to the fastest tier. */
  promoteSoon(blockFile: BlockFile): void {
    this.uses.nominate(blockFile, true);
  }

  /** See `BlockReads.read`. */
  read<S extends Sent = never>(
    id: BlockFileId,
    blockIndex: number,
    range: { readonly offset: number; readonly length: number },
    demand?: Demand<S>,
  ): AsyncIterable<Uint8Array | S> {
    return this.#reads.read(id, blockIndex, range, demand);
  }

  /**
   * Creates an empty block file in the tier that `Capacity.find` selects.
   * @throws WeirError `NoSpace`
   */
  async create(id: BlockFileId, options: NewBlockFile): Promise<BlockFile> {
    return await this.#afterRemovals(id, () => this.#create(id, options));
  }

  /** Returns whether a block file is small enough for a pack, a file shared by many block files. */
  isPackable(bytes: number): boolean {
    return bytes > 0 && bytes <= maxPackedBytes && bytes < this.blockSizeBytes;
  }

  /**
   * Stores a block file of one block, in a pack if it is small. It is clean if it was `loaded` from
   * a UFS, and dirty otherwise. Returns false and stores nothing if the write fails.
   * @throws WeirError `NoSpace`; `AlreadyExists`
   */
  put(
    id: BlockFileId,
    bytes: Uint8Array,
    { sync = false, toDisk = false, ...options }: PutOptions,
  ): Promise<boolean> {
    return this.#afterRemovals(id, async () => {
      const tier = toDisk ? this.placement.diskFor(bytes.length) : undefined;
      const blockFile = this.#create(id, {
        dirty: !options.loaded,
        bytes: bytes.length,
        ...(tier && { tier }),
        ...options,
      });
      if (bytes.length <= maxPackedBytes) {
        blockFile.record = blockFile.tier.reserveRecord(blockFile.directory, blockFile);
      }
      try {
        await this.placement.exclusively(blockFile, async () => {
          const each = { sync: sync && blockFile.record === undefined };
          await writeWhole(blockFile, bytes, each);
          await this.publish(blockFile, new Map([[0, blockOf(bytes)]]), each);
          if (sync && blockFile.record !== undefined) await syncNewRecord(blockFile);
        });
        return true;
      } catch (error) {
        this.drop(blockFile);
        blockFile.directory.noteError(error, "write");
        return false;
      }
    });
  }

  /** Calls `action` as soon as no earlier block file of this name is being deleted. */
  async #afterRemovals<T>(id: BlockFileId, action: () => T | Promise<T>): Promise<T> {
    const key = blockFileName(id);
    await this.lookUp(id);
    if (this.beforeCreate !== undefined) await this.beforeCreate;
    while (this.#removals.of(key) !== undefined) await this.#removals.of(key);
    return await action();
  }

  #create(id: BlockFileId, options: NewBlockFile): BlockFile {
    const key = blockFileName(id);
    if (this.peek(id) !== undefined) {
      throw new WeirError("AlreadyExists", `Cannot create block file "${key}": it already exists`);
    }
    const { loaded, dirty, bytes, blockLength, isSecondCopy } = options;
    const tier = options.tier ?? this.space.find(id.inode, options);
    const directory = options.directory ?? tier?.directoryFor();
    if (tier === undefined || directory === undefined) throw this.#full({ key, loaded });
    const blockSizeBytes = id.stripe === undefined ? this.blockSizeBytes : pageBytes;
    const blockFile = new BlockFile({
      id,
      blockSizeBytes,
      blockLength,
      isSecondCopy,
      loaded,
      dirty,
      directory,
      tier,
    });
    // Start the metadata revision at the current time in microseconds. A deleted block file of the
    // same name may reappear when a hung disk recovers, and recovery keeps the higher revision.
    blockFile.revision = 1000 * Math.floor(this.#options.clock.wallMs());
    this.#charge(blockFile, bytes);
    this.#add(blockFile, this.uses.created(blockFile), this.space.shares.of(id.inode));
    this.#notify(blockFile);
    return blockFile;
  }

  /**
   * Reserves space for a block file to grow by `bytes`. Returns false if its disk or tier is full,
   * in which case the caller can try `move`.
   */
  grow(blockFile: BlockFile, bytes: number): boolean {
    if (!this.space.make(blockFile.tier, bytes, blockFile.dirty)) return false;
    if (blockFile.directory.freeBytes < bytes) return false;
    this.#charge(blockFile, bytes);
    if (blockFile.loaded && !blockFile.dropped) this.uses.grown(blockFile, bytes);
    return true;
  }

  /** Counts `bytes` more for a block file, without making space for them. */
  charge(blockFile: BlockFile, bytes: number): void {
    if (!blockFile.dropped) this.#charge(blockFile, bytes);
  }

  /** Releases an unused reservation. */
  shrink(blockFile: BlockFile, bytes: number): void {
    if (!blockFile.dropped) this.#charge(blockFile, -bytes);
  }

  /** Moves a block file so that it can grow by `bytes`. @throws WeirError `NoSpace` */
  async move(blockFile: BlockFile, bytes: number): Promise<void> {
    if (await this.placement.outgrow(blockFile, bytes)) return;
    // Evictions during the attempt may have freed enough space to grow in place.
    if (!this.grow(blockFile, bytes)) throw this.#full(blockFile);
  }

  /**
   * Repairs known corrupt blocks from other replicas.
   * @throws WeirError `Busy` while the block file has a writer; otherwise as `ReplicaChecks.repair`
   */
  async repair(blockFile: BlockFile, read: ReadOthers): Promise<void> {
    while (blockFile.exclusiveLock !== undefined) await blockFile.exclusiveLock;
    if (blockFile.writers > 0) {
      throw new WeirError("Busy", `Cannot repair block file "${blockFile.key}": it has a writer`);
    }
    await this.placement.exclusively(blockFile, () => this.checks.repair(blockFile, read));
  }

  /**
   * Call when a client's lease on the block file ends. If it was the last one, deletes old data
   * files left by moves and lets eviction consider the block file again.
   */
  settleLeases(blockFile: BlockFile): void {
    this.#moves.settleLeases(blockFile);
    if (isEvictable(blockFile)) this.space.resetBackoff(blockFile.tier);
  }

  /**
   * Makes written blocks visible to readers, and records them in the block file's metadata file.
   */
  async publish(
    blockFile: BlockFile,
    blocks: ReadonlyMap<number, BlockInfo>,
    options: { sync: boolean },
  ): Promise<void> {
    if (blockFile.dropped) throw notHere(blockFile.id, 0);
    for (const [index, block] of blocks) blockFile.blocks.set(index, block);
    this.tracked.changed(blockFile);
    await writeSidecar(blockFile, options);
  }

  /** Marks a block file as dirty, because it is being written again. */
  markDirty(blockFile: BlockFile): void {
    assert(!blockFile.loaded, "a replica that may have gaps becomes dirty");
    this.tracked.markDirty(blockFile);
  }

  /**
   * Marks a block file as clean, which allows its eviction. It stays tracked unless `isInUfs`.
   * `abandonedAt` is as for `TrackedReplicas.noteAbandoned`, which misses a block file that the startup scan has not reached.
   */
  async release(id: BlockFileId, { isInUfs = false, abandonedAt = Infinity } = {}): Promise<void> {
    const blockFile = await this.lookUp(id);
    if (blockFile?.dirty !== true || blockFile.writers > 0) return;
    this.tracked.noteAbandoned(id, abandonedAt);
    if (this.tracked.keepIfUnclaimed(blockFile)) return;
    this.tracked.markClean(blockFile, isInUfs);
    this.space.resetBackoff(blockFile.tier);
    this.#notify(blockFile);
    for (const blockIndex of [...blockFile.damaged]) this.#dropBlock(blockFile, blockIndex);
    await writeSidecar(blockFile, { sync: false });
  }

  /**
   * Removes a corrupt block from a clean replica. Sets the block file's `loaded` flag, which allows
   * missing blocks to be fetched again.
   */
  #dropBlock(blockFile: BlockFile, blockIndex: number): void {
    assert(!this.tracked.dirty.has(blockFile), "a block of a dirty replica is deleted");
    const { length } = blockFile.blocks.get(blockIndex)!;
    blockFile.forgetDamaged(blockIndex);
    if (
      blockFile.record !== undefined ||
      (blockFile.blocks.size === 1 && blockFile.writers === 0)
    ) {
      this.drop(blockFile);
      return;
    }
    blockFile.blocks.delete(blockIndex);
    blockFile.loaded = true;
    this.#charge(blockFile, -length);
    this.tracked.changed(blockFile);
    this.#notify(blockFile);
    // A failure to save this change can be ignored: after a restart, the corrupt block would be
    // detected and dropped again.
    void writeSidecar(blockFile, { sync: false }).catch(() => undefined);
  }

  /** Like `drop`, for callers that must never delete dirty data. */
  dropClean(blockFile: BlockFile): void {
    assert(!this.tracked.dirty.has(blockFile), "a dirty replica is deleted as cache");
    this.drop(blockFile);
  }

  /** Deletes a block file. Readers that have it open are unaffected. */
  drop(blockFile: BlockFile): void {
    if (blockFile.dropped) return;
    blockFile.dropped = true;
    this.#delete(blockFile);
    this.#charge(blockFile, -blockFile.bytes);
    this.#notify(blockFile);
    blockFile.leases = 0;
    this.settleLeases(blockFile);
    const { key, directory, record, exclusiveLock } = blockFile;
    this.#removals.add(key, directory, async () => {
      // If the block file is being moved to another directory, wait for the move to delete its
      // partial copy, which has the same file name.
      await exclusiveLock;
      await blockFile.sidecarWrites.catch(() => undefined);
      await discard({ directory, key, record });
    });
  }

  /** Returns a block file's heartbeat report, or undefined if it is missing or empty. */
  report(id: BlockFileId): BlockFileReport | undefined {
    return reportOf(this.peek(id));
  }

  /** Deletes the evictable block files that match. */
  async dropCache(
    matches: (blockFile: Pick<BlockFile, "id" | "directory">) => boolean,
  ): Promise<void> {
    let count = 0;
    for await (const blockFile of this.index.inTurns(matches)) {
      if (isEvictable(blockFile)) this.dropClean(blockFile);
      if (++count % dropsAtOnce === 0) await this.settle();
    }
    await this.settle();
  }

  /** Returns the pending deletion of a dropped block file. It rejects on a hung disk. */
  removalOf({ key }: BlockFile): Promise<void> | undefined {
    return this.#removals.of(key);
  }

  /** Waits for pending file deletions. */
  async settle(): Promise<void> {
    await this.#removals.settle();
  }

  async close(): Promise<void> {
    this.#scan?.stop();
    await this.carryOvers.close();
    await this.whole.close();
    await this.fillings.close();
    await this.#scanned;
    await this.settle();
    for (const tier of this.tiers) {
      for (const directory of tier.directories) await directory.close();
    }
  }

  /** Returns the block file's row in the index. */
  #add(blockFile: BlockFile, usage: Usage, share: ShareId): number {
    this.tracked.add(blockFile);
    this.stripes.add(blockFile);
    return this.index.add(blockFile, usage, this.space.pinned.has(blockFile.id.inode), share);
  }

  #delete(blockFile: BlockFile): void {
    this.tracked.delete(blockFile);
    this.stripes.delete(blockFile);
    this.index.delete(blockFile);
  }

  #notify({ id }: BlockFile): void {
    for (const listener of this.listeners) listener(id);
  }

  #charge(blockFile: BlockFile, bytes: number): void {
    this.index.charged(blockFile, bytes);
    this.stripes.charged(blockFile, bytes);
    blockFile.bytes += bytes;
    blockFile.directory.usedBytes += bytes;
  }

  #full({ key, loaded }: Pick<BlockFile, "key" | "loaded">): WeirError {
    if (!loaded) this.#fullUntilMs = this.#options.clock.monotonicMs() + fullForMs;
    return new WeirError(
      "NoSpace",
      `Cannot store block file "${key}": the tiers are full or out of service; ${this.dirtyBytes} dirty bytes are waiting to be persisted`,
    );
  }
}
