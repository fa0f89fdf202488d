/**
 * Runs all of a client's prefetching across files, with one queue and one budget.
 *
 * Invariants
 * 1. Each file is loaded on its owner, so a read that overtakes the prefetch shares its fetch.
 * 2. After the workers have declined a batch, nothing is loaded for a while.
 */
import type { Clock } from "../../lib/clock.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import type { Config } from "../../lib/config/config.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { policies, type RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { Slots } from "../../lib/slots.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Owners } from "../read/owners.ts";
import { readMemoryBytes } from "../read/read-budget.ts";
import type { Workers } from "../workers.ts";
import { UnreadFiles } from "./unread-files.ts";

/** Twice as many as a worker loads at once, so that its next batch is always waiting. */
const batchesAtOnce = 4;
/** Concurrent requests for content. They leave half of the flow-control credit to readers. */
const transfersAtOnce = 4;
/** Unread files may fill this fraction of the workers' tiers, so they do not evict each other. */
const tierShare = 1 / 4;
/** The leader declines loads while the workers are busy or full, which lasts seconds at least. */
const declined: RetryPolicy = { ...policies.background, firstMs: 5000 };

export interface SchedulerOptions {
  readonly masters: MasterConnection;
  readonly workers: Workers;
  readonly owners: Owners;
  readonly config: Config;
  readonly clock: Clock;
  readonly logger: Logger;
}

type Selection = Pick<Infer<typeof masterApi.prefetch.request>, "files" | "partitions">;

export class Scheduler {
  /** Bytes that were loaded from the UFS and then read. To a worker, these misses look like hits. */
  missBytes = 0;
  readonly unread: UnreadFiles;
  readonly transfers = new Slots(transfersAtOnce);
  readonly #options: SchedulerOptions;
  readonly #batches = new Slots(batchesAtOnce);
  readonly #retry = new Retry(declined);
  #pausedUntilMs = Number.NEGATIVE_INFINITY;

  constructor(options: SchedulerOptions) {
    this.#options = options;
    this.unread = new UnreadFiles(options.clock, readMemoryBytes(options.config));
  }

  /** Number of batches that are running or queued. */
  get batches(): number {
    return this.#batches.count;
  }

  get mayLoad(): boolean {
    return this.#options.clock.monotonicMs() >= this.#pausedUntilMs;
  }

  /** Limit on the total size of `unread`. */
  get budgetBytes(): number {
    const inZone = this.#inZone();
    const workers = inZone.length > 0 ? inZone : this.#options.workers.liveNow();
    const tiers = workers.flatMap((worker) => worker.tiers);
    const tierBytes = tiers.reduce((sum, { quotaBytes }) => sum + quotaBytes, 0);
    return Math.min(this.#options.config.client.prefetchBytes, Math.floor(tierShare * tierBytes));
  }

  /** Counts the first read of a file, and returns whether it was prefetched. */
  onUsed(inode: InodeId): boolean {
    const file = this.unread.get(inode);
    if (file === undefined) return false;
    if (file.isMiss) this.missBytes += file.size;
    file.isMiss = false;
    if (file.content?.bytes === undefined) this.unread.delete(inode);
    return true;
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
      if (file === undefined) this.missBytes += size;
      else file.isMiss = true;
    }
    if (response.isDeclined && this.mayLoad) {
      this.#pausedUntilMs = clock.monotonicMs() + this.#retry.nextPauseMs();
    } else if (this.mayLoad && response.loaded.length > 0) this.#retry.reset();
    return response;
  }

  /** Returns the workers of the client's zone, or none if it reads from all. */
  #inZone() {
    const { workers, owners } = this.#options;
    const { zone } = owners;
    return zone === undefined ? [] : workers.liveNow().filter((each) => each.cacheZone === zone);
  }
}
