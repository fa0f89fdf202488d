/**
 * Drives recursive tree operations by reading directories page by page and proposing steps. Runs
 * for one leader term. Progress is part of the replicated state.
 *
 * A failed step is retried until its operation is cancelled, and is reported as `stuckWork`. An
 * operation whose tree is removed or unmounted ends with a failure, unless it is a removal.
 *
 * Invariants
 * 1. One proposal of at most `namesPerTurn` entries is in flight at a time, and each is followed by
 *    a pause as long as the proposal took, which leaves time for client requests. Data jobs,
 *    restores and removals run separately (data-job.ts, restore.ts, removal.ts).
 * 2. An operation is suspended while it waits for directory loading, a write-back backlog or its
 *    rate limit. Other operations continue meanwhile.
 */
import { joinSignals } from "../../lib/abort.ts";
import { sleep } from "../../lib/clock.ts";
import { compileGlob } from "../../lib/glob.ts";
import { toWeirError } from "../../lib/errors.ts";
import type { InodeId, TreeOpId } from "../../lib/ids.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { maxTreeStep } from "../../rpc/protocol/leader-commands.ts";
import type { StateEvent } from "../state/context/context.ts";
import {
  fitsMigration,
  isDeferred,
  mayMigrate,
  unlistedMoveOf,
} from "../state/tree-ops/migrations.ts";
import { isCutShort } from "../state/tree-ops/progress.ts";
import type { TreeOp } from "../state/core/records/tree-ops.ts";
import { inodeOf, treeOpOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { RateLimiter } from "../runtime/rate-limit.ts";
import { isUfsBehind } from "../runtime/backlog.ts";
import { removeTree, type TreeRemovalOptions } from "./removal.ts";
import { type NameBelow, namesBelow, openTreeDirectories, treeOpsPage } from "../reads/listings.ts";
import { repeatWhileLeading } from "../runtime/leader-loop.ts";
import { pathBetween } from "../reads/tree-walk.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";

/** Directory entries per proposal. Kept small, because applying them blocks the event loop. */
const namesPerTurn = 100;
const directoriesPerTurn = 64;
/** How long an operation is suspended when write-back has a backlog. */
const queuePauseMs = 500;
const rootCheckMs = 1000;
const maxRestMs = 1000;
/** Under a rate limit, one step covers as many files as may be transferred in this time. */
const rateLimitTurnMs = 1000;
const maxSuspendMs = 3_600_000;

export interface TreeOpsOptions extends TreeRemovalOptions {
  /** Runs a data job or a restore until it is complete or `signal` is aborted. */
  readonly runDataJob: (id: TreeOpId, signal: AbortSignal) => Promise<void>;
}

type Step = Extract<Command, { kind: "stepTreeOp" }>;

export class TreeOps {
  readonly #options: TreeOpsOptions;
  readonly #open = new Set<TreeOpId>();
  /** Running data jobs and removals. They can be slow, so they run outside the shared loop. */
  readonly #jobs = new Map<TreeOpId, AbortController>();
  readonly #rateLimits = new Map<TreeOpId, RateLimiter>();
  /** For each operation, the directories that it last loaded and any load errors. */
  readonly #loads = new Map<TreeOpId, Map<InodeId, string | undefined>>();
  #isRunning = false;

  constructor(options: TreeOpsOptions) {
    this.#options = options;
    void this.#resume();
  }

  /** Handles the events of an applied log entry. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      const job = event.kind === "treeOpCancelled" ? this.#jobs.get(event.treeOp) : undefined;
      if (job !== undefined) job.abort();
      else if (event.kind === "treeOpStarted" || event.kind === "treeOpCancelled") {
        this.#add(event.treeOp);
      }
    }
  }

  #add(id: TreeOpId): void {
    const { reader, leaderTerm, runDataJob } = this.#options;
    if (leaderTerm.signal.aborted) return;
    const treeOp = treeOpOf(reader, id);
    const isJob = treeOp?.work.kind === "data" || treeOp?.work.kind === "restore";
    if (treeOp?.state === "running" && (isJob || treeOp.work.kind === "remove")) {
      if (this.#jobs.has(id)) return;
      const ending = new AbortController();
      this.#jobs.set(id, ending);
      const { signal, unlink } = joinSignals(leaderTerm.signal, ending.signal);
      const job = isJob ? runDataJob(id, signal) : removeTree(id, signal, this.#options);
      if (isJob) void this.#cancelIfCutShort(id, signal);
      void job.then(() => {
        // A job whose tree has gone ends with files still in flight.
        ending.abort();
        unlink();
        this.#jobs.delete(id);
        // Queue the operation again, because a cancelled job may have left progress records of
        // unfinished directories that must be deleted.
        this.#add(id);
      });
      return;
    }
    this.#open.add(id);
    this.#start();
  }

  /** Watches a data job until `signal` aborts. Its next step, which would notice too, may be far off. */
  #cancelIfCutShort(id: TreeOpId, signal: AbortSignal): Promise<void> {
    const { reader, propose, clock, logger } = this.#options;
    const step = async () => {
      const treeOp = treeOpOf(reader, id);
      if (treeOp?.state !== "running" || !isCutShort(reader, treeOp)) return;
      await propose([{ kind: "cancelTreeOp", treeOp: id }], signal);
    };
    const loop = { operation: `Cannot cancel data job ${id}`, pauseMs: rootCheckMs, step };
    return repeatWhileLeading({ leaderTerm: { signal }, clock, logger }, loop);
  }

  /** Resumes the operations that earlier leaders left unfinished. */
  #resume(): Promise<void> {
    let isDone = false;
    return repeatWhileLeading(this.#options, {
      operation: "Cannot read the unfinished data jobs",
      pauseMs: 0,
      isDone: () => isDone,
      step: async () => {
        for (const { id, op } of await treeOpsPage(this.#options.reader)) {
          if (op.openDirectories > 0) this.#add(id);
        }
        isDone = true;
      },
    });
  }

  #start(): void {
    if (this.#isRunning || this.#open.size === 0) return;
    this.#isRunning = true;
    void this.#run().finally(() => {
      this.#isRunning = false;
      if (!this.#options.leaderTerm.signal.aborted) this.#start();
    });
  }

  /** Advances the active operations in round-robin order until all are done or suspended. */
  async #run(): Promise<void> {
    const { clock, leaderTerm } = this.#options;
    const retry = new Retry(policies.slow, { clock, signal: leaderTerm.signal });
    while (this.#open.size > 0 && !leaderTerm.signal.aborted) {
      for (const id of [...this.#open]) {
        if (this.#suspendIfThrottled(id)) continue;
        try {
          const beginMs = clock.monotonicMs();
          if (!(await this.#turn(id))) this.#open.delete(id);
          await this.#rest(clock.monotonicMs() - beginMs);
        } catch (thrown) {
          if (leaderTerm.signal.aborted) return;
          this.#options.onStepFailure?.(id, thrown);
          await retry.pause();
        }
      }
    }
  }

  /** Leaves real time for client requests, so it does not use the injected clock. */
  async #rest(ms: number): Promise<void> {
    const { signal } = this.#options.leaderTerm;
    await sleep(Math.min(Math.max(ms, 1), maxRestMs), signal).catch(() => undefined);
  }

  /** Proposes an operation's next steps. Returns false once all its directories are finished. */
  async #turn(id: TreeOpId): Promise<boolean> {
    const { reader, propose, leaderTerm } = this.#options;
    const treeOp = treeOpOf(reader, id);
    if (treeOp === undefined || treeOp.openDirectories === 0) {
      this.#rateLimits.delete(id);
      this.#loads.delete(id);
      return false;
    }
    const directories = await openTreeDirectories(reader, id, directoriesPerTurn);
    const steps: Step[] = [];
    let left = namesPerTurn;
    for (const { directory, after } of directories) {
      if (left <= 0) break;
      if (usesUfs(treeOp) && isUfsBehind(this.#options, directory)) {
        if (steps.length > 0) break;
        this.#suspend(id, queuePauseMs);
        return true;
      }
      if (this.#needsLoad(id, directory) && this.#loads.get(id)?.has(directory) !== true) {
        if (steps.length > 0) break;
        void this.#suspendForLoad(id, directories);
        return true;
      }
      const step = await this.#stepOf(id, directory, after, Math.min(left, maxTreeStep));
      steps.push(step);
      left = (this.#rateLimits.get(id)?.restMs ?? 0) > 0 ? 0 : left - step.scanned - 1;
    }
    if (steps.length > 0) await propose(steps, leaderTerm.signal);
    return true;
  }

  /** Suspends an operation that is ahead of its rate limit, and returns whether it did. */
  #suspendIfThrottled(id: TreeOpId): boolean {
    const { reader } = this.#options;
    const restMs = this.#rateLimits.get(id)?.restMs ?? 0;
    if (restMs === 0 || treeOpOf(reader, id)?.state !== "running") return false;
    this.#suspend(id, Math.min(restMs, maxSuspendMs));
    return true;
  }

  /** Takes an operation out of the round-robin for `ms`. */
  #suspend(id: TreeOpId, ms: number): void {
    const { clock, leaderTerm } = this.#options;
    this.#open.delete(id);
    const cancel = clock.after(ms, () => {
      leaderTerm.signal.removeEventListener("abort", cancel);
      this.#add(id);
    });
    leaderTerm.signal.addEventListener("abort", cancel, { once: true });
  }

  #needsLoad(id: TreeOpId, directory: InodeId): boolean {
    const { reader } = this.#options;
    const [inode, operation] = [inodeOf(reader, directory), treeOpOf(reader, id)];
    if (inode === undefined || operation === undefined || !usesUfs(operation)) return false;
    if (!inode.loaded) return true;
    return operation.work.kind === "migrate" && unlistedMoveOf(reader, inode) !== undefined;
  }

  /** Suspends an operation while its next directories load, which can take minutes. */
  async #suspendForLoad(
    id: TreeOpId,
    next: readonly { readonly directory: InodeId }[],
  ): Promise<void> {
    const { load, leaderTerm } = this.#options;
    this.#open.delete(id);
    const errors = new Map<InodeId, string | undefined>();
    for (const { directory } of next) {
      if (leaderTerm.signal.aborted || !this.#needsLoad(id, directory)) continue;
      const error = await load(directory, leaderTerm.signal).then(
        () => undefined,
        (thrown: unknown) => toWeirError(thrown, "Cannot load a directory").message,
      );
      errors.set(directory, error);
    }
    this.#loads.set(id, errors);
    this.#add(id);
  }

  async #stepOf(
    treeOp: TreeOpId,
    directory: InodeId,
    after: string | undefined,
    limit: number,
  ): Promise<Step> {
    const { reader } = this.#options;
    const step = { kind: "stepTreeOp", treeOp, directory, after, error: undefined } as const;
    const nothing = { names: [], upTo: undefined, scanned: 0, last: true };
    const inode = inodeOf(reader, directory);
    const operation = treeOpOf(reader, treeOp);
    if (inode === undefined || operation?.state !== "running") return { ...step, ...nothing };
    const error = this.#loads.get(treeOp)?.get(directory);
    if (error !== undefined) return { ...step, ...nothing, error };
    const page = await namesBelow(reader, directory, limit + 1, after);
    try {
      await this.#options.loadAttributes(
        usesUfs(operation) ? page.map(({ child }) => child) : [],
        this.#options.leaderTerm.signal,
      );
    } catch (thrown) {
      return { ...step, ...nothing, error: toWeirError(thrown, "Cannot load attributes").message };
    }
    const isSelected = entryFilter(reader, operation, directory);
    const scanned = this.#withinRateLimit(treeOp, operation, page.slice(0, limit), isSelected);
    return {
      ...step,
      names: scanned.filter(isSelected).map(({ name }) => name),
      upTo: scanned.at(-1)?.name,
      scanned: scanned.length,
      last: page.length === scanned.length,
    };
  }

  /**
   * Shortens `names` to as many files as can be migrated in about one second under the rate limit,
   * and counts their bytes against that limit.
   */
  #withinRateLimit(
    id: TreeOpId,
    { work }: TreeOp,
    names: readonly NameBelow[],
    isSelected: (below: NameBelow) => boolean,
  ): readonly NameBelow[] {
    const { reader, clock } = this.#options;
    const { bytesPerSecond } = work.kind === "migrate" && !work.isDryRun ? work.migration : {};
    if (bytesPerSecond === undefined) return names;
    const rateLimit = this.#rateLimits.get(id) ?? new RateLimiter(clock);
    this.#rateLimits.set(id, rateLimit);
    const last = names.findIndex((below) => {
      if (below.kind !== "file" || !isSelected(below)) return false;
      rateLimit.take(inodeOf(reader, below.child)?.size ?? 0, bytesPerSecond);
      return rateLimit.restMs >= rateLimitTurnMs;
    });
    return last === -1 ? names : names.slice(0, last + 1);
  }
}

/** A change of a mount's defaults concerns only the known entries, and must end during an outage too. */
function usesUfs({ state, work }: TreeOp): boolean {
  return state === "running" && work.kind !== "defaults";
}

/** Returns the operation's entry filter. A migration selects directories and matching files. */
function entryFilter(
  reader: StateReader,
  { root, work }: TreeOp,
  directory: InodeId,
): (below: NameBelow) => boolean {
  if (work.kind !== "migrate") return () => true;
  const { pattern } = work.migration;
  const fits = pattern === undefined ? () => true : compileGlob(pattern);
  const above = pattern === undefined ? "" : pathBetween(reader, root, directory);
  return ({ name, child, kind }) => {
    if (kind === "directory") return true;
    const file = inodeOf(reader, child);
    if (file === undefined) return false;
    const isEligible = isDeferred(file, work) || (mayMigrate(file) && fitsMigration(file, work));
    return isEligible && fits(`${above}${name}`);
  };
}
