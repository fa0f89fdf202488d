/**
 * Assigns the leader's tasks to live workers with free slots and returns the results to the
 * callers. Runs for one leader term.
 *
 * Invariants
 * 1. A task ends with a result, or with an error if its worker is lost or restarted, its caller
 *    aborts, or the leader term ends. Only jobs also wait for a suspect worker. Listings are
 *    reassigned when their worker fails.
 * 2. An unfinished task that its worker does not report is sent again, because the task or its
 *    result was lost. Workers either deduplicate a task or execute it idempotently.
 * 3. One mount's tasks never use all of a worker's slots. Jobs have their own slots, which the job
 *    scheduler manages. The tasks of a mount with rate limits may wait for long, so they take no
 *    slots, and only that mount's own bounds apply.
 * 4. A write-back task is never reassigned. A retry is a new task that starts after the previous
 *    task has ended. A write-back task ends only with a result, or when its worker is restarted or
 *    suspect. By then its lease to write to the UFS has expired, which a lost worker's need not
 *    have. Even a caller that cancels the task must wait for it to end.
 */
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { oncePerIteration } from "../../lib/event-loop.ts";
import type { MountId, WorkerId, WritebackOpId } from "../../lib/ids.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";
import { WaitedTime } from "../../lib/waited-time.ts";
import { isLookup, mountUsedBy, opsOf, type Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import { batchConcurrency } from "../../rpc/protocol/worker/ufs-actions.ts";
import { silentAfterMs } from "../../rpc/protocol/worker-silence.ts";
import { notLeader } from "../../rpc/tcp/wire.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { abortError } from "../runtime/signals.ts";
import { type LookupCall, LookupPolls } from "./lookup-polls.ts";
import type { Poll, WorkerRegistry } from "./registry.ts";
import type { RateLimited } from "../rate-limits/ufs-rate-limits.ts";

/** Maximum tasks per heartbeat response. */
const tasksPerReply = 64;
/** Maximum tasks in flight per worker, even if the worker reports capacity for more. */
const tasksPerWorker = 48;
/** UFS requests of urgent tasks that a worker may run on top of its normal concurrency limit. */
const urgentPerWorker = 128;
/** Limits for UFS requests per worker and mount, so that a hung UFS cannot starve other mounts. */
const perMount = { urgent: 64, others: 16, loads: 16 };
/** The concurrent UFS requests of a listing or a batch of lookups on a worker. */
const requestsPerListing = 16;
/** Lower task limits that apply while a worker reports the mount's UFS as unreachable. */
const perUnreachableMount = { urgent: 1, others: 1, loads: 1 };
/** A task id combines the leader term, modulo `termsInIds`, with a per-term counter. */
const tasksPerTerm = 2 ** 32;
const termsInIds = 2 ** 20;
/** How long a task waits for a preferred worker before it accepts any other. */
const preferenceMs = 1000;
/** Any worker is without an open poll now and then. A longer wait for one is a stall. */
const minStallMs = 200;

export interface Placement {
  /** Restricts the task to this worker. */
  readonly only?: WorkerId | undefined;
  /** Preferred workers, best first. Others are used as a fallback. */
  readonly prefer?: readonly WorkerId[];
  /**
   * Marks a short task that a caller is waiting for. It is sent first, even to a worker that has
   * reached its normal concurrency limit.
   */
  readonly urgent: boolean;
  /** Exempts the task from the limit of its mount. The caller must keep such tasks few. */
  readonly isExpedited?: boolean;
  /** Cancels the task. If it was already sent, `run` still waits for the worker's result. */
  readonly cancel?: AbortSignal;
  /** Brings the task up to date when it is sent, which can be long after it was queued. */
  readonly refresh?: (task: Task) => Task;
}

interface Queued {
  readonly task: Task;
  readonly placement: Placement;
  readonly queuedMs: number;
  /** The task's mount, if that has rate limits. */
  limitedMount?: MountId | undefined;
  /** Since when the task has waited for a worker, rather than for a slot of its mount. */
  stalledAtMs?: number | undefined;
  /** True if the task was sent before, so a worker may already be running it. */
  readonly mayBeRunning?: boolean;
  resolve(result: TaskResult): void;
  reject(error: WeirError): void;
}

interface Assigned {
  readonly queued: Queued;
  readonly worker: WorkerId;
  readonly incarnation: string;
  readonly connection: number;
  /**
   * True once the worker has polled again on the same connection, which proves that it received the
   * task.
   */
  confirmed: boolean;
  /** The task went through a lookup poll, so the next heartbeat may have been sent before it. */
  mayCrossHeartbeat: boolean;
  cancelled: boolean;
}

type WithoutId<T> = T extends Task ? Omit<T, "taskId"> : never;
export type NewTask = WithoutId<Task>;

export class TaskDispatcher {
  /** The time in which reads of UFS metadata have waited for a worker that was down. */
  readonly stalls = new WaitedTime();
  readonly #clock: Clock;
  readonly #registry: WorkerRegistry;
  readonly #isLive: (worker: WorkerId) => boolean;
  readonly #isSuspect: (worker: WorkerId) => boolean;
  readonly #withheld = new Set<WorkerId>();
  readonly #leaderTerm: LeaderTerm;
  readonly #lookupPolls: LookupPolls;
  readonly #rateLimits: RateLimited["rateLimits"];
  #nextTaskId: number;
  #queue: Queued[] = [];
  readonly #assigned = new Map<number, Assigned>();
  #cancelRetry: (() => void) | undefined;

  constructor(
    options: RateLimited & {
      clock: Clock;
      registry: WorkerRegistry;
      /** Returns whether the worker is live according to the replicated state. */
      isLive: (worker: WorkerId) => boolean;
      /** Returns whether its write-back lease has expired. Default: whether it is not live. */
      isSuspect?: (worker: WorkerId) => boolean;
      leaderTerm: LeaderTerm;
    },
  ) {
    this.#clock = options.clock;
    this.#registry = options.registry;
    this.#rateLimits = options.rateLimits;
    this.#isLive = options.isLive;
    this.#isSuspect = options.isSuspect ?? ((worker) => !options.isLive(worker));
    this.#leaderTerm = options.leaderTerm;
    this.#lookupPolls = new LookupPolls(options.clock);
    // Include the term in task ids, so that a late result from an earlier leader term never matches
    // a task of this term.
    this.#nextTaskId = (options.leaderTerm.term % termsInIds) * tasksPerTerm + 1;
    const stopListening = this.#registry.onPoll((poll) => this.#polled(poll));
    this.#leaderTerm.signal.addEventListener("abort", () => {
      stopListening();
      this.#cancelRetry?.();
      this.#lookupPolls.release();
      const error = abortError(this.#leaderTerm.signal, "Stopped waiting for a worker task");
      const queued = this.#queue.splice(0);
      const assigned = [...this.#assigned.values()].map((each) => each.queued);
      this.#assigned.clear();
      for (const each of [...queued, ...assigned]) each.reject(error);
    });
  }

  /**
   * Runs a task on a worker and resolves with its result, which may be `failed`.
   * @throws WeirError `Unavailable` if the worker was lost or restarted and the task cannot be
   *   reassigned; `NotLeader` if the leader term ended; the reason of `signal`
   */
  run(task: NewTask, placement: Placement, signal: AbortSignal): Promise<TaskResult> {
    return scopedWait(({ resolve, reject, onAbort }) => {
      const aborted = signal.aborted ? signal : this.#leaderTerm.signal;
      if (aborted.aborted) throw abortError(aborted, "Cannot start a task");
      const taskId = this.#nextTaskId++;
      const queuedMs = this.#clock.monotonicMs();
      const queued: Queued = { task: { ...task, taskId }, placement, queuedMs, resolve, reject };
      // The listeners end with the wait. That matters, because one long-lived signal may be shared
      // by very many tasks.
      onAbort(signal, () => {
        this.#queue = this.#queue.filter((each) => each !== queued);
        this.#assigned.delete(taskId);
        reject(abortError(signal, "Stopped waiting for a worker task"));
      });
      onAbort(placement.cancel, () => this.#cancel(taskId));
      this.#queue.push(queued);
      this.#planRound();
    });
  }

  /** Returns whether a task on the mount that prefers this worker is likely to start soon. */
  isResponsive(worker: WorkerId, mount: MountId): boolean {
    return this.#isUp(worker) && this.#takesTasks(worker) && this.#registry.reaches(worker, mount);
  }

  /** See `WorkerRegistry.formerWorkerOf`. */
  formerWorkerOf(ops: readonly number[]): WorkerId | undefined {
    return this.#registry.formerWorkerOf(ops);
  }

  /** Returns whether a write-back operation was sent to a worker that is down, or finds none. */
  lacksWorker(op: WritebackOpId): boolean {
    const isOfOp = ({ task }: Queued) => task.kind === "writebackOp" && opsOf(task).includes(op);
    for (const { worker, queued } of this.#assigned.values())
      if (isOfOp(queued)) return !this.#isUp(worker);
    return this.#queue.find(isOfOp)?.stalledAtMs !== undefined;
  }

  #isUp(worker: WorkerId): boolean {
    return this.#registry.mayBeRunning(worker) && this.#registry.silentMs(worker) <= silentAfterMs;
  }

  /** Returns the write-back operations whose tasks have not been sent to a worker yet. */
  unsentOps(): Set<WritebackOpId> {
    return new Set(
      this.#queue.flatMap(({ task }) => (task.kind === "writebackOp" ? opsOf(task) : [])),
    );
  }

  /** See `WorkerRegistry.noWorkerHint`. */
  get noWorkerHint(): string {
    return this.#registry.noWorkerHint;
  }

  /** Returns the ids of the tasks that the worker must cancel. */
  cancelledOf(worker: WorkerId): number[] {
    return [...this.#assigned]
      .filter(([, assigned]) => assigned.worker === worker && assigned.cancelled)
      .map(([taskId]) => taskId);
  }

  #cancel(taskId: number): void {
    const queued = this.#queue.find((each) => each.task.taskId === taskId);
    if (queued !== undefined) {
      // The task was sent before and may be running. Leave it queued, so that it is resent to its
      // worker and cancelled there.
      if (queued.mayBeRunning === true) return;
      this.#queue = this.#queue.filter((each) => each !== queued);
      queued.reject(abortError(queued.placement.cancel!, "Stopped waiting for a worker task"));
      return;
    }
    const assigned = this.#assigned.get(taskId);
    if (assigned === undefined) return;
    assigned.cancelled = true;
    this.#registry.pollOf(assigned.worker)?.answer([]);
  }

  /**
   * Delivers a worker's results. Results of unknown or aborted tasks are dropped.
   * @throws WeirError `NotLeader` if a result belongs to a later leader term
   */
  results(worker: WorkerId, results: readonly TaskResult[]): void {
    if (results.some(({ taskId }) => this.#isOfLaterTerm(taskId))) throw notLeader(undefined);
    const poll = this.#registry.pollOf(worker);
    for (const result of results) {
      const assigned = this.#assigned.get(result.taskId);
      if (assigned === undefined || assigned.worker !== worker) continue;
      this.#assigned.delete(result.taskId);
      const { task } = assigned.queued;
      if (
        result.kind === "failed" &&
        result.isStillRunning === true &&
        task.kind === "writebackOp"
      ) {
        for (const op of opsOf(task)) this.#registry.isStillRunning(worker, op);
      }
      if (poll !== undefined && takesSlot(assigned.queued)) poll.freeSlots++;
      assigned.queued.resolve(result);
    }
    if (this.#queue.length > 0) this.#planRound();
  }

  /** Like `results`, and resolves with the worker's next lookups, if there are any soon. */
  async pollLookups(call: LookupCall, results: readonly TaskResult[]): Promise<readonly Task[]> {
    this.results(call.worker, results);
    // A worker that fails quickly must not attract lookups.
    return results.some(({ kind }) => kind === "failed") ? [] : this.#lookupPolls.park(call);
  }

  #isOfLaterTerm(taskId: number): boolean {
    const ahead = Math.floor(taskId / tasksPerTerm) - (this.#leaderTerm.term % termsInIds);
    return ahead !== 0 && (ahead + termsInIds) % termsInIds < termsInIds / 2;
  }

  /** Fails or reassigns the tasks of a worker that was declared lost, except changes of a UFS. */
  workerLost(worker: WorkerId): void {
    this.#giveUp(worker, (task) => !writesUfs(task), "was lost");
  }

  /** Fails or reassigns the tasks of a worker whose lease has expired, except its jobs. */
  workerSuspect(worker: WorkerId): void {
    this.#giveUp(worker, (task) => task.kind !== "runJob", "does not respond");
  }

  /** Assigns no tasks to `workers` until `decision` has settled. */
  async withhold(workers: readonly WorkerId[], decision: Promise<unknown>): Promise<void> {
    for (const worker of workers) this.#withheld.add(worker);
    try {
      await decision;
    } finally {
      for (const worker of workers) this.#withheld.delete(worker);
      this.#planRound();
    }
  }

  #giveUp(worker: WorkerId, which: (task: Task) => boolean, reason: string): void {
    this.#failTasksOf(worker, ({ queued }) => which(queued.task), reason);
    const waitsForIt = (each: Queued) => each.placement.only === worker && which(each.task);
    const stranded = this.#queue.filter(waitsForIt);
    this.#queue = this.#queue.filter((each) => !waitsForIt(each));
    for (const each of stranded) each.reject(gone(worker, reason));
  }

  /** Returns whether a task that is restricted to `worker` must stop waiting for it. */
  #isStranded({ task, mayBeRunning }: Queued, worker: WorkerId): boolean {
    if (task.kind === "runJob") return !this.#isLive(worker);
    if (writesUfs(task) && mayBeRunning === true) return this.#isSuspect(worker);
    return !this.#takesTasks(worker);
  }

  #takesTasks(worker: WorkerId): boolean {
    return this.#isLive(worker) && !this.#isSuspect(worker);
  }

  #polled(poll: Poll): void {
    this.#failTasksOf(
      poll.worker,
      (each) => each.incarnation !== poll.incarnation,
      "was restarted",
    );
    for (const [taskId, assigned] of [...this.#assigned]) {
      if (assigned.worker !== poll.worker || hasTask(poll, taskId, assigned)) continue;
      this.#assigned.delete(taskId);
      this.#queue.unshift({ ...forResend(assigned), stalledAtMs: assigned.queued.queuedMs });
    }
    if (this.#queue.length > 0) this.#planRound();
  }

  #failTasksOf(worker: WorkerId, which: (assigned: Assigned) => boolean, reason: string): void {
    for (const [taskId, assigned] of [...this.#assigned]) {
      if (assigned.worker !== worker || !which(assigned)) continue;
      this.#assigned.delete(taskId);
      const { queued } = assigned;
      const isRead = [
        "listDirectory",
        "listTree",
        "listPast",
        "readProperties",
        "readLog",
        "readSaved",
      ].includes(queued.task.kind);
      if (isRead && queued.placement.only === undefined) {
        queued.stalledAtMs = queued.queuedMs;
        this.#queue.unshift(queued);
        this.#planRound();
      } else queued.reject(gone(worker, reason));
    }
  }

  readonly #planRound = oncePerIteration(() => {
    if (!this.#leaderTerm.signal.aborted) this.#round();
  });

  #round(): void {
    const loads = new Map<WorkerId, Load>();
    this.#markLimited();
    const lookupPolls = this.#lookupPolls.oldest();
    // A heartbeat replaces a lookup poll in `loads`, but keeps its place in the order.
    for (const poll of [...lookupPolls.values(), ...this.#registry.openPolls()]) {
      if (!this.#takesTasks(poll.worker) || this.#withheld.has(poll.worker)) continue;
      const slots = poll.freeSlots;
      loads.set(poll.worker, {
        poll,
        lookupPoll: lookupPolls.get(poll.worker),
        tasks: [],
        slots,
        running: 0,
        lookups: 0,
        limited: 0,
        urgent: urgentPerWorker,
        mounts: new Map(),
      });
    }
    for (const { worker, queued } of this.#assigned.values()) {
      const load = loads.get(worker);
      if (load === undefined) continue;
      countMount(load, queued);
      if (isLookup(queued.task)) load.lookups++;
      if (queued.placement.urgent) load.urgent -= sharedRequestsOf(queued);
      else if (takesSlot(queued))
        load.slots = Math.min(load.slots, tasksPerWorker - ++load.running);
    }
    const now = this.#clock.monotonicMs();
    const left: Queued[] = [];
    const inOrder = [
      ...this.#queue.filter((each) => each.placement.urgent),
      ...this.#queue.filter((each) => !each.placement.urgent),
    ];
    for (const queued of inOrder) {
      const { urgent, only, prefer = [] } = queued.placement;
      const { stalledAtMs = now } = queued;
      if (urgent && now - stalledAtMs >= minStallMs && readsUfs(queued.task))
        this.stalls.add(stalledAtMs, now);
      // `#giveUp` does not cover a worker that fell silent before the task was queued.
      if (only !== undefined && this.#isStranded(queued, only)) {
        queued.reject(gone(only, this.#isLive(only) ? "does not respond" : "was lost"));
        continue;
      }
      const isSmall = isLookup(queued.task);
      const polling = [...loads.values()].filter(
        (load) => isSmall || load.poll !== load.lookupPoll,
      );
      const open = this.#reaching(queued, polling).filter(
        (load) =>
          load.tasks.length < tasksPerReply &&
          (urgent
            ? load.urgent > 0 || sharedRequestsOf(queued) === 0
            : load.slots > 0 || !takesSlot(queued)) &&
          (only === undefined || load.poll.worker === only) &&
          this.#hasSlotForMount(load, queued),
      );
      const preferred = prefer
        .map((worker) => open.find((load) => load.poll.worker === worker))
        .find((load) => load !== undefined);
      const mayWait =
        preferred === undefined &&
        now - queued.queuedMs < preferenceMs &&
        prefer.some((worker) => this.#takesTasks(worker));
      const waiting = isSmall ? open.find((load) => load.lookupPoll !== undefined) : undefined;
      const chosen = preferred ?? (mayWait ? undefined : (waiting ?? leastLoaded(open)));
      if (chosen === undefined) {
        queued.stalledAtMs = mayWait || polling.length === 0 ? stalledAtMs : undefined;
        left.push(queued);
        continue;
      }
      if (urgent) chosen.urgent -= sharedRequestsOf(queued);
      else if (takesSlot(queued)) chosen.slots--;
      countMount(chosen, queued);
      chosen.tasks.push(queued);
    }
    this.#queue = left;
    for (const load of loads.values()) if (load.tasks.length > 0) this.#send(load);
    // Retry on a timer, because no event marks the end of a task's wait for a preferred worker.
    this.#cancelRetry?.();
    this.#cancelRetry =
      left.length === 0 ? undefined : this.#clock.after(preferenceMs, () => this.#planRound());
  }

  /** Runs in every round, because a limit can be set while tasks are queued or running. */
  #markLimited(): void {
    const known = new Map<MountId, boolean>();
    const mark = (queued: Queued) => {
      const mount = mountUsedBy(queued.task);
      if (mount === undefined) return;
      if (!known.has(mount)) known.set(mount, this.#rateLimits?.isLimited(mount) === true);
      queued.limitedMount = known.get(mount) === true ? mount : undefined;
    };
    for (const queued of this.#queue) mark(queued);
    for (const { queued } of this.#assigned.values()) mark(queued);
  }

  #send({ poll: general, lookupPoll, tasks }: Load): void {
    const poll = lookupPoll && tasks.every(({ task }) => isLookup(task)) ? lookupPoll : general;
    for (const queued of tasks) {
      this.#assigned.set(queued.task.taskId, {
        queued,
        worker: poll.worker,
        incarnation: poll.incarnation,
        connection: poll.connection,
        confirmed: false,
        mayCrossHeartbeat: poll === lookupPoll,
        cancelled: queued.placement.cancel?.aborted === true,
      });
    }
    poll.answer(tasks.map(({ task, placement }) => placement.refresh?.(task) ?? task));
  }

  #hasSlotForMount({ poll, mounts }: Load, queued: Queued): boolean {
    const { task, placement, limitedMount: mount = mountOfTask(task) } = queued;
    if (mount === undefined || placement.isExpedited === true) return true;
    const bound = this.#registry.reaches(poll.worker, mount) ? perMount : perUnreachableMount;
    const kind = kindOf(queued);
    return (mounts.get(mount)?.[kind] ?? 0) < bound[kind];
  }

  /** Returns the workers that can reach the task's UFS, or all workers if none can. */
  #reaching({ task, placement }: Queued, loads: readonly Load[]): readonly Load[] {
    const mount = mountOfTask(task);
    if (mount === undefined || placement.only !== undefined) return loads;
    const reaching = loads.filter(({ poll }) => this.#registry.reaches(poll.worker, mount));
    return reaching.length > 0 ? reaching : loads;
  }
}

/** A worker's remaining capacity and new assignments in one scheduling round. */
interface Load {
  /** The worker's heartbeat, or `lookupPoll` if none is waiting. */
  readonly poll: Poll;
  readonly lookupPoll: Poll | undefined;
  readonly tasks: Queued[];
  slots: number;
  /** Number of tasks already assigned that count against the worker's concurrency limit. */
  running: number;
  /** Lookups already assigned. They take no slots. */
  lookups: number;
  /** Other tasks of mounts with rate limits, which take no slots either. */
  limited: number;
  urgent: number;
  /** Task counts per mount. */
  readonly mounts: Map<MountId, typeof perMount>;
}

/** Returns whether the task counts against a worker's normal concurrency limit. */
function takesSlot({ task, placement, limitedMount }: Queued): boolean {
  return !placement.urgent && task.kind !== "runJob" && limitedMount === undefined;
}

/** Returns how much an urgent task counts against `urgentPerWorker`. */
function sharedRequestsOf({ task, limitedMount }: Queued): number {
  return limitedMount === undefined ? urgentRequestsOf(task) : 0;
}

/** Loads have a bound of their own, so that they cannot keep write-back from its share of a limit. */
function kindOf({ task, placement }: Queued): keyof typeof perMount {
  if (placement.urgent) return "urgent";
  return "mount" in task ? "others" : "loads";
}

function mountOfTask(task: Task): MountId | undefined {
  return "mount" in task ? task.mount.id : undefined;
}

function countMount(load: Load, queued: Queued): void {
  const { mounts } = load;
  if (queued.limitedMount !== undefined && !queued.placement.urgent) load.limited++;
  const { task, placement, limitedMount: mount = mountOfTask(task) } = queued;
  if (mount === undefined || placement.isExpedited === true) return;
  const taken = mounts.get(mount) ?? { urgent: 0, others: 0, loads: 0 };
  mounts.set(mount, taken);
  taken[kindOf(queued)] += placement.urgent ? urgentRequestsOf(task) : concurrencyOf(task);
}

/** Returns how many UFS requests a task that looks up `count` paths has in flight. */
export function requestsOfBatch(count: number): number {
  return Math.min(count, requestsPerListing);
}

function urgentRequestsOf(task: Task): number {
  if (["findCached", "readLog", "readSaved", "pollQueues"].includes(task.kind)) return 0;
  if (task.kind === "listPackages" || task.kind === "checkModules") return 0;
  if (task.kind === "loadObjects") return requestsOfBatch(task.objects.length);
  if (task.kind !== "listDirectory") return requestsPerListing;
  return task.only === undefined ? requestsOfBatch(task.paths?.length ?? Infinity) : 1;
}

/** Returns how many UFS calls a task may have in flight. */
function concurrencyOf(task: Task): number {
  const others = task.kind === "writebackOp" ? (task.others?.length ?? 0) : 0;
  return Math.min(1 + others, batchConcurrency);
}

function leastLoaded(loads: readonly Load[]): Load | undefined {
  const roomOf = ({ slots, lookups, limited }: Load) => slots - lookups - limited;
  let best: Load | undefined;
  for (const load of loads) if (best === undefined || roomOf(load) > roomOf(best)) best = load;
  return best;
}

/**
 * Returns whether the worker received a task, judging by the task ids in its heartbeat. If the
 * heartbeat omits that list, the task counts as received if the heartbeat came over the connection
 * that carried the task, because a worker polls again only after it has received the previous
 * response.
 */
function hasTask({ taskIds, connection }: Poll, taskId: number, assigned: Assigned): boolean {
  const mayBeOlder = assigned.mayCrossHeartbeat && assigned.connection === connection;
  assigned.mayCrossHeartbeat = false;
  if (mayBeOlder) return true;
  if (taskIds !== undefined) return taskIds.includes(taskId);
  assigned.confirmed ||= assigned.connection === connection;
  return assigned.confirmed;
}

/** Prepares a task for resending. Tasks that write to a UFS must go to the same worker. */
function forResend({ queued, worker }: Assigned): Queued {
  if (!writesUfs(queued.task)) return queued;
  return { ...queued, placement: { ...queued.placement, only: worker }, mayBeRunning: true };
}

function readsUfs(task: Task): boolean {
  return mountOfTask(task) !== undefined && !writesUfs(task);
}

function writesUfs({ kind }: Task): boolean {
  return kind === "writebackOp" || kind === "stage";
}

function gone(worker: WorkerId, reason: string): WeirError {
  return new WeirError("Unavailable", `Cannot finish a task: worker ${worker} ${reason}`, {
    outcome: "unknown",
  });
}
