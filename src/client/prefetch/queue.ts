/**
 * Fetches everything that a client's predictors want. They only choose: ranges (`want`, `take`), or
 * files that the leader resolves and has loaded (`load`). Every range takes the same steps, until one succeeds:
 *
 * 1. Look for it in the caches that its read would ask. A co-located worker returns its location.
 * 2. Get its content from a remote worker, if memory is set aside for it: by its window, or in `unread`.
 * 3. Have the owner load any other range. It waits there, and a co-located owner returns its
 *    location.
 *
 * Invariants
 * 1. Demand goes first. What a read waits for takes no turn here, and workers treat loads as background work.
 * 2. Data is loaded on its owner, so a read that overtakes the prefetch shares its fetch.
 * 3. After the workers have declined a batch of files, the leader is not asked for a while.
 */
import type { Clock } from "../../lib/clock.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import type { Config } from "../../lib/config/config.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { policies, type RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { Slots } from "../../lib/slots.ts";
import type { ActivityCounters } from "../../rpc/activity-counters.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Transfers } from "../read/transfers.ts";
import type { LocatedPages } from "../read/located-pages.ts";
import type { Owners } from "../read/owners.ts";
import type { ReadBudget } from "../read/read-budget.ts";
import type { Workers } from "../workers.ts";
import { UnreadFiles } from "./unread-files.ts";
import { type Cursor, type Piece, pieceAt } from "../read/block-ranges.ts";

/** Twice as many as a worker loads at once, so that its next batch is always waiting. */
const batchesAtOnce = 4;
/** The bytes in flight for each purpose and UFS. A slow UFS thus delays only its own files. */
const laneBytes = {
  /** The parts of an open file that follow its reads. Their number has a limit of its own. */
  window: Number.POSITIVE_INFINITY,
  /** Files that will be opened soon. Their user's reads wait behind them at the workers. */
  list: 192 * 1024 ** 2,
  /** Small files near one that was read. They leave half of the flow-control credit to readers. */
  neighbour: 4 * 1024 ** 2,
};
/** A range counts as at least this share of its lane, which limits their number. */
const minLaneShare = 1 / 1024;
/** Unread files may fill this fraction of the workers' tiers, so they do not evict each other. */
const tierShare = 1 / 4;
/** The leader declines loads while the workers are busy or full, which lasts seconds at least. */
const declined: RetryPolicy = { ...policies.background, firstMs: 5000 };

export interface FetchQueueOptions {
  readonly masters: MasterConnection;
  readonly workers: Workers;
  readonly owners: Owners;
  readonly pages: LocatedPages;
  readonly transfers: Transfers;
  readonly budget: ReadBudget;
  readonly byFile?: ActivityCounters;
  readonly config: Config;
  readonly clock: Clock;
  readonly logger: Logger;
}

export interface Wish {
  readonly purpose: keyof typeof laneBytes;
  /** Is asked when the range's turn has come. False cancels it. */
  readonly isWanted?: () => boolean;
}

type Selection = Pick<Infer<typeof masterApi.prefetch.request>, "files" | "partitions">;

export class FetchQueue {
  /** Bytes that were loaded from the UFS and then read. To a worker, these misses look like hits. */
  missBytes = 0;
  readonly unread: UnreadFiles;
  readonly #options: FetchQueueOptions;
  readonly #lanes = new Map<string, Slots>();
  readonly #batches = new Slots(batchesAtOnce);
  readonly #retry = new Retry(declined);
  #pausedUntilMs = Number.NEGATIVE_INFINITY;
  #cache: { readonly of: object; readonly zone: unknown; readonly bytes: number } | undefined;

  constructor(options: FetchQueueOptions) {
    this.#options = options;
    this.unread = new UnreadFiles(options.clock, options.budget);
  }

  /** Number of batches that are running or queued. */
  get batches(): number {
    return this.#batches.count;
  }

  get mayLoad(): boolean {
    return this.#options.clock.monotonicMs() >= this.#pausedUntilMs;
  }

  /** Limit on the unread bytes in the workers' caches. */
  get cacheBytes(): number {
    const [of, { zone }] = [this.#options.workers.placement, this.#options.owners];
    if (this.#cache?.of === of && this.#cache.zone === zone) return this.#cache.bytes;
    const inZone = this.#inZone();
    const workers = inZone.length > 0 ? inZone : this.#options.workers.liveNow();
    const tiers = workers.flatMap((worker) => worker.tiers);
    const tierBytes = tiers.reduce((sum, { quotaBytes }) => sum + quotaBytes, 0);
    return (this.#cache = { of, zone, bytes: Math.floor(tierShare * tierBytes) }).bytes;
  }

  /** Limit on the total size of `unread`. */
  get budgetBytes(): number {
    return Math.min(this.#options.config.client.prefetchBytes, this.cacheBytes);
  }

  /** Returns whether a read of the piece needs no request. */
  has({ range }: Piece): boolean {
    return this.unread.hasContent(range) || this.#options.pages.has(range, range.length);
  }

  /** Fetches a piece in its turn. Returns whether it is ready, here or on a worker. Never rejects. */
  async want(piece: Piece, wish: Wish): Promise<boolean> {
    try {
      return this.has(piece) || (await this.#fetch(piece, wish));
    } catch (err) {
      this.#options.logger.debug({ err }, "prefetch failed");
      return false;
    }
  }

  /**
   * Yields a part of a window that has memory for it, or nothing if the part can now be read in place.
   * After a stale location, `trustsLocations` is false, and a known location is asked for again.
   */
  async *take(
    cursor: Cursor,
    length: number,
    control: { readonly signal: AbortSignal; readonly trustsLocations: boolean; onStream(): void },
  ): AsyncGenerator<Uint8Array> {
    const { owners, pages, transfers } = this.#options;
    const piece = pieceAt(cursor, length);
    if (control.trustsLocations && pages.has(piece.range, length)) return;
    if ((await transfers.makeLocal(piece)) !== undefined) return;
    control.onStream();
    await owners.ready();
    yield* transfers.stream(cursor, length, control.signal);
  }

  /**
   * Asks a worker for the location of a piece, and moves no data. Returns false unless it is
   * co-located.
   */
  async locate(worker: WorkerId, piece: Piece): Promise<boolean> {
    const { owners, transfers } = this.#options;
    const shared = await owners.shared(worker);
    // The read's own request is what promotes a file.
    if (shared && piece.range.promote !== true) await transfers.locate(shared, piece);
    return shared !== undefined;
  }

  /** Counts the first read of a file, and returns whether it was prefetched. */
  onUsed(inode: InodeId): boolean {
    const file = this.unread.get(inode);
    if (file === undefined) return false;
    if (file.isMiss) this.#countMiss(inode, file.size);
    file.isMiss = false;
    if (file.content?.bytes === undefined) this.unread.delete(inode);
    return true;
  }

  #countMiss(inode: InodeId, bytes: number): void {
    this.missBytes += bytes;
    this.#options.byFile?.add("missBytes", undefined, { inode }, bytes);
  }

  /** Queues a batch, and ignores its failure. */
  enqueue(batch: () => Promise<void>): void {
    this.#batches
      .run(batch)
      .catch((err: unknown) => this.#options.logger.debug({ err }, "prefetch failed"));
  }

  /** Has the leader load files from the UFS (see `masterApi.prefetch`), and tracks them. */
  async load(selection: Selection, wasRead: (inode: InodeId) => boolean) {
    const { masters, config, clock } = this.#options;
    const request = {
      ...selection,
      workers: this.#inZone()
        .slice(0, 1)
        .map(({ id }) => id),
    };
    const limits = { deadlineMs: config.client.operationTimeoutMs, idempotent: true };
    const { budgetBytes } = this;
    const response = await masters.call(masterApi.prefetch, request, limits);
    for (const { inode, size } of response.loaded) {
      const file = wasRead(inode) ? undefined : this.unread.add(inode, size, budgetBytes);
      if (file === undefined) this.#countMiss(inode, size);
      else file.isMiss = true;
    }
    if (response.isDeclined && this.mayLoad) {
      this.#pausedUntilMs = clock.monotonicMs() + this.#retry.nextPauseMs();
    } else if (this.mayLoad && response.loaded.length > 0) this.#retry.reset();
    return response;
  }

  async #fetch(piece: Piece, wish: Wish): Promise<boolean> {
    const { owners, transfers } = this.#options;
    const { purpose } = wish;
    await owners.ready();
    for (const { worker } of transfers.routesOf(piece, "prefetch")) {
      if (!(await this.locate(worker, piece))) {
        if (purpose === "neighbour")
          await this.#inTurn(piece, wish, () => this.#takeSmall(worker, piece));
        // The stream of a near holder's data would bypass the owner's copy.
        else if (
          purpose === "window" &&
          owners.isNear(worker) &&
          piece.range.holders.includes(worker)
        )
          return false;
      }
      if (this.has(piece)) return true;
    }
    if (purpose === "neighbour" || piece.range.ufs === undefined) return false;
    const kept: { owner?: WorkerId | undefined } = {};
    await this.#inTurn(piece, wish, async () => {
      kept.owner = await transfers.keep(piece, { keep: "hint" });
    });
    if (kept.owner !== undefined) await this.locate(kept.owner, piece);
    return kept.owner !== undefined;
  }

  #inTurn({ range }: Piece, { purpose, isWanted }: Wish, work: () => Promise<void>): Promise<void> {
    const bytes = laneBytes[purpose];
    if (bytes === Number.POSITIVE_INFINITY) return work();
    const key = purpose === "neighbour" ? purpose : `${range.ufs?.mountId}`;
    const lane = this.#lanes.getOrInsertComputed(key, () => new Slots(bytes));
    const weight = Math.max(range.length, minLaneShare * bytes);
    return lane.run(async () => (isWanted?.() === false ? undefined : work()), { weight });
  }

  /** Gets a whole small file from a worker's cache, if it fits in the budgets. */
  async #takeSmall(worker: WorkerId, piece: Piece): Promise<void> {
    const content = this.unread.reserve(piece.range, this.budgetBytes);
    if (content === undefined) return;
    await this.#options.transfers.request(worker, piece, { ufs: undefined, cache: false });
    content.bytes = piece.content;
    if (content.bytes === undefined) this.unread.delete(piece.range.blockFile.inode);
  }

  /** Returns the workers of the client's zone, or none if it reads from all. */
  #inZone() {
    const { workers, owners } = this.#options;
    const { zone } = owners;
    return zone === undefined ? [] : workers.liveNow().filter((each) => each.cacheZone === zone);
  }
}
