/**
 * Knows where ranges of blocks, dirty or cached, are in the storage of the workers on this machine.
 * Reading a range whose location is known takes no RPC.
 *
 * No leases are taken. A program that reads a data set in random order would need a lease on all of
 * it the whole time, which would block eviction and compaction. So a location may be stale.
 *
 * Invariants
 * 1. A byte is returned only if its 64 KiB unit matched the worker's checksum within the last
 *    `verifiedMs`. A location that fails is reported and forgotten.
 * 2. A disk's unit that a read covers is always verified, because the kernel may have reread it.
 */
import { basename } from "node:path";
import { LRUCache } from "lru-cache";
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import type { Clock } from "../../lib/clock.ts";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";
import { hasCode } from "../../lib/errors.ts";
import { maxLocatedFiles } from "../../rpc/protocol/bulk-reads.ts";
import { type PagePlace, workerApi } from "../../rpc/protocol/worker-api.ts";
import { ReadPlan } from "../executor/read-plan.ts";
import { callTimeoutMs, type ColocatedWorker } from "../short-circuit/colocated-workers.ts";
import { OpenTierFiles, type TierPath, verifiedMs } from "../short-circuit/open-tier-files.ts";
import { indexBytes, isPackName, readSlot, slotBytes } from "../../blocks/pack-slots.ts";
import type { BlockFileId, BlockRead } from "../../blocks/types.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { endWait, startWait } from "../../lib/waits.ts";
import { PackTable } from "./pack-table.ts";
import { requestOf } from "../../blocks/read/wire-tokens.ts";

/** Memory for locations, which suffices for 500,000 small files or 800 GiB of large ones. */
const minPlacesBytes = 128 * 1024 * 1024;
/** Leaves room for the locations of all files whose names a larger metadata cache can hold. */
const bytesPerCacheEntry = 1280;
const locationBytes = 240;
const sweepMs = 2000;
/** Bounds the buffer that a piece needs if it is not in the page cache. */
const maxDiskPieceBytes = 1024 * 1024;
const maxLoadingCalls = 40;
const callOptions = { deadlineMs: callTimeoutMs };

/** A byte of a block. */
export type BlockOffset = Pick<BlockRead, "blockFile" | "blockIndex" | "offset">;

export type LocateOutcome = "answered" | "missed" | "silent";

export interface WorkerFile extends TierPath {
  readonly worker: ColocatedWorker;
}

interface PageLocation extends Omit<PagePlace, "file"> {
  readonly file: WorkerFile;
  /** The end of the readable bytes. Any that follow may be uncommitted, and could still change. */
  readonly end: number;
  /** When a read of these pages was last counted by the worker, or queued to be. */
  countedMs: number;
}

interface Wanted {
  readonly length: number;
  /** Whether a recent verification of a memory tier suffices for whole units too. */
  readonly isTrusting?: boolean;
  /** Called if the location turns out to be stale, and is forgotten. */
  readonly onStale?: () => void;
}

export class LocatedPages {
  readonly packs = new PackTable<WorkerFile>();
  readonly #clock: Clock;
  /** The known locations in each stripe. */
  readonly #locations: LRUCache<string, PageLocation[]>;
  readonly #files = new OpenTierFiles();
  /** Direct reads are reported to their worker periodically, which needs them for eviction. */
  readonly #unreported = new Map<ColocatedWorker, BlockOffset[]>();
  #cancelSweep: (() => void) | undefined;
  #isClosed = false;

  constructor(clock: Clock, { cacheEntries } = { cacheEntries: 0 }) {
    this.#clock = clock;
    this.#locations = new LRUCache({
      maxSize: Math.max(minPlacesBytes, bytesPerCacheEntry * cacheEntries),
      sizeCalculation: (places) =>
        places.reduce((sum, { crcs }) => sum + locationBytes + 8 * crcs.length, 1),
    });
  }

  /** Returns whether the location of `length` bytes is known. */
  has(at: BlockOffset, length: number): boolean {
    const { blockFile, blockIndex } = at;
    let { offset } = at;
    while (offset < at.offset + length)
      offset = this.#locationAt({ blockFile, blockIndex, offset })?.end ?? NaN;
    return !Number.isNaN(offset);
  }

  /**
   * Asks the worker for the locations of `ranges`; see `workerApi.locatePages`. The outcome is
   * `missed` if a range was not cached at first. Never rejects.
   */
  async locate(worker: ColocatedWorker, ranges: readonly BlockRead[]): Promise<LocateOutcome> {
    let isSilent = false;
    const ask = async () => {
      const start = startWait();
      const response = await worker.connection
        .call(workerApi.locatePages, requestOf(ranges), callOptions)
        .catch(
          (error: unknown) => void (isSilent = hasCode(error, "Unavailable", "DeadlineExceeded")),
        );
      if (response?.isLoading === true)
        endWait(start, { cause: "worker", isPrivate: true, isContinued: true });
      return response;
    };
    let found = await ask();
    const wasLoading = found?.isLoading === true;
    // Each call restarts the ranges that have failed, so one of them may always be arriving.
    for (
      let left = maxLoadingCalls;
      left > 0 && found?.isLoading === true && !this.#isClosed;
      left--
    )
      found = await ask();
    this.#note(worker, ranges, found);
    if (isSilent as boolean) return "silent";
    return wasLoading || found?.hasLoaded === true ? "missed" : "answered";
  }

  /** Adds the pack at an object's known location to `packs`. Never rejects. */
  async learnPack(blockFile: BlockFileId): Promise<void> {
    const location = this.#locationAt({ blockFile, blockIndex: 0, offset: 0 });
    if (location === undefined || !isPackName(basename(location.file.path))) return;
    const index = await this.#readIndex(location.file, 0, indexBytes);
    if (index !== undefined) this.packs.add(location.file, index);
  }

  /** Fills `target` with all of a small object of a data set, if that needs no call to a worker. */
  async readObject(blockFile: BlockFileId, target: Uint8Array): Promise<boolean> {
    const at = { blockFile, blockIndex: 0, offset: 0 };
    const location = this.#locationAt(at) ?? (await this.#locateInPack(blockFile));
    return location !== undefined && (await this.#readAt(location, at, target)) === target.length;
  }

  async #locateInPack({ inode, writeId }: BlockFileId): Promise<PageLocation | undefined> {
    const known = this.packs.find(writeId);
    const bytes = known && (await this.#readIndex(known.pack, known.slot * slotBytes, slotBytes));
    const slot = bytes && readSlot(bytes, 0);
    if (typeof slot !== "object" || slot.id.inode !== inode || slot.id.writeId !== writeId)
      return undefined;
    const { offset: position, length, crcs } = slot;
    const file = known!.pack;
    return { file, position, offset: 0, length, crcs, end: length, countedMs: -Infinity };
  }

  /** Reads from the index of a pack. The bytes are not verified. */
  async #readIndex(
    pack: WorkerFile,
    position: number,
    length: number,
  ): Promise<Buffer | undefined> {
    if (this.#isClosed) return undefined;
    const file = this.#use(pack);
    try {
      return await file.readUnverified(position, length);
    } finally {
      file.release();
    }
  }

  #note(
    worker: ColocatedWorker,
    ranges: readonly BlockRead[],
    found: Infer<typeof workerApi.locatePages.response> | undefined,
  ): void {
    const files = found?.paths.map((path) => {
      const directory = worker.directoryOf(path);
      return directory && { key: `${worker.id}${path}`, path, worker, directory };
    });
    for (const [index, range] of ranges.entries()) {
      const location = found?.places[index];
      const file = location && files![location.file];
      if (location === undefined || file === undefined) {
        this.#forget(range, range.offset + range.length);
        continue;
      }
      const { position, offset, length, crcs } = location;
      const end = Math.min(offset + length, range.blockLength);
      const countedMs = range.ufs === undefined ? -Infinity : this.#clock.monotonicMs();
      const key = keyOf(range);
      const others = this.#locations
        .get(key)
        ?.filter((each) => each.offset < offset || each.end > end);
      this.#locations.set(key, [
        { file, position, offset, length, crcs, end, countedMs },
        ...(others ?? []),
      ]);
    }
  }

  /** Reads into the start of `target`, and returns the byte count. After 0, `target` holds garbage. */
  read(at: BlockOffset, target: Uint8Array): Promise<number> {
    return this.#readAt(this.#locationAt(at), at, target);
  }

  async #readAt(
    location: PageLocation | undefined,
    at: BlockOffset,
    target: Uint8Array,
  ): Promise<number> {
    let isStale = false;
    const wanted = { length: target.length, onStale: () => void (isStale = true) };
    const plan = new ReadPlan();
    try {
      if (!(await this.#add(plan, location, at, wanted))) return 0;
      if (await plan.fill(target)) return plan.length;
    } finally {
      plan.release();
    }
    return (isStale as boolean) ? 0 : this.read(at, target);
  }

  /**
   * Adds a start of the range to the plan. Returns false if no location is known, or its file is
   * gone.
   */
  addTo(plan: ReadPlan, at: BlockOffset, wanted: Wanted): boolean | Promise<boolean> {
    return this.#add(plan, this.#locationAt(at), at, wanted);
  }

  /** Adds all of the range to the plan, if it is in one location of an open file. */
  addAtHand(plan: ReadPlan, at: BlockOffset, wanted: Wanted): boolean {
    const location = this.#locationAt(at);
    const end = at.offset + wanted.length;
    if (location === undefined || end > location.end || !this.#files.isOpen(location.file))
      return false;
    const isWhole = location.file.directory.inMemory || wanted.length <= maxDiskPieceBytes;
    return isWhole && this.#add(plan, location, at, wanted) === true;
  }

  #add(plan: ReadPlan, location: PageLocation | undefined, at: BlockOffset, wanted: Wanted) {
    if (location === undefined || this.#isClosed) return false;
    const { key, directory, worker } = location.file;
    const wasOpen = this.#files.isOpen(location.file);
    const open = this.#use(location.file);
    const giveUp = () => {
      this.#forget(at, at.offset + 1);
      wanted.onStale?.();
    };
    const add = (): boolean => {
      if (open.file === undefined || directory.calls.hangs) {
        this.#files.drop(key, open);
        open.release();
        giveUp();
        return false;
      }
      const { inMemory } = directory;
      const start = at.offset - location.offset;
      const maxBytes = inMemory ? Infinity : maxDiskPieceBytes;
      const end = start + Math.min(wanted.length, location.end - at.offset, maxBytes);
      const [first, last] = [Math.floor(start / unitBytes), Math.ceil(end / unitBytes)];
      const units = { from: first * unitBytes, to: Math.min(last * unitBytes, location.length) };
      // A small file is usually read in one piece, so remembering what was verified would not pay.
      const untilMs =
        location.length < pageBytes
          ? undefined
          : open.verifiedUntilMs.getOrInsertComputed(location, () =>
              location.crcs.map(() => -Infinity),
            );
      const nowMs = this.#clock.monotonicMs();
      const isPart = end - start < Math.min(unitBytes, units.to - units.from);
      let isTrusted = untilMs !== undefined && (isPart || (inMemory && wanted.isTrusting === true));
      for (let unit = first; isTrusted && unit < last; unit++) isTrusted = nowMs < untilMs![unit]!;
      const { from, to } = isTrusted ? { from: start, to: end } : units;
      const piece = {
        descriptor: open.file.fd,
        inMemory,
        position: location.position + from,
        length: to - from,
        from: start - from,
        to: end - from,
        crcs: isTrusted ? undefined : location.crcs.slice(first, last),
      };
      plan.addStored(piece, {
        isCold: open.isCold,
        load: (target) => open.load(target, piece.position),
        onRead: () => {
          if (!isTrusted) untilMs?.fill(nowMs + verifiedMs, first, last);
          this.#count(location, at, nowMs);
        },
        onFault: async (offset) => {
          this.#files.drop(key, open);
          // A descriptor that was open already may be of an earlier file with the same path.
          if (!wasOpen) giveUp();
          // Wait for the worker's verdict, so that the next location is of intact data.
          const { blockFile, blockIndex } = at;
          const request = { blockFile, blockIndex, offset: location.offset + from + offset };
          await worker.connection
            .call(workerApi.verifyBlock, request, callOptions)
            .catch(() => undefined);
        },
        release: () => open.release(),
      });
      return true;
    };
    return open.file === undefined ? open.opening.then(add) : add();
  }

  close(): void {
    this.#isClosed = true;
    this.#cancelSweep?.();
    this.#locations.clear();
    this.#files.close();
  }

  #locationAt(at: BlockOffset): PageLocation | undefined {
    if (this.#locations.size === 0) return undefined;
    return this.#locations
      .get(keyOf(at))
      ?.find(({ offset, end }) => offset <= at.offset && at.offset < end);
  }

  /** Forgets the locations that overlap the bytes from `at` to `to`. */
  #forget(at: BlockOffset, to: number): void {
    const key = keyOf(at);
    const left = this.#locations
      .get(key)
      ?.filter(({ offset, end }) => end <= at.offset || offset >= to);
    this.#locations.set(key, left?.length ? left : undefined);
  }

  #use(path: TierPath) {
    this.#cancelSweep ??= this.#clock.after(sweepMs, () => this.#sweep());
    return this.#files.use(path);
  }

  #count(location: PageLocation, at: BlockOffset, nowMs: number): void {
    if (nowMs - location.countedMs < sweepMs) return;
    location.countedMs = nowMs;
    this.touch(location.file.worker, at);
  }

  /** Tells a worker, within `sweepMs`, that a page was read. */
  touch(worker: ColocatedWorker, at: BlockOffset): void {
    if (this.#isClosed) return;
    this.#cancelSweep ??= this.#clock.after(sweepMs, () => this.#sweep());
    this.#unreported.getOrInsertComputed(worker, () => []).push(at);
  }

  #sweep(): void {
    this.#files.sweep();
    const isIdle = this.#files.size === 0;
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
