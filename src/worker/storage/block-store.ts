/**
 * The block files of this worker: what of them is there, and who may read and change it. In which tier they lie is the part
 * of `space` and `placement`.
 *
 * Invariants
 * 1. Bytes at a published address never change, and files go as a whole: who has one open reads on undisturbed.
 * 2. What is kept, leased, being written or being loaded is never evicted; when nothing else is left, the tiers are full.
 * 3. A block file is in `#block files` if and only if it can be read or is being made; its bytes are charged to its tier.
 */
import { type BlockFileId, blockFileName, type Demand } from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { ownTurn } from "../../lib/turns.ts";
import type { DiskTrouble, TierUsage } from "../../rpc/protocol/namespace.ts";
import type { BlockFileReport } from "../../rpc/protocol/tasks.ts";
import { ChangeLog } from "../heartbeat/change-log.ts";
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import { BlockFile } from "./block-file.ts";
import { readBlockFile } from "./block-reader.ts";
import { removeCopy, syncData, writeSidecar } from "./data-files.ts";
import { BlockFileMoves } from "./moves.ts";
import { BlockFileScan } from "./startup-scan.ts";
import { ReplicaChecks, type Opened } from "../integrity/replica-checks.ts";
import { isDiskError } from "../integrity/disk-errors.ts";
import { isEvictable } from "../tiers/eviction.ts";
import { type EvictionOrder, oneUseMs, evictionScoreOfUse } from "../tiers/eviction-order.ts";
import { FileRemovals } from "./file-removals.ts";
import { DirtyBlockFiles } from "./dirty-block-files.ts";
import { Placement } from "../tiers/placement.ts";
import type { ReadOthers } from "../integrity/repair.ts";
import { Capacity, type WatermarkParts } from "../tiers/capacity.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { ReadableFile } from "../../lib/os/guarded-file.ts";
import { limitMemory, type Tier, usageOf } from "../tiers/tiers.ts";

export interface BlockStoreOptions {
  readonly tiers: readonly Tier[];
  readonly blockSizeBytes: number;
  readonly order: EvictionOrder;
  readonly watermarks: WatermarkParts;
  readonly clock: Clock;
  readonly logger: Logger;
}

/** Block files that wait to be looked at by who promotes them, at most. */
const maxRead = 1000;
/** Block files that somebody who looks through all of them passes in one turn. */
const perTurn = 1000;
/** How long the store counts as full after it has refused a write. */
const fullForMs = 3000;

export class BlockStore {
  readonly blockSizeBytes: number;
  readonly changes = new ChangeLog();
  readonly checks: ReplicaChecks;
  readonly space: Capacity;
  readonly placement: Placement;
  readonly #options: BlockStoreOptions;
  readonly #blockFiles = new Map<string, BlockFile>();
  readonly #kept = new DirtyBlockFiles();
  /** Those in slower tiers that were read again since somebody took them, and whether a reader asked for them to go up. */
  #readAgain = new Map<BlockFile, boolean>();
  readonly #removals: FileRemovals;
  readonly #moves: BlockFileMoves;
  #fullUntilMs = Number.NEGATIVE_INFINITY;
  #scan: BlockFileScan | undefined;
  #scanned: Promise<void> = Promise.resolve();

  private constructor(options: BlockStoreOptions) {
    this.#options = options;
    this.blockSizeBytes = options.blockSizeBytes;
    const { tiers, watermarks, clock, logger } = options;
    this.#removals = new FileRemovals(logger);
    const open = (blockFile: BlockFile) =>
      this.#open(blockFile, (directory, path) => directory.openFile(path, "r"));
    const changed = (blockFile: BlockFile) => this.#changed(blockFile);
    this.#moves = new BlockFileMoves({
      removals: this.#removals,
      open,
      noteDamage: (blockFile, blocks) => this.checks.noteAll(blockFile, blocks),
      grown: (blockFile, bytes) => this.#kept.charged(blockFile, bytes),
    });
    this.checks = new ReplicaChecks({
      open,
      dropBlock: (blockFile, blockIndex) => this.#dropBlock(blockFile, blockIndex),
      changed,
      logger,
    });
    const drop = (blockFile: BlockFile) => this.drop(blockFile);
    this.space = new Capacity({ tiers, watermarks, drop, clock, logger });
    this.placement = new Placement({
      ...{ tiers, space: this.space, moves: this.#moves, checks: this.checks, changed, drop },
    });
  }

  /**
   * Takes over what the directories hold: unfinished block files are cleaned, the others served again. That goes on behind it
   * (`scanned`); who asks for a block file by `lookUp` need not wait for all of them.
   */
  static async open(options: BlockStoreOptions): Promise<BlockStore> {
    const { tiers, logger } = options;
    await limitMemory(tiers, { isUsageKnown: false, logger });
    const blockStore = new BlockStore(options);
    const found = (blockFile: BlockFile, ageMs: number) => blockStore.#takeOver(blockFile, ageMs);
    const scan = await BlockFileScan.begin({ ...options, found });
    blockStore.#scan = scan;
    const finish = async (): Promise<void> => {
      // Who stops it does not know all, and says so as long as he is asked.
      if (!(await scan.run())) return;
      if (scan.isWhole) blockStore.#scan = undefined;
      await limitMemory(tiers, { isUsageKnown: true, logger });
    };
    blockStore.#scanned = finish().catch((err: unknown) => {
      logger.warn({ err }, "the room of the MEM tiers is not known");
    });
    return blockStore;
  }

  /**
   * Resolves when all is known that the directories held at the start, but those whose disks hang, or the store is closed
   * before.
   */
  get scanned(): Promise<void> {
    return this.#scanned;
  }

  get isScanned(): boolean {
    return this.#scan?.isWhole !== false;
  }

  get tiers(): readonly Tier[] {
    return this.#options.tiers;
  }

  get usage(): readonly TierUsage[] {
    return usageOf(this.#options.tiers);
  }

  get blockFiles(): Iterable<BlockFile> {
    return this.#blockFiles.values();
  }

  get count(): number {
    return this.#blockFiles.size;
  }

  /** Those that are there now, and stay until it is their turn. There may be a million: others have turns in between. */
  async *inTurns(signal: AbortSignal): AsyncGenerator<BlockFile, void> {
    let left = this.#blockFiles.size;
    for (const blockFile of this.#blockFiles.values()) {
      // What comes meanwhile is at the end.
      if (left-- === 0 || signal.aborted) return;
      if (left % perTurn === 0) await ownTurn();
      yield blockFile;
    }
  }

  /** What is known to be wrong with the disks; `undefined` while nothing is. */
  get diskTrouble(): DiskTrouble | undefined {
    const { damagedBlocks, repairedBlocks } = this.checks;
    const failing = this.#options.tiers
      .flatMap((tier) => tier.directories)
      .flatMap((directory) => {
        const { path, failure: reason, hangs } = directory;
        if (reason === undefined) return [];
        const of = { path, reason, blockFiles: this.keptIn(directory) };
        return [hangs ? { ...of, hangs } : of];
      });
    if (damagedBlocks + failing.length === 0) return undefined;
    return { damagedBlocks, repairedBlocks, failing };
  }

  /** Whether a write was refused for lack of space in the last few seconds. */
  get isFull(): boolean {
    return this.#options.clock.monotonicMs() < this.#fullUntilMs;
  }

  get dirtyBytes(): number {
    return this.#kept.bytes;
  }

  /**
   * As `peek`, of what is not looked at yet after a start as well.
   * @throws WeirError `Unavailable` when it may lie on a disk that has hung since then
   */
  async lookUp(id: BlockFileId): Promise<BlockFile | undefined> {
    await this.#scan?.look(blockFileName(id));
    return this.peek(id);
  }

  /** The block file, if it is known to be here; does not count as a use. */
  peek(id: BlockFileId): BlockFile | undefined {
    return this.#blockFiles.get(blockFileName(id));
  }

  /** The block's description if the whole range is there; counts as a use. */
  find(id: BlockFileId, blockIndex: number, endOffset: number): BlockInfo | undefined {
    const blockFile = this.peek(id);
    const block = blockFile?.blocks.get(blockIndex);
    if (blockFile === undefined || block === undefined || endOffset > block.length)
      return undefined;
    this.touch(blockFile);
    return block;
  }

  /** Notes that a block file is read. */
  touch(blockFile: BlockFile): void {
    const { order, clock } = this.#options;
    const { tier, usedMs } = blockFile;
    const evictionScore = tier.blockFiles.rankOf(blockFile);
    const nowMs = clock.monotonicMs();
    const isSameUse = usedMs !== undefined && nowMs < usedMs + oneUseMs;
    if (evictionScore === undefined || (isSameUse && order.halfLifeMs > 0)) return;
    tier.blockFiles.set(blockFile, evictionScoreOfUse(order, nowMs, evictionScore));
    if (isSameUse) return;
    blockFile.usedMs = nowMs;
    if (usedMs !== undefined) this.#noteRead(blockFile, false);
  }

  /** Has a block file go to the fastest tier soon: who reads it does not wait for that. */
  promoteSoon(blockFile: BlockFile): void {
    this.#noteRead(blockFile, true);
  }

  /** Block files in slower tiers that were read again since the last call, with whether a reader asked for them to go up. */
  takeReadAgain(): Iterable<readonly [BlockFile, boolean]> {
    const taken = this.#readAgain;
    this.#readAgain = new Map();
    return taken;
  }

  #noteRead(blockFile: BlockFile, isAsked: boolean): void {
    if (blockFile.tier.place === 0 || blockFile.dropped) return;
    const known = this.#readAgain.get(blockFile);
    if (known === undefined && this.#readAgain.size >= maxRead) return;
    this.#readAgain.set(blockFile, isAsked || known === true);
  }

  /**
   * Bytes [offset, offset + length) of a block, checked against their crcs. `demand`: as `readBlockFile`.
   * @throws WeirError `NotFound` when they are not here (any more); `Corrupt` for those that are damaged or that the disk
   * does not give. All other bytes can still be read.
   */
  async *read(
    id: BlockFileId,
    blockIndex: number,
    range: { readonly offset: number; readonly length: number },
    demand?: Demand,
  ): AsyncIterable<Uint8Array> {
    const blockFile = await this.lookUp(id);
    const block = this.find(id, blockIndex, range.offset + range.length);
    if (blockFile === undefined || block === undefined) throw notHere(id, blockIndex);
    let opened: Opened<ReadableFile> | undefined;
    try {
      opened = await this.#open(blockFile, (directory, path) => directory.openForPieces(path, "r"));
      const source = { file: opened.file, inMemory: !blockFile.directory.persistent };
      yield* readBlockFile(source, blockIndex * blockFile.blockSizeBytes, block, range, demand);
    } catch (error) {
      // Damage of a file that the block file has left is not that of its new one.
      const isItsFile = opened === undefined || opened.path === blockFile.path;
      if (hasCode(error, "Corrupt") && isItsFile) {
        this.checks.note(blockFile, blockIndex, block, error);
      }
      throw error;
    } finally {
      await opened?.file.close();
    }
  }

  async #open<F>(
    blockFile: BlockFile,
    open: (directory: TierDirectory, path: string) => Promise<F>,
  ): Promise<Opened<F>> {
    const { path } = blockFile;
    try {
      return { file: await open(blockFile.directory, path), path };
    } catch (cause) {
      // It has moved to another tier meanwhile.
      if (blockFile.path !== path) return this.#open(blockFile, open);
      const error = toWeirError(cause, `Cannot read block file "${blockFile.key}"`);
      if (error.code === "NotFound" && !blockFile.dropped) {
        this.#options.logger.error(
          { blockFile: blockFile.key, kept: blockFile.kept },
          "a copy is gone",
        );
        this.drop(blockFile);
      }
      throw isDiskError(cause) ? new WeirError("Corrupt", error.message, { cause }) : error;
    }
  }

  /**
   * A new block file, empty, in the tier that `Room.find` says.
   * @throws WeirError `NoSpace`
   */
  async create(
    id: BlockFileId,
    options: { loaded: boolean; kept: boolean; bytes: number },
  ): Promise<BlockFile> {
    const key = blockFileName(id);
    await this.lookUp(id);
    for (let going = this.#removals.of(key); going !== undefined; going = this.#removals.of(key)) {
      await going;
    }
    if (this.#blockFiles.has(key)) {
      throw new WeirError("AlreadyExists", `Cannot make block file "${key}": it is there`);
    }
    const { loaded, kept, bytes } = options;
    const tier = this.space.find(id.inode, options);
    if (tier === undefined) throw this.#full({ key, loaded });
    const directory = tier.directoryFor()!;
    const { blockSizeBytes } = this;
    const blockFile = new BlockFile({ id, blockSizeBytes, loaded, kept, directory, tier });
    // Later than that of a copy that may lie on a disk which did not answer at the start.
    blockFile.revision = 1000 * Math.floor(this.#options.clock.wallMs());
    this.#charge(blockFile, bytes);
    this.#add(blockFile, 0);
    return blockFile;
  }

  /**
   * Charges `bytes` more to a block file; false when its disk or its tier has no room for them (others may, see `move`).
   */
  grow(blockFile: BlockFile, bytes: number): boolean {
    if (!this.space.make(blockFile.tier, bytes, blockFile.kept)) return false;
    if (blockFile.directory.freeBytes < bytes) return false;
    this.#charge(blockFile, bytes);
    return true;
  }

  /** Gives back what was charged and not used. */
  shrink(blockFile: BlockFile, bytes: number): void {
    if (!blockFile.dropped) this.#charge(blockFile, -bytes);
  }

  /** As `Placement.outgrow`. @throws WeirError `NoSpace` when no tier has the room */
  async move(blockFile: BlockFile, bytes: number): Promise<void> {
    if (await this.placement.outgrow(blockFile, bytes)) return;
    // The room that was made for all of it may be where it lies, and be enough for the rest.
    if (!this.grow(blockFile, bytes)) throw this.#full(blockFile);
  }

  /**
   * Puts the right bytes, as others have them, in the place of those that are known to be damaged.
   * @throws WeirError `Busy` while somebody adds to the block file; else as `ReplicaChecks.repair`
   */
  async repair(blockFile: BlockFile, read: ReadOthers): Promise<void> {
    while (blockFile.stillness !== undefined) await blockFile.stillness;
    if (blockFile.writers > 0) {
      throw new WeirError("Busy", `Cannot repair block file "${blockFile.key}": it is written to`);
    }
    await this.placement.alone(blockFile, () => this.checks.repair(blockFile, read));
  }

  /**
   * Syncs a block file that has no writer, if its tier is a disk. `toDisk`: see `FlushOptions`.
   * @throws as `syncData`
   */
  async sync(blockFile: BlockFile, { toDisk = false } = {}): Promise<void> {
    while (blockFile.stillness !== undefined) await blockFile.stillness;
    if (toDisk && !blockFile.directory.persistent) {
      await this.placement.moveToDisk(blockFile);
      return;
    }
    const { directory } = blockFile;
    if (!directory.persistent || blockFile.syncedRevision === blockFile.revision) return;
    await this.placement.alone(blockFile, async () => {
      const file = await directory.openFile(blockFile.path, "r+");
      try {
        await syncData(blockFile, file);
      } finally {
        await file.close();
      }
      await writeSidecar(blockFile, { sync: true });
    });
  }

  /** To be called when leases of a block file ended: frees what only they held. */
  settleLeases(blockFile: BlockFile): void {
    this.#moves.settleLeases(blockFile);
    if (isEvictable(blockFile)) this.space.lookAgain(blockFile.tier);
  }

  /** Makes blocks readable that are in the data file: describes them in the sidecar, then to everybody. */
  async publish(
    blockFile: BlockFile,
    blocks: ReadonlyMap<number, BlockInfo>,
    options: { sync: boolean },
  ): Promise<void> {
    if (blockFile.dropped) throw notHere(blockFile.id, 0);
    for (const [index, block] of blocks) blockFile.blocks.set(index, block);
    this.#changed(blockFile);
    await writeSidecar(blockFile, options);
  }

  /** Makes it a duty to keep a block file: it is being written again. */
  keep(blockFile: BlockFile): void {
    blockFile.kept = true;
    this.#kept.add(blockFile);
  }

  /** Has the masters know that what is kept on a failing disk finds no other place here. */
  strand(blockFile: BlockFile): void {
    blockFile.isStranded = true;
    this.#changed(blockFile);
  }

  /** Ends the duty to keep a block file: it is cache from now on. */
  async release(id: BlockFileId): Promise<void> {
    const blockFile = await this.lookUp(id);
    if (blockFile?.kept !== true || blockFile.writers > 0) return;
    blockFile.kept = false;
    this.#kept.delete(blockFile);
    this.space.lookAgain(blockFile.tier);
    this.#changed(blockFile);
    for (const blockIndex of [...blockFile.damaged]) this.#dropBlock(blockFile, blockIndex);
    await writeSidecar(blockFile, { sync: false });
  }

  /** Takes a block out of a cached copy, which is as one that was loaded then: the block may be loaded anew. */
  #dropBlock(blockFile: BlockFile, blockIndex: number): void {
    const { length } = blockFile.blocks.get(blockIndex)!;
    blockFile.forgetDamaged(blockIndex);
    if (blockFile.blocks.size === 1 && blockFile.writers === 0) {
      this.drop(blockFile);
      return;
    }
    blockFile.blocks.delete(blockIndex);
    blockFile.loaded = true;
    this.#charge(blockFile, -length);
    this.#changed(blockFile);
    // If that fails, the block is found damaged again after the next start.
    void writeSidecar(blockFile, { sync: false }).catch(() => undefined);
  }

  /** Takes a block file away; who has its file open reads on. */
  drop(blockFile: BlockFile): void {
    if (blockFile.dropped) return;
    blockFile.dropped = true;
    this.#blockFiles.delete(blockFile.key);
    this.#kept.delete(blockFile);
    blockFile.tier.blockFiles.delete(blockFile);
    this.changes.note(blockFile.key, blockFile.id, true);
    this.#charge(blockFile, -blockFile.bytes);
    blockFile.leases = 0;
    this.settleLeases(blockFile);
    const { key, directory, stillness } = blockFile;
    this.#removals.add(key, directory, async () => {
      // Who moves it takes his copy away, under the same name.
      await stillness;
      await blockFile.sidecarWrites.catch(() => undefined);
      await removeCopy(directory, key);
    });
  }

  /** What a master is to be told of a block file; `undefined` when it is gone. */
  report(id: BlockFileId): BlockFileReport | undefined {
    const blockFile = this.peek(id);
    if (blockFile === undefined || blockFile.blocks.size === 0) return undefined;
    const { kept, loaded, damaged, isEndangered } = blockFile;
    const blocks = [...blockFile.blocks.keys()]
      .filter((index) => !damaged.has(index))
      .sort((a, b) => a - b);
    const isDense = !loaded && damaged.size === 0;
    const length = isDense ? blockFile.prefixLength : undefined;
    // The spread comes last: for an object that begins with one and grows V8 makes a new hidden class each time.
    const of = { blocks, kept, length, ...blockFile.id };
    return isEndangered ? { ...of, isEndangered } : of;
  }

  /** Reports of the kept block files, each made when it is taken. */
  *keptInTurn(): Generator<BlockFileReport, undefined> {
    for (const { id } of this.#kept) {
      const report = this.report(id);
      if (report !== undefined) yield report;
    }
  }

  /** How many block files are kept in a directory. */
  keptIn(directory: TierDirectory): number {
    return this.#kept.countIn(directory);
  }

  /** Drops all that may be evicted, of one directory or of all. */
  dropCache(directory?: TierDirectory): void {
    for (const blockFile of [...this.#blockFiles.values()]) {
      if (directory !== undefined && blockFile.directory !== directory) continue;
      if (isEvictable(blockFile)) this.drop(blockFile);
    }
  }

  /** Resolves when files that are to go are gone. */
  async settle(): Promise<void> {
    await this.#removals.settle();
  }

  async close(): Promise<void> {
    this.#scan?.stop();
    await this.#scanned;
    await this.settle();
    for (const tier of this.#options.tiers) {
      for (const directory of tier.directories) await directory.close();
    }
  }

  #takeOver(blockFile: BlockFile, ageMs: number): void {
    blockFile.directory.found(blockFile.bytes);
    this.#add(blockFile, ageMs);
    this.#changed(blockFile);
  }

  #add(blockFile: BlockFile, ageMs: number): void {
    const { order, clock } = this.#options;
    this.#blockFiles.set(blockFile.key, blockFile);
    if (blockFile.kept) this.#kept.add(blockFile);
    blockFile.tier.blockFiles.set(
      blockFile,
      evictionScoreOfUse(order, clock.monotonicMs() - ageMs),
    );
  }

  #charge(blockFile: BlockFile, bytes: number): void {
    this.#kept.charged(blockFile, bytes);
    blockFile.bytes += bytes;
    blockFile.directory.usedBytes += bytes;
  }

  #changed(blockFile: BlockFile): void {
    this.changes.note(blockFile.key, blockFile.id, false);
  }

  #full({ key, loaded }: Pick<BlockFile, "key" | "loaded">): WeirError {
    if (!loaded) this.#fullUntilMs = this.#options.clock.monotonicMs() + fullForMs;
    const kept = this.dirtyBytes;
    return new WeirError(
      "NoSpace",
      `Cannot hold block file "${key}": the tiers are full or out of service, ${kept} bytes are kept until they are persisted`,
    );
  }
}

function notHere(id: BlockFileId, blockIndex: number): WeirError {
  return new WeirError(
    "NotFound",
    `Cannot read block ${blockIndex} of "${blockFileName(id)}": it is not here`,
  );
}
