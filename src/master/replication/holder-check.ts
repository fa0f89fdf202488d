/**
 * Detects running workers that have lost dirty replicas that they must retain (as their "holders"),
 * for example through corruption or a reboot that emptied a tmpfs. Compares the metadata with block
 * reports and repairs replicas from other workers. If a repair is impossible, records the loss in
 * the Raft log with `holderGone`. Runs for one leader term.
 *
 * Invariants
 * 1. A missing replica is at first only a suspect. It counts as lost once a complete block report
 *    created later also lacks it. Workers receive data before it is committed, and the worker is
 *    asked for the replica, so the later report would list it if the worker still had it.
 * 2. Only finished writes are checked, because their data is never sent again.
 * 3. A damaged replica is retained unless a reachable holder has a complete one or lineage can
 *    recompute it. Two damaged replicas may together contain all the data.
 * 4. All dirty replicas are scanned periodically in bounded steps, unless nothing has changed or was
 *    suspected since the last scan began. Reported removals are checked immediately.
 */
import type { WorkerId } from "../../lib/ids.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { maxHolderBatch } from "../../rpc/protocol/leader-commands.ts";
import { blockFileKey, holderIndexKey } from "../state/core/keys.ts";
import { clusterOf, inodeOf, workersOf } from "../state/core/queries.ts";
import {
  blockFileOf,
  isHolder,
  liveHoldersOf,
  writerLeaseOf,
} from "../state/core/block-file-queries.ts";
import { canBeRecomputed } from "../state/core/lineage-queries.ts";
import type { SizedBlockFile } from "./copy-tasks.ts";
import { heldBlockFilesPage } from "../reads/listings.ts";
import type { Locations } from "../workers/locations.ts";
import { TimeSlice } from "../runtime/time-slice.ts";
import type { Heartbeat, WorkerRegistry } from "../workers/registry.ts";
import type { BlockFileName } from "../state/extents/block-files.ts";
import type { ChangeCounter, LeaderContext } from "../runtime/leader-loop.ts";
import { silentAfterMs } from "../../rpc/protocol/worker-silence.ts";

/** Each `step` scans up to `pagesPerStep` pages of `pageSize` block files for every worker. */
const pageSize = 1000;
const pagesPerStep = 5;
/**
 * Time budget per event loop iteration for confirming losses. A rebooted worker may be missing so
 * many replicas that checking them all at once would stall the leader.
 */
const decidingMs = 5;
/** A worker's scan pauses while this many of its replicas are suspected to be lost. */
const maxSuspects = 10_000;
/** Delay between scans of a worker's block files. */
const walkEveryMs = 60_000;

/** Scan state for one worker since its last full block report began. */
interface Check {
  readonly generation: number;
  /** Scan cursor. If undefined, a new scan starts at `walkAtMs`. */
  after: BlockFileName | undefined;
  walkAtMs: number;
  /** The change count when the last scan began. Undefined if there has been a suspect since. */
  walkedAt: number | undefined;
  /**
   * Replicas that appear to be missing. Each counts as lost if the worker's block report number
   * `decidedBy` still lacks it.
   */
  readonly suspects: Map<string, BlockFileName & { readonly decidedBy: number }>;
}

export interface HolderCheckOptions extends Omit<LeaderContext, "propose">, ChangeCounter {
  readonly locations: Locations;
  readonly registry: WorkerRegistry;
  readonly propose: (commands: readonly Command[]) => Promise<CommandResult[]>;
  /** Starts a background repair from other replicas. Returns false if that is impossible. */
  readonly repair: (worker: WorkerId, blockFileId: SizedBlockFile) => boolean;
}

export class HolderCheck {
  readonly #options: HolderCheckOptions;
  readonly #checks = new Map<WorkerId, Check>();
  readonly #time: TimeSlice;

  constructor(options: HolderCheckOptions) {
    this.#options = options;
    this.#time = new TimeSlice(options.clock, decidingMs);
    const stopListening = options.registry.onReport((beat) => this.#reported(beat));
    options.leaderTerm.signal.addEventListener("abort", stopListening);
  }

  /** Journals the replica losses confirmed so far, then scans more of each worker's replicas. */
  async step(): Promise<void> {
    const { reader, registry } = this.#options;
    for (const { id: worker, state } of workersOf(reader)) {
      const check = state === "live" ? this.#checkOf(worker) : undefined;
      if (check === undefined) continue;
      await this.#decide(worker, check);
      await this.#walk(worker, check);
      // Answer the worker's pending heartbeat now, so that it sends its next block report sooner.
      // That report is needed to confirm the suspected losses.
      if (check.suspects.size > 0) registry.pollOf(worker)?.answer([]);
    }
  }

  /** Returns a worker's scan state, or undefined while it is sending a full block report. */
  #checkOf(worker: WorkerId): Check | undefined {
    const progress = this.#options.registry.reportProgressOf(worker);
    if (progress === undefined) return undefined;
    const known = this.#checks.get(worker);
    if (known?.generation === progress.generation) return known;
    const check: Check = {
      generation: progress.generation,
      after: undefined,
      walkAtMs: 0,
      walkedAt: undefined,
      suspects: new Map(),
    };
    this.#checks.set(worker, check);
    return check;
  }

  /**
   * Rechecks the replicas suspected to be lost once a newer block report has arrived, and journals
   * the loss of those that are still missing.
   */
  async #decide(worker: WorkerId, check: Check): Promise<void> {
    const { registry, leaderTerm } = this.#options;
    const gone: BlockFileName[] = [];
    for (const [name, { inode, writeId, decidedBy }] of check.suspects) {
      if (gone.length === maxHolderBatch || this.#time.isSpent) {
        // Propose the losses found so far before sleeping, because the findings may be outdated
        // after the sleep.
        await this.#proposeGone(worker, gone.splice(0));
        await this.#time.rest(leaderTerm.signal);
      }
      const progress = registry.reportProgressOf(worker);
      if (progress?.generation !== check.generation) return;
      if (progress.completeSequence < decidedBy) continue;
      check.suspects.delete(name);
      if (this.#isGone(worker, { inode, writeId })) gone.push({ inode, writeId });
    }
    await this.#proposeGone(worker, gone);
  }

  async #proposeGone(worker: WorkerId, blockFiles: readonly BlockFileName[]): Promise<void> {
    if (blockFiles.length === 0) return;
    const { propose, logger } = this.#options;
    const some = blockFiles.slice(0, 10);
    logger.error({ worker, count: blockFiles.length, some }, "a holder has lost dirty replicas");
    await propose([{ kind: "holderGone", worker, blockFiles }]);
  }

  /** Returns true if a replica is still incomplete, cannot be repaired and holds no unique data. */
  #isGone(worker: WorkerId, blockFile: BlockFileName): boolean {
    if (!this.#isMissing(worker, blockFile)) return false;
    const { size } = blockFileOf(this.#options.reader, blockFile.inode, blockFile.writeId)!;
    // If the repair fails, the worker's next report of this replica triggers another check.
    if (this.#options.repair(worker, { ...blockFile, size })) return false;
    return !this.#mayBeLastReplica(worker, blockFile);
  }

  /** Returns true if this damaged replica may hold the last copy of some data. */
  #mayBeLastReplica(worker: WorkerId, { inode, writeId }: BlockFileName): boolean {
    const { reader, locations, registry } = this.#options;
    const usage = blockFileOf(reader, inode, writeId)!;
    const { blockSizeBytes } = clusterOf(reader)!;
    // Rely on another worker's replica only if that worker has sent a heartbeat recently. A silent
    // worker's replica may have been damaged too without the leader knowing.
    const isWholeAt = (holder: WorkerId) =>
      registry.silentMs(holder) <= silentAfterMs &&
      locations.hasWhole(holder, { inode, writeId }, usage.size, blockSizeBytes);
    if (liveHoldersOf(reader, usage).some((holder) => holder !== worker && isWholeAt(holder))) {
      return false;
    }
    const file = inodeOf(reader, inode);
    if (file !== undefined && canBeRecomputed(reader, file)) return false;
    const blockCount = Math.ceil(usage.size / blockSizeBytes);
    for (let block = 0; block < blockCount; block++) {
      if (locations.workersWith(inode, writeId, block).includes(worker)) return true;
    }
    return false;
  }

  async #walk(worker: WorkerId, check: Check): Promise<void> {
    const { reader, registry, clock } = this.#options;
    if (clock.monotonicMs() < check.walkAtMs) return;
    if (check.after === undefined) {
      const changeCount = this.#options.changeCount();
      if (changeCount === check.walkedAt) return;
      check.walkedAt = changeCount;
    }
    for (let pages = 0; pages < pagesPerStep && check.suspects.size < maxSuspects; pages++) {
      const page = await heldBlockFilesPage(reader, worker, {
        after: check.after,
        limit: pageSize,
      });
      await reader.readAhead(
        page.flatMap(({ inode, writeId }) => [
          holderIndexKey(worker, inode, writeId),
          blockFileKey(inode, writeId),
        ]),
      );
      const progress = registry.reportProgressOf(worker);
      if (progress?.generation !== check.generation) return;
      for (const blockFile of page) this.#suspect(worker, blockFile, check);
      if (page.length < pageSize) {
        check.after = undefined;
        check.walkAtMs = clock.monotonicMs() + walkEveryMs;
        return;
      }
      check.after = page[page.length - 1];
    }
  }

  /**
   * Checks the replicas that an incremental block report lists as changed or removed. Full reports
   * are left to the periodic scan.
   */
  #reported(beat: Heartbeat): void {
    const check = this.#checks.get(beat.worker);
    const progress = this.#options.registry.reportProgressOf(beat.worker);
    if (beat.full || check === undefined || progress?.generation !== check.generation) return;
    for (const blockFile of [...beat.removed, ...beat.changed]) {
      if (check.suspects.size < maxSuspects) this.#suspect(beat.worker, blockFile, check);
      else check.walkedAt = undefined;
    }
  }

  #suspect(worker: WorkerId, blockFile: BlockFileName, check: Check): void {
    const { inode, writeId } = blockFile;
    const name = `${inode}.${writeId}`;
    if (!this.#isMissing(worker, blockFile)) return;
    check.walkedAt = undefined;
    if (check.suspects.has(name)) return;
    const decidedBy = this.#options.registry.askFor(worker, blockFile);
    check.suspects.set(name, { inode, writeId, decidedBy });
  }

  /**
   * Returns true if the worker must retain this block file and writing has finished, but the worker
   * has not reported all of its blocks.
   */
  #isMissing(worker: WorkerId, { inode, writeId }: BlockFileName): boolean {
    const { reader, locations } = this.#options;
    if (!isHolder(reader, { worker, inode, writeId })) return false;
    const { size } = blockFileOf(reader, inode, writeId)!;
    if (locations.hasWhole(worker, { inode, writeId }, size, clusterOf(reader)!.blockSizeBytes)) {
      return false;
    }
    return writerLeaseOf(reader, { inode, writeId }) === undefined;
  }
}
