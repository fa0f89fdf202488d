/**
 * Rebuilds lost files by running recorded jobs again, on workers. Lives on the leader, from the start of its term to its
 * end; what must outlive it (attempts, failures, who runs what) is in the replicated state.
 *
 * Invariants
 * 1. At most one flight per lineage at a time, however many readers wait for it; a job is not started again because
 *    somebody asks again.
 * 2. A job starts only when all its inputs are there; when a parent failed, its children never start, and those who wait
 *    for them are told at once.
 * 3. However many readers come at once, what is missing is looked for once: a reader goes along with the flights that are there.
 * 4. Who waits is told of what cannot be cured by waiting, and of nothing else: that workers go away, or that copies are lost while
 *    others are made, ends no wait. When this leader ends, he is told to ask the next one.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { type ErrorCode, hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, LineageId, WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { PlanStep } from "../../lineage/plan.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { FileLayout } from "../../rpc/protocol/namespace.ts";
import type { TaskResult } from "../../rpc/protocol/tasks.ts";
import type { StateEvent } from "../state/core/context.ts";
import type { Lineage } from "../state/core/model.ts";
import { inodeOf, isAsRecorded, lineageOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { shownPath } from "./attempt-verdict.ts";
import { type AttemptEnd, type JobAssignment, JobAttempts } from "./job-attempts.ts";
import { type JobHost, JobScheduler, type JobSlot, type JobWish } from "./job-scheduler.ts";
import { repeatWhileLeading } from "../runtime/leader-loop.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { lineagesPage } from "../reads/listings.ts";
import { extentsPerInput, RecoverySurvey } from "./recovery-survey.ts";
import { abortable } from "../runtime/signals.ts";

export interface RecoveryOptions {
  readonly reader: StateReader;
  /** Resolves with a result per command when they are applied; rejects `NotLeader` or `Busy`. */
  propose(commands: Command[]): Promise<readonly CommandResult[]>;
  /**
   * Resolves with what the worker reports; rejects `Unavailable` when it goes silent, `NotLeader` when this leader ends. `cancel`: the
   * worker is to end it.
   */
  runJob(assignment: JobAssignment, cancel: AbortSignal): Promise<TaskResult>;
  /** Whether the worker may still run what a leader of before had it run. */
  mayResume(worker: WorkerId): Promise<boolean>;
  /** Workers that run jobs now. */
  hosts(): readonly JobHost[];
  /** Whether a worker that can hold jobs to limits is there, or may soon be back. */
  expectsLimits(): boolean;
  /** The first `max` extents of a file's layout; the worker asks for the rest. */
  layoutOf(inode: InodeId, max: number): Promise<FileLayout>;
  /** The layout of what a job was recorded with, of a file that has moved on; undefined where that is not to be had, or needless. */
  formerLayoutOf(
    inode: InodeId,
    input: { readonly version: number },
    max: number,
  ): FileLayout | undefined;
  /** Whether bytes of the file's content are nowhere: with no live holder, in no cache, in no store. `first`: its first page, of now. */
  isMissing(inode: InodeId, first?: FileLayout): Promise<boolean>;
  /** Resolves when a job may run that never did: not before what it reads can be made again soon enough. */
  untilMayRun(lineage: LineageId): Promise<void>;
  /** Whether full tiers may soon have room, by checkpoints. */
  readonly mayGetSpace: () => boolean;
  /** How many workers are to keep what a job of such a duration made, until a store has it. */
  writeReplicasFor(lineage: LineageId, durationMs: number): number;
  readonly leaderTerm: Pick<LeaderTerm, "signal">;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Failures of a job in a row, by its own fault, after which its lineage is failed. */
  readonly jobAttempts: number;
}

/**
 * What a flight came to. `inputsGone`: an input was lost meanwhile, so there is more to rebuild first. `cutShort`: its attempts
 * ended by no fault of the job. `noWorker`: none took it.
 */
type FlightResult = "done" | "inputsGone" | "cutShort" | "noWorker";

/** The way of one lineage to its outputs. */
interface Flight {
  readonly ended: Promise<FlightResult>;
  result: FlightResult | undefined;
  readonly parents: readonly Flight[];
  /** Somebody waits to read what comes of it. */
  isRead: boolean;
  /** What cut the last attempt short, by no fault of the job. */
  setback: WeirError | undefined;
}

/** Attempts in a row that ended by no fault of the job, after which nobody tries any more unless somebody waits. */
const maxBlameless = 10;
/** What cuts attempts short and passes with time, or on another worker. Of the rest who asked for the job is told. */
const passing: readonly ErrorCode[] = [
  ...(["Unavailable", "Cancelled", "DeadlineExceeded", "Busy"] as const),
  // A worker does not know the attempt any more, or an input has changed since it was located.
  ...(["NotFound", "Stale", "Corrupt", "Lost"] as const),
];
const firstPauseMs = 200;
const longestPauseMs = 5000;
/** Between pages of lineages, of which one after the other is looked at when the leader term begins. */
const pagePauseMs = 20;
const pageLimit = 500;

export class RecoveryService {
  readonly #options: RecoveryOptions;
  readonly #survey: RecoverySurvey;
  readonly #attempts: JobAttempts;
  readonly #scheduler: JobScheduler;
  readonly #flights = new Map<LineageId, Flight>();
  /** How many flights have a file as an input. */
  readonly #inputs = new Map<InodeId, number>();
  /** The end of the last survey that was begun. */
  #surveyed: Promise<unknown> = Promise.resolve();

  constructor(options: RecoveryOptions) {
    this.#options = options;
    this.#survey = new RecoverySurvey(options);
    this.#scheduler = new JobScheduler(options);
    this.#attempts = new JobAttempts({
      ...options,
      propose: (command) => this.#propose(command),
      runJob: (assignment, cancel) => options.runJob(assignment, cancel),
      mayResume: (worker) => options.mayResume(worker),
      writeReplicasFor: (lineage, durationMs) => options.writeReplicasFor(lineage, durationMs),
      pause: (delayMs) => this.#pause(delayMs),
    });
  }

  /** Takes what an entry did. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind === "lineageChanged") this.#attempts.changed(event.lineage);
    }
  }

  /** Whether a job that runs, or waits for its turn, reads the file. */
  isInput(inode: InodeId): boolean {
    return this.#inputs.has(inode);
  }

  /**
   * Makes a file whole again, at once if it is. `jobs` is the number of jobs that had to run.
   * @throws WeirError `Lost` when it cannot be rebuilt, with the reason; `JobFailed` with the exit code and the end of the
   * job's standard error; `Unavailable` when no worker takes jobs; what keeps the workers from running it, as `NoSpace`; `NotLeader`;
   * `DeadlineExceeded` or `Cancelled` after the signal, while the jobs go on
   */
  recover(inode: InodeId, signal: AbortSignal): Promise<{ jobs: number }> {
    return this.#restore([inode], signal, { isRead: false });
  }

  /**
   * The same for a reader, who has a deadline of his own: he waits for workers as well. Undefined when the file is whole, what
   * that waits for when `attemptTimeoutMs` are over before.
   * @throws WeirError as `recover`, but for what is the matter with the workers
   */
  async untilReadable(
    inode: InodeId,
    {
      attemptTimeoutMs,
      signal,
    }: { readonly attemptTimeoutMs: number; readonly signal: AbortSignal },
  ): Promise<string | undefined> {
    const attemptTimeout = new AbortController();
    const cancel = this.#options.clock.after(attemptTimeoutMs, () => {
      attemptTimeout.abort(new WeirError("DeadlineExceeded", "The reader is to ask again"));
    });
    try {
      const waiting = AbortSignal.any([signal, attemptTimeout.signal]);
      await this.#restore([inode], waiting, { isRead: true });
      return undefined;
    } catch (error) {
      if (error !== attemptTimeout.signal.reason) throw error;
      return this.#scheduler.hasHost ? this.#progressOf(inode) : "no live worker takes jobs";
    } finally {
      cancel();
    }
  }

  /**
   * Makes the outputs of a lineage that are not there, with what they need first; lets a failed lineage try again.
   * @throws WeirError as `recover`; `NotFound` when the lineage, or all of its outputs, were deleted
   */
  async run(id: LineageId, signal: AbortSignal): Promise<{ jobs: number }> {
    const { reader } = this.#options;
    const record = this.#lineage(id);
    const outputs = record.outputs
      .map((output) => output.inode)
      .filter((inode) => {
        const file = inodeOf(reader, inode);
        return file?.lineageId === id && file.nlink > 0;
      });
    const hasFailed = record.state === "failed";
    if (hasFailed) await this.#propose({ kind: "resetLineage", lineage: id });
    if (outputs.length === 0) {
      // It runs when a job needs what it makes.
      if (hasFailed) return { jobs: 0 };
      throw new WeirError(
        "NotFound",
        `Cannot run lineage ${id}: its outputs were deleted or overwritten`,
      );
    }
    return this.#restore(outputs, signal, { isRead: false });
  }

  /** What `recover` would run, were nothing in flight. @throws WeirError `Lost` */
  async plan(inode: InodeId): Promise<readonly PlanStep[]> {
    return (await this.#survey.of([inode])).steps;
  }

  /** Goes on with all that leaders of before had in flight, whoever waits for it; resolves when each of these has a flight. */
  takeOver(): Promise<void> {
    let after: LineageId | undefined;
    let isDone = false;
    return repeatWhileLeading(this.#options, {
      operation: "Cannot look for jobs that are in flight",
      pauseMs: pagePauseMs,
      beginsAtOnce: true,
      isDone: () => isDone,
      step: async () => {
        const page = { after, limit: pageLimit };
        const { lineages, more } = await lineagesPage(this.#options.reader, page);
        const running = lineages.filter(({ state }) => state === "running");
        this.#fly(running.map(({ id }) => ({ lineage: id, after: [] })));
        after = lineages.at(-1)?.id;
        isDone = !more;
      },
    });
  }

  async #restore(
    wanted: readonly InodeId[],
    signal: AbortSignal,
    { isRead }: { readonly isRead: boolean },
  ): Promise<{ jobs: number }> {
    const file = this.#survey.shownFile(wanted[0]!);
    const operation = `Cannot wait for the recovery of ${file} any longer`;
    const waiting = AbortSignal.any([this.#options.leaderTerm.signal, signal]);
    const flown = new Set<Flight>();
    let wasDone = false;
    for (let pauseMs = firstPauseMs; ; ) {
      const flights = await abortable(this.#flightsFor(wanted), waiting, operation);
      if (flights === undefined) {
        return { jobs: [...flown].filter(({ result }) => result === "done").length };
      }
      if (isRead) for (const flight of flights) markRead(flight);
      else addWithParents(flown, flights);
      const ended = Promise.all(flights.map((flight) => flight.ended));
      const results = await abortable(ended, waiting, operation);
      if (!isRead && results.includes("noWorker")) {
        throw new WeirError("Unavailable", `Cannot rebuild ${file}: no live worker takes jobs`);
      }
      const setback = isRead ? undefined : setbackOf(flown);
      if (setback !== undefined) {
        const { code, message } = setback;
        throw new WeirError(code, `Cannot rebuild ${file}: ${message}`, { cause: setback });
      }
      const isDone = results.every((result) => result === "done");
      // What was made just now is there, unless it was lost at once.
      if (!isDone || wasDone) {
        await abortable(this.#pause(pauseMs), waiting, operation);
        pauseMs = Math.min(2 * pauseMs, longestPauseMs);
      }
      wasDone = isDone;
    }
  }

  /** The flights that the files wait for, new or in flight; undefined when nothing of them is missing. */
  #flightsFor(wanted: readonly InodeId[]): Promise<readonly Flight[] | undefined> {
    // One at a time: the next one finds these flights, and goes no further.
    const flights = this.#surveyed.then(async () => {
      const found = await this.#survey.of(wanted, (lineage) => this.#flights.has(lineage));
      if (found.isWhole) return undefined;
      const joined = found.joined.flatMap((lineage) => this.#flights.get(lineage) ?? []);
      return [...joined, ...this.#fly(found.steps)];
    });
    this.#surveyed = flights.catch(() => undefined);
    return flights;
  }

  /** The flights of all steps. */
  #fly(steps: readonly PlanStep[]): Flight[] {
    return steps.map(({ lineage, after }) => {
      const present = this.#flights.get(lineage);
      if (present !== undefined) return present;
      // Steps come in topological order: the flights of parents are there.
      const parents = after.flatMap((parent) => this.#flights.get(parent) ?? []);
      const inputs = lineageOf(this.#options.reader, lineage)?.inputs ?? [];
      this.#countInputs(inputs, 1);
      const ended = this.#flight(lineage, parents, () => flight)
        .then((result) => (flight.result = result))
        .finally(() => {
          this.#flights.delete(lineage);
          this.#countInputs(inputs, -1);
        });
      const start = { result: undefined, isRead: false, setback: undefined };
      const flight: Flight = { ended, parents, ...start };
      // Whoever waits gets the error from the flight itself; nobody may be waiting any more.
      ended.catch((thrown: unknown) => {
        if (this.#options.leaderTerm.signal.aborted) return;
        const { message } = toWeirError(thrown, `Cannot run lineage ${lineage}`);
        this.#options.logger.warn({ lineage, reason: message }, "a lineage could not be run");
      });
      this.#flights.set(lineage, flight);
      return flight;
    });
  }

  #countInputs(inputs: Lineage["inputs"], more: 1 | -1): void {
    for (const { inode } of inputs) {
      const now = (this.#inputs.get(inode) ?? 0) + more;
      if (now === 0) this.#inputs.delete(inode);
      else this.#inputs.set(inode, now);
    }
  }

  /** For people: how many jobs the file waits for, and what cut one of them short. */
  #progressOf(inode: InodeId): string {
    const maker = inodeOf(this.#options.reader, inode)?.lineageId;
    const flight = maker === undefined ? undefined : this.#flights.get(maker);
    const all = new Set<Flight>();
    addWithParents(all, flight === undefined ? [] : [flight]);
    const left = [...all].filter(({ result }) => result !== "done").length;
    if (left === 0) return "its jobs are being planned";
    const progress = `${left} ${left === 1 ? "job has" : "jobs have"} yet to end`;
    const setback = [...all].findLast((each) => each.setback !== undefined)?.setback;
    if (setback === undefined) return progress;
    return `${progress}, after one was cut short: ${setback.message}`;
  }

  /** `own` is there as soon as this has returned. */
  async #flight(
    id: LineageId,
    parents: readonly Flight[],
    own: () => Flight,
  ): Promise<FlightResult> {
    const made = await this.#whenMade(id, parents);
    if (made !== "done") return made;
    const { committed, running } = this.#lineage(id);
    if (!committed && running === undefined) await this.#options.untilMayRun(id);
    let blameless = 0;
    let lasting = 0;
    /** Where it was tried the last time. */
    let avoid: WorkerId | undefined;
    for (let pauseMs = firstPauseMs; ; pauseMs = Math.min(2 * pauseMs, longestPauseMs)) {
      const record = this.#lineage(id);
      if (record.state === "failed") throw this.#failedBefore(record);
      const slot =
        record.running === undefined
          ? await this.#slotFor(record, { avoid, isRead: () => own().isRead })
          : this.#scheduler.occupy(record.running.worker);
      if (typeof slot === "string") return slot;
      const end = await this.#attempt(id, slot.worker).finally(() => slot.free());
      if (end === "inputsGone") return end;
      if (end === "committed") return "done";
      if (end !== "failed") {
        own().setback = end;
        const isSpaceComing = end.code === "NoSpace" && this.#options.mayGetSpace();
        if (!passing.includes(end.code) && !isSpaceComing) lasting++;
        // A reader goes on waiting, and would only begin anew.
        const isInVain = lasting >= this.#options.jobAttempts && !own().isRead;
        if (++blameless >= maxBlameless || isInVain) return "cutShort";
      }
      avoid = slot.worker;
      const after = this.#lineage(id);
      // Told at once: no pause before the reader learns of it.
      if (after.state === "failed") throw this.#failedBefore(after);
      await this.#pause(pauseMs);
    }
  }

  async #slotFor(
    record: Lineage,
    how: Pick<JobWish, "avoid" | "isRead">,
  ): Promise<JobSlot | "inputsGone" | "noWorker"> {
    const inputs = await this.#inputsOf(record);
    if (inputs === undefined) return "inputsGone";
    const prefer = holdersOf(inputs).filter((worker) => worker !== how.avoid);
    const wish = { ...how, prefer, job: record.job };
    return (await this.#scheduler.take(wish)) ?? "noWorker";
  }

  /** One attempt on a worker that has a slot for it: that of a leader of before, if there is one. */
  async #attempt(id: LineageId, worker: WorkerId): Promise<AttemptEnd | "inputsGone"> {
    const record = this.#lineage(id);
    if (record.running !== undefined) {
      return this.#attempts.resume(id, record, record.running);
    }
    // Where they are may have changed while the job waited for the slot.
    const inputs = await this.#inputsOf(record);
    return inputs === undefined ? "inputsGone" : this.#attempts.run(id, record, { worker, inputs });
  }

  /** Waits for the parents; their failure becomes the child's, with the reason. */
  async #whenMade(id: LineageId, parents: readonly Flight[]): Promise<FlightResult> {
    try {
      const results = await Promise.all(parents.map(({ ended }) => ended));
      return results.find((result) => result !== "done") ?? "done";
    } catch (thrown) {
      const cause = toWeirError(thrown, "Cannot run a job");
      if (cause.code === "NotLeader") throw cause;
      throw new WeirError(
        cause.code,
        `Cannot rebuild ${shownOutputs(this.#lineage(id))}: an input could not be made: ${cause.message}`,
        { cause },
      );
    }
  }

  /** Paths and layouts of the inputs, together no larger than a page, or undefined when one is not there as it was recorded. */
  async #inputsOf(record: Lineage): Promise<JobAssignment["inputs"] | undefined> {
    const max = extentsPerInput(record);
    const inputs = await Promise.all(
      record.inputs.map(async (input) => {
        const { path, inode } = input;
        const former = this.#options.formerLayoutOf(inode, input, max);
        if (former !== undefined) return { path, layout: former };
        if (inodeOf(this.#options.reader, inode) === undefined) return undefined;
        const layout = await this.#options.layoutOf(inode, max);
        if (await this.#survey.isMissing(inode, layout)) return undefined;
        // The layout may be of a later version than what was looked at before.
        const file = inodeOf(this.#options.reader, inode);
        const isOfNow = file?.version === layout.status.version;
        return isOfNow && isAsRecorded(file, input) ? { path, layout } : undefined;
      }),
    );
    const there = inputs.filter((input) => input !== undefined);
    return there.length === inputs.length ? there : undefined;
  }

  #failedBefore(record: Lineage): WeirError {
    const last = record.attempts.findLast((attempt) => attempt.error !== undefined);
    return new WeirError(
      "JobFailed",
      `Cannot rebuild ${shownOutputs(record)}: its job failed ${record.failures} times, the last time: ${last?.error ?? "without a reason"}`,
    );
  }

  #lineage(id: LineageId): Lineage {
    const record = lineageOf(this.#options.reader, id);
    if (record !== undefined) return record;
    throw new WeirError("NotFound", `Cannot run lineage ${id}: there is no such lineage`);
  }

  /** One command; a leader that is too busy is asked again. */
  async #propose(command: Command): Promise<CommandResult> {
    for (let pauseMs = 50; ; pauseMs = Math.min(2 * pauseMs, longestPauseMs)) {
      try {
        return (await this.#options.propose([command]))[0]!;
      } catch (thrown) {
        if (!hasCode(thrown, "Busy")) throw thrown;
      }
      await this.#pause(pauseMs);
    }
  }

  /** @throws WeirError `NotLeader` when the leader term is over */
  async #pause(delayMs: number): Promise<void> {
    const { signal } = this.#options.leaderTerm;
    await sleepOn(this.#options.clock, delayMs, signal);
    signal.throwIfAborted();
  }
}

/** What keeps workers from running one of these jobs, and does not pass by itself. */
function setbackOf(flights: Iterable<Flight>): WeirError | undefined {
  for (const { result, setback } of flights) {
    if (result !== "cutShort" || setback === undefined) continue;
    if (!passing.includes(setback.code)) return setback;
  }
  return undefined;
}

/** Notes that somebody waits to read what comes of a flight, and so of those that it waits for. */
function markRead(flight: Flight): void {
  const open = [flight];
  for (let next = open.pop(); next !== undefined; next = open.pop()) {
    if (next.isRead) continue;
    next.isRead = true;
    open.push(...next.parents);
  }
}

/** Adds flights and all that they wait for. */
function addWithParents(to: Set<Flight>, flights: readonly Flight[]): void {
  const open = [...flights];
  for (let next = open.pop(); next !== undefined; next = open.pop()) {
    if (to.has(next)) continue;
    to.add(next);
    open.push(...next.parents);
  }
}

/** Workers that hold bytes of the inputs, those with most bytes first. */
function holdersOf(inputs: JobAssignment["inputs"]): WorkerId[] {
  const held = new Map<WorkerId, number>();
  for (const { layout } of inputs) {
    for (const { length, locations } of layout.segments) {
      for (const worker of locations) held.set(worker, (held.get(worker) ?? 0) + length);
    }
  }
  return [...held.keys()].sort((a, b) => held.get(b)! - held.get(a)! || a - b);
}

function shownOutputs(record: Lineage): string {
  const [first, ...others] = record.outputs;
  const shown = first === undefined ? "a lineage" : shownPath(first.path);
  return others.length === 0 ? shown : `${shown} and ${others.length} more`;
}
