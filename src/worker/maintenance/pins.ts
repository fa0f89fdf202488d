/**
 * Learns from the masters which of this worker's files are pinned, and moves their replicas to the
 * requested storage medium. A minimum replica count protects a replica as a pin does. The answers
 * are kept only in memory. For data sets, see data-sets/shares.ts.
 *
 * The worker asks about a file only when one of these happens, so an idle worker sends no request:
 * - The leader announces that the file's pin may have changed (master/replication/pin-changes.ts).
 * - A replica of it is created, deleted or becomes clean here. This request goes to the leader,
 *   which then restores missing replicas and drops surplus ones.
 * - The worker may have missed an announcement. It then sweeps: it asks about every file once.
 *
 * The answers also name each file's share of the cache. The worker knows that of the files that it fetches
 * (eviction/share-sources.ts), so in a cluster without pins, only written files cause requests.
 *
 * Invariant: a file stays queued until the masters have answered for it.
 */
import { type BlockFileId, blockFileName } from "../../blocks/types.ts";
import { type Clock, sleep, systemClock } from "../../lib/clock.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import { type InodeId, isDataSetId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { noShare, type ShareId } from "../../rpc/protocol/types/cache-shares.ts";
import type { Medium, MisplacedPins } from "../../rpc/protocol/types/workers.ts";
import type { PinChangeList } from "../../rpc/protocol/worker/heartbeats.ts";
import type { Summary } from "../block-files/block-file-index.ts";
import type { BlockStore } from "../storage/block-store.ts";

const pageSize = 500;
/** The pause between the requests of a sweep. */
const pagePauseMs = 200;
const roundPauseMs = 1000;
/** The pause after a scan of the index, as a multiple of its duration. */
const pausePerScanMs = 10;
const maxScanPauseMs = 5000;

export interface PinAnswer {
  /** The pinned inodes and their media. */
  readonly pins: ReadonlyMap<InodeId, Medium | undefined>;
  /** Absent if the cluster has no shares. */
  readonly shares?: ReadonlyMap<InodeId, ShareId> | undefined;
}

export interface PinsOptions {
  readonly blockStore: BlockStore;
  /** `hasChanged` reports changes of the inodes' replicas. */
  readonly ask: (
    request: { readonly inodes: readonly InodeId[]; readonly hasChanged: boolean },
    signal: AbortSignal,
  ) => Promise<PinAnswer>;
  readonly logger: Logger;
  /** Times the pauses of a sweep. */
  readonly clock?: Clock;
}

export class Pins {
  /** The position up to which announcements were received, or are covered by a sweep. */
  after: PinChangeList["upTo"] | undefined;
  /** Whether the masters have answered for all files that the worker had at its start. */
  areKnown = false;
  readonly #options: PinsOptions;
  readonly #moveFailures: FailureLog;
  /** Whether the cluster has any pin, replication policy or share. */
  #any = false;
  #hasOnlyShares = false;
  /** Data sets may have changed their share. */
  #haveSharesMoved = false;
  #isSweepDue = false;
  #announced = new Set<InodeId>();
  readonly #changed = new Map<string, BlockFileId>();
  /** For each medium, the replicas that could not move there: their total and smallest size. */
  #left = new Map<Medium, { bytes: number; minBytes: number }>();
  #isPlacingDue = false;
  /** When the index may be scanned again. */
  #scanAtMs = 0;

  constructor(options: PinsOptions) {
    this.#options = options;
    this.#moveFailures = new FailureLog("the move of a pinned replica", options, {
      hint: "Check the disks of this worker's tiers",
    });
    options.blockStore.listeners.add((id) => {
      if (this.#any && this.#isWorthAsking(id)) this.#changed.set(blockFileName(id), id);
    });
    const { shares } = options.blockStore.space;
    shares.onMoved = ({ hadNone }) => {
      this.#haveSharesMoved = true;
      this.#isSweepDue ||= hadNone;
      // A share that was renamed a moment ago may have been read under its new name.
      for (const inode of shares.sources.recent) this.#announced.add(inode);
    };
  }

  /** Pinned data that could not be moved to the storage medium that its pin requests. */
  get misplaced(): readonly MisplacedPins[] {
    const { tiers } = this.#options.blockStore;
    return [...this.#left].map(([medium, { bytes }]) => ({
      medium,
      bytes,
      hasTier: tiers.some((tier) => tier.medium === medium),
    }));
  }

  /** Handles the leader's announcement. */
  take({ any, inodes, upTo, hasGap, hasOnlyShares = false }: PinChangeList): void {
    this.#hasOnlyShares = hasOnlyShares;
    this.after = upTo;
    this.#any = any;
    this.#isSweepDue ||= hasGap;
    for (const inode of inodes) this.#announced.add(inode);
  }

  /** Has the next round move pinned replicas to their media. */
  placeSoon(): void {
    this.#isPlacingDue = true;
  }

  /** Runs rounds until `signal` aborts. Never rejects. */
  async watch(signal: AbortSignal): Promise<void> {
    const { blockStore } = this.#options;
    const failures = new FailureLog("the check of pins", this.#options);
    await blockStore.scanned;
    for (let wasScanned = blockStore.isScanned; !signal.aborted;) {
      // A disk that has hung since startup has returned, with files that no sweep has seen.
      this.#isSweepDue ||= blockStore.isScanned !== wasScanned;
      wasScanned = blockStore.isScanned;
      try {
        await this.round(signal);
        failures.succeeded();
      } catch (error) {
        if (signal.aborted) return;
        failures.failed(error);
      }
      await sleep(roundPauseMs, signal).catch(() => undefined);
    }
  }

  /** Handles the changes since the last round. @throws WeirError if the masters do not answer */
  async round(signal: AbortSignal): Promise<void> {
    if (!this.#any) {
      this.areKnown ||= this.after !== undefined;
      await this.#unpinAll(signal);
      return;
    }
    await this.#checkChanged(signal);
    const beganMs = performance.now();
    if (beganMs < this.#scanAtMs) return;
    if (this.#isSweepDue || this.#haveSharesMoved || this.#announced.size > 0)
      await this.#checkAnnounced(signal);
    this.areKnown = true;
    if (this.#isPlacingDue || this.#hasRoomForLeft()) await this.#place(signal);
    const nowMs = performance.now();
    this.#scanAtMs = nowMs + Math.min(maxScanPauseMs, pausePerScanMs * (nowMs - beganMs));
  }

  #isWorthAsking(id: BlockFileId): boolean {
    if (isDataSetId(id.inode)) return false;
    if (!this.#hasOnlyShares) return true;
    const { blockStore } = this.#options;
    const blockFile = blockStore.peek(id);
    if (blockFile === undefined) return false;
    return !blockFile.loaded || !blockStore.space.shares.sources.isCertain(id.inode);
  }

  async #unpinAll(signal: AbortSignal): Promise<void> {
    const { index, space } = this.#options.blockStore;
    for (const each of [space.pinned, this.#announced, this.#changed, this.#left]) each.clear();
    // The first shares may be known a moment before the announcement, and loads wait for their sweep.
    [this.#isSweepDue, this.#isPlacingDue] = [space.shares.isSorting, false];
    if (index.pinnedCount === 0) return;
    for await (const { id } of index.summaries(signal))
      index.setPinned(id, space.pinned.has(id.inode));
  }

  async #checkChanged(signal: AbortSignal): Promise<void> {
    for (const page of batchesOf([...this.#changed], pageSize)) {
      // A change during the request queues its block file again.
      for (const [name] of page) this.#changed.delete(name);
      const ids = page.map(([, id]) => id);
      await this.#check(ids, [], true, signal).catch((error: unknown) => {
        for (const [name, id] of page) this.#changed.set(name, id);
        throw error;
      });
      this.#isPlacingDue ||= this.#left.size > 0;
    }
  }

  /** Finds the block files of the announced inodes, or all, by a scan of the local index. */
  async #checkAnnounced(signal: AbortSignal): Promise<void> {
    const { blockStore, clock = systemClock } = this.#options;
    const { index, space } = blockStore;
    const [isSweep, announced] = [this.#isSweepDue, this.#announced];
    [this.#isSweepDue, this.#announced] = [false, new Set()];
    const areDataSetsDue = (isSweep || this.#haveSharesMoved) && space.shares.any;
    this.#haveSharesMoved = false;
    const isDue = (inode: InodeId) => (isSweep && !isDataSetId(inode)) || announced.has(inode);
    // Pins of files that have no replica here, because it was evicted or is about to be loaded.
    const unseen = new Set(isSweep ? space.pinned.keys() : announced);
    const page: BlockFileId[] = [];
    const inodes = new Set<InodeId>();
    try {
      for await (const { id } of index.summaries(signal)) {
        if (areDataSetsDue && isDataSetId(id.inode)) index.setShare(id, space.shares.of(id.inode));
        if (!isDue(id.inode)) continue;
        unseen.delete(id.inode);
        page.push(id);
        if (inodes.add(id.inode).size < pageSize) continue;
        inodes.clear();
        const askedMs = clock.monotonicMs();
        await this.#check(page.splice(0), [], false, signal);
        // The balancer waits for the first sweep. Without any pause, workers that restart together would
        // flood the masters, so the pause follows their response time.
        const pauseMs = Math.min(
          pagePauseMs,
          this.areKnown ? Infinity : clock.monotonicMs() - askedMs,
        );
        // A sweep can take minutes, and reads cannot displace new files until their share is known.
        if (space.shares.any) await this.#checkChanged(signal);
        if (!space.shares.isSortingAwaited) await sleep(pauseMs, signal, clock);
      }
      await this.#check(page, [], false, signal);
      if (isSweep) space.shares.endSorting();
      const known = [...unseen].filter((inode) => space.pinned.has(inode));
      for (const some of batchesOf(known, pageSize)) await this.#check([], some, false, signal);
      this.#isPlacingDue ||= this.#left.size > 0;
    } catch (error) {
      this.#isSweepDue ||= isSweep;
      this.#haveSharesMoved ||= areDataSetsDue;
      for (const inode of announced) this.#announced.add(inode);
      throw error;
    }
  }

  /** Asks about the files of some block files and about `others`, and records the answer. */
  async #check(
    ids: readonly BlockFileId[],
    others: readonly InodeId[],
    hasChanged: boolean,
    signal: AbortSignal,
  ): Promise<void> {
    const { blockStore, ask } = this.#options;
    const { index, space, placement } = blockStore;
    const inodes = [...new Set([...ids.map(({ inode }) => inode), ...others])];
    if (inodes.length === 0) return;
    const { pins: answer, shares } = await ask({ inodes, hasChanged }, signal);
    const shareOf = (inode: InodeId) => shares?.get(inode) ?? noShare;
    for (const inode of inodes) {
      space.shares.sources.told(inode, shareOf(inode));
      if (answer.has(inode)) space.pinned.set(inode, answer.get(inode));
      else space.pinned.delete(inode);
    }
    for (const id of ids) {
      index.setPinned(id, answer.has(id.inode));
      index.setShare(id, shareOf(id.inode));
      const blockFile = answer.get(id.inode) === undefined ? undefined : blockStore.peek(id);
      this.#isPlacingDue ||=
        blockFile !== undefined && placement.mediumFor(blockFile) !== undefined;
    }
  }

  /** Returns whether a replica that could not move would now fit beside pinned and dirty data. */
  #hasRoomForLeft(): boolean {
    const { tiers, index } = this.#options.blockStore;
    return tiers.some((tier) => {
      const { pinnedBytes, dirtyBytes } = index.heldIn(tier);
      const roomBytes = tier.limitBytes - pinnedBytes - dirtyBytes;
      return tier.isInService && roomBytes >= (this.#left.get(tier.medium)?.minBytes ?? Infinity);
    });
  }

  /** Moves pinned replicas to their medium, one at a time. */
  async #place(signal: AbortSignal): Promise<void> {
    const { index, space, placement } = this.#options.blockStore;
    const left = new Map<Medium, { bytes: number; minBytes: number }>();
    this.#isPlacingDue = false;
    const isElsewhere = ({ id, directory }: Summary) =>
      (space.pinned.get(id.inode) ?? directory.medium) !== directory.medium;
    for await (const blockFile of index.inTurns(isElsewhere, signal)) {
      const { key, bytes, writers } = blockFile;
      const medium = placement.mediumFor(blockFile);
      if (medium === undefined) continue;
      this.#isPlacingDue ||= writers > 0;
      try {
        const isPlaced = await placement.place(blockFile, medium);
        this.#moveFailures.succeeded(key);
        if (isPlaced) continue;
      } catch (error) {
        this.#moveFailures.failed(error, { blockFile: key, medium }, key);
      }
      const known = left.get(medium) ?? { bytes: 0, minBytes: bytes };
      left.set(medium, { bytes: known.bytes + bytes, minBytes: Math.min(known.minBytes, bytes) });
    }
    this.#left = left;
  }
}
