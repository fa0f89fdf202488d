/**
 * Periodically asks the masters which of this worker's files are pinned, and moves their replicas
 * to the requested storage medium (MEM, SSD or HDD). The answers are kept only in memory. If
 * nothing in the cluster is pinned, each poll costs a single request.
 */
import type { BlockFileId } from "../../blocks/types.ts";
import { sleep } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import type { Medium, MisplacedPins } from "../../rpc/protocol/namespace.ts";
import type { Summary } from "../storage/block-file-index.ts";
import type { BlockStore } from "../storage/block-store.ts";

/** Inodes per request, and the pauses between requests and between rounds. */
const pageSize = 500;
const pagePauseMs = 200;
const roundPauseMs = 5000;

export interface PinsOptions {
  readonly blockStore: BlockStore;
  /** Returns the pinned inodes and their media, or undefined if the cluster has no pins. */
  readonly ask: (
    inodes: readonly InodeId[],
    signal: AbortSignal,
  ) => Promise<ReadonlyMap<InodeId, Medium | undefined> | undefined>;
  readonly logger: Logger;
}

export class Pins {
  readonly #options: PinsOptions;
  #misplaced: readonly MisplacedPins[] = [];

  constructor(options: PinsOptions) {
    this.#options = options;
  }

  /** Pinned data that could not be moved to the storage medium that its pin requests. */
  get misplaced(): readonly MisplacedPins[] {
    return this.#misplaced;
  }

  /** Periodically fetches pins and moves pinned replicas to their medium, until `signal` aborts. */
  async watch(signal: AbortSignal): Promise<void> {
    const failures = new FailureLog("the check of pins", this.#options);
    while (!signal.aborted) {
      try {
        await this.#askRound(signal);
        await this.#place(signal);
        failures.succeeded();
      } catch (error) {
        if (signal.aborted) return;
        failures.failed(error);
      }
      await sleep(roundPauseMs, signal).catch(() => undefined);
    }
  }

  async #askRound(signal: AbortSignal): Promise<void> {
    const { blockStore, ask } = this.#options;
    const { index } = blockStore;
    const { pinned } = blockStore.space;
    if ((await ask([], signal)) === undefined) {
      pinned.clear();
      if (index.pinnedCount === 0) return;
      for await (const { id } of index.summaries(signal)) index.setPinned(id, false);
      return;
    }
    const confirmed = new Set<InodeId>();
    const page = new Set<InodeId>();
    const waiting: BlockFileId[] = [];
    const askPage = async (): Promise<void> => {
      const answer = await ask([...page], signal);
      for (const inode of page) {
        if (answer?.has(inode) === true) pinned.set(inode, answer.get(inode));
        else pinned.delete(inode);
      }
      for (const inode of page) if (pinned.has(inode)) confirmed.add(inode);
      for (const id of waiting.splice(0)) index.setPinned(id, pinned.has(id.inode));
      page.clear();
      await sleep(pagePauseMs, signal);
    };
    for await (const { id } of index.summaries(signal)) {
      if (confirmed.has(id.inode)) index.setPinned(id, true);
      else {
        page.add(id.inode);
        waiting.push(id);
      }
      if (page.size === pageSize) await askPage();
    }
    if (page.size > 0) await askPage();
    for (const inode of pinned.keys()) if (!confirmed.has(inode)) pinned.delete(inode);
  }

  /** Moves pinned replicas to their medium, one at a time. */
  async #place(signal: AbortSignal): Promise<void> {
    const { blockStore, logger } = this.#options;
    const left = new Map<Medium, number>();
    if (blockStore.space.pinned.size === 0) {
      this.#misplaced = [];
      return;
    }
    const isElsewhere = ({ id, directory }: Summary) =>
      (blockStore.space.pinned.get(id.inode) ?? directory.medium) !== directory.medium;
    for await (const blockFile of blockStore.index.inTurns(isElsewhere, signal)) {
      const medium = blockStore.placement.mediumFor(blockFile);
      if (medium === undefined) continue;
      const isPlaced = await blockStore.placement.place(blockFile, medium).catch((err: unknown) => {
        logger.warn({ err, blockFile: blockFile.key, medium }, "failed to move a pinned replica");
        return false;
      });
      if (!isPlaced) left.set(medium, (left.get(medium) ?? 0) + blockFile.bytes);
    }
    this.#misplaced = [...left].map(([medium, bytes]) => ({
      medium,
      bytes,
      hasTier: blockStore.tiers.some((tier) => tier.medium === medium),
    }));
  }
}
