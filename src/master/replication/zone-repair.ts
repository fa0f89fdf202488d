/**
 * Moves dirty replicas that share a zone to a zone that has none, for example after that zone was
 * down or full when they were written. Runs for one leader term.
 *
 * It finds them by scanning the index of holders. An index of its own would change with every
 * worker's zone.
 *
 * Invariants
 * 1. A replica is released only after its replacement is recorded, and while the other holders
 *    respond and have the whole block file. An interrupted move leaves one replica too many.
 * 2. A replica that may be on disk is released only for one that is known to be on disk.
 */
import pMap from "p-map";
import { sleepOn } from "../../lib/clock.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { type FailureDomains, shareZone, spread } from "../../rpc/failure-domains.ts";
import type { Timestamp } from "../../rpc/protocol/namespace.ts";
import { heldBlockFilesPage } from "../reads/listings.ts";
import { type ChangeCounter, repeatWhileLeading } from "../runtime/leader-loop.ts";
import { type BlockFileName, isInodeUnused } from "../state/extents/block-files.ts";
import { inodeOf, workerOf } from "../state/core/queries.ts";
import { blockFileOf } from "../state/core/block-file-queries.ts";
import type { BlockFileCopier, CopierOptions, CopyTarget } from "./block-file-copier.ts";
import { diskNeed, hasDiskTier } from "./disk-replicas.ts";
import {
  minOf,
  type Part,
  partsOf,
  replicaPolicyOf,
  targetReplicas,
  wholeReplicas,
} from "./target-replicas.ts";
import { pagesUntilShort } from "../../lib/collections/pages.ts";

/** Pause between scans. Data that is written back sooner is not worth moving. */
const restMs = 5000;
/** Throttles scans to 2,000 replicas per second. */
const pageSize = 200;
const pagePauseMs = 100;
const filesAtOnce = 4;
/** A worker has room if this share of its capacity stays free for writers. */
const freeShare = 0.25;
/** How long a worker receives no replicas after a copy to it has failed. */
const failurePauseMs = 30_000;

type Options = CopierOptions &
  ChangeCounter & {
    readonly wallTime: () => Timestamp;
    /** Whether all reachable workers have sent their block reports. */
    readonly isInformed: () => boolean;
    readonly copier: Pick<BlockFileCopier, "addHolderAt" | "isBeingCopied">;
  };

export function runZoneRepair(options: Options): Promise<void> {
  const repair = new ZoneRepair(options);
  return repeatWhileLeading(options, {
    operation: "Cannot spread replicas over zones",
    pauseMs: restMs,
    step: () => repair.scan(),
  });
}

class ZoneRepair {
  readonly #options: Options;
  readonly #failures: FailureLog;
  readonly #pausedUntilMs = new Map<WorkerId, number>();
  /** Describes the cluster at the start of the last scan, if that found nothing to move. */
  #settled: string | undefined;
  #hasFound = false;

  constructor(options: Options) {
    this.#options = options;
    this.#failures = new FailureLog("the move of a replica to another zone", options, {
      hint: "Run weir status to find workers that are down or full",
    });
  }

  async scan(): Promise<void> {
    const workers = this.#options.targets();
    const zones = new Set(workers.flatMap(({ zone }) => zone ?? []));
    if (zones.size < 2 || !this.#options.isInformed()) return;
    const state = `${this.#options.changeCount()} ${workers.map(({ id }) => id).join()}`;
    if (state === this.#settled) return;
    this.#hasFound = false;
    for (const worker of workers) {
      if (workers.some((each) => each !== worker && shareZone(each, worker)))
        await this.#scanWorker(worker, [...zones]);
    }
    this.#settled = this.#hasFound ? undefined : state;
  }

  async #scanWorker(worker: CopyTarget, zones: readonly string[]): Promise<void> {
    const { reader, clock, leaderTerm } = this.#options;
    const isCrowded = ({ inode, writeId }: BlockFileName) => {
      const ids = blockFileOf(reader, inode, writeId)?.holders ?? [];
      const holders = ids.map((id) => workerOf(reader, id)!);
      return (
        holders.some((each) => each.id > worker.id && shareZone(each, worker)) &&
        zones.some((zone) => !holders.some((each) => each.zone === zone))
      );
    };
    if (leaderTerm.signal.aborted) return;
    const fetch = (after?: BlockFileName) =>
      heldBlockFilesPage(reader, worker.id, { after, limit: pageSize });
    for await (const page of pagesUntilShort(pageSize, fetch)) {
      const crowded = page.filter(isCrowded);
      this.#hasFound ||= crowded.length > 0;
      const inodes = new Set(crowded.map(({ inode }) => inode));
      await pMap(inodes, (inode) => this.#repairFile(inode, crowded), { concurrency: filesAtOnce });
      await sleepOn(clock, (pagePauseMs * page.length) / pageSize, leaderTerm.signal);
      if (leaderTerm.signal.aborted) return;
    }
  }

  /** Handles only the block files of one page, because a multipart upload can have thousands. */
  async #repairFile(inode: InodeId, page: readonly BlockFileName[]): Promise<void> {
    const { reader, locations, wallTime } = this.#options;
    const writeIds = new Set(page.flatMap((each) => (each.inode === inode ? each.writeId : [])));
    for (const part of await partsOf(reader, locations, inode)) {
      if (!writeIds.has(part.writeId)) continue;
      const file = inodeOf(reader, inode);
      if (file === undefined || isInodeUnused(file)) return;
      if (part.leaving.length > 0) continue;
      const min = minOf(part, targetReplicas(replicaPolicyOf(reader, inode), file, wallTime()));
      // The replicator spreads the replicas that it adds, so let it finish first.
      if (part.holders.length >= min) await this.#move(inode, part, min);
    }
  }

  /** Moves one replica to a new zone if the block file is in fewer than `min` zones. */
  async #move(inode: InodeId, part: Part, min: number): Promise<void> {
    const { reader, copier, propose, leaderTerm, clock } = this.#options;
    const { writeId } = part;
    const holders = part.holders.map((id) => workerOf(reader, id)!);
    const surplus = holders.filter((one, i) => holders.slice(0, i).some((a) => shareZone(a, one)));
    if (holders.length - surplus.length >= min || !this.#areSound(inode, part, part.holders))
      return;
    const target = this.#targetFor(inode, part, holders);
    if (target === undefined) return;
    const replaces =
      hasDiskTier(reader, target) || diskNeed(reader, inode, [writeId]) !== "required";
    try {
      await copier.addHolderAt(target, inode, part, replaces ? [] : part.holders);
      this.#failures.succeeded(inode);
    } catch (thrown) {
      leaderTerm.signal.throwIfAborted();
      // The worker is not to blame if the data was written back or deleted meanwhile.
      if (!this.#areSound(inode, part, part.holders)) return;
      this.#pausedUntilMs.set(target, clock.monotonicMs() + failurePauseMs);
      this.#failures.failed(thrown, { inode, worker: target }, inode);
      return;
    }
    const { id: worker } = surplus.at(-1)!;
    const others = part.holders.filter((id) => id !== worker);
    const isRecorded = blockFileOf(reader, inode, writeId)?.holders.includes(target) === true;
    if (!replaces || !isRecorded || !this.#areSound(inode, part, others)) return;
    const blockFiles = [{ inode, writeId }];
    await propose([{ kind: "holderGone", worker, blockFiles }], leaderTerm.signal);
  }

  /** Returns a worker that has room, in a zone without a replica. */
  #targetFor(
    inode: InodeId,
    { writeId, size }: Part,
    holders: readonly FailureDomains[],
  ): WorkerId | undefined {
    const { reader, targets, copier, clock } = this.#options;
    const all = targets();
    if (all.some(({ id }) => copier.isBeingCopied(id, inode, writeId))) return undefined;
    const hasRoom = ({ id, freeBytes }: CopyTarget) => {
      const capacity = workerOf(reader, id)!.tiers.reduce((sum, each) => sum + each.quotaBytes, 0);
      return freeBytes - size >= freeShare * capacity;
    };
    const candidates = all
      .filter((each) => each.zone !== undefined && !holders.some((one) => shareZone(one, each)))
      .filter((each) => clock.monotonicMs() >= (this.#pausedUntilMs.get(each.id) ?? -Infinity))
      .filter(hasRoom)
      .sort((a, b) => b.freeBytes - a.freeBytes || a.id - b.id);
    const rank = ({ id }: CopyTarget) => (hasDiskTier(reader, id) ? 0 : 1);
    return spread(candidates, 1, { holders, rank })[0]?.id;
  }

  /** Whether all of `workers` are holders that respond and have a safe, whole replica. */
  #areSound(inode: InodeId, { writeId, size }: Part, workers: readonly WorkerId[]): boolean {
    const { reader, locations, targets } = this.#options;
    const holders = blockFileOf(reader, inode, writeId)?.holders ?? [];
    const whole = wholeReplicas(reader, locations, { inode, writeId, size });
    const responding = new Set(targets().map(({ id }) => id));
    return workers.every(
      (id) =>
        holders.includes(id) &&
        whole.includes(id) &&
        responding.has(id) &&
        !locations.isEndangered(id, { inode, writeId }),
    );
  }
}
