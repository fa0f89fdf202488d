/**
 * Assigns jobs to workers. Jobs queue on the leader, so a new or idle worker gets work at once.
 *
 * Invariants
 * 1. A worker gets no more jobs than it has slots, apart from jobs started by previous leaders.
 * 2. Jobs with a waiting reader go first. Otherwise the order is first come, first served.
 * 3. If another worker is free, a job waits at most `preferenceMs` for one that caches its inputs.
 * 4. A job that needs limits or isolation goes to a worker that lacks them (and will reject the job)
 *    only if no capable worker is expected. If GPUs, a partition or an image are lacking, the job is
 *    refused instead, even while all slots are busy.
 * 5. Jobs have no more GPUs than exist, even if several workers share them. A job that waits for GPUs
 *    holds the free ones of one worker, or a stream of smaller jobs would starve it.
 */
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { oncePerIteration } from "../../lib/event-loop.ts";
import type { WorkerId } from "../../lib/ids.ts";
import {
  gpuCountOf,
  noResources,
  type ResourceOffer,
  shortfallOf,
  shortfallOfAll,
} from "../../rpc/protocol/lineage/job-resources.ts";
import type { Job } from "../../rpc/protocol/lineage/jobs.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { abortError } from "../runtime/signals.ts";

/** A reachable worker that accepts jobs. */
export interface JobHost {
  readonly id: WorkerId;
  /** Maximum number of concurrent jobs. */
  readonly slots: number;
  /** Whether the worker can enforce CPU and memory limits. */
  readonly limitsJobs: boolean;
  /** Whether the worker can run ordinary users' jobs. */
  readonly isolatesJobs: boolean;
  readonly offer?: ResourceOffer | undefined;
  /**
   * The path at which this worker can mount a job's inputs and outputs. It is "" if none is set,
   * and undefined if the worker does not support such mounts.
   */
  readonly mountPoint?: string | undefined;
}

export interface JobNeeds {
  readonly job: Job;
  /** The job must run in a sandbox, because its owner is not an admin. */
  readonly needsIsolation?: boolean;
}

export interface JobSlotRequest extends JobNeeds {
  /** Preferred workers, best first. Other workers are acceptable. */
  readonly prefer: readonly WorkerId[];
  /** The worker on which the last attempt failed. Avoided if possible. */
  readonly avoid: WorkerId | undefined;
  /** Returns whether a reader is waiting for the job's outputs. */
  readonly isRead: () => boolean;
  /** Returns whether the job was deleted or replaced. It must then stop holding GPUs. */
  readonly isAbandoned?: () => boolean;
  /** Called whenever the job is passed over. `reason` continues "The job waits for". */
  readonly onWait?: (reason: string) => void;
}

/** A reserved job slot on a worker. The caller must free it. */
export interface JobSlot {
  readonly worker: WorkerId;
  free(): void;
}

interface Waiting {
  readonly request: JobSlotRequest;
  readonly sinceMs: number;
  /** Since when no reachable worker has been capable of running the job, if that is so. */
  unservableMs?: number | undefined;
  resolve(slot: JobSlot | undefined): void;
  reject(error: Error): void;
}

const preferenceMs = 1000;
/** How long a job waits when no worker accepts jobs, or when the capable ones are down. */
const hostWaitMs = 30_000;
const freeSlot = "a free job slot (worker.jobSlots)";

export class JobScheduler {
  readonly #hosts: () => readonly JobHost[];
  readonly #expectsWorkerFor: (needs: JobNeeds) => boolean;
  readonly #clock: Clock;
  readonly #leaderTerm: Pick<LeaderTerm, "signal">;
  #waiting: Waiting[] = [];
  readonly #running = new Map<WorkerId, number>();
  readonly #usedGpus = new Map<WorkerId, number>();
  /** The keys of each worker's GPUs. They stay while it drains or is silent, as its jobs do. */
  readonly #gpuKeys = new Map<WorkerId, readonly string[]>();
  /** The last time that any worker accepted jobs. */
  #servedMs = Number.NEGATIVE_INFINITY;
  #cancelTimer: () => void = () => undefined;

  constructor(options: {
    hosts: () => readonly JobHost[];
    /** Returns whether a currently unavailable worker that could run the job may come back soon. */
    expectsWorkerFor: (needs: JobNeeds) => boolean;
    clock: Clock;
    leaderTerm: Pick<LeaderTerm, "signal">;
  }) {
    this.#hosts = options.hosts;
    this.#expectsWorkerFor = options.expectsWorkerFor;
    this.#clock = options.clock;
    this.#leaderTerm = options.leaderTerm;
    this.#leaderTerm.signal.addEventListener("abort", () => {
      this.#cancelTimer();
      const error = abortError(this.#leaderTerm.signal, "Stopped waiting for a worker");
      for (const each of this.#waiting.splice(0)) each.reject(error);
    });
  }

  /** Whether any worker currently accepts jobs. */
  get hasHost(): boolean {
    return this.#hosts().length > 0;
  }

  /**
   * Waits until a worker can run one more job, and reserves that capacity. Returns undefined if no
   * worker has accepted jobs for `hostWaitMs`.
   * @throws WeirError `NotLeader` when the leader term ends; `NotFound` if the job is abandoned;
   *   `NotSupported`, with the reason as its message, if no worker has the resources that it names
   */
  take(request: JobSlotRequest): Promise<JobSlot | undefined> {
    return new Promise((resolve, reject) => {
      this.#waiting.push({ request, sinceMs: this.#clock.monotonicMs(), resolve, reject });
      this.#planRound();
    });
  }

  /** Counts a job against a worker's slots and GPUs, such as a job already running there. */
  occupy(worker: WorkerId, gpus = 0): JobSlot {
    this.#running.set(worker, (this.#running.get(worker) ?? 0) + 1);
    this.#usedGpus.set(worker, (this.#usedGpus.get(worker) ?? 0) + gpus);
    let isFree = false;
    return {
      worker,
      free: () => {
        if (isFree) return;
        isFree = true;
        this.#running.set(worker, this.#running.get(worker)! - 1);
        this.#usedGpus.set(worker, this.#usedGpus.get(worker)! - gpus);
        this.#planRound();
      },
    };
  }

  /** Defers scheduling so that requests from one event loop iteration are prioritized together. */
  readonly #planRound = oncePerIteration(() => {
    if (!this.#leaderTerm.signal.aborted && this.#waiting.length > 0) this.#round();
  });

  #round(): void {
    const nowMs = this.#clock.monotonicMs();
    const workers = this.#capacities();
    if (workers.length > 0) this.#servedMs = nowMs;
    const inOrder = [
      ...this.#waiting.filter(({ request }) => request.isRead()),
      ...this.#waiting.filter(({ request }) => !request.isRead()),
    ];
    const served = new Set(inOrder.filter((each) => this.#serve(each, workers, nowMs)));
    this.#waiting = this.#waiting.filter((each) => !served.has(each));
    // Also run on a timer: no event signals a new worker or the end of `preferenceMs`.
    this.#cancelTimer();
    if (this.#waiting.length === 0) return;
    this.#cancelTimer = this.#clock.after(preferenceMs, () => this.#planRound());
  }

  #capacities(): Capacity[] {
    const workers = this.#hosts().map((host): Capacity => {
      const { id, slots, offer = noResources } = host;
      this.#gpuKeys.set(id, offer.gpus ?? []);
      const free = slots - (this.#running.get(id) ?? 0);
      return { ...host, offer, free, freeGpus: gpuCountOf(offer), isHeld: false };
    });
    for (const [id, count] of this.#usedGpus) takeGpus(workers, this.#gpuKeys.get(id), count);
    return workers;
  }

  /** Gives a job its slot, refuses it, or tells it why it waits. Returns whether its wait is over. */
  #serve(waiting: Waiting, workers: readonly Capacity[], nowMs: number): boolean {
    const { request, sinceMs } = waiting;
    const { job } = request;
    const waitFor = (reason: string) => {
      request.onWait?.(reason);
      return false;
    };
    const isFull = workers.length > 0 && workers.every(({ free }) => free <= 0);
    if (isFull && (job.gpus ?? job.partition ?? job.image) === undefined) return waitFor(freeSlot);
    if (job.gpus && request.isAbandoned?.() === true) {
      waiting.reject(new WeirError("NotFound", "Cannot run the job: it was deleted or replaced"));
      return true;
    }
    const hasCapable = workers.some((worker) => isCapable(worker, request));
    // Count from the outage. A job may have been queued for hours when its worker restarts.
    waiting.unservableMs = hasCapable ? undefined : (waiting.unservableMs ?? nowMs);
    if (waiting.unservableMs !== undefined) {
      if (nowMs - waiting.unservableMs < hostWaitMs && this.#expectsWorkerFor(request))
        return waitFor("a worker that can run it to come back");
      const offers = workers.map(({ offer }) => offer);
      const shortfall = shortfallOfAll(offers, job);
      if (shortfall !== undefined) {
        waiting.reject(new WeirError("NotSupported", shortfall));
        return true;
      }
    }
    if (workers.length === 0) {
      if (nowMs - Math.max(sinceMs, this.#servedMs) < hostWaitMs)
        return waitFor("a live worker that takes jobs");
      waiting.resolve(undefined);
      return true;
    }
    const eligible = eligibleWorkers(workers, request);
    // A job that will be rejected does not wait for GPUs.
    const gpus = hasCapable ? (job.gpus ?? 0) : 0;
    const ready = eligible.filter(({ freeGpus }) => gpus === 0 || freeGpus >= gpus);
    const candidate = chooseWorker(request, ready, nowMs - sinceMs < preferenceMs);
    const holder = candidate ?? bestOf(eligible, ({ freeGpus }) => freeGpus)[0]!;
    const turn = holder.isHeld ? ", after earlier jobs" : "";
    const sharing = takeGpus(workers, holder.offer.gpus, gpus);
    if (candidate !== undefined) {
      candidate.free--;
      waiting.resolve(this.occupy(candidate.id, gpus));
      return true;
    }
    if (ready.length > 0) return waitFor(freeSlot);
    // A worker that shares only some of the GPUs might give a later job just those.
    for (const each of sharing) [each.freeGpus, each.isHeld] = [Math.min(0, each.freeGpus), true];
    return waitFor(`${gpus} free ${gpus === 1 ? "GPU" : "GPUs"} on one worker${turn}`);
  }
}

interface Capacity extends JobHost {
  readonly offer: ResourceOffer;
  free: number;
  freeGpus: number;
  /** Whether an earlier job waits for this worker's GPUs. */
  isHeld: boolean;
}

/**
 * Counts `count` of the GPUs `keys` as taken on every worker that has some of them, and returns
 * those workers. Workers choose the devices themselves, so this assumes the shared ones go first.
 */
function takeGpus(
  workers: readonly Capacity[],
  keys: readonly string[] | undefined,
  count: number,
): Capacity[] {
  if (count === 0) return [];
  const among = new Set(keys);
  const sharing: Capacity[] = [];
  for (const worker of workers) {
    const shared = worker.offer.gpus?.filter((key) => among.has(key)).length ?? 0;
    worker.freeGpus -= Math.min(count, shared);
    if (shared > 0) sharing.push(worker);
  }
  return sharing;
}

/** Returns the workers with the highest score. */
function bestOf(workers: readonly Capacity[], scoreOf: (worker: Capacity) => number): Capacity[] {
  const best = Math.max(...workers.map(scoreOf));
  return workers.filter((worker) => scoreOf(worker) === best);
}

/** Returns whether a worker can provide the limits, isolation and resources that a job needs. */
export function isCapable(
  { limitsJobs, isolatesJobs, offer }: Pick<JobHost, "limitsJobs" | "isolatesJobs" | "offer">,
  { job, needsIsolation = false }: JobNeeds,
): boolean {
  const needsLimits = (job.cpuMillis ?? job.memoryBytes) !== undefined;
  if (shortfallOf(offer ?? noResources, job) !== undefined) return false;
  return (limitsJobs || !needsLimits) && (isolatesJobs || !needsIsolation);
}

/** Returns the workers that meet the job's requirements. */
function eligibleWorkers(
  workers: readonly Capacity[],
  request: JobSlotRequest,
): readonly Capacity[] {
  const { job } = request;
  const fitting = workers.filter((worker) => {
    if (job.mount !== undefined && job.mount.point !== worker.mountPoint) return false;
    return isCapable(worker, request);
  });
  if (fitting.length > 0) return fitting;
  // If none qualifies, a worker that has the job's resources rejects it and says what else it lacks.
  return workers.filter(({ offer }) => shortfallOf(offer, job) === undefined);
}

/** Returns the worker that should run the job now, if any. */
function chooseWorker(
  request: JobSlotRequest,
  eligible: readonly Capacity[],
  mayWait: boolean,
): Capacity | undefined {
  const { prefer, avoid } = request;
  const open = eligible.filter(({ free }) => free > 0);
  for (const worker of prefer) {
    const preferred = open.find(({ id }) => id === worker);
    if (preferred !== undefined) return preferred;
  }
  if (mayWait && eligible.some(({ id }) => prefer.includes(id))) return undefined;
  const others = open.filter(({ id }) => id !== avoid);
  return (others.length > 0 ? others : open).reduce<Capacity | undefined>(
    (best, candidate) => (best === undefined || candidate.free > best.free ? candidate : best),
    undefined,
  );
}
