/**
 * The containers of this worker: what of them is there, and who may read and change it. In which tier they lie is the part
 * of `room` and `placement`.
 *
 * Invariants
 * 1. Bytes at a published address never change, and files go as a whole: who has one open reads on undisturbed.
 * 2. What is kept, leased, being written or being loaded is never evicted; when nothing else is left, the tiers are full.
 * 3. A container is in `#containers` if and only if it can be read or is being made; its bytes are charged to its tier.
 */
import { type ContainerId, containerName, type Demand } from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { ownTurn } from "../../lib/turns.ts";
import type { DiskTrouble, TierUsage } from "../../rpc/protocol/namespace.ts";
import type { ContainerReport } from "../../rpc/protocol/tasks.ts";
import { ChangeLog } from "../heartbeat/change-log.ts";
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import { Container } from "./block-file.ts";
import { readBlockFile } from "./block-reader.ts";
import { removeCopy, syncData, writeSidecar } from "./data-files.ts";
import { ContainerMoves } from "./moves.ts";
import { ContainerScan } from "./startup-scan.ts";
import { CopyChecks, type Opened } from "../integrity/replica-checks.ts";
import { isDiskError } from "../integrity/disk-errors.ts";
import { isEvictable } from "../tiers/eviction.ts";
import { type EvictionOrder, oneUseMs, warmthOfUse } from "../tiers/eviction-order.ts";
import { FileRemovals } from "./file-removals.ts";
import { KeptContainers } from "./dirty-block-files.ts";
import { Placement } from "../tiers/placement.ts";
import type { ReadOthers } from "../integrity/repair.ts";
import { Room, type WatermarkParts } from "../tiers/capacity.ts";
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

/** Containers that wait to be looked at by who promotes them, at most. */
const maxRead = 1000;
/** Containers that somebody who looks through all of them passes in one turn. */
const perTurn = 1000;
/** How long the store counts as full after it has refused a write. */
const fullForMs = 3000;

export class BlockStore {
  readonly blockSizeBytes: number;
  readonly changes = new ChangeLog();
  readonly checks: CopyChecks;
  readonly room: Room;
  readonly placement: Placement;
  readonly #options: BlockStoreOptions;
  readonly #containers = new Map<string, Container>();
  readonly #kept = new KeptContainers();
  /** Those in slower tiers that were read again since somebody took them, and whether a reader asked for them to go up. */
  #readAgain = new Map<Container, boolean>();
  readonly #removals: FileRemovals;
  readonly #moves: ContainerMoves;
  #fullUntilMs = Number.NEGATIVE_INFINITY;
  #scan: ContainerScan | undefined;
  #scanned: Promise<void> = Promise.resolve();

  private constructor(options: BlockStoreOptions) {
    this.#options = options;
    this.blockSizeBytes = options.blockSizeBytes;
    const { tiers, watermarks, clock, logger } = options;
    this.#removals = new FileRemovals(logger);
    const open = (container: Container) =>
      this.#open(container, (directory, path) => directory.openFile(path, "r"));
    const changed = (container: Container) => this.#changed(container);
    this.#moves = new ContainerMoves({
      removals: this.#removals,
      open,
      noteDamage: (container, blocks) => this.checks.noteAll(container, blocks),
      grown: (container, bytes) => this.#kept.charged(container, bytes),
    });
    this.checks = new CopyChecks({
      open,
      dropBlock: (container, blockIndex) => this.#dropBlock(container, blockIndex),
      changed,
      logger,
    });
    const drop = (container: Container) => this.drop(container);
    this.room = new Room({ tiers, watermarks, drop, clock, logger });
    this.placement = new Placement({
      ...{ tiers, room: this.room, moves: this.#moves, checks: this.checks, changed, drop },
    });
  }

  /**
   * Takes over what the directories hold: unfinished containers are cleaned, the others served again. That goes on behind it
   * (`scanned`); who asks for a container by `lookUp` need not wait for all of them.
   */
  static async open(options: BlockStoreOptions): Promise<BlockStore> {
    const { tiers, logger } = options;
    await limitMemory(tiers, { isUsageKnown: false, logger });
    const store = new BlockStore(options);
    const found = (container: Container, ageMs: number) => store.#takeOver(container, ageMs);
    const scan = await ContainerScan.begin({ ...options, found });
    store.#scan = scan;
    const finish = async (): Promise<void> => {
      // Who stops it does not know all, and says so as long as he is asked.
      if (!(await scan.run())) return;
      if (scan.isWhole) store.#scan = undefined;
      await limitMemory(tiers, { isUsageKnown: true, logger });
    };
    store.#scanned = finish().catch((err: unknown) => {
      logger.warn({ err }, "the room of the MEM tiers is not known");
    });
    return store;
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

  get containers(): Iterable<Container> {
    return this.#containers.values();
  }

  get count(): number {
    return this.#containers.size;
  }

  /** Those that are there now, and stay until it is their turn. There may be a million: others have turns in between. */
  async *inTurns(signal: AbortSignal): AsyncGenerator<Container, void> {
    let left = this.#containers.size;
    for (const container of this.#containers.values()) {
      // What comes meanwhile is at the end.
      if (left-- === 0 || signal.aborted) return;
      if (left % perTurn === 0) await ownTurn();
      yield container;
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
        const of = { path, reason, containers: this.keptIn(directory) };
        return [hangs ? { ...of, hangs } : of];
      });
    if (damagedBlocks + failing.length === 0) return undefined;
    return { damagedBlocks, repairedBlocks, failing };
  }

  /** Whether a write was refused for lack of space in the last few seconds. */
  get isFull(): boolean {
    return this.#options.clock.monotonicMs() < this.#fullUntilMs;
  }

  get keptBytes(): number {
    return this.#kept.bytes;
  }

  /**
   * As `peek`, of what is not looked at yet after a start as well.
   * @throws WeirError `Unavailable` when it may lie on a disk that has hung since then
   */
  async lookUp(id: ContainerId): Promise<Container | undefined> {
    await this.#scan?.look(containerName(id));
    return this.peek(id);
  }

  /** The container, if it is known to be here; does not count as a use. */
  peek(id: ContainerId): Container | undefined {
    return this.#containers.get(containerName(id));
  }

  /** The block's description if the whole range is there; counts as a use. */
  find(id: ContainerId, blockIndex: number, endOffset: number): BlockInfo | undefined {
    const container = this.peek(id);
    const block = container?.blocks.get(blockIndex);
    if (container === undefined || block === undefined || endOffset > block.length)
      return undefined;
    this.touch(container);
    return block;
  }

  /** Notes that a container is read. */
  touch(container: Container): void {
    const { order, clock } = this.#options;
    const { tier, usedMs } = container;
    const warmth = tier.containers.rankOf(container);
    const nowMs = clock.monotonicMs();
    const isSameUse = usedMs !== undefined && nowMs < usedMs + oneUseMs;
    if (warmth === undefined || (isSameUse && order.halfLifeMs > 0)) return;
    tier.containers.set(container, warmthOfUse(order, nowMs, warmth));
    if (isSameUse) return;
    container.usedMs = nowMs;
    if (usedMs !== undefined) this.#noteRead(container, false);
  }

  /** Has a container go to the fastest tier soon: who reads it does not wait for that. */
  promoteSoon(container: Container): void {
    this.#noteRead(container, true);
  }

  /** Containers in slower tiers that were read again since the last call, with whether a reader asked for them to go up. */
  takeReadAgain(): Iterable<readonly [Container, boolean]> {
    const taken = this.#readAgain;
    this.#readAgain = new Map();
    return taken;
  }

  #noteRead(container: Container, isAsked: boolean): void {
    if (container.tier.place === 0 || container.dropped) return;
    const known = this.#readAgain.get(container);
    if (known === undefined && this.#readAgain.size >= maxRead) return;
    this.#readAgain.set(container, isAsked || known === true);
  }

  /**
   * Bytes [offset, offset + length) of a block, checked against their crcs. `demand`: as `readBlockFile`.
   * @throws WeirError `NotFound` when they are not here (any more); `Corrupt` for those that are damaged or that the disk
   * does not give. All other bytes can still be read.
   */
  async *read(
    id: ContainerId,
    blockIndex: number,
    range: { readonly offset: number; readonly length: number },
    demand?: Demand,
  ): AsyncIterable<Uint8Array> {
    const container = await this.lookUp(id);
    const block = this.find(id, blockIndex, range.offset + range.length);
    if (container === undefined || block === undefined) throw notHere(id, blockIndex);
    let opened: Opened<ReadableFile> | undefined;
    try {
      opened = await this.#open(container, (directory, path) => directory.openForPieces(path, "r"));
      const source = { file: opened.file, inMemory: !container.directory.persistent };
      yield* readBlockFile(source, blockIndex * container.blockSizeBytes, block, range, demand);
    } catch (error) {
      // Damage of a file that the container has left is not that of its new one.
      const isItsFile = opened === undefined || opened.path === container.path;
      if (hasCode(error, "Corrupt") && isItsFile) {
        this.checks.note(container, blockIndex, block, error);
      }
      throw error;
    } finally {
      await opened?.file.close();
    }
  }

  async #open<F>(
    container: Container,
    open: (directory: TierDirectory, path: string) => Promise<F>,
  ): Promise<Opened<F>> {
    const { path } = container;
    try {
      return { file: await open(container.directory, path), path };
    } catch (cause) {
      // It has moved to another tier meanwhile.
      if (container.path !== path) return this.#open(container, open);
      const error = toWeirError(cause, `Cannot read container "${container.key}"`);
      if (error.code === "NotFound" && !container.dropped) {
        this.#options.logger.error(
          { container: container.key, kept: container.kept },
          "a copy is gone",
        );
        this.drop(container);
      }
      throw isDiskError(cause) ? new WeirError("Corrupt", error.message, { cause }) : error;
    }
  }

  /**
   * A new container, empty, in the tier that `Room.find` says.
   * @throws WeirError `NoSpace`
   */
  async create(
    id: ContainerId,
    options: { loaded: boolean; kept: boolean; bytes: number },
  ): Promise<Container> {
    const key = containerName(id);
    await this.lookUp(id);
    for (let going = this.#removals.of(key); going !== undefined; going = this.#removals.of(key)) {
      await going;
    }
    if (this.#containers.has(key)) {
      throw new WeirError("AlreadyExists", `Cannot make container "${key}": it is there`);
    }
    const { loaded, kept, bytes } = options;
    const tier = this.room.find(id.inode, options);
    if (tier === undefined) throw this.#full({ key, loaded });
    const directory = tier.directoryFor()!;
    const { blockSizeBytes } = this;
    const container = new Container({ id, blockSizeBytes, loaded, kept, directory, tier });
    // Later than that of a copy that may lie on a disk which did not answer at the start.
    container.revision = 1000 * Math.floor(this.#options.clock.wallMs());
    this.#charge(container, bytes);
    this.#add(container, 0);
    return container;
  }

  /**
   * Charges `bytes` more to a container; false when its disk or its tier has no room for them (others may, see `move`).
   */
  grow(container: Container, bytes: number): boolean {
    if (!this.room.make(container.tier, bytes, container.kept)) return false;
    if (container.directory.freeBytes < bytes) return false;
    this.#charge(container, bytes);
    return true;
  }

  /** Gives back what was charged and not used. */
  shrink(container: Container, bytes: number): void {
    if (!container.dropped) this.#charge(container, -bytes);
  }

  /** As `Placement.outgrow`. @throws WeirError `NoSpace` when no tier has the room */
  async move(container: Container, bytes: number): Promise<void> {
    if (await this.placement.outgrow(container, bytes)) return;
    // The room that was made for all of it may be where it lies, and be enough for the rest.
    if (!this.grow(container, bytes)) throw this.#full(container);
  }

  /**
   * Puts the right bytes, as others have them, in the place of those that are known to be damaged.
   * @throws WeirError `Busy` while somebody adds to the container; else as `CopyChecks.repair`
   */
  async repair(container: Container, read: ReadOthers): Promise<void> {
    while (container.stillness !== undefined) await container.stillness;
    if (container.writers > 0) {
      throw new WeirError("Busy", `Cannot repair container "${container.key}": it is written to`);
    }
    await this.placement.alone(container, () => this.checks.repair(container, read));
  }

  /**
   * Syncs a container that has no writer, if its tier is a disk. `toDisk`: see `FlushOptions`.
   * @throws as `syncData`
   */
  async sync(container: Container, { toDisk = false } = {}): Promise<void> {
    while (container.stillness !== undefined) await container.stillness;
    if (toDisk && !container.directory.persistent) {
      await this.placement.moveToDisk(container);
      return;
    }
    const { directory } = container;
    if (!directory.persistent || container.syncedRevision === container.revision) return;
    await this.placement.alone(container, async () => {
      const file = await directory.openFile(container.path, "r+");
      try {
        await syncData(container, file);
      } finally {
        await file.close();
      }
      await writeSidecar(container, { sync: true });
    });
  }

  /** To be called when leases of a container ended: frees what only they held. */
  settleLeases(container: Container): void {
    this.#moves.settleLeases(container);
    if (isEvictable(container)) this.room.lookAgain(container.tier);
  }

  /** Makes blocks readable that are in the data file: describes them in the sidecar, then to everybody. */
  async publish(
    container: Container,
    blocks: ReadonlyMap<number, BlockInfo>,
    options: { sync: boolean },
  ): Promise<void> {
    if (container.dropped) throw notHere(container.id, 0);
    for (const [index, block] of blocks) container.blocks.set(index, block);
    this.#changed(container);
    await writeSidecar(container, options);
  }

  /** Makes it a duty to keep a container: it is being written again. */
  keep(container: Container): void {
    container.kept = true;
    this.#kept.add(container);
  }

  /** Has the masters know that what is kept on a failing disk finds no other place here. */
  strand(container: Container): void {
    container.isStranded = true;
    this.#changed(container);
  }

  /** Ends the duty to keep a container: it is cache from now on. */
  async release(id: ContainerId): Promise<void> {
    const container = await this.lookUp(id);
    if (container?.kept !== true || container.writers > 0) return;
    container.kept = false;
    this.#kept.delete(container);
    this.room.lookAgain(container.tier);
    this.#changed(container);
    for (const blockIndex of [...container.damaged]) this.#dropBlock(container, blockIndex);
    await writeSidecar(container, { sync: false });
  }

  /** Takes a block out of a cached copy, which is as one that was loaded then: the block may be loaded anew. */
  #dropBlock(container: Container, blockIndex: number): void {
    const { length } = container.blocks.get(blockIndex)!;
    container.forgetDamaged(blockIndex);
    if (container.blocks.size === 1 && container.writers === 0) {
      this.drop(container);
      return;
    }
    container.blocks.delete(blockIndex);
    container.loaded = true;
    this.#charge(container, -length);
    this.#changed(container);
    // If that fails, the block is found damaged again after the next start.
    void writeSidecar(container, { sync: false }).catch(() => undefined);
  }

  /** Takes a container away; who has its file open reads on. */
  drop(container: Container): void {
    if (container.dropped) return;
    container.dropped = true;
    this.#containers.delete(container.key);
    this.#kept.delete(container);
    container.tier.containers.delete(container);
    this.changes.note(container.key, container.id, true);
    this.#charge(container, -container.bytes);
    container.leases = 0;
    this.settleLeases(container);
    const { key, directory, stillness } = container;
    this.#removals.add(key, directory, async () => {
      // Who moves it takes his copy away, under the same name.
      await stillness;
      await container.sidecarWrites.catch(() => undefined);
      await removeCopy(directory, key);
    });
  }

  /** What a master is to be told of a container; `undefined` when it is gone. */
  report(id: ContainerId): ContainerReport | undefined {
    const container = this.peek(id);
    if (container === undefined || container.blocks.size === 0) return undefined;
    const { kept, loaded, damaged, isEndangered } = container;
    const blocks = [...container.blocks.keys()]
      .filter((index) => !damaged.has(index))
      .sort((a, b) => a - b);
    const isDense = !loaded && damaged.size === 0;
    const length = isDense ? container.prefixLength : undefined;
    // The spread comes last: for an object that begins with one and grows V8 makes a new hidden class each time.
    const of = { blocks, kept, length, ...container.id };
    return isEndangered ? { ...of, isEndangered } : of;
  }

  /** Reports of the kept containers, each made when it is taken. */
  *keptInTurn(): Generator<ContainerReport, undefined> {
    for (const { id } of this.#kept) {
      const report = this.report(id);
      if (report !== undefined) yield report;
    }
  }

  /** How many containers are kept in a directory. */
  keptIn(directory: TierDirectory): number {
    return this.#kept.countIn(directory);
  }

  /** Drops all that may be evicted, of one directory or of all. */
  dropCache(directory?: TierDirectory): void {
    for (const container of [...this.#containers.values()]) {
      if (directory !== undefined && container.directory !== directory) continue;
      if (isEvictable(container)) this.drop(container);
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

  #takeOver(container: Container, ageMs: number): void {
    container.directory.found(container.bytes);
    this.#add(container, ageMs);
    this.#changed(container);
  }

  #add(container: Container, ageMs: number): void {
    const { order, clock } = this.#options;
    this.#containers.set(container.key, container);
    if (container.kept) this.#kept.add(container);
    container.tier.containers.set(container, warmthOfUse(order, clock.monotonicMs() - ageMs));
  }

  #charge(container: Container, bytes: number): void {
    this.#kept.charged(container, bytes);
    container.bytes += bytes;
    container.directory.usedBytes += bytes;
  }

  #changed(container: Container): void {
    this.changes.note(container.key, container.id, false);
  }

  #full({ key, loaded }: Pick<Container, "key" | "loaded">): WeirError {
    if (!loaded) this.#fullUntilMs = this.#options.clock.monotonicMs() + fullForMs;
    const kept = this.keptBytes;
    return new WeirError(
      "NoSpace",
      `Cannot hold container "${key}": the tiers are full or out of service, ${kept} bytes are kept until they are persisted`,
    );
  }
}

function notHere(id: ContainerId, blockIndex: number): WeirError {
  return new WeirError(
    "NotFound",
    `Cannot read block ${blockIndex} of "${containerName(id)}": it is not here`,
  );
}
