/**
 * Checkpoints job outputs, that is, writes them to the UFS, so that recomputing lost files never
 * takes longer than `master.recoveryTimeMaxMs`. `lineage/graph-algorithms/checkpoint.ts` chooses
 * the outputs. Each leader term has its own instance.
 *
 * Invariants
 * 1. Everything here can be rebuilt from the replicated state. A new leader scans all jobs and then
 *    follows events. A slow, repeating scan detects files persisted or deleted by other means.
 * 2. A checkpoint is optional unless it is needed to meet the recovery time limit or to free cache
 *    space. Optional ones are rate-limited by `master.checkpointBytesPerSecond`. Each mount has its
 *    own short queue, so a slow UFS does not delay the others.
 */
import { sleepOn } from "../../../lib/clock.ts";
import type { InodeId, LineageId, MountId } from "../../../lib/ids.ts";
import {
  type Bound,
  type EdgeChoice,
  EdgeSurvey,
  mayRun,
  nearestPersistable,
} from "../../../lineage/graph-algorithms/checkpoint.ts";
import { recoveryOf, recoveryTimeMs } from "../../../lineage/graph-algorithms/recovery-time.ts";
import type { RecoveryBound } from "../../../rpc/protocol/lineage/jobs.ts";
import type { StateEvent } from "../../state/context/context.ts";
import { lineageOfKey, lineageRange } from "../../state/core/keys.ts";
import type { WritebackOp } from "../../state/core/records/writeback.ts";
import { inodeOf } from "../../state/core/queries.ts";
import { canBeRecomputed, hasFormer, lineageOf } from "../../state/core/lineage-queries.ts";
import { sourceOf } from "../../state/lineage/runs.ts";
import { KnownJobs } from "../known-jobs.ts";
import { repeatWhileLeading, type LeaderContext } from "../../runtime/leader-loop.ts";
import type { LeaderTerm } from "../../runtime/leadership.ts";
import { RateLimiter } from "../../runtime/rate-limit.ts";
import { PersistDelays } from "../../writeback/persist-delays.ts";
import { TimeSlice } from "../../runtime/time-slice.ts";
import { batchesOf } from "../../../lib/collections/batches.ts";
import { formerOf } from "../../state/core/file-states.ts";

const everyMs = 500;
/** Job records read at a time: `firstPage` in a new leader's first scan, `laterPage` afterwards. */
const firstPage = 1000;
const laterPage = 200;
/**
 * The search for outputs to checkpoint visits `visitsPerTurn` jobs per event loop iteration, and
 * pauses after `surveyTurns` iterations.
 */
const visitsPerTurn = 2500;
const surveyTurns = 4;
/**
 * An output whose checkpoint is not urgent must be this old before it is written to the UFS,
 * because new files are often deleted soon.
 */
const settleMs = 30_000;
/** Maximum number of jobs being checkpointed to one mount at a time. */
const maxInTransit = 64;
const filesPerEntry = 64;
/**
 * Work yields to the event loop after `turnMs`. Catching up with changed job records stops after
 * `maxTurns` such time slices.
 */
const turnMs = 5;
const maxTurns = 30;
/** A job waits for its inputs to be persisted for at most this many times `recoveryTimeMaxMs`. */
const maxWaitFactor = 10;

export interface CheckpointsOptions extends Omit<LeaderContext, "leaderTerm"> {
  /**
   * Returns how many jobs the live workers can run at once, or undefined until all have reported.
   */
  readonly slots: () => number | undefined;
  /** Returns whether a worker holds so much dirty data that job outputs may soon not fit. */
  readonly isCrowded: () => boolean;
  /** Returns the number of jobs whose outputs were lost while being persisted to a mount. */
  readonly lostJobs: (mount: MountId) => number;
  readonly clusterTimeMs: () => number;
  readonly leaderTerm: Pick<LeaderTerm, "signal">;
  readonly recoveryTimeMaxMs: number;
  readonly checkpointBytesPerSecond: number;
}

export class Checkpoints {
  readonly #options: CheckpointsOptions;
  readonly #rateLimit: RateLimiter;
  readonly #time: TimeSlice;
  readonly #known: KnownJobs;
  readonly #delays = new PersistDelays();
  /** Scan cursor: the last job visited. */
  #after: LineageId | undefined;
  #isComplete = false;
  /** Number of jobs waiting in `untilMayRun`. */
  #waiting = 0;
  /** Caches the result of `lostJobs` per mount. Cleared on each pass of the checkpoint loop. */
  readonly #lostTo = new Map<MountId, number>();
  #survey: EdgeSurvey | undefined;
  #choice: EdgeChoice = { longest: undefined, beyondBound: 0, next: [], needed: 0 };

  constructor(options: CheckpointsOptions) {
    this.#options = options;
    this.#rateLimit = new RateLimiter(options.clock);
    this.#time = new TimeSlice(options.clock, turnMs);
    this.#known = new KnownJobs(options.reader, this.#time);
    void repeatWhileLeading(options, {
      operation: "Cannot choose checkpoints",
      pauseMs: everyMs,
      step: () => this.#step(),
    });
  }

  /** Handles the events of an applied log entry. */
  applied(events: readonly StateEvent[]): void {
    this.#known.applied(events);
  }

  /**
   * Returns whether to delay a write-back because it would overwrite a file version that is still
   * needed to recompute some job's unpersisted outputs. `PersistDelays` limits how many files wait
   * and for how long. Past those limits, the old version is overwritten anyway.
   */
  replacesJobInput({ action, queuedMs = 0 }: WritebackOp): boolean {
    if (action.kind !== "persist" || !action.primary) return false;
    const { reader, clusterTimeMs } = this.#options;
    const file = inodeOf(reader, action.inode);
    if (file === undefined || formerOf(file) === undefined) return false;
    const isKnown = this.#known.catchUp() && this.#isComplete;
    const isRead = () => {
      for (const { job, version } of this.#known.readersOf(file.id)) {
        if (this.#time.isSpent) return true;
        if (job.mounts.length > 0 && hasFormer(file, { version })) return true;
      }
      return false;
    };
    if (isKnown && !isRead()) return false;
    return this.#delays.delay(file.id, file.persistedVersion, { queuedMs, nowMs: clusterTimeMs() });
  }

  /**
   * Returns whether a file must be retained because unpersisted job outputs were computed from it
   * and it cannot be recomputed itself. May return a false positive until a new leader has scanned
   * all jobs.
   */
  isNeeded(inode: InodeId): boolean {
    const isKnown = this.#known.catchUp() && this.#isComplete;
    // This method runs for every deleted file, so return early if no job reads the file.
    if (isKnown && !this.#known.hasReaders(inode)) return false;
    const { reader } = this.#options;
    const file = inodeOf(reader, inode);
    if (file?.lineage?.readers === undefined) return false;
    // Having a producer job is not enough. If that job's own inputs have changed (`isUrgent`), as
    // is common for an old job version, a rerun cannot reproduce this file.
    const isReproducible =
      canBeRecomputed(reader, file) && !this.#known.isUrgent(file.lineage.producer!);
    if (isKnown && isReproducible) return false;
    return !isKnown || this.#known.isNeeded(inode);
  }

  /** Returns whether persisting job outputs could free cache space. */
  mayFreeSpace(): boolean {
    this.#known.catchUp();
    for (const { bytes, isStorable } of this.#known.all.values()) {
      if (bytes > 0 && isStorable) return true;
    }
    return false;
  }

  /** The latest estimate of the worst-case time to recompute lost outputs, and its limit. */
  get bound(): RecoveryBound {
    const { longest, beyondBound } = this.#choice;
    const { recoveryTimeMaxMs } = this.#options;
    return {
      maxMs: recoveryTimeMaxMs,
      slots: this.#bound.slots,
      isComplete: this.#isComplete,
      longestMs: Math.min(longest?.timeMs ?? 0, Number.MAX_SAFE_INTEGER),
      lineage: longest?.id,
      beyondBound,
      unpersistedJobs: this.#known.all.size,
      inTransit: this.#known.inTransit.size,
    };
  }

  /**
   * Delays a job's first run until its inputs, if lost, could be recomputed within
   * `recoveryTimeMaxMs`. Also returns if there is nothing left to persist, or on a timeout.
   */
  async untilMayRun(id: LineageId): Promise<void> {
    const { logger } = this.#options;
    await this.#catchUp();
    if (mayRun(this.#known.all, id, this.#bound)) return;
    logger.info({ lineage: id }, "a job is waiting for its inputs to be persisted");
    this.#waiting++;
    try {
      if (await this.#isPersistedInTime(id)) return;
    } finally {
      this.#waiting--;
    }
    logger.warn({ lineage: id }, "running a job although its inputs could not be persisted");
  }

  async #isPersistedInTime(id: LineageId): Promise<boolean> {
    const { clock, leaderTerm, recoveryTimeMaxMs } = this.#options;
    const endMs = clock.monotonicMs() + maxWaitFactor * recoveryTimeMaxMs;
    const { all } = this.#known;
    for (;;) {
      const beganMs = clock.monotonicMs();
      if (mayRun(all, id, this.#bound)) return true;
      const [next] = nearestPersistable(all, id);
      if (next === undefined || beganMs >= endMs) return false;
      const tookMs = clock.monotonicMs() - beganMs;
      // Sleep longer when many jobs wait, so that their checks use at most 10 % of the CPU.
      await sleepOn(clock, Math.max(everyMs, 10 * this.#waiting * tookMs), leaderTerm.signal);
      await this.#time.rest(leaderTerm.signal);
    }
  }

  /**
   * Returns how many replicas to write of a job's outputs. A rerun may differ or fail, so only a
   * lazy job gets a single one, and only if recomputing takes at most `recoveryTimeMaxMs`.
   */
  writeReplicasFor(id: LineageId, durationMs: number): number {
    const { reader } = this.#options;
    const record = lineageOf(reader, id);
    if (record?.job.checkpoint !== "lazy") return 2;
    this.#known.catchUp();
    // This event loop iteration's time budget is spent, so skip the estimate and choose the safer
    // replica count.
    if (this.#time.isSpent) return 2;
    const upstreamMs = recoveryTimeMs(recoveryOf(this.#known.all, id), this.#bound.slots);
    // Recovery runs the job even if this attempt has only copied an earlier result.
    const ownMs = sourceOf(reader, record)?.history?.run?.durationMs ?? durationMs;
    return upstreamMs + ownMs > this.#options.recoveryTimeMaxMs ? 2 : 1;
  }

  get #bound(): Bound {
    const { recoveryTimeMaxMs: maxMs, slots } = this.#options;
    return { maxMs, slots: Math.max(1, slots() ?? 1) };
  }

  async #step(): Promise<void> {
    const { reader, leaderTerm } = this.#options;
    this.#known.noteChangedInputs();
    await this.#catchUp();
    this.#delays.forgetStored(reader);
    this.#lostTo.clear();
    for (const id of [...this.#known.inTransit]) {
      await this.#time.rest(leaderTerm.signal);
      this.#known.refresh(id);
    }
    await this.#scanJobs();
    // Wait until every worker has reported how many jobs it can run at once. Without those numbers,
    // the recovery time would be overestimated.
    if (this.#options.slots() === undefined) return;
    for (let turns = 0; turns < surveyTurns; turns++) {
      await this.#time.rest(leaderTerm.signal);
      this.#survey ??= this.#newSurvey();
      const choice = this.#survey.step(visitsPerTurn);
      if (choice === undefined) continue;
      this.#choice = choice;
      this.#survey = undefined;
      break;
    }
    await this.#persistChosen();
  }

  /** Re-reads the job records that have changed, for up to `maxTurns` event loop iterations. */
  async #catchUp(): Promise<void> {
    const { signal } = this.#options.leaderTerm;
    await this.#time.rest(signal);
    for (let turns = 0; turns < maxTurns && !this.#known.catchUp(); turns++) {
      await this.#time.rest(signal);
    }
  }

  #newSurvey(): EdgeSurvey {
    const { all } = this.#known;
    // Skip mounts with a full queue, or jobs for a stalled UFS would crowd out all others.
    const hasFreeSlot = (id: LineageId) => all.get(id)?.mounts.some((each) => this.#hasSpace(each));
    const isCrowded = this.#options.isCrowded();
    return new EdgeSurvey(all, {
      ...this.#bound,
      isInTransit: (id) => all.get(id)?.isInTransit === true,
      isUrgent: (id) => hasFreeSlot(id) === true && this.#known.isUrgent(id),
      blocksEviction: (id) => isCrowded && hasFreeSlot(id) === true,
      isEager: (id) => all.get(id)?.isEager === true,
      isSettled: (id) => {
        const madeAtMs = all.get(id)?.madeAtMs ?? 0;
        return hasFreeSlot(id) === true && madeAtMs + settleMs <= this.#options.clusterTimeMs();
      },
    });
  }

  async #scanJobs(): Promise<void> {
    const { reader, leaderTerm } = this.#options;
    const limit = this.#isComplete ? laterPage : firstPage;
    const rows = await reader.iterate(lineageRange(this.#after), limit);
    await this.#time.rest(leaderTerm.signal);
    for (const [key] of rows) {
      if (this.#time.isSpent) {
        // The time slice is used up. A new leader's first scan is urgent, so it yields and
        // continues. Later scans stop here and resume on the next pass of the checkpoint loop.
        if (this.#isComplete) return;
        await this.#time.rest(leaderTerm.signal);
      }
      this.#after = lineageOfKey(key);
      this.#known.refresh(this.#after);
    }
    if (rows.length === limit) return;
    this.#after = undefined;
    this.#isComplete = true;
  }

  /**
   * Queues the chosen outputs for write-back, in order. The first `needed` jobs are urgent; the
   * others are subject to the rate limit.
   */
  async #persistChosen(): Promise<void> {
    const { propose, leaderTerm, logger, checkpointBytesPerSecond } = this.#options;
    const { next, needed } = this.#choice;
    const hasFreeSlot = (mount: MountId) => this.#hasSpace(mount);
    for (const [rank, id] of next.entries()) {
      // Postpone checkpoints that are not urgent if the rate limit allows no more for now.
      if (rank >= needed && this.#rateLimit.restMs >= everyMs) return;
      const job = this.#known.all.get(id);
      if (job === undefined || job.isInTransit || !job.mounts.some(hasFreeSlot)) continue;
      const batch = await this.#known.batches.next(id, () => this.#time.rest(leaderTerm.signal));
      const files = batch.filter(({ mountId }) => hasFreeSlot(mountId));
      let bytes = 0;
      for (const { size } of files) bytes += size;
      logger.debug({ lineage: id, files: files.length, bytes }, "checkpointing");
      this.#rateLimit.take(bytes, checkpointBytesPerSecond);
      for (const some of batchesOf(files, filesPerEntry)) {
        const commands = some.map(({ id: inode }) => ({ kind: "persist" as const, inode }));
        await propose(commands, leaderTerm.signal);
      }
      this.#known.refresh(id);
    }
  }

  #hasSpace(mount: MountId): boolean {
    const inTransit = this.#known.inTransitTo(mount);
    if (inTransit < maxInTransit) return true;
    // Jobs with lost outputs do not count towards the mount's limit, because they are waiting for
    // recomputation and put no load on the UFS.
    const lost = this.#lostTo.get(mount) ?? this.#options.lostJobs(mount);
    this.#lostTo.set(mount, lost);
    return inTransit - lost < maxInTransit;
  }
}
