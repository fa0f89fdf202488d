/**
 * Removes deleted and replaced data from the cache. The masters do not know who caches it, so the
 * leader announces it to all workers. A worker that may have missed an announcement sweeps its index:
 * it asks any master about each block file. Otherwise it asks only about data that arrives after its
 * announcement, because it was still loading or its reader had an old layout.
 *
 * Invariant: a dirty replica is never removed here. Only the leader may order that.
 */
import { type BlockFileId, blockFileName } from "../../blocks/types.ts";
import { sleep } from "../../lib/clock.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { Logger } from "../../lib/logger.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { HeartbeatReply } from "../../rpc/protocol/worker/heartbeats.ts";
import type { BlockStore } from "../storage/block-store.ts";
import { isDataSetId } from "../../lib/ids.ts";

const pageSize = 500;
/** The masters limit the rate of all sweeps, so a request may have to wait for its turn. */
const deadlineMs = 60_000;
/** Data that arrives even later than this many announcements stays until it is evicted. */
const maxRemembered = 20_000;
const roundPauseMs = 5000;

export interface OrphanedDataOptions {
  readonly masters: Pick<MasterConnection, "call">;
  readonly blockStore: BlockStore;
  readonly logger: Logger;
}

export class OrphanedData {
  /** The log index up to which announcements were received, or are covered by a sweep. */
  obsoleteAfter: number | undefined;
  readonly #options: OrphanedDataOptions;
  /** Aborted to request a sweep. */
  #pause = new AbortController();
  readonly #announced = lru<string, true>(maxRemembered);
  /** Announced objects that were stored afterwards. */
  readonly #late = new Map<string, BlockFileId>();

  constructor(options: OrphanedDataOptions) {
    this.#options = options;
    const { blockStore } = options;
    blockStore.listeners.add((id) => {
      const object = { inode: id.inode, writeId: id.writeId };
      const name = blockFileName(object);
      if (this.#announced.has(name) && blockStore.peek(id)) this.#late.set(name, object);
    });
  }

  /** Handles the leader's announcement. */
  async take({ blockFiles, upTo, hasGap }: NonNullable<HeartbeatReply["obsolete"]>): Promise<void> {
    this.obsoleteAfter = upTo;
    if (hasGap) this.#pause.abort();
    for (const id of blockFiles) this.#announced.set(blockFileName(id), true);
    const dropAll = async () => {
      for (const id of blockFiles) await this.#drop(id);
    };
    // A carry-over may still read from these objects, or add to them. Heartbeats must not wait for it.
    const { pending } = this.#options.blockStore.carryOvers;
    if (pending === undefined) await dropAll();
    else void pending.then(dropAll);
  }

  /** Checks late data and sweeps whenever that is due, until `signal` aborts. Never rejects. */
  async run(signal: AbortSignal): Promise<void> {
    await this.#options.blockStore.scanned;
    signal.addEventListener("abort", () => this.#pause.abort(), { once: true });
    while (!signal.aborted) {
      await sleep(roundPauseMs, this.#pause.signal).catch(() => undefined);
      const late = [...this.#late.values()];
      this.#late.clear();
      if (this.#pause.signal.aborted && !signal.aborted) {
        this.#pause = new AbortController();
        await this.#sweep(signal);
      } else for (const page of batchesOf(late, pageSize)) await this.#check(page, signal);
    }
  }

  async #sweep(signal: AbortSignal): Promise<void> {
    await this.#options.blockStore.carryOvers.pending;
    const page = new Map<string, BlockFileId>();
    for await (const { id } of this.#options.blockStore.index.summaries(signal)) {
      // The masters know no single object of a data set (data-sets/shares.ts).
      if (isDataSetId(id.inode)) continue;
      const object = { inode: id.inode, writeId: id.writeId };
      if (page.set(blockFileName(object), object).size < pageSize) continue;
      await this.#check([...page.values()], signal);
      page.clear();
    }
    if (page.size > 0) await this.#check([...page.values()], signal);
  }

  async #check(blockFiles: readonly BlockFileId[], signal: AbortSignal): Promise<void> {
    const { masters, blockStore } = this.#options;
    const retry = new Retry(policies.restart, { signal });
    const failures = new FailureLog("the check of cached data", this.#options);
    const options = { deadlineMs, idempotent: true, from: "any", signal } as const;
    while (!signal.aborted) {
      try {
        const found = await masters.call(masterApi.checkCached, { blockFiles }, options);
        // After a restore from a backup, cached data may count as unpersisted again.
        for (const id of found.unpersisted) blockStore.tracked.track(id);
        await blockStore.carryOvers.pending;
        for (const id of found.orphaned) await this.#drop(id);
        return;
      } catch (error) {
        failures.failed(error);
        await retry.pause();
      }
    }
  }

  async #drop(id: BlockFileId): Promise<void> {
    const { blockStore } = this.#options;
    const blockFile = blockStore.peek(id);
    if (blockFile?.dirty === false) blockStore.dropClean(blockFile);
    await blockStore.stripes.drop(id);
  }
}
