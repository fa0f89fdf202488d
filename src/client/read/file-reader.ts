/**
 * Reads one version of a file: from local block files where the storage is shared, else from workers, with read-ahead.
 * When no source answers it asks the masters anew, until the deadline: they may know other holders, or wait for a
 * recovery.
 *
 * Invariants
 * 1. All bytes of one `readInto` are of one version.
 * 2. The version moves on only by `adopt`, or when the layout of a part not read so far is no longer that of the
 *    version; a read whose blocks are gone with their version is `Stale`, unless nothing was read before: then it is one
 *    of the next version.
 */
import { readLayout, sourceOf } from "../../blocks/layout-reader.ts";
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
import type { LocalStorage, StoredBlock } from "../short-circuit/local-storage.ts";
import { ReadAhead, type ReadBudget } from "./read-ahead.ts";
import { ReadRun } from "./sequential-run.ts";
import type { Workers } from "../workers.ts";

/** Windows of a file that are located ahead: of one that is larger a reader moves on with the version. */
const maxWindows = 256;
/** Questions that reach the leader together cost it one round with its followers. */
const windowsAtOnce = 8;
/** Who has read so much in a row will read on: a block is worth being loaded then. */
const runBytes = 128 * 1024;
/**
 * Blocks are loaded ahead that begin within so many times what was read in a row, or within this part of a block; and so many at
 * most. A store that is far gives each connection a small part of what the wire carries.
 */
const aheadOfRun = 2;
const aheadOfBlock = 1 / 4;
const maxAhead = 3;
/** A worker that has not given a lease by then is busy or away, and who waits for it may not even read. */
const firstLeaseMs = 10;

/** What all readers of a client share. */
export interface ReadSources {
  readonly layouts: Layouts;
  readonly local: LocalStorage;
  readonly workers: Workers;
  readonly blocks: BlockClient;
  readonly budget: ReadBudget;
  readonly replicas: ReplicaChoice;
  /** Counted here. */
  readonly readBytes: { local: number; remote: number };
  readonly clock: Clock;
  readonly operationTimeoutMs: number;
  readonly recoveryWaitMs: number;
}

export class FileReader {
  readonly #sources: ReadSources;
  readonly #readAhead: ReadAhead;
  readonly #run = new ReadRun();
  /** Bytes of the version that were read from its start on without a gap; infinite when nothing more is to be done for them. */
  #readUpTo = 0;
  /** Where the blocks before the reader begin that were asked to be loaded. */
  #loadedAhead: readonly number[] = [];
  #status: FileStatus;
  /** Where the bytes of the version are, by window: known for as long as it is read, whatever the masters say by then. */
  readonly #windows = new Map<number, FileLayout>();
  /** The search for all of them that is in flight: the open begins one, and whoever needs it next waits for the same. */
  #locating: { readonly version: number; readonly done: Promise<void> } | undefined;
  #relocating: Promise<void> = Promise.resolve();
  #closed = false;
  /** Bytes of the version were given away: those of another do not belong to them. */
  #hasRead = false;

  constructor(sources: ReadSources, status: FileStatus) {
    this.#sources = sources;
    this.#status = status;
    this.#readAhead = new ReadAhead(
      (offset, length, signal) => this.#fetch(offset, length, signal),
      sources.budget,
    );
  }

  get status(): FileStatus {
    return this.#status;
  }

  /** Goes on with another version, or with newer attributes of the same one. */
  adopt(status: FileStatus): void {
    if (status.version !== this.#status.version) {
      this.#readAhead.clear();
      this.#hasRead = false;
      this.#readUpTo = 0;
      this.#windows.clear();
    }
    this.#status = status;
  }

  /** Whether it is known where all bytes of the version are: then it can be read on when the file has another one. */
  get isLocated(): boolean {
    for (let at = 0; at < this.#status.size; at += layoutWindowBytes) {
      if (this.#known(at) === undefined) return false;
    }
    return true;
  }

  /** Learns where all bytes of the version are, as long as it is the file's, of the first `maxWindows` windows. */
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

  /** Learns anew where those bytes of its version are that have moved, as of `now`: once the file has another one, nobody can tell. */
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

  /** The file of a tier that has the version from its first byte to its last, and nothing behind that. */
  async localFile(): Promise<LocalFile | undefined> {
    const { inode, version, size } = this.#status;
    // Whoever opens the file waits for this: most that do not qualify show it by their first bytes.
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
    return held && { version, ...held };
  }

  /** Opens the block file of the first bytes, if a worker of this machine is known to have it. Never rejects. */
  async prepareRead(): Promise<void> {
    const layout = this.#known(0);
    const segment = layout && segmentAt(layout, 0);
    if (layout === undefined || segment?.block === undefined) return;
    const { local, clock } = this.#sources;
    const near = segment.locations.filter((worker) => local.sharesNow(worker));
    if (near.length === 0) return;
    const { writeId, blockIndex, offset } = segment.block;
    const blockFile = { inode: layout.status.inode, writeId };
    const end = blockIndex * layout.blockSizeBytes + offset + 1;
    const leasing = local.open(blockFile, near, end, { promote: layout.promote });
    await new Promise<void>((resolve) => {
      const cancel = clock.after(firstLeaseMs, resolve);
      // What is wrong is for the read to find out.
      void leasing.then(cancel, cancel).then(resolve);
    });
  }

  /** Fills `target` from `offset` and answers the number of bytes: fewer only at the end of the file. */
  async readInto(target: Uint8Array, offset: number): Promise<number> {
    const { clock, operationTimeoutMs, recoveryWaitMs } = this.#sources;
    const startMs = clock.monotonicMs();
    let endMs = startMs + operationTimeoutMs;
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
        if (size <= runBytes && this.#readUpTo >= size) this.#bringNear();
        return length;
      } catch (error) {
        if (!mayHeal(error) || this.#closed) throw error;
        if (clock.monotonicMs() >= endMs) throw error;
        if (attempt > 0) await sleep(Math.min(20 * 2 ** attempt, 500));
        const askedMs = clock.monotonicMs();
        await this.#locateAnew(offset, offset + length, error);
        // A recovery that was waited for does not count against the read.
        endMs = Math.min(
          endMs + clock.monotonicMs() - askedMs,
          startMs + operationTimeoutMs + recoveryWaitMs,
        );
      }
    }
  }

  /** As `FileHandle.readInPlace`. Not of small files, whose reading has more to do, nor of blocks that are being loaded. */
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
    this.#sources.readBytes.local += length;
    if (this.#readsOn) this.#loadAhead(layout, segment, end);
    return true;
  }

  /**
   * The first byte from `offset` on that is data, or that lies in a hole, of which there is one at the end of the file: of the
   * version that it reads, whatever others have made of the file since. Undefined where there is none.
   */
  async seek(offset: number, wanted: "data" | "hole"): Promise<number | undefined> {
    await this.locateAll();
    const { size } = this.#status;
    if (offset >= size) return undefined;
    for (let at = offset; at < size; ) {
      const layout = this.#known(at);
      if (layout === undefined) return this.#sources.layouts.seek(this.#status, at, wanted);
      const to = Math.min(size, (Math.floor(at / layoutWindowBytes) + 1) * layoutWindowBytes);
      const found = firstIn(layout.segments, { from: at, to }, wanted);
      if (found !== undefined) return found;
      at = to;
    }
    return wanted === "hole" ? size : undefined;
  }

  close(): void {
    this.#closed = true;
    this.#readAhead.clear();
  }

  get #readsOn(): boolean {
    return this.#run.streak > 0 && this.#run.bytes >= runBytes;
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
      // The version moved on to a shorter one: the caller starts over.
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
      if (
        (await this.#readLocally(layout, segment, part, position)) ||
        (await this.#readLoaded(layout, segment, part, position))
      ) {
        done += length;
        this.#sources.readBytes.local += length;
        if (this.#readsOn) this.#loadAhead(layout, segment, position + length);
        continue;
      }
      // Not here: everything up to the end of the range comes through the read-ahead, which crosses segments.
      await this.#readAhead.read(target.subarray(done, done + left), position, windowEnd);
      this.#sources.readBytes.remote += left;
      done += left;
    }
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
    // Nobody had it when the file was opened. Who reads many small files would ask again for each, in vain.
    const isNew = segment.locations.length === 0 && !this.#hasRead;
    if (isNew && block.length < runBytes) return false;
    const { promote } = layout;
    const leased = await local.open(blockFile, this.#holders(layout, segment), end, { promote });
    return leased !== undefined && (await leased.read(target, start));
  }

  /** Whether a worker that shares its storage may have the first bytes. */
  async #beginsHere(): Promise<boolean> {
    const layout = this.#known(0) ?? (await this.#locate(0));
    const segment = segmentAt(layout, 0);
    if (segment?.block === undefined || segment.block.blockIndex > 0) return false;
    const { local } = this.#sources;
    const shared = this.#holders(layout, segment).map((worker) => local.shares(worker));
    return (await Promise.all(shared)).includes(true);
  }

  /** Workers that may have a segment: a store's file may have been loaded by any since the layout was made. */
  #holders({ ufs }: FileLayout, { locations }: Segment): readonly WorkerId[] {
    if (ufs === undefined) return locations;
    return [...locations, ...this.#sources.workers.liveNow().map((worker) => worker.id)];
  }

  /**
   * Of a block that a store has, for who reads on in it: from the file that a worker of this machine loads it into, while that
   * grows.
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
    if (!isHere && !this.#readsOn) return false;
    if (isHere) return open.read(target, start);
    const worker = await this.#loaderOf(layout, block);
    const loaded = worker && (await local.openBlock(block, worker, end));
    return loaded !== undefined && loaded.read(target, start);
  }

  /** Has the blocks behind a segment loaded that a reader at `position` comes to soon, side by side with this one. */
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

  async #load(layout: FileLayout, block: StoredBlock): Promise<void> {
    const end = block.blockIndex * layout.blockSizeBytes + block.blockLength;
    if (end <= (this.#sources.local.opened(block.blockFile)?.length ?? 0)) return;
    const worker = await this.#loaderOf(layout, block);
    if (worker !== undefined) await this.#sources.local.openBlock(block, worker, 0);
  }

  /**
   * A small file was read whole, which is over before any of it would be loaded: where only workers of other machines have it, a
   * near one copies it from them now. Nobody waits for that.
   */
  #bringNear(): void {
    if (this.#readUpTo === Number.POSITIVE_INFINITY) return;
    this.#readUpTo = Number.POSITIVE_INFINITY;
    const layout = this.#known(0);
    for (const segment of layout?.segments ?? []) {
      const block = storedBlock(layout!, segment);
      // What no worker had was loaded by a near one as it was read.
      if (block === undefined || block.locations.length === 0) continue;
      void this.#loaderOf(layout!, block)
        .then(async (near) => {
          if (near === undefined || block.locations.includes(near)) return;
          await this.#sources.local.openBlock(block, near, 0);
        })
        .catch(() => undefined);
    }
  }

  /**
   * The worker whose storage is shared and that is to load a block. Where only others have it, that one gets a copy of theirs:
   * this machine reads it, and will again.
   */
  async #loaderOf(layout: FileLayout, { locations }: StoredBlock): Promise<WorkerId | undefined> {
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
        ...{ cache: layout.cache ?? true, promote: layout.promote },
      },
    );
  }

  /** Live workers for what must come from the store: those whose storage is shared first, then spread by inode. */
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

  /** The layout around `position`; the version moves on when it is no longer the one that the masters have. */
  async #locate(position: number): Promise<FileLayout> {
    const layout = await this.#sources.layouts.fetch(this.#status.inode, position);
    if (layout.status.version !== this.#status.version) this.adopt(layout.status);
    this.#windows.set(Math.floor(position / layoutWindowBytes), layout);
    return layout;
  }

  /** After all sources failed: asks the masters where the bytes [offset, end) are now. */
  async #locateAnew(offset: number, end: number, failure: unknown): Promise<void> {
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
        `Cannot read version ${String(this.#status.version)} of inode ${String(this.#status.inode)}: it was replaced, and its blocks are gone`,
      );
    }
    this.adopt(after.status);
    this.#windows.set(window, after);
  }
}

/** Where in its block file a byte of the file lies that is in a segment with a block. */
function inBlockFile(layout: FileLayout, { block, fileOffset }: Segment, position: number): number {
  return block!.blockIndex * layout.blockSizeBytes + block!.offset + position - fileOffset;
}

/** The block of a segment if a store has it, and workers are to keep it. */
function storedBlock(layout: FileLayout, { block, locations }: Segment): StoredBlock | undefined {
  const ufs = block === undefined ? undefined : sourceOf(layout, block);
  if (block === undefined || ufs === undefined || layout.cache === false) return undefined;
  const { writeId, blockIndex, length } = block;
  const blockFile = { inode: layout.status.inode, writeId };
  const { promote } = layout;
  return { blockFile, blockIndex, blockLength: length, ufs, locations, promote };
}

/** Whether a worker found another object in the store than the layout said, or none. */
function isOfChangedObject(failure: unknown): boolean {
  if (hasCode(failure, "Stale", "NotFound")) return true;
  return failure instanceof WeirError && hasCode(failure.cause, "NotFound");
}

/** Failures that another source, or another layout, may get over. */
function mayHeal(error: unknown): boolean {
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
