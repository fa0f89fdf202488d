/**
 * Goes on with the operations on trees that the state has: reads the names of their directories, a page at a time, and
 * proposes the steps. Lives as long as one leader term; where it stands is in the state.
 *
 * Invariants
 * 1. One proposal is in flight at a time, of at most `namesPerTurn` names, and it rests as long as that took: what clients
 *    ask for comes first. Jobs on the bytes of files and removals go their own ways (data-job.ts, removal.ts).
 * 2. An operation waits while its directories are loaded, while its store is far behind with the changes that it is to get, and
 *    where what goes has a limit of bandwidth until the files before had their time. The others go on meanwhile.
 */
import { type Clock, sleep } from "../../lib/clock.ts";
import { compileGlob } from "../../lib/glob.ts";
import { toWeirError } from "../../lib/errors.ts";
import type { InodeId, TreeOpId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { maxTreeStep } from "../../rpc/protocol/leader-commands.ts";
import type { StateEvent } from "../state/core/context.ts";
import { fitsMigration, isLeft, mayMigrate, unlistedMoveOf } from "../state/policies/migrations.ts";
import type { TreeOp } from "../state/core/model.ts";
import { inodeOf, treeOpOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import type { LoadAttributes } from "../ufs-sync/attribute-loader.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { RateLimiter } from "../runtime/rate-limit.ts";
import { pathBetween } from "../reads/relative-path.ts";
import { type BacklogOptions, isUfsBehind } from "../writeback/backlog.ts";
import { removeTree } from "./removal.ts";
import { type NameBelow, namesBelow, openTreeDirectories, treeOpsPage } from "../reads/listings.ts";

/** The first steps that a master applies take 0.15 ms a name: their code is not compiled yet. */
const namesPerTurn = 100;
const directoriesPerTurn = 64;
/** How long an operation waits whose store is behind. */
const queuePauseMs = 500;
const failurePauseMs = 1000;
/** Files that go with a limit of bandwidth do so together up to so much time. */
const rateLimitTurnMs = 1000;
const longestRestMs = 3_600_000;

export interface TreeOpsOptions extends BacklogOptions {
  readonly reader: StateReader;
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  /** Loads the names of a directory from its store, for as long as pages come; anew, if a union has moved it since. */
  readonly load: (directory: InodeId, signal: AbortSignal) => Promise<void>;
  readonly loadAttributes: LoadAttributes;
  /** Goes on with a job on the bytes of files, until it has nothing left to do or `signal` is aborted. */
  readonly runDataJob: (id: TreeOpId, signal: AbortSignal) => Promise<void>;
  readonly leaderTerm: LeaderTerm;
  readonly clock: Clock;
  readonly logger: Logger;
}

type Step = Extract<Command, { kind: "stepTreeOp" }>;

export class TreeOps {
  readonly #options: TreeOpsOptions;
  readonly #open = new Set<TreeOpId>();
  /** Jobs on the bytes of files, and removals: they take as long as bytes take, or as what is in the way, and hold up nobody. */
  readonly #jobs = new Map<TreeOpId, AbortController>();
  readonly #rateLimits = new Map<TreeOpId, RateLimiter>();
  /** Of each operation, the directories whose loading it last waited for, and why that failed. */
  readonly #loads = new Map<TreeOpId, Map<InodeId, string | undefined>>();
  #isRunning = false;

  constructor(options: TreeOpsOptions) {
    this.#options = options;
    void this.#begin();
  }

  /** Takes what an entry did. */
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
    if (
      treeOp?.state === "running" &&
      (treeOp.work.kind === "data" || treeOp.work.kind === "remove")
    ) {
      if (this.#jobs.has(id)) return;
      const ending = new AbortController();
      this.#jobs.set(id, ending);
      const signal = AbortSignal.any([leaderTerm.signal, ending.signal]);
      const job =
        treeOp.work.kind === "data"
          ? runDataJob(id, signal)
          : removeTree(id, signal, this.#options);
      void job.then(() => {
        this.#jobs.delete(id);
        // One that was cancelled may have directories left.
        this.#add(id);
      });
      return;
    }
    this.#open.add(id);
    this.#start();
  }

  async #begin(): Promise<void> {
    const { reader, leaderTerm, logger } = this.#options;
    try {
      for (const { id, of } of await treeOpsPage(reader)) {
        if (of.openDirectories > 0) this.#add(id);
      }
    } catch (thrown) {
      if (leaderTerm.signal.aborted) return;
      logger.error({ error: String(thrown) }, "cannot read operations on trees");
    }
  }

  #start(): void {
    if (this.#isRunning || this.#open.size === 0) return;
    this.#isRunning = true;
    void this.#run().finally(() => {
      this.#isRunning = false;
      if (!this.#options.leaderTerm.signal.aborted) this.#start();
    });
  }

  /** Until all are done, each in its turn. */
  async #run(): Promise<void> {
    const { clock, leaderTerm, logger } = this.#options;
    while (this.#open.size > 0 && !leaderTerm.signal.aborted) {
      for (const id of [...this.#open]) {
        if (this.#isToWait(id)) continue;
        try {
          const beginMs = clock.monotonicMs();
          if (!(await this.#turn(id))) this.#open.delete(id);
          await this.#rest(clock.monotonicMs() - beginMs);
        } catch (thrown) {
          if (leaderTerm.signal.aborted) return;
          const { message } = toWeirError(thrown, "Cannot go on with an operation on a tree");
          logger.warn({ treeOp: id, error: message }, "an operation on a tree waits");
          await this.#rest(failurePauseMs);
        }
      }
    }
  }

  async #rest(ms: number): Promise<void> {
    await sleep(Math.min(Math.max(ms, 1), failurePauseMs), this.#options.leaderTerm.signal).catch(
      () => undefined,
    );
  }

  /** One proposal for an operation; false when it has no open directory any more. */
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
      if (treeOp.state === "running" && isUfsBehind(this.#options, directory)) {
        if (steps.length > 0) break;
        this.#layAside(id, queuePauseMs);
        return true;
      }
      if (this.#isToLoad(id, directory) && this.#loads.get(id)?.has(directory) !== true) {
        if (steps.length > 0) break;
        void this.#loadAside(id, directories);
        return true;
      }
      const step = await this.#stepOf(id, directory, after, Math.min(left, maxTreeStep));
      steps.push(step);
      left = (this.#rateLimits.get(id)?.restMs ?? 0) > 0 ? 0 : left - step.scanned - 1;
    }
    if (steps.length > 0) await propose(steps, leaderTerm.signal);
    return true;
  }

  /** Whether what goes for an operation has still to have its time: then it is laid aside until that is over. */
  #isToWait(id: TreeOpId): boolean {
    const { reader } = this.#options;
    const restMs = this.#rateLimits.get(id)?.restMs ?? 0;
    if (restMs === 0 || treeOpOf(reader, id)?.state !== "running") return false;
    this.#layAside(id, Math.min(restMs, longestRestMs));
    return true;
  }

  /** The others have its turns meanwhile. */
  #layAside(id: TreeOpId, ms: number): void {
    const { clock, leaderTerm } = this.#options;
    this.#open.delete(id);
    const cancel = clock.after(ms, () => {
      leaderTerm.signal.removeEventListener("abort", cancel);
      this.#add(id);
    });
    leaderTerm.signal.addEventListener("abort", cancel, { once: true });
  }

  #isToLoad(id: TreeOpId, directory: InodeId): boolean {
    const { reader } = this.#options;
    const [inode, operation] = [inodeOf(reader, directory), treeOpOf(reader, id)];
    if (inode === undefined || operation?.state !== "running") return false;
    if (!inode.loaded) return true;
    return operation.work.kind === "migrate" && unlistedMoveOf(reader, inode) !== undefined;
  }

  /** Lays an operation aside until its next directories are loaded: one of millions of names takes minutes. */
  async #loadAside(id: TreeOpId, next: readonly { readonly directory: InodeId }[]): Promise<void> {
    const { load, leaderTerm } = this.#options;
    this.#open.delete(id);
    const errors = new Map<InodeId, string | undefined>();
    for (const { directory } of next) {
      if (leaderTerm.signal.aborted || !this.#isToLoad(id, directory)) continue;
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
        page.map(({ child }) => child),
        this.#options.leaderTerm.signal,
      );
    } catch (thrown) {
      return { ...step, ...nothing, error: toWeirError(thrown, "Cannot load attributes").message };
    }
    const isWanted = wantedNames(reader, operation, directory);
    const looked = this.#withinRateLimit(treeOp, operation, page.slice(0, limit), isWanted);
    return {
      ...step,
      names: looked.filter(isWanted).map(({ name }) => name),
      upTo: looked.at(-1)?.name,
      scanned: looked.length,
      last: page.length === looked.length,
    };
  }

  /** Where what goes has a limit, the names up to the one with whose file so much goes as a second lets; takes the time for it. */
  #withinRateLimit(
    id: TreeOpId,
    { work }: TreeOp,
    names: readonly NameBelow[],
    isWanted: (below: NameBelow) => boolean,
  ): readonly NameBelow[] {
    const { reader, clock } = this.#options;
    const { bytesPerSecond } = work.kind === "migrate" && !work.isTrial ? work.migration : {};
    if (bytesPerSecond === undefined) return names;
    const rateLimit = this.#rateLimits.get(id) ?? new RateLimiter(clock);
    this.#rateLimits.set(id, rateLimit);
    const last = names.findIndex((below) => {
      if (below.kind !== "file" || !isWanted(below)) return false;
      rateLimit.take(inodeOf(reader, below.child)?.size ?? 0, bytesPerSecond);
      return rateLimit.restMs >= rateLimitTurnMs;
    });
    return last === -1 ? names : names.slice(0, last + 1);
  }
}

/** Which names of a directory an operation does something with: all, or those that go by the policy and directories. */
function wantedNames(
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
    const isFit = isLeft(file, work) || (mayMigrate(file) && fitsMigration(file, work));
    return isFit && fits(`${above}${name}`);
  };
}
