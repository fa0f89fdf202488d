/**
 * Tracks which workers have the blocks that are not in the UFS; `CacheLookup` finds the others. The
 * map is in memory only and is built from the workers' block reports. Every master maintains it, so a
 * new leader can use it immediately. There can be millions of dirty replicas, so each is stored as
 * one row ("slot") of about 50 bytes in typed arrays.
 *
 * Invariants
 * 1. An inode's replicas form a linked list in the order reported, and `#index` points to its head.
 *    An inode with many replicas, such as an appended log, switches to one list per block file for
 *    as long as it has any replicas.
 * 2. Each replica is tagged with its worker's current generation (`Life`). Removing a worker just
 *    ends that generation, in constant time. Lookups skip the slots of ended generations, which are
 *    freed later.
 */
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { AtRiskReplicas } from "./at-risk-replicas.ts";
import { LocationIndex } from "./location-index.ts";
import type { BlockFileName } from "../state/extents/block-files.ts";

const chunkLength = 65_536;
const none = -1;
/**
 * Special value in the `blocks` column for a replica that has gaps. The block numbers of such a
 * replica are stored in `#scattered`.
 */
const scattered = -1;
/** Number of table rows that each `put` checks for leftover replicas of removed workers. */
const sweptPerPut = 8;
/** If an inode has more replicas than this, its replica list is split into one per block file. */
const maxListed = 32;
/** Table rows that `inodes` scans before letting its caller pause: about a millisecond of work. */
const slotsPerYield = 5000;

/** A fixed-size section of the replica table, with one typed array per column. */
interface Chunk {
  readonly inodes: Float64Array;
  readonly writeIds: Float64Array;
  /**
   * For each replica, the number of bytes that it has without gaps from the start of the block
   * file, or -1 if not reported.
   */
  readonly lengths: Float64Array;
  /**
   * For each replica, the id of its worker's `Life` record, which is discarded when the worker is
   * removed. Zero marks an unused row.
   */
  readonly lives: Uint32Array;
  /**
   * For each replica, its block count if it has blocks 0, 1, 2, … without gaps; else `scattered`.
   */
  readonly blocks: Int32Array;
  /** For each row, the index of the next row in its linked list (of replicas or of unused rows). */
  readonly nexts: Int32Array;
}

interface Life {
  readonly id: number;
  readonly worker: WorkerId;
  replicas: number;
}

interface Replica {
  readonly slot: number;
  readonly worker: WorkerId;
}

export class Locations {
  readonly atRisk = new AtRiskReplicas();
  /** Grows whenever a replica is added or removed. */
  changeCount = 0;
  readonly #chunks: Chunk[] = [];
  /** Number of table rows ever allocated. */
  #end = 0;
  #firstFree = none;
  readonly #index = new LocationIndex((slot) => this.#inodeAt(slot));
  /** For inodes with very many replicas: the head of each block file's own replica list. */
  readonly #crowded = new Map<InodeId, Map<WriteId, number>>();
  readonly #scattered = new Map<number, Set<number>>();
  readonly #lives = new Map<number, Life>();
  readonly #lifeOf = new Map<WorkerId, Life>();
  #lastLife = 0;
  /** Number of table rows that hold replicas of removed workers and have not been freed yet. */
  #stale = 0;
  #sweepAt = 0;

  /** The number of replicas. */
  get size(): number {
    return [...this.#lives.values()].reduce((sum, { replicas }) => sum + replicas, 0);
  }

  /**
   * Records which blocks of a block file a worker has, replacing its earlier report. `length` is
   * the number of bytes that it has without gaps from the start of the block file.
   */
  put(
    worker: WorkerId,
    inode: InodeId,
    writeId: WriteId,
    blocks: readonly number[],
    length?: number,
  ): void {
    const slot = this.#rowFor(worker, { inode, writeId });
    const { chunk, row } = this.#at(slot);
    chunk.lengths[row] = length ?? -1;
    if (blocks.every((block, i) => block === i)) {
      chunk.blocks[row] = blocks.length;
      this.#scattered.delete(slot);
    } else {
      chunk.blocks[row] = scattered;
      this.#scattered.set(slot, new Set(blocks));
    }
  }

  /** Returns the row of a worker's block file, adding an empty one if needed. */
  #rowFor(worker: WorkerId, { inode, writeId }: BlockFileName): number {
    this.#sweep();
    const life = this.#lifeOfWorker(worker);
    let last = none;
    let listed = 0;
    let slot = this.#firstOf(inode, writeId);
    for (; slot !== none && !this.#isReplica(slot, life.id, writeId); listed++) {
      last = slot;
      slot = this.#nextOf(slot);
    }
    if (slot === none) {
      slot = this.#allocate(inode, writeId, life);
      if (last === none) this.#setFirst(inode, writeId, slot);
      else this.#setNext(last, slot);
      if (listed >= maxListed && !this.#crowded.has(inode)) this.#split(inode);
    }
    return slot;
  }

  remove(worker: WorkerId, inode: InodeId, writeId: WriteId): void {
    this.atRisk.note(worker, { inode, writeId }, false);
    const life = this.#lifeOf.get(worker);
    if (life === undefined) return;
    this.#drop(inode, writeId, (slot) => this.#isReplica(slot, life.id, writeId));
  }

  /** Returns true if a worker's dirty replica is, or may be, on a failing or hung disk. */
  isEndangered(worker: WorkerId, blockFile: BlockFileName): boolean {
    if (this.atRisk.has(worker, blockFile)) return true;
    return this.atRisk.incompleteWorkers.has(worker) && !this.workersOf(blockFile).includes(worker);
  }

  /** Returns the workers that reported any part of a block file. */
  workersOf({ inode, writeId }: BlockFileName): WorkerId[] {
    return Array.from(this.#replicasOf(inode, writeId), ({ worker }) => worker);
  }

  /** Forgets all of a worker's replicas. */
  removeWorker(worker: WorkerId): void {
    this.atRisk.removeWorker(worker);
    const life = this.#lifeOf.get(worker);
    if (life === undefined) return;
    this.#lifeOf.delete(worker);
    this.#lives.delete(life.id);
    this.#stale += life.replicas;
  }

  /**
   * Returns the workers that have a block, in report order. Skips replicas that are known to end
   * before byte `reach` of the block file.
   */
  workersWith(inode: InodeId, writeId: WriteId, blockIndex: number, reach = 0): WorkerId[] {
    const found: WorkerId[] = [];
    for (const { slot, worker } of this.#replicasOf(inode, writeId)) {
      if (this.#reaches(slot, blockIndex, reach)) found.push(worker);
    }
    return found;
  }

  /** Returns true if the worker has reported bytes [0, size) of a block file. */
  hasWhole(
    worker: WorkerId,
    blockFile: BlockFileName,
    size: number,
    blockSizeBytes: number,
  ): boolean {
    const replicas = [...this.#replicasOf(blockFile.inode, blockFile.writeId)];
    const slot = replicas.find((each) => each.worker === worker)?.slot;
    const count = Math.ceil(size / blockSizeBytes);
    if (slot === undefined) return count === 0;
    const { chunk, row } = this.#at(slot);
    const length = chunk.lengths[row]!;
    if (length >= 0) return length >= size;
    if (chunk.blocks[row] !== scattered) return chunk.blocks[row]! >= count;
    for (let block = 0; block < count; block++) if (!this.#includes(slot, block)) return false;
    return true;
  }

  /** Returns every known replica of an inode's block files, including partial ones. */
  blockFilesOf(
    inode: InodeId,
  ): readonly { readonly worker: WorkerId; readonly writeId: WriteId }[] {
    return Array.from(this.#allReplicasOf(inode), ({ slot, worker }) => ({
      worker,
      writeId: this.#writeIdAt(slot),
    }));
  }

  /**
   * Yields every inode that has replicas; those added during the scan may be missed. Also yields
   * undefined at regular intervals, so that the caller can pause even if nothing is being found.
   */
  *inodes(): IterableIterator<InodeId | undefined> {
    for (let slot = 0; slot < this.#end; slot++) {
      const { chunk, row } = this.#at(slot);
      const inode = chunk.inodes[row] as InodeId;
      // An inode has one row per replica. Yield it only at the first row of its list.
      const isFirst = chunk.lives[row] !== 0 && this.#index.get(inode) === slot;
      if (isFirst && !this.#allReplicasOf(inode).next().done) yield inode;
      if (slot % slotsPerYield === slotsPerYield - 1) yield undefined;
    }
    // Visit the inodes with very many replicas (`#crowded`) last. Otherwise an inode that moved to
    // `#crowded` during the scan above would be missed.
    for (const inode of this.#crowded.keys()) {
      yield this.#allReplicasOf(inode).next().done ? undefined : inode;
    }
  }

  #lifeOfWorker(worker: WorkerId): Life {
    const known = this.#lifeOf.get(worker);
    if (known !== undefined) return known;
    const life: Life = { id: ++this.#lastLife, worker, replicas: 0 };
    this.#lifeOf.set(worker, life);
    this.#lives.set(life.id, life);
    return life;
  }

  *#replicasOf(inode: InodeId, writeId: WriteId): Generator<Replica, void> {
    for (const replica of this.#listFrom(this.#firstOf(inode, writeId))) {
      if (this.#writeIdAt(replica.slot) === writeId) yield replica;
    }
  }

  *#allReplicasOf(inode: InodeId): Generator<Replica, void> {
    const firsts = this.#crowded.get(inode)?.values() ?? [this.#index.get(inode)];
    for (const first of firsts) yield* this.#listFrom(first);
  }

  /** Yields a list's replicas, skipping those invalidated by `removeWorker`. */
  *#listFrom(first: number): Generator<Replica, void> {
    for (let slot = first; slot !== none; slot = this.#nextOf(slot)) {
      const { chunk, row } = this.#at(slot);
      const life = this.#lives.get(chunk.lives[row]!);
      if (life !== undefined) yield { slot, worker: life.worker };
    }
  }

  /** Returns the head of the list that contains a block file's replicas. */
  #firstOf(inode: InodeId, writeId: WriteId): number {
    const lists = this.#crowded.get(inode);
    return lists === undefined ? this.#index.get(inode) : (lists.get(writeId) ?? none);
  }

  #setFirst(inode: InodeId, writeId: WriteId, slot: number): void {
    const lists = this.#crowded.get(inode);
    if (lists === undefined) {
      if (slot === none) this.#index.delete(inode);
      else this.#index.set(inode, slot);
      return;
    }
    if (slot === none) lists.delete(writeId);
    else lists.set(writeId, slot);
    if (lists.size === 0) this.#crowded.delete(inode);
  }

  /** Splits an inode's list into one list per block file. */
  #split(inode: InodeId): void {
    const firsts = new Map<WriteId, number>();
    const lasts = new Map<WriteId, number>();
    for (let slot = this.#index.get(inode); slot !== none;) {
      const next = this.#nextOf(slot);
      const writeId = this.#writeIdAt(slot);
      const last = lasts.get(writeId);
      if (last === undefined) firsts.set(writeId, slot);
      else this.#setNext(last, slot);
      this.#setNext(slot, none);
      lasts.set(writeId, slot);
      slot = next;
    }
    this.#index.delete(inode);
    this.#crowded.set(inode, firsts);
  }

  #isReplica(slot: number, life: number, writeId: WriteId): boolean {
    const { chunk, row } = this.#at(slot);
    return chunk.lives[row] === life && chunk.writeIds[row] === writeId;
  }

  /** Whether a row has the block, and is not known to end before byte `reach` of the block file. */
  #reaches(slot: number, blockIndex: number, reach: number): boolean {
    const { chunk, row } = this.#at(slot);
    const length = chunk.lengths[row]!;
    return this.#includes(slot, blockIndex) && (length < 0 || length >= reach);
  }

  #includes(slot: number, blockIndex: number): boolean {
    const { chunk, row } = this.#at(slot);
    const blocks = chunk.blocks[row]!;
    return blocks === scattered ? this.#scattered.get(slot)!.has(blockIndex) : blockIndex < blocks;
  }

  /** Allocates a table row for a replica without linking it into a list. */
  #allocate(inode: InodeId, writeId: WriteId, life: Life): number {
    let slot = this.#firstFree;
    if (slot !== none) this.#firstFree = this.#nextOf(slot);
    else {
      slot = this.#end++;
      if (slot % chunkLength === 0) this.#chunks.push(newChunk());
    }
    const { chunk, row } = this.#at(slot);
    chunk.inodes[row] = inode;
    chunk.writeIds[row] = writeId;
    chunk.lives[row] = life.id;
    chunk.lengths[row] = -1;
    chunk.blocks[row] = 0;
    chunk.nexts[row] = none;
    life.replicas++;
    this.changeCount++;
    return slot;
  }

  /**
   * Removes the replicas for which `isGone` is true from the list that this block file belongs to.
   */
  #drop(inode: InodeId, writeId: WriteId, isGone: (slot: number) => boolean): void {
    let before = none;
    for (let slot = this.#firstOf(inode, writeId); slot !== none;) {
      const next = this.#nextOf(slot);
      if (!isGone(slot)) before = slot;
      else {
        if (before !== none) this.#setNext(before, next);
        else this.#setFirst(inode, writeId, next);
        this.#free(slot);
      }
      slot = next;
    }
  }

  #free(slot: number): void {
    const { chunk, row } = this.#at(slot);
    const life = this.#lives.get(chunk.lives[row]!);
    if (life === undefined) this.#stale--;
    else life.replicas--;
    this.changeCount++;
    this.#scattered.delete(slot);
    chunk.lives[row] = 0;
    chunk.nexts[row] = this.#firstFree;
    this.#firstFree = slot;
  }

  /** Frees a few of the table rows that still hold replicas of removed workers. */
  #sweep(): void {
    for (let swept = 0; swept < sweptPerPut && this.#stale > 0; swept++) {
      if (this.#sweepAt >= this.#end) this.#sweepAt = 0;
      const { chunk, row } = this.#at(this.#sweepAt++);
      const life = chunk.lives[row]!;
      if (life === 0 || this.#lives.has(life)) continue;
      const [inode, writeId] = [chunk.inodes[row] as InodeId, chunk.writeIds[row] as WriteId];
      this.#drop(inode, writeId, (slot) => this.#isStale(slot));
    }
  }

  #isStale(slot: number): boolean {
    const { chunk, row } = this.#at(slot);
    return !this.#lives.has(chunk.lives[row]!);
  }

  #inodeAt(slot: number): InodeId {
    const { chunk, row } = this.#at(slot);
    return chunk.inodes[row] as InodeId;
  }

  #writeIdAt(slot: number): WriteId {
    const { chunk, row } = this.#at(slot);
    return chunk.writeIds[row] as WriteId;
  }

  #nextOf(slot: number): number {
    const { chunk, row } = this.#at(slot);
    return chunk.nexts[row]!;
  }

  #setNext(slot: number, next: number): void {
    const { chunk, row } = this.#at(slot);
    chunk.nexts[row] = next;
  }

  #at(slot: number): { chunk: Chunk; row: number } {
    return { chunk: this.#chunks[Math.floor(slot / chunkLength)]!, row: slot % chunkLength };
  }
}

function newChunk(): Chunk {
  return {
    inodes: new Float64Array(chunkLength),
    writeIds: new Float64Array(chunkLength),
    lengths: new Float64Array(chunkLength),
    lives: new Uint32Array(chunkLength),
    blocks: new Int32Array(chunkLength),
    nexts: new Int32Array(chunkLength),
  };
}
