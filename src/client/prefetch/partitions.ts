/**
 * Read-ahead across the partitions of a data set, such as zarr chunks or Parquet files. They are
 * too large for `Prefetcher`, and too small for read-ahead within a file to hide the UFS's latency.
 *
 * Invariants
 * 1. At most one batch of files is loading, and only a read starts the next, so prefetching stops
 *    when the program stops reading.
 * 2. Reads never wait for a batch. If a read's file is already loading, the worker serves the read
 *    from that load.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { Config } from "../../lib/config/config.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { isPartitionSize, partitionSamples } from "../../rpc/protocol/bulk-reads.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileLayout } from "../../rpc/protocol/namespace.ts";
import type { ColocatedWorkers } from "../short-circuit/colocated-workers.ts";
import type { Workers } from "../workers.ts";
import { loadBudgetBytes, UnreadFiles } from "./unread-files.ts";

/**
 * Repeated reads of a file within this time count only once. Its cached layout may still show it as
 * uncached, so each read would otherwise look like a new cache miss.
 */
const rememberMs = 60_000;
const rememberedFiles = 10_000;

interface PartitionPrefetcherOptions {
  readonly masters: MasterConnection;
  readonly workers: Workers;
  readonly sharing: ColocatedWorkers;
  readonly config: Config;
  readonly clock: Clock;
  readonly logger: Logger;
}

export class PartitionPrefetcher {
  /**
   * Bytes of files that were prefetched and then read. The client counts them as cache misses,
   * because to the workers these reads look like hits.
   */
  missBytes = 0;
  isRunning = false;
  readonly #options: PartitionPrefetcherOptions;
  readonly #unread: UnreadFiles<{ readonly size: number }>;
  readonly #readAtMs = lru<InodeId, number>(rememberedFiles);
  /** The latest partitions that were read, oldest first. */
  #samples: InodeId[] = [];
  /** The file after which the next batch starts. Undefined if nothing is left to load. */
  #cursor: InodeId | undefined;
  #isBatchDue = false;

  constructor(options: PartitionPrefetcherOptions) {
    this.#options = options;
    this.#unread = new UnreadFiles(options.clock);
  }

  /** Records that most of a file has been read, which may start prefetching the next files. */
  onRead({ status: { inode, size }, ufs, cache, segments }: FileLayout): void {
    if (!isPartitionSize(size) || ufs === undefined || cache === false) return;
    if (this.#wasRead(inode)) return;
    this.#readAtMs.set(inode, this.#options.clock.monotonicMs());
    if (this.#unread.delete(inode)) this.missBytes += size;
    else if (segments[0]?.locations.length === 0) this.#cursor = inode;
    else return;
    this.#samples = [...this.#samples, inode].slice(-partitionSamples);
    this.#isBatchDue = this.#samples.length === partitionSamples;
    if (!this.isRunning) void this.#run();
  }

  close(): void {
    this.#isBatchDue = false;
  }

  #wasRead(inode: InodeId): boolean {
    const atMs = this.#readAtMs.get(inode) ?? -Infinity;
    return this.#options.clock.monotonicMs() - atMs < rememberMs;
  }

  async #run(): Promise<void> {
    this.isRunning = true;
    try {
      while (this.#isBatchDue && this.#cursor !== undefined) {
        this.#isBatchDue = false;
        await this.#loadBatch(this.#cursor);
      }
    } catch (err) {
      this.#options.logger.debug({ err }, "prefetch failed");
    }
    this.isRunning = false;
  }

  async #loadBatch(after: InodeId): Promise<void> {
    const { masters, workers, sharing, config } = this.#options;
    const live = workers.liveNow();
    const near = live.filter(({ id }) => sharing.isProven(id));
    const targets = near.length > 0 ? near : live;
    const budgetBytes = loadBudgetBytes(config.client.prefetchBytes, targets);
    const maxBytes = budgetBytes - this.#unread.recentBytes();
    if (maxBytes <= 0) return;
    const { loaded } = await masters.call(
      masterApi.prefetchPartitions,
      { samples: this.#samples, after, maxBytes, workers: targets.map(({ id }) => id) },
      { deadlineMs: config.client.operationTimeoutMs, idempotent: true },
    );
    for (const { inode, size } of loaded) {
      if (this.#wasRead(inode)) this.missBytes += size;
      else this.#unread.add(inode, { size }, budgetBytes);
    }
    if (this.#cursor === after) this.#cursor = loaded.at(-1)?.inode;
  }
}
