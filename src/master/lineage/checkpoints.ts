/**
 * Has outputs of recorded jobs go to their stores, as `lineage/checkpoint.ts` chooses them, so that making lost ones again never
 * takes longer than `master.recoveryTimeMaxMs`. Lives as long as one leader term.
 *
 * Invariants
 * 1. What it knows is read from the state: a new leader goes through all recorded jobs once, and then follows what changes. Files
 *    that were stored or deleted by others are noticed by going through all jobs again and again, slowly.
 * 2. What is not needed for that, or for room, takes no more bytes than `master.checkpointBytesPerSecond` allows. A store that is slower is
 *    asked for little ahead, and holds up no other one.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import type { InodeId, LineageId, MountId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import {
  type Bound,
  type EdgeChoice,
  EdgeSurvey,
  mayRun,
  nearestToUfs,
} from "../../lineage/checkpoint.ts";
import { recoveryOf, recoveryTimeMs } from "../../lineage/recovery-time.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { RecoveryBound } from "../../rpc/protocol/recovery-bound.ts";
import type { StateEvent } from "../state/core/context.ts";
import { lineageOfKey, lineageRange } from "../state/core/keys.ts";
import type { WritebackOp } from "../state/core/model.ts";
import { canBeMadeAgain, hasFormer, inodeOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { KnownJobs } from "./known-jobs.ts";
import { repeatWhileLeading } from "../runtime/leader-loop.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { RateLimiter } from "../runtime/rate-limit.ts";
import { PersistHolds } from "../writeback/persist-holds.ts";
import { TurnTime } from "../runtime/time-slice.ts";
import { outputsToStore } from "./unpersisted-jobs.ts";

const everyMs = 500;
/** Recorded jobs that are looked at in one step: of a new leader, and later when it goes through all again. */
const firstPage = 1000;
const laterPage = 200;
/** Jobs that a survey goes through in one turn, some milliseconds, and such turns of a step. */
const visitsPerTurn = 2500;
const surveyTurns = 4;
/** What is younger is not stored for being a leaf, or read by many: it may soon be deleted, or have readers. */
const settleMs = 30_000;
/** Jobs whose outputs are on their way to one mount, beyond which no more are asked for: others do not wait for its store. */
const maxInTransit = 64;
const filesPerEntry = 64;
/** What one turn of the event loop spends on looking at jobs, and how many such turns it takes at most to look at what has changed. */
const turnMs = 5;
const maxTurns = 30;
/** How many times the bound a job waits at most until what is behind it is stored. */
const attemptTimeout = 10;

export interface CheckpointsOptions {
  readonly reader: StateReader;
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  /** Jobs that the live workers run at once; undefined as long as this leader has not heard of all of them. */
  readonly slots: () => number | undefined;
  /** Whether a worker keeps so much that it may soon have no room for what jobs make. */
  readonly isCrowded: () => boolean;
  /** Jobs whose outputs were lost on their way to a mount. */
  readonly lostJobs: (mount: MountId) => number;
  readonly clusterTimeMs: () => number;
  readonly leaderTerm: Pick<LeaderTerm, "signal">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly recoveryTimeMaxMs: number;
  readonly checkpointBytesPerSecond: number;
}

export class Checkpoints {
  readonly #options: CheckpointsOptions;
  readonly #rateLimit: RateLimiter;
  readonly #time: TurnTime;
  readonly #known: KnownJobs;
  readonly #holds = new PersistHolds();
  /** The last one that was looked at, of those that are gone through. */
  #after: LineageId | undefined;
  #isComplete = false;
  /** Jobs that may not run yet. */
  #waiting = 0;
  /** As `lostJobs` told since this step began. */
  readonly #lostTo = new Map<MountId, number>();
  #survey: EdgeSurvey | undefined;
  #choice: EdgeChoice = { longest: undefined, beyondBound: 0, next: [], needed: 0 };

  constructor(options: CheckpointsOptions) {
    this.#options = options;
    this.#rateLimit = new RateLimiter(options.clock);
    this.#time = new TurnTime(options.clock, turnMs);
    this.#known = new KnownJobs(options.reader, this.#time);
    void repeatWhileLeading(options, {
      operation: "Cannot choose checkpoints",
      pauseMs: everyMs,
      step: () => this.#step(),
    });
  }

  /** Takes what an entry did. */
  applied(events: readonly StateEvent[]): void {
    this.#known.applied(events);
  }

  /**
   * Whether the operation would replace what jobs read whose outputs are in no store, and can go there: these go first. Not for
   * ever, nor for many files at once: then the former content is given up.
   */
  isAwaited({ action, queuedMs = 0 }: WritebackOp): boolean {
    if (action.kind !== "persist" || !action.primary) return false;
    const { reader, clusterTimeMs } = this.#options;
    const file = inodeOf(reader, action.inode);
    if (file?.former === undefined) return false;
    const isKnown = this.#known.catchUp() && this.#isComplete;
    const isRead = () => {
      for (const { inputs, mounts } of this.#known.readersOf(file.id)) {
        if (this.#time.isSpent) return true;
        const isFormer = (input: (typeof inputs)[number]) =>
          input.inode === file.id && hasFormer(file, input);
        if (mounts.length > 0 && inputs.some(isFormer)) return true;
      }
      return false;
    };
    if (isKnown && !isRead()) return false;
    return this.#holds.hold(file.id, file.persistedVersion, { queuedMs, nowMs: clusterTimeMs() });
  }

  /** Whether outputs that are in no store were made of a file that no job makes again. Of a new leader: whether that may be. */
  isNeeded(inode: InodeId): boolean {
    const isKnown = this.#known.catchUp() && this.#isComplete;
    // Asked of all that is deleted, by whomever: what no job reads is not looked up.
    if (isKnown && !this.#known.hasReaders(inode)) return false;
    const { reader } = this.#options;
    const file = inodeOf(reader, inode);
    if (file?.readers === undefined || canBeMadeAgain(reader, file)) return false;
    return !isKnown || this.#known.isNeeded(inode);
  }

  /** Whether outputs take room in the tiers that will be free once they are stored. */
  mayMakeSpace(): boolean {
    this.#known.catchUp();
    for (const { bytes, isStorable } of this.#known.all.values()) {
      if (bytes > 0 && isStorable) return true;
    }
    return false;
  }

  /** As of the last survey. */
  get bound(): RecoveryBound {
    const { longest, beyondBound } = this.#choice;
    const { recoveryTimeMaxMs } = this.#options;
    return {
      ...{ maxMs: recoveryTimeMaxMs, slots: this.#bound.slots, isComplete: this.#isComplete },
      ...{
        longestMs: Math.min(longest?.timeMs ?? 0, Number.MAX_SAFE_INTEGER),
        lineage: longest?.id,
        beyondBound,
      },
      ...{ unstoredJobs: this.#known.all.size, inTransit: this.#known.inTransit.size },
    };
  }

  /**
   * Resolves when a job may run for the first time: when what is behind it can be made again soon enough, or cannot be stored, or has
   * not been for so long that nobody should wait any more.
   */
  async untilMayRun(id: LineageId): Promise<void> {
    const { logger } = this.#options;
    await this.#catchUp();
    if (mayRun(this.#known.all, id, this.#bound)) return;
    logger.info({ lineage: id }, "a job waits until what it reads is stored");
    this.#waiting++;
    try {
      if (await this.#isStoredInTime(id)) return;
    } finally {
      this.#waiting--;
    }
    logger.warn({ lineage: id }, "a job runs though what it reads could not be stored");
  }

  async #isStoredInTime(id: LineageId): Promise<boolean> {
    const { clock, leaderTerm, recoveryTimeMaxMs } = this.#options;
    const endMs = clock.monotonicMs() + attemptTimeout * recoveryTimeMaxMs;
    const { all } = this.#known;
    for (;;) {
      const beganMs = clock.monotonicMs();
      if (mayRun(all, id, this.#bound)) return true;
      const [next] = nearestToUfs(all, id);
      if (next === undefined || beganMs >= endMs) return false;
      const tookMs = clock.monotonicMs() - beganMs;
      // All that wait together look for a tenth of the time at most.
      await sleepOn(clock, Math.max(everyMs, 10 * this.#waiting * tookMs), leaderTerm.signal);
      await this.#time.rest(leaderTerm.signal);
    }
  }

  /** How many workers are to keep what a job of such a duration made: two, where making it again would take too long, or may. */
  writeReplicasFor(id: LineageId, durationMs: number): number {
    this.#known.catchUp();
    // Where many end at once, a second holder costs less than to look behind all of them.
    if (this.#time.isSpent) return 2;
    const behindMs = recoveryTimeMs(recoveryOf(this.#known.all, id), this.#bound.slots);
    return behindMs + durationMs > this.#options.recoveryTimeMaxMs ? 2 : 1;
  }

  get #bound(): Bound {
    const { recoveryTimeMaxMs: maxMs, slots } = this.#options;
    return { maxMs, slots: Math.max(1, slots() ?? 1) };
  }

  async #step(): Promise<void> {
    const { reader, leaderTerm } = this.#options;
    this.#known.noteChangedInputs();
    await this.#catchUp();
    this.#holds.forgetStored(reader);
    this.#lostTo.clear();
    for (const id of [...this.#known.inTransit]) {
      await this.#time.rest(leaderTerm.signal);
      this.#known.refresh(id);
    }
    await this.#goThrough();
    // With fewer slots all would seem to take longer, and go to its store for nothing.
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
    await this.#store();
  }

  /** Looks at what has changed in as many turns as that takes, though not for ever while more and more changes. */
  async #catchUp(): Promise<void> {
    const { signal } = this.#options.leaderTerm;
    await this.#time.rest(signal);
    for (let turns = 0; turns < maxTurns && !this.#known.catchUp(); turns++) {
      await this.#time.rest(signal);
    }
  }

  #newSurvey(): EdgeSurvey {
    const { all } = this.#known;
    // Else those of a store that takes nothing would be all that is chosen.
    const hasSpace = (id: LineageId) => all.get(id)?.mounts.some((each) => this.#hasSpace(each));
    const isCrowded = this.#options.isCrowded();
    return new EdgeSurvey(all, {
      ...this.#bound,
      isInTransit: (id) => all.get(id)?.isInTransit === true,
      isUrgent: (id) => hasSpace(id) === true && this.#known.isUrgent(id),
      isInTheWay: (id) => isCrowded && hasSpace(id) === true,
      isSettled: (id) => {
        const madeAtMs = all.get(id)?.madeAtMs ?? 0;
        return hasSpace(id) === true && madeAtMs + settleMs <= this.#options.clusterTimeMs();
      },
    });
  }

  async #goThrough(): Promise<void> {
    const { reader, leaderTerm } = this.#options;
    const limit = this.#isComplete ? laterPage : firstPage;
    const rows = await reader.iterate(lineageRange(this.#after), limit);
    await this.#time.rest(leaderTerm.signal);
    for (const [key] of rows) {
      if (this.#time.isSpent) {
        // There is no haste later: the next step goes on from there.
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

  /** What was chosen, in its order; what is not needed for the bound only as far as there is time for its bytes. */
  async #store(): Promise<void> {
    const { reader, propose, leaderTerm, logger, checkpointBytesPerSecond } = this.#options;
    const { next, needed } = this.#choice;
    const hasSpace = (mount: MountId) => this.#hasSpace(mount);
    for (const [place, id] of next.entries()) {
      // Until the next step there is time for that much.
      if (place >= needed && this.#rateLimit.restMs >= everyMs) return;
      const job = this.#known.all.get(id);
      if (job === undefined || job.isInTransit || !job.mounts.some(hasSpace)) continue;
      await this.#time.rest(leaderTerm.signal);
      const files = outputsToStore(reader, id).filter(({ mountId }) => hasSpace(mountId));
      if (files.length === 0) continue;
      let bytes = 0;
      for (const { size } of files) bytes += size;
      logger.debug({ lineage: id, files: files.length, bytes }, "checkpointing");
      this.#rateLimit.take(bytes, checkpointBytesPerSecond);
      for (let from = 0; from < files.length; from += filesPerEntry) {
        const some = files.slice(from, from + filesPerEntry);
        const commands = some.map(({ id: inode }) => ({ kind: "persist" as const, inode }));
        await propose(commands, leaderTerm.signal);
      }
      this.#known.refresh(id);
    }
  }

  #hasSpace(mount: MountId): boolean {
    const inTransit = this.#known.inTransitTo(mount);
    if (inTransit < maxInTransit) return true;
    // These wait for their jobs, if any can make them again, and not for the store.
    const lost = this.#lostTo.get(mount) ?? this.#options.lostJobs(mount);
    this.#lostTo.set(mount, lost);
    return inTransit - lost < maxInTransit;
  }
}
