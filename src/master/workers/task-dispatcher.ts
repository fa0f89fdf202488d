/**
 * Tasks of the leader on their way to workers and back: hands each to a live worker that has a slot, and gives the
 * result to whoever asked. Lives as long as one leader term.
 *
 * Invariants
 * 1. A task ends with a result, or with an error when its worker is lost or restarted, its caller gives up, or the
 *    leader term ends. What only lists goes to another worker instead of the one that is lost or restarted.
 * 2. A task that its worker does not have (any more) though it did not answer here is handed over again: the hand-over was
 *    lost, or the answer was. Workers execute a task that they get twice once, or twice with the same effect.
 * 3. Tasks about one mount never take all the room of a worker. Jobs take none of it: who gives them out minds their slots.
 * 4. A side effect on a store is handed to no second worker: it is asked for again only as a new task, after this one
 *    ended. It ends with the worker's answer, or when the worker can do nothing any more: lost (it was silent for longer
 *    than it goes on by itself) or restarted. Who does not want it any more has it cancelled, and waits for that.
 */
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { MountId, WorkerId } from "../../lib/ids.ts";
import { opsOf, type Task, type TaskResult } from "../../rpc/protocol/tasks.ts";
import { notLeader } from "../../rpc/transport/wire.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { abortError } from "../runtime/signals.ts";
import type { Poll, WorkerRegistry } from "./registry.ts";

/** Most tasks in one reply. */
const tasksPerReply = 64;
/** Most tasks in flight at one worker, however many slots it offers. */
const tasksPerWorker = 48;
/** Short tasks beyond a worker's slots: somebody waits for them. */
const urgentPerWorker = 8;
/** Of these, those about one mount: a store that hangs leaves room for the others. */
const perMount = { urgent: 4, others: 16 };
/** About a mount whose store does not answer the worker: it refuses them at once, and learns by itself when it answers. */
const perSilentMount = { urgent: 1, others: 1 };
/** The ids of tasks begin anew with each term, and the terms in them after so many. */
const tasksPerTerm = 2 ** 32;
const termsInIds = 2 ** 20;
/** How long a task waits for the workers that it prefers before any other will do. */
const preferenceMs = 1000;

export interface Placement {
  /** No other worker will do. */
  readonly only?: WorkerId | undefined;
  /** In order; others will do. */
  readonly prefer?: readonly WorkerId[];
  /** Short, and somebody waits: goes before others and needs no free slot. */
  readonly urgent: boolean;
  /** Aborted: the worker is asked to end the task, which ends with its answer; at once if none can have it. */
  readonly cancel?: AbortSignal;
}

interface Queued {
  readonly task: Task;
  readonly placement: Placement;
  readonly queuedMs: number;
  /** A worker may be at it already: whether the hand-over arrived is not known. */
  readonly mayGoOn?: boolean;
  resolve(result: TaskResult): void;
  reject(error: WeirError): void;
}

interface Assigned {
  readonly queued: Queued;
  readonly worker: WorkerId;
  readonly incarnation: string;
  readonly connection: number;
  /** Of a worker that does not say what it has: a later heartbeat on the same connection showed it. */
  confirmed: boolean;
  cancelled: boolean;
}

type WithoutId<T> = T extends Task ? Omit<T, "taskId"> : never;
export type NewTask = WithoutId<Task>;

export class TaskDispatcher {
  readonly #clock: Clock;
  readonly #registry: WorkerRegistry;
  readonly #isLive: (worker: WorkerId) => boolean;
  readonly #leaderTerm: LeaderTerm;
  #nextTaskId: number;
  #queue: Queued[] = [];
  readonly #assigned = new Map<number, Assigned>();
  #roundPlanned = false;
  #cancelRetry: (() => void) | undefined;

  constructor(options: {
    clock: Clock;
    registry: WorkerRegistry;
    /** Whether the state counts the worker as live. */
    isLive: (worker: WorkerId) => boolean;
    leaderTerm: LeaderTerm;
  }) {
    this.#clock = options.clock;
    this.#registry = options.registry;
    this.#isLive = options.isLive;
    this.#leaderTerm = options.leaderTerm;
    // Ids of different leader terms differ, so that a late result is never taken for another's.
    this.#nextTaskId = (options.leaderTerm.term % termsInIds) * tasksPerTerm + 1;
    const stopListening = this.#registry.onPoll((poll) => this.#polled(poll));
    this.#leaderTerm.signal.addEventListener("abort", () => {
      stopListening();
      this.#cancelRetry?.();
      const error = abortError(this.#leaderTerm.signal, "Cannot wait for a task");
      const queued = this.#queue.splice(0);
      const assigned = [...this.#assigned.values()].map((each) => each.queued);
      this.#assigned.clear();
      for (const each of [...queued, ...assigned]) each.reject(error);
    });
  }

  /**
   * Has a worker execute a task; resolves with what it answered, `failed` included.
   * @throws WeirError `Unavailable` when the worker was lost or restarted before it answered, and another one must not do the
   *   same; `NotLeader` when the leader term ended; the reason of `signal`
   */
  run(task: NewTask, placement: Placement, signal: AbortSignal): Promise<TaskResult> {
    return new Promise((resolve, reject) => {
      const aborted = signal.aborted ? signal : this.#leaderTerm.signal;
      if (aborted.aborted) {
        reject(abortError(aborted, "Cannot start a task"));
        return;
      }
      const taskId = this.#nextTaskId++;
      const onAbort = () => {
        this.#queue = this.#queue.filter((each) => each !== queued);
        this.#assigned.delete(taskId);
        queued.reject(abortError(signal, "Cannot wait for a task"));
      };
      const queued: Queued = {
        task: { ...task, taskId },
        placement,
        queuedMs: this.#clock.monotonicMs(),
        resolve: (result) => {
          stopListening();
          resolve(result);
        },
        reject: (error) => {
          stopListening();
          reject(error);
        },
      };
      const onCancel = () => this.#cancel(taskId);
      // One signal may stand for as many tasks as there are files.
      const stopListening = () => {
        signal.removeEventListener("abort", onAbort);
        placement.cancel?.removeEventListener("abort", onCancel);
      };
      signal.addEventListener("abort", onAbort, { once: true });
      placement.cancel?.addEventListener("abort", onCancel, { once: true });
      this.#queue.push(queued);
      this.#planRound();
    });
  }

  /** Tasks that the worker is to end. */
  cancelledOf(worker: WorkerId): number[] {
    return [...this.#assigned]
      .filter(([, assigned]) => assigned.worker === worker && assigned.cancelled)
      .map(([taskId]) => taskId);
  }

  #cancel(taskId: number): void {
    const queued = this.#queue.find((each) => each.task.taskId === taskId);
    if (queued !== undefined) {
      // It is handed over again, and cancelled there.
      if (queued.mayGoOn === true) return;
      this.#queue = this.#queue.filter((each) => each !== queued);
      queued.reject(abortError(queued.placement.cancel!, "Cannot wait for a task"));
      return;
    }
    const assigned = this.#assigned.get(taskId);
    if (assigned === undefined) return;
    assigned.cancelled = true;
    this.#registry.pollOf(assigned.worker)?.answer([]);
  }

  /**
   * Takes what a worker answered; results of tasks that nobody waits for are dropped.
   * @throws WeirError `NotLeader` when it is for a later leader, of which this master has not heard yet
   */
  results(worker: WorkerId, results: readonly TaskResult[]): void {
    if (results.some(({ taskId }) => this.#isOfLaterTerm(taskId))) throw notLeader(undefined);
    const poll = this.#registry.pollOf(worker);
    for (const result of results) {
      const assigned = this.#assigned.get(result.taskId);
      if (assigned === undefined || assigned.worker !== worker) continue;
      this.#assigned.delete(result.taskId);
      const { task } = assigned.queued;
      if (result.kind === "failed" && result.goesOn === true && task.kind === "writebackOp") {
        for (const op of opsOf(task)) this.#registry.goesOn(worker, op);
      }
      if (poll !== undefined && takesSlot(assigned.queued)) poll.freeSlots++;
      assigned.queued.resolve(result);
    }
    if (this.#queue.length > 0) this.#planRound();
  }

  #isOfLaterTerm(taskId: number): boolean {
    const ahead = Math.floor(taskId / tasksPerTerm) - (this.#leaderTerm.term % termsInIds);
    return ahead !== 0 && (ahead + termsInIds) % termsInIds < termsInIds / 2;
  }

  /** The state no longer counts the worker as live. */
  workerLost(worker: WorkerId): void {
    this.#failTasksOf(worker, () => true, "was lost");
    const waitsForIt = (each: Queued) => each.placement.only === worker;
    const stranded = this.#queue.filter(waitsForIt);
    this.#queue = this.#queue.filter((each) => !waitsForIt(each));
    for (const each of stranded) each.reject(gone(worker, "was lost"));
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
      this.#queue.unshift(handedAgain(assigned));
    }
    if (this.#queue.length > 0) this.#planRound();
  }

  #failTasksOf(worker: WorkerId, which: (assigned: Assigned) => boolean, why: string): void {
    for (const [taskId, assigned] of [...this.#assigned]) {
      if (assigned.worker !== worker || !which(assigned)) continue;
      this.#assigned.delete(taskId);
      const { queued } = assigned;
      if (queued.task.kind === "listDirectory" && queued.placement.only === undefined) {
        this.#queue.unshift(queued);
        this.#planRound();
      } else queued.reject(gone(worker, why));
    }
  }

  #planRound(): void {
    if (this.#roundPlanned) return;
    this.#roundPlanned = true;
    setImmediate(() => {
      this.#roundPlanned = false;
      if (!this.#leaderTerm.signal.aborted) this.#round();
    });
  }

  #round(): void {
    const loads = new Map<WorkerId, Load>();
    for (const poll of this.#registry.openPolls()) {
      if (!this.#isLive(poll.worker)) continue;
      const slots = poll.freeSlots;
      loads.set(poll.worker, {
        poll,
        tasks: [],
        slots,
        urgent: urgentPerWorker,
        mounts: new Map(),
      });
    }
    const space = new Map<WorkerId, number>();
    for (const { worker, queued } of this.#assigned.values()) {
      const load = loads.get(worker);
      if (load === undefined) continue;
      countMount(load, queued);
      if (queued.placement.urgent) load.urgent--;
      else if (takesSlot(queued)) space.set(worker, (space.get(worker) ?? tasksPerWorker) - 1);
    }
    for (const [worker, left] of space) {
      const load = loads.get(worker)!;
      load.slots = Math.min(load.slots, left);
    }
    const now = this.#clock.monotonicMs();
    const left: Queued[] = [];
    const inOrder = [
      ...this.#queue.filter((each) => each.placement.urgent),
      ...this.#queue.filter((each) => !each.placement.urgent),
    ];
    for (const queued of inOrder) {
      const { urgent, only, prefer = [] } = queued.placement;
      // It may have been lost before the task came.
      if (only !== undefined && !this.#isLive(only)) {
        queued.reject(gone(only, "was lost"));
        continue;
      }
      const open = this.#reaching(queued, [...loads.values()]).filter(
        (load) =>
          load.tasks.length < tasksPerReply &&
          (urgent ? load.urgent > 0 : load.slots > 0 || !takesSlot(queued)) &&
          (only === undefined || load.poll.worker === only) &&
          this.#hasSpaceForMount(load, queued),
      );
      const preferred = prefer
        .map((worker) => open.find((load) => load.poll.worker === worker))
        .find((load) => load !== undefined);
      const mayWait =
        preferred === undefined &&
        now - queued.queuedMs < preferenceMs &&
        prefer.some((worker) => this.#isLive(worker));
      const chosen = preferred ?? (mayWait ? undefined : maxSlots(open));
      if (chosen === undefined) {
        left.push(queued);
        continue;
      }
      if (urgent) chosen.urgent--;
      else if (takesSlot(queued)) chosen.slots--;
      countMount(chosen, queued);
      chosen.tasks.push(queued.task);
      this.#assigned.set(queued.task.taskId, {
        queued,
        worker: chosen.poll.worker,
        incarnation: chosen.poll.incarnation,
        connection: chosen.poll.connection,
        confirmed: false,
        cancelled: queued.placement.cancel?.aborted === true,
      });
    }
    this.#queue = left;
    for (const { poll, tasks } of loads.values()) {
      if (tasks.length > 0) poll.answer(tasks);
    }
    // Polls and results start the next round; only the end of a preference has no event of its own.
    this.#cancelRetry?.();
    this.#cancelRetry =
      left.length === 0 ? undefined : this.#clock.after(preferenceMs, () => this.#planRound());
  }

  #hasSpaceForMount({ poll, mounts }: Load, { task, placement }: Queued): boolean {
    const mount = mountOfTask(task);
    if (mount === undefined) return true;
    const bound = this.#registry.reaches(poll.worker, mount) ? perMount : perSilentMount;
    const taken = mounts.get(mount) ?? { urgent: 0, others: 0 };
    return placement.urgent ? taken.urgent < bound.urgent : taken.others < bound.others;
  }

  /** Those whose worker gets answers of the store that the task is about; all of them if there is none. */
  #reaching({ task }: Queued, loads: readonly Load[]): readonly Load[] {
    const mount = mountOfTask(task);
    if (mount === undefined) return loads;
    const reaching = loads.filter(({ poll }) => this.#registry.reaches(poll.worker, mount));
    return reaching.length > 0 ? reaching : loads;
  }
}

/** What a worker has and gets in one round. */
interface Load {
  readonly poll: Poll;
  readonly tasks: Task[];
  slots: number;
  urgent: number;
  /** Tasks about each mount. */
  readonly mounts: Map<MountId, { urgent: number; others: number }>;
}

/** Whether it counts among the tasks that a worker has at once. */
function takesSlot({ task, placement }: Queued): boolean {
  return !placement.urgent && task.kind !== "runJob";
}

function mountOfTask(task: Task): MountId | undefined {
  return "mount" in task ? task.mount.id : undefined;
}

function countMount({ mounts }: Load, { task, placement }: Queued): void {
  const mount = mountOfTask(task);
  if (mount === undefined) return;
  const taken = mounts.get(mount) ?? { urgent: 0, others: 0 };
  mounts.set(mount, taken);
  if (placement.urgent) taken.urgent++;
  else taken.others++;
}

function maxSlots<L extends { slots: number }>(loads: readonly L[]): L | undefined {
  let best: L | undefined;
  for (const load of loads) if (best === undefined || load.slots > best.slots) best = load;
  return best;
}

/** Whether a worker that asks for more has the task. It asks only after it took, or missed, what it was given before. */
function hasTask({ taskIds, connection }: Poll, taskId: number, assigned: Assigned): boolean {
  if (taskIds !== undefined) return taskIds.includes(taskId);
  assigned.confirmed ||= assigned.connection === connection;
  return assigned.confirmed;
}

/** Another worker may be asked for what has no effects. */
function handedAgain({ queued, worker }: Assigned): Queued {
  if (queued.task.kind !== "writebackOp" && queued.task.kind !== "stage") return queued;
  return { ...queued, placement: { ...queued.placement, only: worker }, mayGoOn: true };
}

function gone(worker: WorkerId, why: string): WeirError {
  return new WeirError("Unavailable", `Cannot finish a task: worker ${String(worker)} ${why}`, {
    outcome: "unknown",
  });
}
