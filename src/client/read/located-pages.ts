/**
 * Reads cached pages directly from the storage of a worker on this machine. Once their place is
 * known, that takes one `pread` and no RPC.
 *
 * No leases are taken. A program that reads a data set in random order would need a lease on all of
 * it the whole time, which would block eviction and compaction. So a place may be stale.
 *
 * Invariants
 * 1. Every read is verified (see `VerifiedBlockFile`). A verification holds for one descriptor
 *    only, because the path may since lead to another file. A place that fails is forgotten.
 * 2. Descriptors are closed within `maxSweeps` sweeps, so that the space of deleted files is freed.
 */
import { basename } from "node:path";
import { LRUCache } from "lru-cache";
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { isDisposable } from "../../lib/os/guarded-file.ts";
import { maxLocatedFiles } from "../../rpc/protocol/bulk-reads.ts";
import type { FileLayout } from "../../rpc/protocol/namespace.ts";
import { type PagePlace, type PageRange, workerApi } from "../../rpc/protocol/worker-api.ts";
import type { BytesTaker } from "../file-system.ts";
import { callTimeoutMs, type ColocatedWorker } from "../short-circuit/colocated-workers.ts";
import type { LocalBlockFile } from "../short-circuit/local-block-file.ts";
import { openBlockFile, type SharedDirectory } from "../short-circuit/shared-directory.ts";
import { VerifiedBlockFile } from "../short-circuit/verified-block-file.ts";
import { indexBytes, isPackName, readSlot, slotBytes } from "../../blocks/pack-slots.ts";
import type { BlockFileId } from "../../blocks/types.ts";
import { crc32 } from "../../lib/codec/crc32.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { PackTable } from "./pack-table.ts";

/** Memory for places, which suffices for 500,000 small files or 800 GiB of large ones. */
const minPlacesBytes = 128 * 1024 * 1024;
/** Leaves room for the places of all files whose names a larger metadata cache can hold. */
const bytesPerCacheEntry = 1280;
const placeBytes = 240;
const maxDescriptors = 1024;
const sweepMs = 2000;
const maxSweeps = 5;
/** Buffers for reads from a disk, kept for reuse. */
const spare: Buffer[] = [];
const maxSpare = 16;
const callOptions = { deadlineMs: callTimeoutMs };

/** A byte of a block. */
export type BlockOffset = Pick<PageRange, "blockFile" | "blockIndex" | "offset">;

interface TierPath {
  /** Workers in different containers can use the same paths, so this includes the worker. */
  readonly key: string;
  readonly path: string;
  readonly worker: ColocatedWorker;
  readonly directory: SharedDirectory;
}

interface Place extends Omit<PagePlace, "file"> {
  readonly file: TierPath;
  /** The end of the readable bytes. Any that follow may be uncommitted, and could still change. */
  readonly end: number;
  /** When a read of these pages was last counted by the worker, or queued to be. */
  countedMs: number;
}

interface Descriptor {
  readonly opening: Promise<LocalBlockFile | undefined>;
  file?: LocalBlockFile | undefined;
  readonly views: Map<Place, VerifiedBlockFile>;
  /** Number of sweeps since the file was opened. */
  age: number;
  wasUsed: boolean;
}

export class LocatedPages {
  readonly #clock: Clock;
  /** The known places in each stripe. */
  readonly #places: LRUCache<string, Place[]>;
  readonly #descriptors = lru<string, Descriptor>(maxDescriptors, retire);
  readonly #packs = new PackTable<TierPath>();
  /** Direct reads are reported to their worker periodically, which needs them for eviction. */
  readonly #unreported = new Map<ColocatedWorker, BlockOffset[]>();
  #cancelSweep: (() => void) | undefined;
  #isClosed = false;

  constructor(clock: Clock, { cacheEntries } = { cacheEntries: 0 }) {
    this.#clock = clock;
    this.#places = new LRUCache({
      maxSize: Math.max(minPlacesBytes, bytesPerCacheEntry * cacheEntries),
      sizeCalculation: (places) =>
        places.reduce((sum, { crcs }) => sum + placeBytes + 8 * crcs.length, 1),
    });
  }

  /** Returns whether the place of `length` bytes is known. */
  has(at: BlockOffset, length: number): boolean {
    const { blockFile, blockIndex } = at;
    let { offset } = at;
    while (offset < at.offset + length)
      offset = this.#placeAt({ blockFile, blockIndex, offset })?.end ?? NaN;
    return !Number.isNaN(offset);
  }

  /** Asks the worker for the places of `ranges`; see `workerApi.locatePages`. Never rejects. */
  async locate(
    worker: ColocatedWorker,
    ranges: readonly PageRange[],
    {
      promote,
      tokens,
      isAhead,
    }: Pick<FileLayout, "promote" | "tokens"> & { isAhead?: boolean } = {},
  ): Promise<void> {
    const found = await worker.connection
      .call(workerApi.locatePages, { ranges, promote, tokens, isAhead }, callOptions)
      .catch(() => undefined);
    this.#note(worker, ranges, found, isAhead);
  }

  /**
   * Has the worker load all of a small object of a data set. Returns its content after a miss. After a
   * hit, `readObject` finds it, and the others in its pack. Never rejects.
   */
  async fetchObject(
    worker: ColocatedWorker,
    range: PageRange,
    tokens: FileLayout["tokens"],
  ): Promise<Uint8Array | undefined> {
    const request = { ranges: [range], promote: undefined, tokens, takesContent: true };
    const found = await worker.connection
      .call(workerApi.locatePages, request, callOptions)
      .catch(() => undefined);
    const { bytes, crc } = found?.content ?? {};
    if (bytes !== undefined)
      return bytes.length === range.length && crc32(bytes) === crc ? bytes : undefined;
    this.#note(worker, request.ranges, found);
    const pack = this.#placeAt(range)?.file;
    const isPack = pack !== undefined && isPackName(basename(pack.path));
    const index = isPack ? await this.#readIndex(pack, 0, indexBytes) : undefined;
    if (index !== undefined) this.#packs.add(pack!, index);
    return undefined;
  }

  /** Fills `target` with all of a small object of a data set, if that needs no call to a worker. */
  async readObject(blockFile: BlockFileId, target: Uint8Array): Promise<boolean> {
    const at = { blockFile, blockIndex: 0, offset: 0 };
    const place = this.#placeAt(at) ?? (await this.#placeInPack(blockFile));
    return place !== undefined && (await this.#readAt(place, at, target)) === target.length;
  }

  async #placeInPack({ inode, writeId }: BlockFileId): Promise<Place | undefined> {
    const known = this.#packs.find(writeId);
    const bytes = known && (await this.#readIndex(known.pack, known.slot * slotBytes, slotBytes));
    const slot = bytes && readSlot(bytes, 0);
    if (typeof slot !== "object" || slot.id.inode !== inode || slot.id.writeId !== writeId)
      return undefined;
    const { offset: position, length, crcs } = slot;
    const file = known!.pack;
    return { file, position, offset: 0, length, crcs, end: length, countedMs: -Infinity };
  }

  /** Reads from the index of a pack. The bytes are not verified. */
  async #readIndex(pack: TierPath, position: number, length: number): Promise<Buffer | undefined> {
    if (this.#isClosed) return undefined;
    const descriptor = this.#open(pack);
    const [file, bytes] = [
      descriptor.file ?? (await descriptor.opening),
      Buffer.allocUnsafe(length),
    ];
    try {
      if (file?.readNow(bytes, position) === true) return bytes;
      // A read that times out can fill its buffer later, so that must not be part of Node's pool.
      const own = Buffer.allocUnsafeSlow(length);
      return (await file?.read(own, position)) === true ? own : undefined;
    } catch {
      return undefined;
    }
  }

  #note(
    worker: ColocatedWorker,
    ranges: readonly PageRange[],
    found: Infer<typeof workerApi.locatePages.response> | undefined,
    isAhead = false,
  ): void {
    const files = found?.paths.map((path) => {
      const directory = worker.directoryOf(path);
      return directory && { key: `${worker.id}${path}`, path, worker, directory };
    });
    for (const [index, range] of ranges.entries()) {
      const place = found?.places[index];
      const file = place && files![place.file];
      if (place === undefined || file === undefined) {
        this.#forget(range, range.offset + range.length);
        continue;
      }
      const { position, offset, length, crcs } = place;
      const end = Math.min(offset + length, range.blockLength);
      const countedMs = range.ufs === undefined || isAhead ? -Infinity : this.#clock.monotonicMs();
      const key = keyOf(range);
      const others = this.#places
        .get(key)
        ?.filter((each) => each.offset < offset || each.end > end);
      this.#places.set(key, [
        { file, position, offset, length, crcs, end, countedMs },
        ...(others ?? []),
      ]);
    }
  }

  /**
   * Reads into the start of `target`, and returns the byte count. That is 0 if no place is known,
   * and undefined if the place was stale. `target` then holds garbage.
   */
  read(at: BlockOffset, target: Uint8Array): Promise<number | undefined> {
    return this.#readAt(this.#placeAt(at), at, target);
  }

  async #readAt(
    place: Place | undefined,
    at: BlockOffset,
    target: Uint8Array,
  ): Promise<number | undefined> {
    if (place === undefined || this.#isClosed) return 0;
    // A disk read that times out can still fill its buffer later, with the bytes of a stale place.
    const own =
      place.file.directory.inMemory || isDisposable(target)
        ? undefined
        : (spare.pop() ?? Buffer.allocUnsafeSlow(2 ** 20));
    const part = (own ?? target).subarray(0, Math.min(target.length, place.end - at.offset));
    const wasOpen = this.#descriptors.has(place.file.key);
    const descriptor = this.#open(place.file);
    const view =
      (descriptor.file ?? (await descriptor.opening)) && this.#view(descriptor, place, at);
    if (await view?.read(part, at.offset - place.offset).catch(() => false)) {
      if (own !== undefined) target.set(part);
      if (own !== undefined && spare.length < maxSpare) spare.push(own);
      this.#count(place, at);
      return part.length;
    }
    this.#close(place.file.key, descriptor);
    // The descriptor may be of an earlier file with the same path.
    if (wasOpen) return this.read(at, target);
    this.#forget(at, at.offset + 1);
    return undefined;
  }

  /** Like `VerifiedBlockFile.readInPlace`, if the file that holds the range is open. */
  readInPlace(at: BlockOffset, length: number, take: BytesTaker): boolean {
    const place = this.#placeAt(at);
    const descriptor = place && this.#descriptors.get(place.file.key);
    if (descriptor?.file === undefined || at.offset + length > place!.end) return false;
    const view = this.#view(descriptor, place!, at);
    if (!view.readInPlace(at.offset - place!.offset, length, take)) return false;
    this.#count(place!, at);
    return true;
  }

  close(): void {
    this.#isClosed = true;
    this.#cancelSweep?.();
    this.#places.clear();
    this.#descriptors.forEach(retire);
    this.#descriptors.clear();
  }

  #placeAt(at: BlockOffset): Place | undefined {
    if (this.#places.size === 0) return undefined;
    return this.#places
      .get(keyOf(at))
      ?.find(({ offset, end }) => offset <= at.offset && at.offset < end);
  }

  /** Forgets the places that overlap the bytes from `at` to `to`. */
  #forget(at: BlockOffset, to: number): void {
    const key = keyOf(at);
    const left = this.#places
      .get(key)
      ?.filter(({ offset, end }) => end <= at.offset || offset >= to);
    this.#places.set(key, left?.length ? left : undefined);
  }

  #open({ key, path, directory }: TierPath): Descriptor {
    this.#cancelSweep ??= this.#clock.after(sweepMs, () => this.#sweep());
    const known = this.#descriptors.get(key);
    if (known !== undefined) return known;
    const opening = openBlockFile(directory, path, { base: 0, length: Infinity }).then(
      (file) => (descriptor.file = file),
      () => undefined,
    );
    const descriptor: Descriptor = { opening, views: new Map(), age: 0, wasUsed: true };
    this.#descriptors.set(key, descriptor);
    return descriptor;
  }

  #view(descriptor: Descriptor, place: Place, { blockFile, blockIndex }: BlockOffset) {
    descriptor.wasUsed = true;
    const known = descriptor.views.get(place);
    if (known !== undefined) return known;
    const view = new VerifiedBlockFile(descriptor.file!, {
      base: place.position,
      length: place.length,
      blockSizeBytes: place.length,
      firstBlock: place,
      clock: this.#clock,
      fetch: () => Promise.resolve(undefined),
      // Wait for the worker's verdict, so that the next place is of intact data.
      onFailure: async (_, offset) => {
        const request = { blockFile, blockIndex, offset: place.offset + offset };
        const { connection } = place.file.worker;
        await connection.call(workerApi.verifyBlock, request, callOptions).catch(() => undefined);
      },
    });
    // A small file is usually read in one piece, so remembering what was verified would not pay.
    if (place.length >= pageBytes) descriptor.views.set(place, view);
    return view;
  }

  #count(place: Place, at: BlockOffset): void {
    const nowMs = this.#clock.monotonicMs();
    if (nowMs - place.countedMs < sweepMs) return;
    place.countedMs = nowMs;
    const reads = this.#unreported.get(place.file.worker) ?? [];
    reads.push(at);
    this.#unreported.set(place.file.worker, reads);
  }

  #close(key: string, descriptor: Descriptor): void {
    if (this.#descriptors.peek(key) === descriptor) this.#descriptors.delete(key);
    retire(descriptor);
  }

  #sweep(): void {
    for (const [key, descriptor] of [...this.#descriptors.entries()]) {
      if (!descriptor.wasUsed || ++descriptor.age >= maxSweeps) this.#close(key, descriptor);
      descriptor.wasUsed = false;
    }
    const isIdle = this.#descriptors.size === 0;
    this.#cancelSweep = isIdle ? undefined : this.#clock.after(sweepMs, () => this.#sweep());
    for (const [{ connection }, reads] of this.#unreported) {
      while (reads.length > 0) {
        const request = { pages: reads.splice(0, maxLocatedFiles) };
        connection.call(workerApi.touchPages, request, callOptions).catch(() => undefined);
      }
    }
    this.#unreported.clear();
  }
}

function keyOf({ blockFile: { inode, writeId }, blockIndex, offset }: BlockOffset): string {
  // Unlike a template literal, `join` returns a flat string, which takes less memory.
  return [inode, writeId, blockIndex, Math.floor(offset / stripeBytes)].join();
}

function retire({ opening }: Descriptor): void {
  opening.then((file) => file?.retire()).catch(() => undefined);
}
