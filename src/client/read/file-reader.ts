/**
 * Reads one version of a file, directly from a local worker's files where possible and otherwise
 * over the network with read-ahead. If no worker can serve a read, it refetches the layout (the
 * block locations) and retries until the deadline.
 *
 * Invariants
 * 1. All bytes of one `readInto` belong to one version.
 * 2. The version changes only through `adopt`, or when a newly fetched layout is of a newer
 *    version. If the old version's blocks are gone, a read fails with `Stale`, unless the new
 *    version has the bytes that were returned so far (returned-bytes.ts).
 */
import pMap from "p-map";
import { blockInodeOf, pageBytes, stripeBytes } from "../../blocks/pages.ts";
import { sourceOf } from "../../blocks/read/layout-reader.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { maxPassthroughBytes, minReportedBytes } from "../../rpc/protocol/bulk-reads.ts";
import {
  type FileLayout,
  type FileStatus,
  layoutWindowBytes,
} from "../../rpc/protocol/namespace.ts";
import type { ClientTraffic } from "../traffic.ts";
import type { BytesTaker, LocalFile, OpenOptions, ReadRange } from "../file-system.ts";
import type { Gather } from "./gather.ts";
import { firstIn, isMoved, type Layouts, objectWindow } from "./layouts.ts";
import { samePlaces, segmentAt, segmentEnd } from "./layouts.ts";
import { LoadAhead, type LoadSource, regionBytes } from "./load-ahead.ts";
import type { Prefetcher } from "../prefetch/prefetcher.ts";
import { isSmallSize } from "../prefetch/small-file.ts";
import { type Read, ReadAhead, type ReadBudget, StreamTable } from "./read-ahead.ts";
import {
  blockOffsetOf,
  type Cursor,
  SegmentReader,
  type SegmentSources,
} from "./segment-reader.ts";
import { type PagedFiles, ReturnedBytes } from "./returned-bytes.ts";
import { isSilence, OutageWait } from "../../rpc/leader-discovery/outages.ts";
import type { RetryLimits } from "../retry-while-busy.ts";

/**
 * Limit on how much of a file's block locations are fetched in advance, in ranges of
 * `layoutWindowBytes`. Locations beyond that are fetched on demand, which switches the reader to
 * the file's latest version.
 */
const maxWindows = 256;
/** Number of concurrent layout requests. The leader serves them with one quorum round trip. */
const windowsAtOnce = 8;

type ReadCounters = Pick<ClientTraffic, "readBytes" | "byMount">;

/** Dependencies shared by all readers of a client. */
export interface ReadSources extends SegmentSources, RetryLimits, ReadCounters {
  readonly layouts: Layouts;
  readonly prefetcher: Prefetcher | undefined;
  /** Called once half of a file has been read, to prefetch the files that follow. */
  readonly onHalfRead?: (layout: FileLayout) => void;
  readonly budget: ReadBudget;
  readonly paged?: PagedFiles;
  readonly recoveryWaitMs: number;
}

/** The state that all readers of one inode share. */
export interface SharedReads {
  loadAhead?: LoadAhead | undefined;
  /** The table that the next reader of this version joins, if it shares a page cache. */
  streams?: { readonly version: number; readonly table: StreamTable } | undefined;
}

export class FileReader {
  readonly #sources: ReadSources;
  readonly #segments: SegmentReader;
  readonly #readAhead: ReadAhead;
  readonly #shared: SharedReads;
  readonly #sharesPageCache: boolean;
  #status: FileStatus;
  /**
   * The block locations of this version, keyed by window (a fixed-size range of the file). They are
   * kept after the file changes, so that this version stays readable.
   */
  readonly #windows = new Map<number, FileLayout>();
  /** The request for each window of this version, unless it has failed. */
  readonly #fetching = new Map<number, Promise<void>>();
  #relocating: Promise<void> = Promise.resolve();
  #closed = false;
  #hasToldPrefetcher = false;
  #bytesRead = 0;
  #reportedBytes = 0;
  /** Whether this reader has returned data of this version. */
  #hasRead = false;
  #returned: ReturnedBytes;
  /** The latest comparison of this version with another one, which concurrent reads share. */
  #comparison: { readonly version: number; readonly agrees: Promise<boolean> } | undefined;

  /** See `OpenOptions` for `sharesPageCache`. */
  constructor(
    sources: ReadSources,
    status: FileStatus,
    shared: SharedReads = {},
    { sharesPageCache = false }: Pick<OpenOptions, "sharesPageCache"> = {},
  ) {
    this.#sharesPageCache = sharesPageCache;
    this.#sources = sources;
    this.#shared = shared;
    this.#status = status;
    this.#returned = this.#returnedOf(status);
    this.#segments = new SegmentReader(sources);
    this.#readAhead = new ReadAhead(
      {
        partEnd: (offset, maxBytes) => this.#partEnd(offset, maxBytes),
        fetch: (range, signal) => this.#fetchPart(range, signal),
      },
      sources.budget,
      this.#tableFor(status),
    );
  }

  get status(): FileStatus {
    return this.#status;
  }

  /** Switches to another version, or to newer attributes of the same one. */
  adopt(status: FileStatus): void {
    if (status.version !== this.#status.version) {
      this.#readAhead.switchTo(this.#tableFor(status));
      this.#hasRead = false;
      this.#returned = this.#returnedOf(status);
      this.#comparison = undefined;
      this.#windows.clear();
      this.#fetching.clear();
    }
    this.#status = status;
  }

  /** Whether all blocks are known, so that this version stays readable after an overwrite. */
  get isLocated(): boolean {
    if (this.#wholeObject !== undefined) return true;
    for (let at = 0; at < this.#status.size; at += layoutWindowBytes) {
      if (this.#known(at) === undefined) return false;
    }
    return true;
  }

  /** Fetches all block locations (up to `maxWindows` ranges). Stops if the file changes. */
  async locateAll(): Promise<void> {
    const { version, size } = this.#status;
    const count = this.#wholeObject ? 0 : Math.min(Math.ceil(size / layoutWindowBytes), maxWindows);
    const starts = Array.from({ length: count }, (_, window) => window * layoutWindowBytes);
    let isGone = false;
    const locate = async (position: number) => {
      if (isGone || this.#closed || this.#wholeObject || this.#known(position)) return;
      await this.#fetchWindow(position);
      isGone ||= this.#status.version !== version || this.#known(position) === undefined;
    };
    await pMap(starts, locate, { concurrency: windowsAtOnce });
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
    const { version, size, isImmutable } = this.#status;
    if (size === 0 || size > maxPassthroughBytes) return undefined;
    const first = this.#known(0) ?? (await this.#locate(0));
    const [{ segments, blockSizeBytes, ufs }, inode] = [first, blockInodeOf(first)];
    const { owners } = this.#sources;
    await owners.ready();
    const isNear = (id: WorkerId) => owners.isNear(id);
    const writeId = segments[0]?.block?.writeId;
    // This call delays open(2), so it waits for more locations only if the file may be local.
    if (segments[0]?.locations.some(isNear)) await this.locateAll();
    for (let at = 0; at < size;) {
      const layout = this.#known(at);
      const { block, fileOffset, length = 0 } = (layout && segmentAt(layout, at)) ?? {};
      if (block === undefined || block.writeId !== writeId) return undefined;
      if (block.blockIndex * blockSizeBytes + block.offset !== fileOffset) return undefined;
      at = fileOffset + length;
    }
    if (writeId === undefined || this.#status.version !== version) return undefined;
    const { locations } = segments[0]!;
    const holders =
      ufs?.writeId === writeId
        ? [...locations, ...owners.local({ inode, offset: 0, blockSizeBytes })].filter(isNear)
        : locations;
    const held = await this.#sources.local.hold({ inode, writeId }, holders, size, { isImmutable });
    // Count the whole file as read now. With FUSE passthrough, the kernel reads the block file
    // without calling this client again.
    if (held !== undefined) this.#countRead(size);
    if (held !== undefined && ufs?.writeId === writeId)
      this.#sources.byMount.of(ufs.mountId).passthroughBytes += size;
    return held && { version, ...held };
  }

  /** Implements `FileHandle.expect`. */
  expect(range: ReadRange): void {
    this.#readAhead.expect(range);
  }

  /** Implements `FileHandle.readInto` for this version. */
  async readInto(target: Uint8Array, offset: number, gather?: Gather): Promise<number> {
    const { clock, operationTimeoutMs, recoveryWaitMs } = this.#sources;
    const startMs = clock.monotonicMs();
    let endMs = startMs + operationTimeoutMs;
    const wait = new OutageWait(this.#sources.outages);
    for (let retry: Retry | undefined; ;) {
      gather?.clear();
      const { version, size } = this.#status;
      const length = Math.max(0, Math.min(target.length, size - offset));
      if (length === 0) return 0;
      try {
        await this.#readOnce(target.subarray(0, length), offset, gather);
        this.#hasRead = true;
        if (this.#status.version !== version) continue;
        this.#returned.add(offset, offset + length);
        this.#countRead(length);
        return length;
      } catch (error) {
        // A refusal is final only with a fresh layout, which may have another path or token.
        const mayPass =
          isRetryable(error) ||
          (retry === undefined && hasCode(error, "PermissionDenied", "UfsRejected"));
        if (!mayPass || this.#closed) throw error;
        if (isSilence(error) || isSilence((error as Error).cause)) wait.extend();
        else await wait.extendIfSilent(this.#dirtyHolders(offset, offset + length));
        if (clock.monotonicMs() >= endMs && wait.leftMs === 0) {
          // Reads that wait for a rate limit can occupy all block streams.
          const isBusy = hasCode((error as Error).cause, "Busy");
          if (!isBusy || !(await wait.extendIfThrottled())) throw error;
        }
        // A fresh layout usually suffices, so the first retry needs no pause.
        await retry?.pause();
        retry ??= new Retry(policies.transient, { clock });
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

  /** Implements `FileHandle.readInPlace` for a range within the file. */
  readInPlace({ offset, length }: ReadRange, take: BytesTaker): boolean {
    const { size } = this.#status;
    const end = offset + length;
    // The first read of a handle is a copy, which verifies even what was verified recently.
    const mayTry = this.#hasRead || size < pageBytes;
    const layout = mayTry && length > 0 && end <= size ? this.#known(offset) : undefined;
    const segment = layout && segmentAt(layout, offset);
    if (layout === undefined || segment?.block === undefined) return false;
    if (end > segment.fileOffset + segment.length) return false;
    const cursor = { layout, segment, position: offset };
    if (!this.#segments.readInPlace(cursor, length, take)) return false;
    this.#tellPrefetcher(layout);
    this.#hasRead = true;
    this.#returned.add(offset, end);
    this.#countRead(length);
    this.#sources.readBytes.local += length;
    const read = this.#begin(offset, length);
    this.#countForMount(read, cursor, length);
    this.#readAhead.advance(read, end);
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
    for (let at = offset; at < size;) {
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
    if (!this.#closed) this.#reportReads();
    this.#closed = true;
    this.#readAhead.close();
  }

  /** Lets a worker on this machine prepare a file for passthrough if it is read again. */
  #reportReads(): void {
    const [layout] = this.#windows.values();
    const bytes = this.#bytesRead - this.#reportedBytes;
    if (layout === undefined || bytes === 0 || this.#bytesRead <= minReportedBytes) return;
    this.#reportedBytes = this.#bytesRead;
    const { local, owners } = this.#sources;
    const inode = blockInodeOf(layout);
    const near = owners.joiners({ inode, blockSizeBytes: layout.blockSizeBytes });
    void local.noteReads(inode, bytes, near);
  }

  #returnedOf(status: FileStatus): ReturnedBytes {
    return (this.#sharesPageCache && this.#sources.paged?.of(status)) || new ReturnedBytes();
  }

  /** Returns the streams to share with other handles. A smaller file never opens a window. */
  #tableFor({ version, size }: FileStatus): StreamTable | undefined {
    if (!this.#sharesPageCache || size <= stripeBytes) return undefined;
    const known = this.#shared.streams;
    if (known?.version === version && !known.table.isFull) return known.table;
    return (this.#shared.streams = { version, table: new StreamTable() }).table;
  }

  /** Reports the first read to the prefetcher. Returns false for later reads. */
  #tellPrefetcher(layout: FileLayout): boolean {
    if (this.#hasToldPrefetcher) return false;
    this.#hasToldPrefetcher = true;
    this.#sources.prefetcher?.onFirstRead(layout);
    return true;
  }

  /** Counts bytes read, and reports when they reach half of the file. */
  #countRead(bytes: number): void {
    const half = this.#status.size / 2;
    const wasHalfRead = this.#bytesRead >= half;
    this.#bytesRead += bytes;
    // A handle may stay open for long, and the next reader should find the file prepared.
    if (this.#bytesRead - this.#reportedBytes >= half) this.#reportReads();
    if (wasHalfRead) return;
    const layout = this.#windows.get(0);
    if (this.#bytesRead >= half && layout !== undefined) this.#sources.onHalfRead?.(layout);
  }

  /** Counts what a read would have cost without Weir, if the UFS has its bytes. */
  #countForMount({ stream }: Read, { layout: { ufs }, segment }: Cursor, bytes: number): void {
    if (ufs === undefined || ufs.writeId !== segment.block?.writeId) return;
    const counts = this.#sources.byMount.of(ufs.mountId);
    counts.readBytes += bytes;
    if (!stream.isCounted) counts.readRequests++;
    stream.isCounted = true;
  }

  #begin(offset: number, length: number): Read {
    const read = this.#readAhead.begin(offset, length);
    const { version, size } = this.#status;
    if (read.isExpected || size <= regionBytes) return read;
    if ((this.#shared.loadAhead?.version ?? -1) < version)
      this.#shared.loadAhead = new LoadAhead(this.#status);
    const source: LoadSource = {
      partEnd: (at, maxBytes) =>
        this.#closed || this.#status.version !== version ? undefined : this.#partEnd(at, maxBytes),
      load: (range) => this.#load(range),
    };
    this.#loadAhead?.onRead({ offset, length }, read.stream.bytes, source);
    return read;
  }

  get #loadAhead(): LoadAhead | undefined {
    const { loadAhead } = this.#shared;
    return loadAhead?.version === this.#status.version ? loadAhead : undefined;
  }

  async #load({ offset: position, length }: ReadRange): Promise<boolean> {
    const layout = this.#known(position)!;
    const segment = segmentAt(layout, position);
    return (
      segment?.block === undefined || this.#segments.load({ layout, segment, position }, length)
    );
  }

  async #readOnce(target: Uint8Array, offset: number, gather?: Gather): Promise<void> {
    const read = this.#begin(offset, target.length);
    for (let done = 0; done < target.length;) {
      const position = offset + done;
      const layout = this.#known(position) ?? (await this.#locate(position));
      // The file was replaced by a shorter version during this read. `readInto` will retry.
      if (position >= layout.status.size) return;
      const segment = segmentAt(layout, position);
      const part = target.subarray(done, done + segmentEnd(layout, position) - position);
      if (segment?.block === undefined) done += part.fill(0).length;
      else {
        const cursor = { layout, segment, position };
        const count = await this.#readSegment(read, cursor, part, gather);
        this.#countForMount(read, cursor, count);
        done += count;
      }
    }
  }

  /** Reads at least one byte into the start of `target`, and returns the byte count. */
  async #readSegment(
    read: Read,
    cursor: Cursor,
    target: Uint8Array,
    gather?: Gather,
  ): Promise<number> {
    const { prefetcher, readBytes } = this.#sources;
    const { layout, position } = cursor;
    // Parallel reads of a large file must reach the read-ahead in order.
    if (this.#tellPrefetcher(layout) && isSmallSize(layout.status.size))
      await prefetcher?.locateWithSiblings(layout);
    if (prefetcher?.read(layout, target, position) === true) {
      readBytes.remote += target.length;
      return target.length;
    }
    let count = await this.#segments.readLocally(cursor, target);
    if (count > 0) this.#readAhead.advance(read, position + count);
    else if (
      this.#isScattered(read, cursor, target) &&
      (await this.#segments.get(cursor, target))
    ) {
      readBytes.remote += target.length;
      return target.length;
    } else {
      const { length, isCopied } = await this.#readAhead.read(read, target, position, gather);
      const part = target.subarray(0, length);
      if (!isCopied) count = await this.#segments.readLocally(cursor, part);
      if (count === 0) {
        // Data that was just located can still be unreadable. The worker then has to serve it.
        if (!isCopied) await this.#segments.readRemotely(cursor, part);
        readBytes.remote += length;
        return length;
      }
    }
    readBytes.local += count;
    return count;
  }

  /** Returns whether a read is small, and neither continues nor announces others. */
  #isScattered({ stream, wantedEnd }: Read, cursor: Cursor, { length }: Uint8Array): boolean {
    const isAlone = stream.bytes === length && wantedEnd === cursor.position + length;
    return isAlone && this.#segments.mayGet(cursor, length);
  }

  /** Ends a part at a page boundary, and no later than its stripe and its segment. */
  #partEnd(position: number, maxBytes: number): number | undefined {
    if (position >= this.#status.size) return undefined;
    const layout = this.#known(position);
    if (layout === undefined) {
      this.#fetchWindow(position).catch(() => undefined);
      return undefined;
    }
    const segment = segmentAt(layout, position);
    const offset = segment?.block ? blockOffsetOf({ layout, segment, position }).offset : 0;
    const length = Math.min(maxBytes - (offset % pageBytes), stripeBytes - (offset % stripeBytes));
    return Math.min(position + length, segmentEnd(layout, position));
  }

  async *#fetchPart({ offset, length }: ReadRange, signal: AbortSignal): AsyncIterable<Uint8Array> {
    const layout = this.#known(offset)!;
    const segment = segmentAt(layout, offset);
    if (segment?.block === undefined) return;
    const cursor = { layout, segment, position: offset };
    this.#loadAhead?.onFetch({ offset, length });
    if (await this.#segments.makeLocal(cursor, length)) return;
    yield* this.#segments.stream(cursor, length, signal);
  }

  /** Returns the workers that have the parts of [from, to) that are not in the UFS. */
  #dirtyHolders(from: number, to: number): WorkerId[] {
    const layout = this.#known(from);
    return (layout?.segments ?? []).flatMap(({ fileOffset, length, block, locations }) => {
      const overlaps = fileOffset < to && from < fileOffset + length;
      return overlaps && block && sourceOf(layout!, block) === undefined ? locations : [];
    });
  }

  /** The first window's layout, if it says that this version is all of one UFS object. */
  get #wholeObject(): FileLayout | undefined {
    const layout = this.#known(0);
    return layout?.objectHolders === undefined ? undefined : layout;
  }

  #known(position: number): FileLayout | undefined {
    const window = Math.floor(position / layoutWindowBytes);
    const own = this.#windows.get(window);
    if (own !== undefined) return own;
    const whole = window > 0 ? this.#wholeObject : undefined;
    const cached = whole
      ? objectWindow(whole, position)
      : this.#sources.layouts.cached(this.#status, position);
    if (cached !== undefined) this.#windows.set(window, cached);
    return cached;
  }

  /** Fetches this version's layout at `position`. It stays unknown if the version is gone. */
  #fetchWindow(position: number): Promise<void> {
    const { inode, version } = this.#status;
    const window = Math.floor(position / layoutWindowBytes);
    const fetch = async () => {
      const found = await this.#sources.layouts.fetch(inode, position);
      if (this.#status.version !== version || found.status.version !== version) return;
      this.#windows.set(window, found);
    };
    const fetching = this.#fetching.get(window) ?? fetch();
    // Keep the result, so that read-ahead does not ask again and again for a version that is gone.
    this.#fetching.set(window, fetching);
    return fetching.catch((error: unknown) => {
      this.#fetching.delete(window);
      throw error;
    });
  }

  /** Fetches the layout at `position`. Switches to the current version if this one has none. */
  async #locate(position: number): Promise<FileLayout> {
    const layout =
      this.#known(position) ?? (await this.#sources.layouts.fetch(this.#status.inode, position));
    if (layout.status.version !== this.#status.version) this.adopt(layout.status);
    this.#windows.set(Math.floor(position / layoutWindowBytes), layout);
    return layout;
  }

  /** Refetches the block locations of [offset, end) after no worker could serve the read. */
  async #refetchLayout(offset: number, end: number, failure: unknown): Promise<void> {
    const { layouts, workers } = this.#sources;
    await workers.refresh().catch(() => undefined);
    const before = this.#known(offset);
    const missed = isOfChangedObject(failure) ? before?.ufs : undefined;
    let after = await layouts.fetch(this.#status.inode, offset);
    // A file is renamed, and the write-back moves its object, which our layout then misses. The new
    // path is all that we need. A sync would also wait for every queued rename of a directory above it.
    if (missed !== undefined && missed.path === after.ufs?.path)
      after = await layouts.fetch(this.#status.inode, offset, { changed: missed.fingerprint });
    const window = Math.floor(offset / layoutWindowBytes);
    if (after.status.version === this.#status.version) {
      this.#windows.set(window, after);
      // The failure may have been in a later window of this read.
      const next = (window + 1) * layoutWindowBytes;
      if (next < end) await this.#refetchLayout(next, end, failure);
      return;
    }
    const { version, inode } = this.#status;
    const returned = this.#returned;
    const isAppended = (after.status.appendBase?.version ?? Infinity) <= version;
    const wouldMix =
      returned.ranges.length > 0 &&
      !isAppended &&
      before &&
      !samePlaces(before, after, offset, end);
    if (wouldMix) {
      if (this.#comparison?.version !== after.status.version)
        this.#comparison = {
          version: after.status.version,
          agrees: this.#agreesWith(after.status),
        };
      const agrees = await this.#comparison.agrees;
      if (this.#status.version !== version) return;
      if (!agrees) {
        const text = `Cannot read version ${version} of inode ${inode}: it was replaced, and its blocks are gone`;
        throw new WeirError("Stale", text);
      }
    }
    this.adopt(after.status);
    if (wouldMix || isAppended)
      for (const { from, to } of returned.ranges) this.#returned.add(from, to);
    this.#windows.set(window, after);
  }

  /**
   * Returns whether a version of the same size has all the bytes that were returned of this one, as far
   * as the caches still show them. A chmod or a new hard link of a local file makes such a version,
   * because it cannot be told from a rewrite that has restored the mtime.
   */
  async #agreesWith(next: FileStatus): Promise<boolean> {
    const [status, returned] = [this.#status, this.#returned];
    if (next.size !== status.size) return false;
    const readers = [status, next].map((each) => new FileReader(this.#sources, each));
    const [old, now] = readers as [FileReader, FileReader];
    for (const [window, layout] of this.#windows) old.#windows.set(window, layout);
    const compared = new ReturnedBytes(Infinity);
    const nextRange = () => returned.ranges.find(({ from, to }) => !compared.covers(from, to));
    try {
      // Other reads may add ranges meanwhile.
      for (let range = nextRange(); range !== undefined; range = nextRange()) {
        const { from } = range;
        const to = Math.min(range.to, status.size);
        for (const each of readers) each.expect({ offset: from, length: to - from });
        for (let at = from; at < to; at += pageBytes) {
          const length = Math.min(pageBytes, to - at);
          if (compared.covers(at, at + length)) continue;
          const [before, after] = [Buffer.allocUnsafeSlow(length), Buffer.allocUnsafeSlow(length)];
          await old.#readOnce(before, at);
          await now.readInto(after, at);
          if (this.#closed || !before.equals(after)) return false;
        }
        compared.add(from, range.to);
      }
      return old.status.version === status.version && now.status.version === next.version;
    } catch {
      return false;
    } finally {
      for (const each of readers) each.close();
    }
  }
}

/** Returns whether the failure means that the UFS object has changed or is gone. */
function isOfChangedObject(failure: unknown): boolean {
  if (hasCode(failure, "Stale", "NotFound")) return true;
  return failure instanceof WeirError && hasCode(failure.cause, "NotFound");
}

/** Returns whether a retry with another source or layout may succeed. */
function isRetryable(error: unknown): boolean {
  const isTransient = hasCode(error, "Unavailable", "DeadlineExceeded", "Busy", "ProtocolError");
  return isTransient || hasCode(error, "NotFound", "Corrupt", "Stale");
}
