/**
 * Has block files copied to further workers, a few at once: from workers that have them, else from their store. Lives as long
 * as one leader term.
 *
 * Invariants
 * 1. A worker becomes a holder only when its copy is there for good, and until that is decided nobody tells it that it need
 *    not keep it (`isBeingCopied`).
 * 2. A block file that could not be copied is tried again, later each time.
 * 3. No copy is waited for without an end: a worker whose disk hangs while it goes on answering holds up others for a while only.
 */
import type { Clock } from "../../lib/clock.ts";
import { knownCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { type CommandResult, unwrap } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { Medium, UfsObject } from "../../rpc/protocol/namespace.ts";
import type { BlockSpan, TaskResult } from "../../rpc/protocol/tasks.ts";
import { clusterOf, blockFileOf, workerOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import type { Locations } from "../workers/locations.ts";
import { type BlockRange, blocksInRange } from "./under-replicated-ranges.ts";
import type { NewTask, Placement } from "../workers/task-dispatcher.ts";
import { type Part, wholeReplicas } from "./target-replicas.ts";
import { diskNeed } from "./disk-replicas.ts";

const maxAtOnce = 8;
const firstPauseMs = 1000;
const longestPauseMs = 60_000;
/** A repair that failed so often that it would wait for so long is given up. */
const lastRepairPauseMs = 4 * firstPauseMs;
/** How long a copy may take: so long, and as long as its bytes take at a slow pace. */
const minLimitMs = 120_000;
const slowBytesPerMs = 1024;
/** So long a worker is asked for no copies that did not come to an end with one. */
const lateRestMs = 10 * 60_000;
/** Block files of which it is known that they could not be copied. */
const maxFailures = 10_000;

/** A worker that answers and can be asked for copies. */
export interface CopyTarget {
  readonly id: WorkerId;
  readonly host: string;
  /** What is in use and need not be kept is as good as free. */
  readonly freeBytes: number;
  /** Of its tiers. */
  readonly media: readonly Medium[];
  /** Of these some may come without being asked for again. */
  readonly arriving: readonly BlockSpan[];
}

export interface CopierOptions {
  readonly reader: PointReader;
  readonly locations: Locations;
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  /** Where the store has the file. */
  readonly objectOf: (inode: InodeId) => Promise<UfsObject | undefined>;
  readonly run: (task: NewTask, placement: Placement, signal: AbortSignal) => Promise<TaskResult>;
  readonly targets: () => readonly CopyTarget[];
  readonly leaderTerm: LeaderTerm;
  readonly clock: Clock;
  readonly logger: Logger;
}

export interface BlockFileOfSize {
  readonly inode: InodeId;
  readonly writeId: WriteId;
  readonly size: number;
}

/** How a copy is made that somebody waits for. */
export interface CopyTerms {
  /** The store is to give no more. */
  readonly bytesPerSecond: number | undefined;
  /** Aborted: the copy is not wanted any more. */
  readonly signal: AbortSignal;
}

const nobody: ReadonlySet<WorkerId> = new Set();

type NewCopyTask = Extract<NewTask, { kind: "copyBlockFile" }>;

interface Destination {
  readonly target: WorkerId;
  readonly medium: Medium | undefined;
  /** No more than that of what a store has. */
  readonly range?: BlockRange;
  readonly bytesPerSecond?: number | undefined;
  /** Aborted: the copy is not wanted any more. */
  readonly signal?: AbortSignal;
}

interface Failure {
  readonly reason: string;
  /** Who was to have it, the last few times. */
  readonly targets: readonly WorkerId[];
  readonly pauseMs: number;
  readonly untilMs: number;
}

export class BlockFileCopier {
  readonly #options: CopierOptions;
  /** Copies in flight, by block file and worker. */
  readonly #inFlight = new Map<string, Map<WorkerId, Promise<void>>>();
  readonly #failures = new Map<string, Failure>();
  /** Workers that did not come to an end with a copy, and when they are asked again. */
  readonly #late = new Map<WorkerId, number>();
  /** What each was asked to load. */
  readonly #loadedBytes = new Map<WorkerId, number>();
  /** Of those in flight, the ones that nobody waits for. */
  #count = 0;

  constructor(options: CopierOptions) {
    this.#options = options;
  }

  /** Whether the worker is getting a copy that it may have to keep. */
  isBeingCopied(worker: WorkerId, inode: InodeId, writeId: WriteId): boolean {
    return this.#inFlight.get(nameOf(inode, writeId))?.has(worker) === true;
  }

  /**
   * Sees to it that `min` workers get a part of a file, in `medium` if one is said; waits while many others are being copied, not
   * for the copies. Answers why there will be fewer for now.
   */
  async copy(
    inode: InodeId,
    part: Part,
    { min, medium }: { readonly min: number; readonly medium: Medium | undefined },
  ): Promise<string | undefined> {
    const { clock, leaderTerm } = this.#options;
    const name = nameOf(inode, part.writeId);
    const failure = this.#failures.get(name);
    if (failure !== undefined && clock.monotonicMs() < failure.untilMs) return failure.reason;
    if (!part.isStored && this.#sourcesOf(inode, part).length === 0) {
      return "no worker that answers has it";
    }
    const coming = this.#inFlight.get(name)?.size ?? 0;
    const missing = min - part.holders.length - coming;
    const targets = this.#targetsFor(inode, part, medium);
    for (const target of targets.slice(0, Math.max(0, missing))) {
      while (this.#count >= maxAtOnce) await Promise.race(this.#all());
      if (leaderTerm.signal.aborted) return undefined;
      if (!this.#isLate(target)) this.#start(inode, part, { target, medium });
    }
    return targets.length < missing ? "no further worker answers" : failure?.reason;
  }

  /**
   * Has one more worker have blocks that the store has, as a cached copy; answers which, when they are there. The work is
   * spread over the workers by the bytes that each got so far for the room that it has; a part that is no more than one range
   * goes to who has some of it. What is on its way to one for a leader of before goes there.
   * @throws WeirError why there is none; `signal` ends it
   */
  async load(
    inode: InodeId,
    part: Part,
    range: BlockRange,
    { bytesPerSecond, signal }: CopyTerms,
  ): Promise<WorkerId> {
    signal.throwIfAborted();
    const { blockSizeBytes } = clusterOf(this.#options.reader)!;
    const targets = this.#options.targets();
    const isWhole = part.size <= blocksInRange(blockSizeBytes) * blockSizeBytes;
    const begun = isWhole ? this.#begunBy(inode, part.writeId) : nobody;
    const isArriving = ({ arriving }: CopyTarget) =>
      arriving.some((each) => {
        const isOfPart = each.inode === inode && each.writeId === part.writeId;
        return isOfPart && each.from < range.to && range.from < each.to;
      });
    const share = ({ id, freeBytes }: CopyTarget) =>
      (this.#loadedBytes.get(id) ?? 0) / Math.max(1, freeBytes);
    const [target] = targets
      .filter(({ id }) => !this.#isLate(id) && !range.holders.includes(id))
      .sort(
        (a, b) =>
          Number(isArriving(b)) - Number(isArriving(a)) ||
          Number(begun.has(b.id)) - Number(begun.has(a.id)) ||
          share(a) - share(b) ||
          a.id - b.id,
      );
    if (target === undefined) throw noFurther(inode, part);
    const { id } = target;
    this.#loadedBytes.set(id, (this.#loadedBytes.get(id) ?? 0) + range.bytes);
    const to = { target: id, medium: undefined, bytesPerSecond, signal };
    await this.#copy(inode, part, { ...to, range });
    return id;
  }

  /**
   * Has one more worker keep a part that no store has; answers which, when it does.
   * @throws WeirError why there is none; `signal` ends it
   */
  async keep(inode: InodeId, part: Part, { signal }: CopyTerms): Promise<WorkerId> {
    signal.throwIfAborted();
    const [target] = this.#targetsFor(inode, part, undefined);
    if (target === undefined) throw noFurther(inode, part);
    await this.#begin(inode, part, { target, medium: undefined, signal });
    return target;
  }

  /**
   * Has the bytes of others put in the place of those that a holder has lost of its copy; does not wait for it. False when that
   * does not come about: it has nothing of it, nobody else has, it cannot be asked, or it has failed again and again.
   */
  repair(worker: WorkerId, blockFile: BlockFileOfSize): boolean {
    const { clock, targets } = this.#options;
    const { inode, writeId, size } = blockFile;
    if (this.isBeingCopied(worker, inode, writeId)) return true;
    const name = nameOf(inode, writeId);
    const failure = this.#failures.get(name);
    const holders = this.#holdersOf(blockFile);
    const isHopeless =
      (failure !== undefined && failure.pauseMs >= lastRepairPauseMs) ||
      this.#isLate(worker) ||
      !holders.includes(worker) ||
      holders.length === 1 ||
      !targets().some(({ id }) => id === worker);
    if (isHopeless) {
      this.#failures.delete(name);
      return false;
    }
    const isToWait = failure !== undefined && clock.monotonicMs() < failure.untilMs;
    if (isToWait || this.#count >= maxAtOnce) return true;
    const part = { writeId, size, isStored: false, holders: [], leaving: [], wanted: 0 };
    this.#start(inode, part, { target: worker, medium: undefined });
    return true;
  }

  /** Workers that have bytes of a block file, those first that have all. */
  #holdersOf(blockFile: BlockFileOfSize): WorkerId[] {
    const { reader, locations } = this.#options;
    const some = locations
      .workersOf(blockFile)
      .filter((each) => workerOf(reader, each)?.state === "live");
    const whole = wholeReplicas(reader, locations, blockFile);
    return [...new Set([...whole, ...some])];
  }

  #all(): Promise<void>[] {
    return [...this.#inFlight.values()].flatMap((each) => [...each.values()]);
  }

  #isLate(worker: WorkerId): boolean {
    return this.#options.clock.monotonicMs() < (this.#late.get(worker) ?? 0);
  }

  /**
   * Those first that did not fail lately, then those that have the medium, then those that have some of it, then other machines
   * than those that have it, then those with most room.
   */
  #targetsFor(
    inode: InodeId,
    { writeId, holders, leaving }: Part,
    medium: Medium | undefined,
  ): WorkerId[] {
    const all = this.#options.targets();
    const { targets: failed = [] } = this.#failures.get(nameOf(inode, writeId)) ?? {};
    const begun = this.#begunBy(inode, writeId);
    const hosts = new Set(all.filter(({ id }) => holders.includes(id)).map(({ host }) => host));
    const rank = ({ id, host, media }: CopyTarget) =>
      10 * failed.filter((each) => each === id).length +
      (medium === undefined || media.includes(medium) ? 0 : 3) +
      (begun.has(id) ? 0 : hosts.has(host) ? 2 : 1);
    return all
      .filter(({ id }) => !holders.includes(id) && !leaving.includes(id))
      .filter(({ id }) => !this.isBeingCopied(id, inode, writeId))
      .filter(({ id }) => !this.#isLate(id))
      .sort((a, b) => rank(a) - rank(b) || b.freeBytes - a.freeBytes || a.id - b.id)
      .map(({ id }) => id);
  }

  /** Workers that have some of a block file. */
  #begunBy(inode: InodeId, writeId: WriteId): ReadonlySet<WorkerId> {
    return new Set(this.#options.locations.workersOf({ inode, writeId }));
  }

  /** As `#begin`; does not wait, and remembers why it failed. */
  #start(inode: InodeId, part: Part, to: Destination): void {
    const { clock, leaderTerm, logger } = this.#options;
    const name = nameOf(inode, part.writeId);
    const { target } = to;
    this.#count++;
    this.#begin(inode, part, to)
      .finally(() => {
        this.#count--;
      })
      .then(() => {
        this.#failures.delete(name);
      })
      .catch((thrown: unknown) => {
        if (leaderTerm.signal.aborted) return;
        const { message: reason } = toWeirError(thrown, "Cannot copy a block file");
        logger.info({ blockFile: name, worker: target, error: reason }, "a copy is put off");
        const pauseMs = Math.min(
          2 * (this.#failures.get(name)?.pauseMs ?? firstPauseMs / 2),
          longestPauseMs,
        );
        const targets = [...(this.#failures.get(name)?.targets ?? []).slice(-7), target];
        if (this.#failures.size >= maxFailures) this.#failures.clear();
        const untilMs = clock.monotonicMs() + pauseMs;
        this.#failures.set(name, { reason, targets, pauseMs, untilMs });
      });
  }

  /** Copies a part that the worker may have to keep: until that is decided it is known to be in flight. */
  #begin(inode: InodeId, part: Part, to: Destination): Promise<void> {
    const name = nameOf(inode, part.writeId);
    const copying = this.#copy(inode, part, to).finally(() => {
      const others = this.#inFlight.get(name)!;
      others.delete(to.target);
      if (others.size === 0) this.#inFlight.delete(name);
    });
    const others = this.#inFlight.get(name) ?? new Map<WorkerId, Promise<void>>();
    const ended = copying.catch(() => undefined);
    this.#inFlight.set(name, others.set(to.target, ended));
    return copying;
  }

  #sourcesOf(inode: InodeId, { writeId, size }: Part): WorkerId[] {
    const { reader, locations } = this.#options;
    return wholeReplicas(reader, locations, { inode, writeId, size });
  }

  async #copy(inode: InodeId, part: Part, to: Destination): Promise<void> {
    const { target: worker, medium, bytesPerSecond, range } = to;
    const { reader, locations, objectOf, propose, leaderTerm } = this.#options;
    const { writeId, size, isStored } = part;
    const operation = `Cannot copy block file ${nameOf(inode, writeId)} to worker ${worker}`;
    // What one of them has lost another one may have.
    const holders = range?.holders ?? this.#holdersOf({ inode, writeId, size });
    const from = holders.filter((holder) => holder !== worker);
    const ufs = isStored ? await objectOf(inode) : undefined;
    if (isStored && ufs?.writeId !== writeId) {
      throw new WeirError("Stale", `${operation}: the store has another content by now`);
    }
    // A repair leaves the replica in its tier.
    const isRepair = blockFileOf(reader, inode, writeId)?.holders.includes(worker) === true;
    const task = {
      ...{ kind: "copyBlockFile" as const, inode, writeId, size, from, ufs, medium },
      ...{ bytesPerSecond, blocks: range && { from: range.from, to: range.to } },
      toDisk: isStored || isRepair ? undefined : diskNeed(reader, inode, [writeId], part.holders),
    };
    const result = await this.#run(task, to, operation);
    if (result.kind !== "copied") {
      if (result.kind === "failed") {
        throw new WeirError(knownCode(result.code), `${operation}: ${result.message}`);
      }
      throw new WeirError("Unavailable", `${operation}: it answered "${result.kind}"`);
    }
    if (isStored) {
      // Known before the worker's next report says so.
      const all = { from: 0, to: Math.ceil(size / clusterOf(reader)!.blockSizeBytes) };
      locations.add(worker, inode, writeId, range ?? all);
      return;
    }
    const blockFiles = [{ inode, writeId, size }];
    const [kept] = await propose([{ kind: "addHolder", worker, blockFiles }], leaderTerm.signal);
    unwrap(kept!, operation);
  }

  /** What the worker answers within the time that so many bytes may take; it may go on after that, for a cached copy. */
  async #run(
    task: NewCopyTask,
    { target: worker, range, signal: wanted }: Destination,
    operation: string,
  ): Promise<TaskResult> {
    const { run, leaderTerm, clock } = this.#options;
    const { bytesPerSecond = Infinity } = task;
    const bytesPerMs = Math.min(slowBytesPerMs, bytesPerSecond / 2000);
    const limitMs = minLimitMs + Math.ceil((range?.bytes ?? task.size) / bytesPerMs);
    const limit = new AbortController();
    const cancel = clock.after(limitMs, () => {
      this.#late.set(worker, clock.monotonicMs() + lateRestMs);
      const is = `it took longer than ${Math.ceil(limitMs / 1000)} s`;
      limit.abort(new WeirError("DeadlineExceeded", `${operation}: ${is}`));
    });
    try {
      const signal = AbortSignal.any([leaderTerm.signal, limit.signal]);
      const placement = { only: worker, urgent: false, ...(wanted && { cancel: wanted }) };
      return await run(task, placement, signal);
    } finally {
      cancel();
    }
  }
}

function noFurther(inode: InodeId, { writeId }: Part): WeirError {
  const operation = `Cannot copy block file ${nameOf(inode, writeId)}`;
  return new WeirError("Unavailable", `${operation}: no further worker answers`);
}

function nameOf(inode: InodeId, writeId: WriteId): string {
  return `${inode}.${writeId}`;
}
