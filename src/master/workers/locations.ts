/**
 * Which worker has which blocks: soft state, made of the workers' reports. Every master keeps it, so that a new leader
 * knows it already. A copy takes about 50 bytes in typed arrays; workers have millions of them.
 *
 * Invariants
 * 1. The copies of one inode are a list in the order in which they were told of first; its first place is in the index. An inode that
 *    came to have many, as a log does with each append, has a list for each block file instead, until it has no copy any more.
 * 2. A copy belongs to a life of its worker. Whoever reads passes over those of lives that are over; their places are given
 *    back a few at a time, so forgetting all that a worker had takes no time.
 */
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { AtRiskReplicas } from "./at-risk-replicas.ts";
import { LocationIndex } from "./location-index.ts";

const chunkLength = 65_536;
const none = -1;
/** In `blocks`: they are in `#scattered`. */
const scattered = -1;
/** Places that are looked at for each report of a copy, as long as lives that are over have some. */
const sweptPerPut = 8;
/** Copies of an inode that are one list, at most. */
const maxListed = 32;
/** Places after which whoever walks over all may rest: about a millisecond. */
const placesPerRest = 5000;

/** Columns of the table. */
interface Chunk {
  readonly inodes: Float64Array;
  readonly writeIds: Float64Array;
  /** Bytes from the start without a gap; -1: the worker did not say so. */
  readonly lengths: Float64Array;
  /** 0: the place is free. */
  readonly lives: Uint32Array;
  /** A count n stands for the usual [0, n). */
  readonly blocks: Int32Array;
  /** Of the next copy of the same list, or of the next free place. */
  readonly nexts: Int32Array;
}

interface Life {
  readonly id: number;
  readonly worker: WorkerId;
  replicas: number;
}

interface Copy {
  readonly place: number;
  readonly worker: WorkerId;
}

export class Locations {
  readonly endangered = new AtRiskReplicas();
  readonly #chunks: Chunk[] = [];
  /** Places that were ever used. */
  #end = 0;
  #firstFree = none;
  readonly #index = new LocationIndex((place) => this.#inodeAt(place));
  /** Of inodes with a list for each block file: the first places of these. */
  readonly #crowded = new Map<InodeId, Map<WriteId, number>>();
  readonly #scattered = new Map<number, Set<number>>();
  readonly #lives = new Map<number, Life>();
  readonly #lifeOf = new Map<WorkerId, Life>();
  #lastLife = 0;
  /** Copies of lives that are over. */
  #stale = 0;
  #sweepAt = 0;

  /** The worker has exactly these blocks of a block file; `length` bytes from its start, if that is known. */
  put(
    worker: WorkerId,
    inode: InodeId,
    writeId: WriteId,
    blocks: readonly number[],
    length?: number,
  ): void {
    this.#sweep();
    const life = this.#lifeOfWorker(worker);
    let last = none;
    let listed = 0;
    let place = this.#firstOf(inode, writeId);
    for (; place !== none && !this.#isCopy(place, life.id, writeId); listed++) {
      last = place;
      place = this.#nextOf(place);
    }
    if (place === none) {
      place = this.#take(inode, writeId, life);
      if (last === none) this.#setFirst(inode, writeId, place);
      else this.#setNext(last, place);
      if (listed >= maxListed && !this.#crowded.has(inode)) this.#split(inode);
    }
    const { chunk, row } = this.#at(place);
    chunk.lengths[row] = length ?? -1;
    if (blocks.every((block, i) => block === i)) {
      chunk.blocks[row] = blocks.length;
      this.#scattered.delete(place);
    } else {
      chunk.blocks[row] = scattered;
      this.#scattered.set(place, new Set(blocks));
    }
  }

  /** The worker has loaded blocks [from, to) of a block file, beside those that it told of. */
  add(
    worker: WorkerId,
    inode: InodeId,
    writeId: WriteId,
    { from, to }: { readonly from: number; readonly to: number },
  ): void {
    const copy = [...this.#replicasOf(inode, writeId)].find((each) => each.worker === worker);
    const at = copy && this.#at(copy.place);
    const known = copy && this.#scattered.get(copy.place);
    if (at !== undefined && known !== undefined) {
      at.chunk.lengths[at.row] = -1;
      for (let block = from; block < to; block++) known.add(block);
      return;
    }
    const all = [...Array(at?.chunk.blocks[at.row] ?? 0).keys()];
    for (let block = Math.max(from, all.length); block < to; block++) all.push(block);
    this.put(worker, inode, writeId, all);
  }

  remove(worker: WorkerId, inode: InodeId, writeId: WriteId): void {
    this.endangered.note(worker, { inode, writeId }, false);
    const life = this.#lifeOf.get(worker);
    if (life === undefined) return;
    this.#drop(inode, writeId, (place) => this.#isCopy(place, life.id, writeId));
  }

  /** Whether what a worker is to keep lies on a disk that fails or hangs, as far as it can tell. */
  isEndangered(worker: WorkerId, blockFile: { inode: InodeId; writeId: WriteId }): boolean {
    if (this.endangered.has(worker, blockFile)) return true;
    return this.endangered.untold.has(worker) && !this.workersOf(blockFile).includes(worker);
  }

  /** Workers that told of a block file, whichever blocks of it they have. */
  workersOf({ inode, writeId }: { inode: InodeId; writeId: WriteId }): WorkerId[] {
    return Array.from(this.#replicasOf(inode, writeId), ({ worker }) => worker);
  }

  /** Forgets all that `worker` has. */
  removeWorker(worker: WorkerId): void {
    this.endangered.removeWorker(worker);
    const life = this.#lifeOf.get(worker);
    if (life === undefined) return;
    this.#lifeOf.delete(worker);
    this.#lives.delete(life.id);
    this.#stale += life.replicas;
  }

  /**
   * Workers that have a block, in the order in which they told; not those whose copy is known to end before byte `reach`
   * of the block file.
   */
  workersWith(inode: InodeId, writeId: WriteId, blockIndex: number, reach = 0): WorkerId[] {
    const found: WorkerId[] = [];
    for (const { place, worker } of this.#replicasOf(inode, writeId)) {
      const { chunk, row } = this.#at(place);
      if (!this.#includes(place, blockIndex)) continue;
      const length = chunk.lengths[row]!;
      if (length < 0 || length >= reach) found.push(worker);
    }
    return found;
  }

  /** Whether the worker told of the bytes [0, size) of a block file, which has blocks of `blockSizeBytes`. */
  holds(
    worker: WorkerId,
    options: { readonly inode: InodeId; readonly writeId: WriteId },
    size: number,
    blockSizeBytes: number,
  ): boolean {
    for (const copy of this.#replicasOf(options.inode, options.writeId)) {
      const { chunk, row } = this.#at(copy.place);
      if (copy.worker !== worker) continue;
      if (chunk.lengths[row]! >= 0) return chunk.lengths[row]! >= size;
      const count = Math.ceil(size / blockSizeBytes);
      for (let block = 0; block < count; block++) {
        if (!this.#includes(copy.place, block)) return false;
      }
      return true;
    }
    return size === 0;
  }

  /** Everything that is known of one inode's block files. */
  blockFilesOf(
    inode: InodeId,
  ): readonly { readonly worker: WorkerId; readonly writeId: WriteId }[] {
    const found: { worker: WorkerId; writeId: WriteId }[] = [];
    for (const { place, worker } of this.#allReplicasOf(inode)) {
      found.push({ worker, writeId: this.#writeIdAt(place) });
    }
    return found;
  }

  /**
   * All inodes of which somebody has blocks; what is told meanwhile may be among them or not. Undefined comes now and then, for
   * who is to rest: where a worker is gone that had millions of copies, no inode may come for long.
   */
  *inodes(): IterableIterator<InodeId | undefined> {
    for (let place = 0; place < this.#end; place++) {
      const { chunk, row } = this.#at(place);
      const inode = chunk.inodes[row] as InodeId;
      // The first copy stands for all of its inode.
      const isFirst = chunk.lives[row] !== 0 && this.#index.get(inode) === place;
      if (isFirst && !this.#allReplicasOf(inode).next().done) yield inode;
      if (place % placesPerRest === placesPerRest - 1) yield undefined;
    }
    // Last, since some may have left the index meanwhile.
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

  *#replicasOf(inode: InodeId, writeId: WriteId): Generator<Copy, void> {
    for (const copy of this.#listFrom(this.#firstOf(inode, writeId))) {
      if (this.#writeIdAt(copy.place) === writeId) yield copy;
    }
  }

  *#allReplicasOf(inode: InodeId): Generator<Copy, void> {
    const firsts = this.#crowded.get(inode)?.values() ?? [this.#index.get(inode)];
    for (const first of firsts) yield* this.#listFrom(first);
  }

  /** The copies of a list, by lives that go on. */
  *#listFrom(first: number): Generator<Copy, void> {
    for (let place = first; place !== none; place = this.#nextOf(place)) {
      const { chunk, row } = this.#at(place);
      const life = this.#lives.get(chunk.lives[row]!);
      if (life !== undefined) yield { place, worker: life.worker };
    }
  }

  /** Where the list begins that has the copies of a block file. */
  #firstOf(inode: InodeId, writeId: WriteId): number {
    const lists = this.#crowded.get(inode);
    return lists === undefined ? this.#index.get(inode) : (lists.get(writeId) ?? none);
  }

  #setFirst(inode: InodeId, writeId: WriteId, place: number): void {
    const lists = this.#crowded.get(inode);
    if (lists === undefined) {
      if (place === none) this.#index.delete(inode);
      else this.#index.set(inode, place);
      return;
    }
    if (place === none) lists.delete(writeId);
    else lists.set(writeId, place);
    if (lists.size === 0) this.#crowded.delete(inode);
  }

  /** Makes one for each block file of the list of an inode. */
  #split(inode: InodeId): void {
    const firsts = new Map<WriteId, number>();
    const lasts = new Map<WriteId, number>();
    for (let place = this.#index.get(inode); place !== none; ) {
      const next = this.#nextOf(place);
      const writeId = this.#writeIdAt(place);
      const last = lasts.get(writeId);
      if (last === undefined) firsts.set(writeId, place);
      else this.#setNext(last, place);
      this.#setNext(place, none);
      lasts.set(writeId, place);
      place = next;
    }
    this.#index.delete(inode);
    this.#crowded.set(inode, firsts);
  }

  #isCopy(place: number, life: number, writeId: WriteId): boolean {
    const { chunk, row } = this.#at(place);
    return chunk.lives[row] === life && chunk.writeIds[row] === writeId;
  }

  #includes(place: number, blockIndex: number): boolean {
    const { chunk, row } = this.#at(place);
    const blocks = chunk.blocks[row]!;
    return blocks === scattered ? this.#scattered.get(place)!.has(blockIndex) : blockIndex < blocks;
  }

  /** A place for a copy, at the end of no list yet. */
  #take(inode: InodeId, writeId: WriteId, life: Life): number {
    let place = this.#firstFree;
    if (place !== none) this.#firstFree = this.#nextOf(place);
    else {
      place = this.#end++;
      if (place % chunkLength === 0) this.#chunks.push(newChunk());
    }
    const { chunk, row } = this.#at(place);
    chunk.inodes[row] = inode;
    chunk.writeIds[row] = writeId;
    chunk.lives[row] = life.id;
    chunk.nexts[row] = none;
    life.replicas++;
    return place;
  }

  /** Takes the copies that `isGone` says out of the list that has those of a block file. */
  #drop(inode: InodeId, writeId: WriteId, isGone: (place: number) => boolean): void {
    let before = none;
    for (let place = this.#firstOf(inode, writeId); place !== none; ) {
      const next = this.#nextOf(place);
      if (!isGone(place)) before = place;
      else {
        if (before !== none) this.#setNext(before, next);
        else this.#setFirst(inode, writeId, next);
        this.#free(place);
      }
      place = next;
    }
  }

  #free(place: number): void {
    const { chunk, row } = this.#at(place);
    const life = this.#lives.get(chunk.lives[row]!);
    if (life === undefined) this.#stale--;
    else life.replicas--;
    this.#scattered.delete(place);
    chunk.lives[row] = 0;
    chunk.nexts[row] = this.#firstFree;
    this.#firstFree = place;
  }

  /** Gives a few places back of lives that are over. */
  #sweep(): void {
    for (let swept = 0; swept < sweptPerPut && this.#stale > 0; swept++) {
      if (this.#sweepAt >= this.#end) this.#sweepAt = 0;
      const { chunk, row } = this.#at(this.#sweepAt++);
      const life = chunk.lives[row]!;
      if (life === 0 || this.#lives.has(life)) continue;
      const [inode, writeId] = [chunk.inodes[row] as InodeId, chunk.writeIds[row] as WriteId];
      this.#drop(inode, writeId, (place) => this.#isStale(place));
    }
  }

  #isStale(place: number): boolean {
    const { chunk, row } = this.#at(place);
    return !this.#lives.has(chunk.lives[row]!);
  }

  #inodeAt(place: number): InodeId {
    const { chunk, row } = this.#at(place);
    return chunk.inodes[row] as InodeId;
  }

  #writeIdAt(place: number): WriteId {
    const { chunk, row } = this.#at(place);
    return chunk.writeIds[row] as WriteId;
  }

  #nextOf(place: number): number {
    const { chunk, row } = this.#at(place);
    return chunk.nexts[row]!;
  }

  #setNext(place: number, next: number): void {
    const { chunk, row } = this.#at(place);
    chunk.nexts[row] = next;
  }

  #at(place: number): { chunk: Chunk; row: number } {
    return { chunk: this.#chunks[Math.floor(place / chunkLength)]!, row: place % chunkLength };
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
