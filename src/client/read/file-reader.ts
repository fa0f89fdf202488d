/**
 * Reads one version of a file, directly from a local worker's files where possible and otherwise
 * over the network with read-ahead. If no worker can serve a read, it refetches the layout (the
 * block locations) and retries until the deadline.
 *
 * Invariants
 * 1. All bytes of one `readInto` belong to one version.
 * 2. The version changes only through `adopt`, or when a newly fetched layout is of a newer
 *    version. If the old version's blocks are gone, a read fails with `Stale`, unless nothing was
 *    read yet.
 */
import { backoffMs } from "../../lib/backoff.ts";
import { readLayout, sourceOf } from "../../blocks/read/layout-reader.ts";
import type { BlockClient, BlockFileId } from "../../blocks/types.ts";
import { type Clock, sleep } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { FileLayout, FileStatus, Segment } from "../../rpc/protocol/namespace.ts";
import type { ReplicaChoice } from "./replica-choice.ts";
import type { BytesTaker, LocalFile, ReadRange } from "../file-system.ts";
import {
  firstIn,
  isMoved,
  type Layouts,
  layoutWindowBytes,
  nextSegmentStart,
  samePlaces,
  segmentAt,
} from "./layouts.ts";
import type { LocalStorage, UfsBlock } from "../short-circuit/local-storage.ts";
import type { PartitionPrefetcher } from "../prefetch/partitions.ts";
import type { Prefetcher } from "../prefetch/prefetcher.ts";
import { isSmallSize } from "../prefetch/small-file.ts";
import { ReadAhead, type ReadBudget, ReadRun } from "./read-ahead.ts";
import type { Workers } from "../workers.ts";
import { isSilence, type Outages, OutageWait } from "../../rpc/leader-discovery/outages.ts";

/**
 * Limit on how much of a file's block locations are fetched in advance, in ranges of
 * `layoutWindowBytes`. Locations beyond that are fetched on demand, which switches the reader to
 * the file's latest version.
 */
const maxWindows = 256;
/** Number of concurrent layout requests. The leader serves them with one quorum round trip. */
const windowsAtOnce = 8;
/** After this many sequential bytes, loading whole blocks is worthwhile. */
const runBytes = 128 * 1024;
/**
 * The prefetch distance is `aheadOfRun` times the bytes read sequentially so far, clamped to
 * between `aheadOfBlock` and `maxAhead` blocks. A remote UFS reaches full throughput only when
 * several blocks load at once.
 */
const aheadOfRun = 2;
const aheadOfBlock = 1 / 4;
const maxAhead = 3;
/**
 * How long opening a file waits for a lease on its first block, which speeds up the first read. The
 * wait is short, because the caller may never read.
 */
const firstLeaseMs = 10;

/** Dependencies shared by all readers of a client. */
export interface ReadSources {
  readonly layouts: Layouts;
  readonly local: LocalStorage;
  readonly prefetcher: Prefetcher | undefined;
  readonly partitions?: PartitionPrefetcher;
  readonly workers: Workers;
  readonly blocks: BlockClient;
  readonly budget: ReadBudget;
  readonly replicas: ReplicaChoice;
  /** Counters that the readers update. */
  readonly readBytes: { local: number; remote: number };
  readonly clock: Clock;
  readonly operationTimeoutMs: number;
  readonly recoveryWaitMs: number;
  readonly outages?: Outages | undefined;
}

export class FileReader {
  readonly #sources: ReadSources;
  readonly #cachesEagerly: boolean;
  readonly #readAhead: ReadAhead;
  readonly #run = new ReadRun();
  /**
   * Bytes read contiguously from the start of the file. Used to detect that a small file was read
   * in full and should be cached on this machine. Infinity once that is done or unnecessary.
   */
  #readUpTo = 0;
  /** File offsets of the blocks being prefetched. */
  #loadedAhead: readonly number[] = [];
  #status: FileStatus;
  /**
   * The block locations of this version, keyed by window (a fixed-size range of the file). They are
   * kept after the file changes, so that this version stays readable.
   */
  readonly #windows = new Map<number, FileLayout>();
  /** The running `locateAll`, shared by concurrent callers. */
  #locating: { readonly version: number; readonly done: Promise<void> } | undefined;
  #relocating: Promise<void> = Promise.resolve();
  #closed = false;
  #hasToldPrefetcher = false;
  #bytesRead = 0;
  /**
   * Whether the caller has received data of this version. If so, a retry must not return different
   * data from a newer version.
   */
  #hasRead = false;

  constructor(sources: ReadSources, status: FileStatus, cachesEagerly = false) {
    this.#sources = sources;
    this.#cachesEagerly = cachesEagerly;
    this.#status = status;
    this.#readAhead = new ReadAhead(
      (offset, length, signal) => this.#fetch(offset, length, signal),
      sources.budget,
    );
  }

  get status(): FileStatus {
    return this.#status;
  }

  /** Switches to another version, or to newer attributes of the same one. */
  adopt(status: FileStatus): void {
    if (status.version !== this.#status.version) {
      this.#readAhead.clear();
      this.#hasRead = false;
      this.#readUpTo = 0;
      this.#windows.clear();
    }
    this.#status = status;
  }

  /**
   * Whether all block locations are known. If so, this version stays readable after an overwrite.
   */
  get isLocated(): boolean {
    for (let at = 0; at < this.#status.size; at += layoutWindowBytes) {
      if (this.#known(at) === undefined) return false;
    }
    return true;
  }

  /** Fetches all block locations (up to `maxWindows` ranges). Stops if the file changes. */
  locateAll(): Promise<void> {
    const { version } = this.#status;
    if (this.#locating?.version !== version) {
      const done = this.#locateWindows().finally(() => {
        if (this.#locating?.done === done) this.#locating = undefined;
      });
      this.#locating = { version, done };
    }
    return this.#locating.done;
  }

  /**
   * Refreshes the cached locations of data that has moved to other block files. Does nothing unless
   * `now`, the file's latest status, has the version being read.
   */
  relocate(now: FileStatus): Promise<void> {
    const run = this.#relocating.then(async () => {
      for (const [window, layout] of this.#windows) {
        if (this.#closed || this.#status.version !== now.version) return;
        if (!isMoved(layout, now)) continue;
        const { layouts } = this.#sources;
        const offset = window * layoutWindowBytes;
        const found = layouts.cached(now, offset) ?? (await layouts.fetch(now.inode, offset));
        if (found.status.version !== this.#status.version) return;
        this.#windows.set(window, found);
      }
    });
    this.#relocating = run.catch(() => undefined);
    return run;
  }

  /** Returns a local block file that contains exactly this version, if there is one. */
  async localFile(): Promise<LocalFile | undefined> {
    const { inode, version, size } = this.#status;
    // This call delays open(2), so give up early if the first block is not on this machine, before
    // fetching the locations of all blocks.
    if (size > maxWindows * layoutWindowBytes || !(await this.#beginsHere())) return undefined;
    await this.locateAll();
    let end = 0;
    let first: { readonly layout: FileLayout; readonly segment: Segment } | undefined;
    while (end < size) {
      const layout = this.#known(end);
      const segment = layout && segmentAt(layout, end);
      if (layout === undefined || segment?.block === undefined) return undefined;
      const { writeId, blockIndex, offset } = segment.block;
      first ??= { layout, segment };
      const isInPlace = blockIndex * layout.blockSizeBytes + offset === segment.fileOffset;
      if (!isInPlace || writeId !== first.segment.block!.writeId) return undefined;
      end = segment.fileOffset + segment.length;
    }
    if (first === undefined || this.#status.version !== version) return undefined;
    const { writeId } = first.segment.block!;
    const holders = this.#holders(first.layout, first.segment);
    const held = await this.#sources.local.hold({ inode, writeId }, holders, size);
    // Count the whole file as read now. With FUSE passthrough, the kernel reads the block file
    // without calling this client again.
    if (held !== undefined) this.#countRead(size);
    return held && { version, ...held };
  }

  /**
   * Speeds up the first read by opening the file's first block in advance, if a worker on this
   * machine has it. Never rejects.
   */
  async prepareRead(): Promise<void> {
    const layout = this.#known(0);
    const segment = layout && segmentAt(layout, 0);
    if (layout === undefined || segment?.block === undefined) return;
    const { local, clock, prefetcher } = this.#sources;
    if (prefetcher?.has(layout) === true) return;
    const near = segment.locations.filter((worker) => local.sharesNow(worker));
    if (near.length === 0) return;
    const { writeId, blockIndex, offset } = segment.block;
    const blockFile = { inode: layout.status.inode, writeId };
    const end = blockIndex * layout.blockSizeBytes + offset + 1;
    const leasing = local.open(blockFile, near, end, { promote: layout.promote });
    await new Promise<void>((resolve) => {
      const cancel = clock.after(firstLeaseMs, resolve);
      // Ignore a failure to lease the block here, since the first read will try again.
      void leasing.then(cancel, cancel).then(resolve);
    });
  }

  /** Fills `target` from `offset`. Returns the byte count, which is short only at end of file. */
  async readInto(target: Uint8Array, offset: number): Promise<number> {
    const { clock, operationTimeoutMs, recoveryWaitMs } = this.#sources;
    const startMs = clock.monotonicMs();
    let endMs = startMs + operationTimeoutMs;
    const wait = new OutageWait(this.#sources.outages);
    this.#run.note(offset, target.length);
    for (let attempt = 0; ; attempt++) {
      const { version, size } = this.#status;
      const length = Math.max(0, Math.min(target.length, size - offset));
      if (length === 0) return 0;
      try {
        await this.#readOnce(target.subarray(0, length), offset);
        this.#hasRead = true;
        if (this.#status.version !== version) continue;
        if (offset <= this.#readUpTo) this.#readUpTo = Math.max(this.#readUpTo, offset + length);
        if (size <= runBytes && this.#readUpTo >= size) this.#cacheLocally();
        this.#countRead(length);
        return length;
      } catch (error) {
        // A denial is final only with a fresh layout, which may have another path or token.
        const mayPass = isRetryable(error) || (attempt === 0 && hasCode(error, "PermissionDenied"));
        if (!mayPass || this.#closed) throw error;
        if (isSilence(error) || isSilence((error as Error).cause)) wait.extend();
        else await wait.extendIfSilent(this.#dirtyHolders(offset, offset + length));
        if (clock.monotonicMs() >= endMs && wait.leftMs === 0) throw error;
        if (attempt > 0) await sleep(backoffMs(attempt, 20, 500));
        const requestedAtMs = clock.monotonicMs();
        await this.#refetchLayout(offset, offset + length, error);
        // Time spent waiting for recovery does not count toward the read timeout.
        endMs = Math.min(
          endMs + clock.monotonicMs() - requestedAtMs,
          startMs + operationTimeoutMs + recoveryWaitMs,
        );
      }
    }
  }

  /**
   * Zero-copy read: if the range is in a block file that is already open on this machine, passes
   * its location to `take` (see `FileHandle.readInPlace`). Returns false if a normal read is
   * needed, as it is for small files and for blocks that are still loading.
   */
  readInPlace({ offset, length }: ReadRange, take: BytesTaker): boolean {
    const { inode, size } = this.#status;
    const end = offset + length;
    const layout = size > runBytes && end <= size ? this.#known(offset) : undefined;
    const segment = layout && segmentAt(layout, offset);
    if (layout === undefined || segment?.block === undefined) return false;
    if (end > segment.fileOffset + segment.length) return false;
    const blockFile = this.#sources.local.opened({ inode, writeId: segment.block.writeId });
    if (!blockFile?.show(inBlockFile(layout, segment, offset), length, take)) return false;
    this.#hasRead = true;
    this.#run.note(offset, length);
    this.#countRead(length);
    this.#sources.readBytes.local += length;
    if (this.#isSequential) this.#loadAhead(layout, segment, end);
    return true;
  }

  /**
   * Returns the next data or hole offset in this reader's version, or undefined if there is none.
   * The end of the file counts as a hole.
   */
  async seek(offset: number, whence: "data" | "hole"): Promise<number | undefined> {
    await this.locateAll();
    const { size } = this.#status;
    if (offset >= size) return undefined;
    for (let at = offset; at < size; ) {
      const layout = this.#known(at);
      if (layout === undefined) return this.#sources.layouts.seek(this.#status, at, whence);
      const to = Math.min(size, (Math.floor(at / layoutWindowBytes) + 1) * layoutWindowBytes);
      const found = firstIn(layout.segments, { from: at, to }, whence);
      if (found !== undefined) return found;
      at = to;
    }
    return whence === "hole" ? size : undefined;
  }

  close(): void {
    this.#closed = true;
    this.#readAhead.clear();
  }

  get #isSequential(): boolean {
    return this.#run.streak > 0 && this.#run.bytes >= runBytes;
  }

  /**
   * Counts bytes read, and notifies the prefetcher once half of the file has been read. A program
   * that reads only file headers thus triggers no prefetch.
   */
  #countRead(bytes: number): void {
    const half = this.#status.size / 2;
    if (this.#bytesRead >= half) return;
    this.#bytesRead += bytes;
    const layout = this.#windows.get(0);
    if (this.#bytesRead >= half && layout !== undefined) this.#sources.partitions?.onRead(layout);
  }

  async #readOnce(target: Uint8Array, offset: number): Promise<void> {
    let done = 0;
    while (done < target.length) {
      const position = offset + done;
      const layout = this.#known(position) ?? (await this.#locate(position));
      const windowEnd = Math.min(
        this.#status.size,
        (Math.floor(position / layoutWindowBytes) + 1) * layoutWindowBytes,
      );
      const left = Math.min(target.length - done, windowEnd - position);
      // The file was replaced by a shorter version during this read. `readInto` will retry.
      if (left <= 0) return;
      const segment = segmentAt(layout, position);
      if (segment?.block === undefined) {
        const end =
          segment === undefined
            ? nextSegmentStart(layout, position, windowEnd)
            : segment.fileOffset + segment.length;
        const length = Math.min(left, end - position);
        target.fill(0, done, done + length);
        done += length;
        continue;
      }
      const length = Math.min(left, segment.fileOffset + segment.length - position);
      const part = target.subarray(done, done + length);
      if (isSmallSize(layout.status.size) && (await this.#readPrefetched(layout, part, position))) {
        done += length;
        continue;
      }
      if (
        (await this.#readLocally(layout, segment, part, position)) ||
        (await this.#readLoaded(layout, segment, part, position))
      ) {
        done += length;
        this.#sources.readBytes.local += length;
        if (this.#isSequential) this.#loadAhead(layout, segment, position + length);
        continue;
      }
      // The data is not on this machine. Read all remaining bytes over the network, since the
      // read-ahead buffer can cross block boundaries.
      await this.#readAhead.read(target.subarray(done, done + left), position, windowEnd);
      this.#sources.readBytes.remote += left;
      done += left;
    }
  }

  async #readPrefetched(
    layout: FileLayout,
    target: Uint8Array,
    position: number,
  ): Promise<boolean> {
    const { prefetcher, readBytes } = this.#sources;
    if (!this.#hasToldPrefetcher) prefetcher?.onRead(layout);
    this.#hasToldPrefetcher = true;
    const source = await prefetcher?.read(layout, target, position);
    if (source === undefined) return false;
    readBytes[source] += target.length;
    if (source === "local") this.#readUpTo = Number.POSITIVE_INFINITY;
    return true;
  }

  async #readLocally(
    layout: FileLayout,
    segment: Segment,
    target: Uint8Array,
    position: number,
  ): Promise<boolean> {
    const block = segment.block!;
    const { local } = this.#sources;
    const blockFile: BlockFileId = { inode: layout.status.inode, writeId: block.writeId };
    const start = inBlockFile(layout, segment, position);
    const end = start + target.length;
    const open = local.opened(blockFile);
    if (open !== undefined && open.length >= end && (await open.read(target, start))) return true;
    // If no worker had this block when the file was opened, a lease request would almost certainly
    // fail. For a small block, save that round trip and read through a worker instead.
    const isNew = segment.locations.length === 0 && !this.#hasRead;
    if (isNew && block.length < runBytes) return false;
    const { promote } = layout;
    const leased = await local.open(blockFile, this.#holders(layout, segment), end, { promote });
    return leased !== undefined && (await leased.read(target, start));
  }

  /** Returns whether a co-located worker may have the first block. */
  async #beginsHere(): Promise<boolean> {
    const layout = this.#known(0) ?? (await this.#locate(0));
    const segment = segmentAt(layout, 0);
    if (segment?.block === undefined || segment.block.blockIndex > 0) return false;
    const { local } = this.#sources;
    const shared = this.#holders(layout, segment).map((worker) => local.shares(worker));
    return (await Promise.all(shared)).includes(true);
  }

  /**
   * Returns the workers that may have this part of the file. If the file is in the UFS, that
   * includes every live worker, since any may have cached it after the locations were fetched.
   */
  #holders({ ufs }: FileLayout, { locations }: Segment): readonly WorkerId[] {
    if (ufs === undefined) return locations;
    return [...locations, ...this.#sources.workers.liveNow().map((worker) => worker.id)];
  }

  /** Returns the workers that have the parts of [from, to) that are not in the UFS. */
  #dirtyHolders(from: number, to: number): WorkerId[] {
    const layout = this.#known(from);
    return (layout?.segments ?? []).flatMap(({ fileOffset, length, block, locations }) => {
      const overlaps = fileOffset < to && from < fileOffset + length;
      return overlaps && block && sourceOf(layout!, block) === undefined ? locations : [];
    });
  }

  /**
   * For sequential reads: has a worker on this machine load the block from the UFS, and reads the
   * worker's file directly as it fills. Returns false if the read cannot be served this way.
   */
  async #readLoaded(
    layout: FileLayout,
    segment: Segment,
    target: Uint8Array,
    position: number,
  ): Promise<boolean> {
    const block = storedBlock(layout, segment);
    if (block === undefined) return false;
    const { local } = this.#sources;
    const start = segment.block!.offset + position - segment.fileOffset;
    const end = start + target.length;
    const open = local.openedBlock(block);
    const isHere = open !== undefined && open.length >= end;
    if (!isHere && !this.#isSequential) return false;
    if (isHere) return open.read(target, start);
    const worker = await this.#loaderOf(layout, block);
    const loaded = worker && (await local.openBlock(block, worker, end));
    return loaded !== undefined && loaded.read(target, start);
  }

  /** Prefetches the blocks that a sequential reader at `position` will reach soon. */
  #loadAhead(layout: FileLayout, { fileOffset, length }: Segment, position: number): void {
    const reach = Math.max(aheadOfRun * this.#run.bytes, aheadOfBlock * layout.blockSizeBytes);
    const starts: number[] = [];
    for (let at = fileOffset + length; at < position + reach && starts.length < maxAhead; ) {
      const known = this.#known(at);
      const next = known && segmentAt(known, at);
      const block = next && storedBlock(known, next);
      if (next === undefined || block === undefined) break;
      if (!this.#loadedAhead.includes(at)) void this.#load(layout, block);
      starts.push(at);
      at = next.fileOffset + next.length;
    }
    this.#loadedAhead = starts;
  }

  async #load(layout: FileLayout, block: UfsBlock): Promise<void> {
    const end = block.blockIndex * layout.blockSizeBytes + block.blockLength;
    if (end <= (this.#sources.local.opened(block.blockFile)?.length ?? 0)) return;
    const worker = await this.#loaderOf(layout, block);
    if (worker !== undefined) await this.#sources.local.openBlock(block, worker, 0);
  }

  /**
   * After a small file has been read completely, caches it on a worker on this machine in the
   * background. Larger files get cached by sequential prefetching, which small ones never trigger.
   */
  #cacheLocally(): void {
    if (this.#readUpTo === Number.POSITIVE_INFINITY) return;
    this.#readUpTo = Number.POSITIVE_INFINITY;
    const layout = this.#known(0);
    for (const segment of layout?.segments ?? []) {
      const block = storedBlock(layout!, segment);
      // Skip a block that no worker had cached: reading it has already loaded it on the nearest
      // worker.
      if (block === undefined || block.locations.length === 0) continue;
      void this.#loaderOf(layout!, block)
        .then(async (near) => {
          if (near === undefined || block.locations.includes(near)) return;
          await this.#sources.local.openBlock(block, near, 0);
        })
        .catch(() => undefined);
    }
  }

  /** Picks the co-located worker to load a block, preferring one that already has it. */
  async #loaderOf(layout: FileLayout, { locations }: UfsBlock): Promise<WorkerId | undefined> {
    const { local, workers } = this.#sources;
    const live = workers.liveNow().map(({ id }) => id);
    const near = (await this.#preferred(layout, live)).filter((id) => local.sharesNow(id));
    return near.find((id) => locations.includes(id)) ?? near[0];
  }

  async *#fetch(offset: number, length: number, signal: AbortSignal): AsyncGenerator<Uint8Array> {
    const layout = this.#known(offset) ?? (await this.#locate(offset));
    const { workers, blocks, replicas } = this.#sources;
    const live = await workers.live();
    const order = await this.#preferred(
      layout,
      live.map((worker) => worker.id),
    );
    yield* readLayout(
      layout,
      { offset, length },
      {
        ...{ client: blocks, replicas, anyWorker: () => order, signal },
        ...{ cache: layout.cache ?? true, promote: layout.promote, eager: this.#cachesEagerly },
      },
    );
  }

  /**
   * Orders workers for UFS reads, with those on this machine first and unhealthy ones last. The
   * list is rotated by inode number, so that different files go to different workers.
   */
  async #preferred(layout: FileLayout, live: WorkerId[]): Promise<WorkerId[]> {
    if (live.length < 2) return live;
    const turn = layout.status.inode % live.length;
    const spread = [...live.slice(turn), ...live.slice(0, turn)];
    const { replicas, local } = this.#sources;
    const trusted = spread.filter((worker) => !replicas.avoids(worker));
    const shared = await Promise.all(trusted.map((worker) => local.shares(worker)));
    return [
      ...trusted.filter((_, index) => shared[index]),
      ...trusted.filter((_, index) => !shared[index]),
      ...spread.filter((worker) => !trusted.includes(worker)),
    ];
  }

  #known(position: number): FileLayout | undefined {
    const window = Math.floor(position / layoutWindowBytes);
    const own = this.#windows.get(window);
    if (own !== undefined) return own;
    const cached = this.#sources.layouts.cached(this.#status, position);
    if (cached !== undefined) this.#windows.set(window, cached);
    return cached;
  }

  async #locateWindows(): Promise<void> {
    const { inode, version, size } = this.#status;
    const count = Math.min(Math.ceil(size / layoutWindowBytes), maxWindows);
    let next = 0;
    const lane = async () => {
      while (next < count && !this.#closed) {
        const window = next++;
        if (this.#known(window * layoutWindowBytes) !== undefined) continue;
        const layout = await this.#sources.layouts.fetch(inode, window * layoutWindowBytes);
        if (layout.status.version !== version || this.#status.version !== version) return;
        this.#windows.set(window, layout);
      }
    };
    await Promise.all(Array.from({ length: Math.min(count, windowsAtOnce) }, lane));
  }

  /** Fetches the layout at `position`, switching to the current version if it has changed. */
  async #locate(position: number): Promise<FileLayout> {
    const layout = await this.#sources.layouts.fetch(this.#status.inode, position);
    if (layout.status.version !== this.#status.version) this.adopt(layout.status);
    this.#windows.set(Math.floor(position / layoutWindowBytes), layout);
    return layout;
  }

  /** Refetches the block locations of [offset, end) after no worker could serve the read. */
  async #refetchLayout(offset: number, end: number, failure: unknown): Promise<void> {
    const { layouts, workers } = this.#sources;
    await workers.refresh().catch(() => undefined);
    const before = this.#known(offset);
    const changed = isOfChangedObject(failure) ? before?.ufs?.fingerprint : undefined;
    const after = await layouts.fetch(this.#status.inode, offset, { changed });
    const window = Math.floor(offset / layoutWindowBytes);
    if (after.status.version === this.#status.version) {
      this.#windows.set(window, after);
      return;
    }
    if (this.#hasRead && before !== undefined && !samePlaces(before, after, offset, end)) {
      throw new WeirError(
        "Stale",
        `Cannot read version ${this.#status.version} of inode ${this.#status.inode}: it was replaced, and its blocks are gone`,
      );
    }
    this.adopt(after.status);
    this.#windows.set(window, after);
  }
}

/** Converts a file position to a block file offset. The segment must not be a hole. */
function inBlockFile(layout: FileLayout, { block, fileOffset }: Segment, position: number): number {
  return block!.blockIndex * layout.blockSizeBytes + block!.offset + position - fileOffset;
}

/** Returns a segment's block if it is in the UFS and may be cached. */
function storedBlock(layout: FileLayout, { block, locations }: Segment): UfsBlock | undefined {
  const ufs = block === undefined ? undefined : sourceOf(layout, block);
  if (block === undefined || ufs === undefined || layout.cache === false) return undefined;
  const { writeId, blockIndex, length } = block;
  const blockFile = { inode: layout.status.inode, writeId };
  const { promote } = layout;
  return { blockFile, blockIndex, blockLength: length, ufs, locations, promote };
}

/** Returns whether the failure means that the UFS object has changed or is gone. */
function isOfChangedObject(failure: unknown): boolean {
  if (hasCode(failure, "Stale", "NotFound")) return true;
  return failure instanceof WeirError && hasCode(failure.cause, "NotFound");
}

/** Returns whether a retry with another source or layout may succeed. */
function isRetryable(error: unknown): boolean {
  return hasCode(
    error,
    "Unavailable",
    "NotFound",
    "Corrupt",
    "DeadlineExceeded",
    "Stale",
    "Busy",
    "ProtocolError",
  );
}
