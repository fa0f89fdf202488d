/**
 * Reads one version of a file, directly from a local worker's files where possible and otherwise
 * over the network with read-ahead. If no worker can serve a read, it refetches the layout (the
 * block locations) and retries until the deadline.
 *
 * Invariants
 * 1. All bytes of one `readInto` or plan belong to one version.
 * 2. The version changes only through `adopt`, or when a newly fetched layout is of a newer
 *    version. If the old version's blocks are gone, a read fails with `Stale`, unless the new
 *    version has the bytes that were returned so far (returned-bytes.ts).
 */
import { blockInodeOf, pageBytes, stripeBytes } from "../../blocks/pages.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { type InodeId, isDataSetId, type WorkerId } from "../../lib/ids.ts";
import { retain } from "../../lib/memory/buffer-pool.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { endWait, startWait } from "../../lib/waits.ts";
import { maxPassthroughBytes } from "../../rpc/protocol/bulk-reads.ts";
import { type FileLayout, layoutWindowBytes } from "../../rpc/protocol/types/layouts.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { type Executor, ReadPlan } from "../executor/read-plan.ts";
import type { LocalFile, OpenOptions, ReadRange } from "../file-system.ts";
import { type Layouts, sameLocations, segmentAt, segmentEnd } from "../read/layouts.ts";
import { LoadAhead, regionBytes } from "../read/load-ahead.ts";
import { type ModelLoads, Shard, type ShardSource } from "../read/model-loads.ts";
import type { Prefetcher } from "../prefetch/prefetcher.ts";
import type { FetchQueue } from "../prefetch/queue.ts";
import { isSmallSize } from "../prefetch/small-file.ts";
import { type Read, ReadAhead } from "../read/read-ahead.ts";
import type { ReadBudget } from "../read/read-budget.ts";
import { chooseRoutes } from "../read/routes.ts";
import { StreamTable } from "../read/streams.ts";
import { VersionLayouts } from "../read/version-layouts.ts";
import { type PagedFiles, ReturnedBytes } from "../read/returned-bytes.ts";
import { isSilence, OutageWait } from "../../rpc/leader-discovery/outages.ts";
import type { RetryLimits } from "../retry-while-busy.ts";
import { blockOffsetOf, type Cursor, pieceAt } from "../read/block-ranges.ts";
import { LocalStorage } from "../short-circuit/local-storage.ts";
import { ScatteredReads } from "../read/scattered-reads.ts";
import { Transfers, type TransferSources } from "../read/transfers.ts";
import { Workers } from "../workers.ts";

/**
 * A stale descriptor, then a stale location, then a new location may fail. The worker then serves
 * the bytes.
 */
const maxLocalFaults = 3;

/**
 * How a read uses the files of co-located workers. A `trusted` one relies on any recent verification of
 * a memory tier, and a `verified` one only if it is shorter than a unit.
 */
type LocalUse = "trusted" | "verified" | "avoided";

/** Dependencies shared by all readers of a client. */
export interface ReadSources extends TransferSources, RetryLimits {
  readonly local: LocalStorage;
  readonly workers: Workers;
  readonly transfers: Transfers;
  readonly layouts: Layouts;
  readonly executor: Executor;
  readonly queue: Pick<FetchQueue, "want" | "take">;
  readonly prefetcher: Prefetcher | undefined;
  /** Called once half of a file has been read, to prefetch the files that follow. */
  readonly onHalfRead?: (layout: FileLayout) => void;
  /** Counts the reads of this view's user, for the cluster statistics. */
  readonly countRead?: (status: FileStatus, bytes: number) => void;
  readonly budget: ReadBudget;
  readonly paged?: PagedFiles;
  readonly models?: ModelLoads;
  readonly recoveryWaitMs: number;
}

/** The state that all readers of one inode share. */
export interface SharedReads {
  loadAhead?: LoadAhead | Shard | undefined;
  /** The table that the next reader of this version joins, if it shares a page cache. */
  streams?: { readonly version: number; readonly table: StreamTable } | undefined;
}

export class FileReader {
  readonly #sources: ReadSources;
  readonly #scattered = new ScatteredReads();
  readonly #readAhead: ReadAhead;
  readonly #shared: SharedReads;
  readonly #sharesPageCache: boolean;
  readonly layouts: VersionLayouts;
  /** Once a known location was stale, so may the others be. */
  #trustsLocations = true;
  readonly #onStale = () => void (this.#trustsLocations = false);
  #closed = false;
  #hasToldPrefetcher = false;
  #bytesRead = 0;
  /** Whether this reader has returned data of this version. */
  #hasRead = false;
  #returned: ReturnedBytes;
  /** Loads data of this version, for as long as this reader has it. */
  #loadSource: ShardSource | undefined;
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
    this.layouts = new VersionLayouts(sources.layouts, status);
    this.#returned = this.#returnedOf(status);
    this.#readAhead = new ReadAhead(
      {
        partEnd: (offset, maxBytes) => this.layouts.partEnd(offset, maxBytes),
        fetch: (range, signal) => this.#fetchPart(range, signal),
        load: (range) => this.#load(range),
      },
      sources.budget,
      this.#tableFor(status),
    );
  }

  get status(): FileStatus {
    return this.layouts.status;
  }

  /** Switches to another version, or to newer attributes of the same one. */
  adopt(status: FileStatus): void {
    if (status.version !== this.status.version) {
      this.#readAhead.switchTo(this.#tableFor(status));
      this.#hasRead = false;
      this.#returned = this.#returnedOf(status);
      this.#comparison = this.#loadSource = undefined;
    }
    this.layouts.adopt(status);
  }

  /** Returns a local block file that contains exactly this version, if there is one. */
  async localFile(): Promise<LocalFile | undefined> {
    const { version, size, isImmutable = false } = this.status;
    if (size === 0 || size > maxPassthroughBytes) return undefined;
    const first = this.layouts.known(0) ?? (await this.#locate(0));
    const [{ segments, blockSizeBytes, ufs }, inode] = [first, blockInodeOf(first)];
    const { owners } = this.#sources;
    await owners.ready();
    const isNear = (id: WorkerId) => owners.isNear(id);
    const writeId = segments[0]?.block?.writeId;
    // This call delays open(2), so it waits for more locations only if the file may be local.
    if (segments[0]?.locations.some(isNear)) await this.layouts.locateAll();
    for (let at = 0; at < size;) {
      const layout = this.layouts.known(at);
      const { block, fileOffset, length = 0 } = (layout && segmentAt(layout, at)) ?? {};
      if (block === undefined || block.writeId !== writeId) return undefined;
      if (block.blockIndex * blockSizeBytes + block.offset !== fileOffset) return undefined;
      at = fileOffset + length;
    }
    if (writeId === undefined || this.status.version !== version) return undefined;
    const object = { inode, offset: 0, blockSizeBytes, wholeBytes: isImmutable ? size : undefined };
    const stripe = ufs?.writeId === writeId ? object : undefined;
    const read = { kind: "whole", holders: segments[0]!.locations, stripe } as const;
    const holders = chooseRoutes(read, this.#sources).map(({ worker }) => worker);
    const soleOwner = stripe && this.#sources.owners.soleOwner(stripe);
    const wanted = { blockFile: { inode, writeId }, size, isImmutable, soleOwner };
    const held = await this.#sources.local.hold(wanted, holders);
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
  readInto(target: Uint8Array, offset: number): Promise<number> {
    return this.#retrying({ offset, length: target.length }, (length) =>
      this.#readOnce(target.subarray(0, length), offset),
    );
  }

  /** Like `plan`, for the usual read of local data, which is too short to afford promises. */
  planAtHand({ offset, length: wanted }: ReadRange): ReadPlan | undefined {
    const { size } = this.status;
    const length = Math.min(wanted, size - offset);
    // A small file is verified with every read anyway.
    const mayTry = length > 0 && (this.#hasRead || size < pageBytes);
    const layout = mayTry ? this.layouts.known(offset) : undefined;
    const segment = layout && segmentAt(layout, offset);
    if (segment?.block === undefined || offset + length > segment.fileOffset + segment.length)
      return undefined;
    const cursor = { layout: layout!, segment, position: offset };
    const plan = new ReadPlan(this.#sources.executor);
    const trusted = { length, isTrusting: true, onStale: this.#onStale };
    if (!this.#sources.pages.addAtHand(plan, blockOffsetOf(cursor), trusted)) return undefined;
    this.#tellPrefetcher(layout!);
    const read = this.#readAhead.begin(offset, length);
    this.#loadAround(read, layout!);
    this.#countForMount(read, cursor, length);
    this.#readAhead.advance(read, offset + length);
    this.#hasRead = true;
    this.#returned.add(offset, offset + length);
    this.#countRead(length);
    return plan;
  }

  /** Implements `FileHandle.plan` for this version. */
  async plan(range: ReadRange): Promise<ReadPlan> {
    const plan = new ReadPlan(this.#sources.executor);
    try {
      const count = await this.#retrying(range, async (length) => {
        plan.discard();
        const read = this.#readAhead.begin(range.offset, length);
        // A handle's first read verifies even what was verified recently.
        const local = this.#hasRead ? "trusted" : "verified";
        for (let before = -1; before < plan.length && plan.length < length;) {
          before = plan.length;
          const rest = { offset: range.offset + before, length: length - before };
          await this.#extend(plan, read, rest, local);
        }
      });
      if (count === 0) plan.discard();
      return plan;
    } catch (error) {
      plan.discard();
      throw error;
    }
  }

  /**
   * Runs `attempt` on the part of a range that is within the file, until one succeeds without a change
   * of the version. Returns the length of that part.
   */
  async #retrying(
    { offset, length: wanted }: ReadRange,
    attempt: (length: number) => Promise<void>,
  ): Promise<number> {
    const { clock, operationTimeoutMs, recoveryWaitMs } = this.#sources;
    const startMs = clock.monotonicMs();
    let endMs = startMs + operationTimeoutMs;
    const wait = new OutageWait(this.#sources.outages);
    for (let retry: Retry | undefined; ;) {
      const { version, size } = this.status;
      const length = Math.max(0, Math.min(wanted, size - offset));
      if (length === 0) return 0;
      try {
        await attempt(length);
        this.#hasRead = true;
        if (this.status.version !== version) continue;
        this.#returned.add(offset, offset + length);
        this.#countRead(length);
        return length;
      } catch (error) {
        // A refusal is final only with a fresh layout, which may have another path or token.
        const mayPass =
          isRetryable(error) ||
          (retry === undefined && hasCode(error, "PermissionDenied", "UfsRejected"));
        if (!mayPass || this.#closed) throw error;
        const isSilent = isSilence(error) || isSilence((error as Error).cause);
        const holders = this.layouts.dirtyHolders(offset, offset + length);
        if (isSilent) wait.extend();
        else await wait.extendIfSilent(holders);
        if (clock.monotonicMs() >= endMs && wait.leftMs === 0) {
          // Reads that wait for a rate limit can occupy all block streams.
          const isBusy = hasCode((error as Error).cause, "Busy");
          if (!isBusy || !(await wait.extendIfThrottled())) throw error;
        }
        // A fresh layout usually suffices, so the first retry needs no pause.
        const start = startWait();
        await retry?.pause();
        retry ??= new Retry(policies.transient, { clock });
        const requestedAtMs = clock.monotonicMs();
        await this.#refetchLayout(offset, offset + length, error);
        // The masters only hold the request until the data is back. A failing UFS shows in the next attempt.
        const isContinued = !isSilent && holders.length === 0;
        endWait(start, { cause: "worker", isPrivate: true, isContinued });
        // Time spent waiting for recovery does not count toward the read timeout.
        endMs = Math.min(
          endMs + clock.monotonicMs() - requestedAtMs,
          startMs + operationTimeoutMs + recoveryWaitMs,
        );
      }
    }
  }

  close(): void {
    this.#closed = true;
    this.layouts.close();
    this.#readAhead.close();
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
    this.#sources.countRead?.(this.status, bytes);
    const half = this.status.size / 2;
    const wasHalfRead = this.#bytesRead >= half;
    this.#bytesRead += bytes;
    if (wasHalfRead) return;
    const layout = this.layouts.windows.get(0);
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

  /** Lets the workers load what other reads of the file are likely to want. */
  #loadAround({ offset, wantedEnd, runBytes, stream, isExpected }: Read, layout: FileLayout): void {
    const { version, size } = this.status;
    if (isExpected || size <= stripeBytes) return;
    const { models, budget } = this.#sources;
    if ((this.#shared.loadAhead?.version ?? -1) < version)
      this.#shared.loadAhead = models?.open(layout) ?? new LoadAhead(this.status, budget);
    const source = (this.#loadSource ??= this.#newLoadSource());
    const [ahead, range] = [this.#loadAhead, { offset, length: wantedEnd - offset }];
    if (ahead instanceof Shard) ahead.onRead(range, stream.table.concurrent.bytes, source);
    else if (size > regionBytes) ahead?.onRead(range, runBytes + range.length, source);
  }

  #newLoadSource(): ShardSource {
    const { inode, version } = this.status;
    return {
      partEnd: (at, maxBytes) =>
        this.#closed || this.status.version !== version
          ? undefined
          : this.layouts.partEnd(at, maxBytes),
      load: (range, requestPages) => this.#load(range, requestPages),
      openNext: async () => {
        // The inode ids of a data set are in the order of its paths.
        const next = isDataSetId(inode) && this.#sources.layouts.fetch((inode + 1) as InodeId, 0);
        const layout = next ? await next.catch(() => undefined) : undefined;
        if (layout === undefined) return undefined;
        const reader = new FileReader(this.#sources, layout.status);
        reader.layouts.set(0, layout);
        return { layout, source: reader.#newLoadSource() };
      },
    };
  }

  get #loadAhead(): SharedReads["loadAhead"] {
    const { loadAhead } = this.#shared;
    return loadAhead?.version === this.status.version ? loadAhead : undefined;
  }

  async #load({ offset: position, length }: ReadRange, requestPages?: number): Promise<boolean> {
    const layout = this.layouts.known(position)!;
    const segment = segmentAt(layout, position);
    if (segment?.block === undefined) return true;
    const piece = pieceAt({ layout, segment, position }, length);
    if (piece.range.ufs === undefined || !piece.range.cache) return false;
    this.#loadAhead?.onFetch({ offset: position, length });
    const range = { ...piece.range, requestPages };
    return await this.#sources.queue.want({ layout, range }, { purpose: "window" });
  }

  /** Fills `target` step by step, so that a huge read retains no more than its read-ahead window. */
  async #readOnce(target: Uint8Array, offset: number): Promise<void> {
    const read = this.#readAhead.begin(offset, target.length);
    for (let done = 0, faults = 0; done < target.length;) {
      const plan = new ReadPlan(this.#sources.executor);
      const rest = { offset: offset + done, length: target.length - done };
      try {
        await this.#extend(plan, read, rest, faults < maxLocalFaults ? "verified" : "avoided");
        if (plan.length === 0) return;
        if (!(await plan.fill(target.subarray(done)))) faults++;
        else [done, faults] = [done + plan.length, 0];
      } finally {
        plan.release();
      }
    }
  }

  /**
   * Adds a start of `range` to the plan. Adds nothing only if the file was replaced by a shorter
   * version meanwhile, and `#retrying` then starts again.
   */
  async #extend(plan: ReadPlan, read: Read, range: ReadRange, local: LocalUse): Promise<void> {
    const { offset: position } = range;
    const layout = this.layouts.known(position) ?? (await this.#locate(position));
    if (position >= layout.status.size) return;
    if (position === read.offset) this.#loadAround(read, layout);
    const segment = segmentAt(layout, position);
    let length = Math.min(range.length, segmentEnd(layout, position) - position);
    if (segment?.block === undefined) {
      plan.addHole(length);
      return;
    }
    const { prefetcher, transfers } = this.#sources;
    const [cursor, before] = [{ layout, segment, position }, plan.length];
    // Parallel reads of a large file must reach the read-ahead in order.
    if (this.#tellPrefetcher(layout) && isSmallSize(layout.status.size))
      await prefetcher?.locateWithSiblings(layout);
    const prefetched = prefetcher?.read(layout, { offset: position, length });
    if (prefetched !== undefined) plan.addReceived(retain(prefetched));
    else if (await this.#addLocal(plan, cursor, length, local))
      this.#readAhead.advance(read, position + plan.length - before);
    else {
      const probed = this.#isScattered(read, cursor, length)
        ? await this.#scattered.read(this.#sources, cursor, length)
        : undefined;
      const take = (chunk: Uint8Array) => plan.addReceived(retain(chunk));
      if (probed !== undefined) take(probed);
      else length = await this.#readAhead.read(read, { offset: position, length }, take);
      // Data that was just located can still be unreadable. The worker then has to serve it.
      if (plan.length === before && !(await this.#addLocal(plan, cursor, length, local)))
        await transfers.addRemote(plan, cursor, length);
    }
    this.#countForMount(read, cursor, plan.length - before);
  }

  /** Adds a start of the range to the plan, if its location on this machine is known. */
  #addLocal(plan: ReadPlan, cursor: Cursor, length: number, use: LocalUse) {
    const wanted = { length, isTrusting: use === "trusted", onStale: this.#onStale };
    return use !== "avoided" && this.#sources.pages.addTo(plan, blockOffsetOf(cursor), wanted);
  }

  /** Returns whether a read is small, and neither continues nor announces others. */
  #isScattered({ stream, wantedEnd }: Read, cursor: Cursor, length: number): boolean {
    const isAlone = stream.bytes === length && wantedEnd === cursor.position + length;
    return isAlone && this.#scattered.mayProbe(cursor, length);
  }

  #fetchPart({ offset, length }: ReadRange, signal: AbortSignal) {
    const layout = this.layouts.known(offset)!;
    const segment = segmentAt(layout, offset);
    if (segment?.block === undefined) return [];
    this.#loadAhead?.onFetch({ offset, length });
    const onStream = () => this.#scattered.streamsDue--;
    const control = { signal, trustsLocations: this.#trustsLocations, onStream };
    return this.#sources.queue.take({ layout, segment, position: offset }, length, control);
  }

  /** Fetches the layout at `position`. Switches to the current version if this one has none. */
  async #locate(position: number): Promise<FileLayout> {
    const layout =
      this.layouts.known(position) ??
      (await this.#sources.layouts.fetch(this.status.inode, position));
    if (layout.status.version !== this.status.version) this.adopt(layout.status);
    this.layouts.set(position, layout);
    return layout;
  }

  /** Refetches the block locations of [offset, end) after no worker could serve the read. */
  async #refetchLayout(offset: number, end: number, failure: unknown): Promise<void> {
    const { layouts, workers } = this.#sources;
    await workers.refresh().catch(() => undefined);
    const before = this.layouts.known(offset);
    const missed = isOfChangedObject(failure) ? before?.ufs : undefined;
    let after = await layouts.fetch(this.status.inode, offset);
    // A file is renamed, and the write-back moves its object, which our layout then misses. The new
    // path is all that we need. A sync would also wait for every queued rename of a directory above it.
    if (missed !== undefined && missed.path === after.ufs?.path)
      after = await layouts.fetch(this.status.inode, offset, { changed: missed.fingerprint });
    const window = Math.floor(offset / layoutWindowBytes);
    if (after.status.version === this.status.version) {
      this.layouts.set(offset, after);
      // The failure may have been in a later window of this read.
      const next = (window + 1) * layoutWindowBytes;
      if (next < end) await this.#refetchLayout(next, end, failure);
      return;
    }
    const { version, inode } = this.status;
    const returned = this.#returned;
    const isAppended = (after.status.appendBase?.version ?? Infinity) <= version;
    const wouldMix =
      returned.ranges.length > 0 &&
      !isAppended &&
      before &&
      !sameLocations(before, after, offset, end);
    if (wouldMix) {
      if (this.#comparison?.version !== after.status.version)
        this.#comparison = {
          version: after.status.version,
          agrees: this.#agreesWith(after.status),
        };
      const agrees = await this.#comparison.agrees;
      if (this.status.version !== version) return;
      if (!agrees) {
        const text = `Cannot read version ${version} of inode ${inode}: it was replaced, and its blocks are gone`;
        throw new WeirError("Stale", text);
      }
    }
    this.adopt(after.status);
    if (wouldMix || isAppended)
      for (const { from, to } of returned.ranges) this.#returned.add(from, to);
    this.layouts.set(offset, after);
  }

  /**
   * Returns whether a version of the same size has all the bytes that were returned of this one, as far
   * as the caches still show them. A chmod or a new hard link of a local file makes such a version,
   * because it cannot be told from a rewrite that has restored the mtime.
   */
  async #agreesWith(next: FileStatus): Promise<boolean> {
    const [status, returned] = [this.status, this.#returned];
    if (next.size !== status.size) return false;
    const readers = [status, next].map((each) => new FileReader(this.#sources, each));
    const [old, now] = readers as [FileReader, FileReader];
    for (const [window, layout] of this.layouts.windows)
      old.layouts.set(window * layoutWindowBytes, layout);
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
