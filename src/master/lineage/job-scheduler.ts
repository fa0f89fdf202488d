/**
 * Assigns jobs to workers. Jobs queue on the leader, so a new or idle worker gets work at once.
 *
 * Invariants
 * 1. A worker gets no more jobs than it has slots, apart from jobs started by previous leaders.
 * 2. Jobs with a waiting reader go first. Otherwise the order is first come, first served.
 * 3. If another worker is free, a job waits at most `preferenceMs` for one that caches its inputs.
 * 4. A job that needs limits, isolation, GPUs, a partition or an image goes to a worker that lacks
 *    them (and will reject the job) only if no capable worker is expected.
 * 5. A worker's jobs have no more GPUs than it has. A job that waits for GPUs holds the free ones of
 *    one worker, or a stream of smaller jobs would starve it.
 */
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { oncePerIteration } from "../../lib/event-loop.ts";
import type { WorkerId } from "../../lib/ids.ts";
import {
  noResources,
  type ResourceOffer,
  shortfallOf,
} from "../../rpc/protocol/lineage/job-resources.ts";
import type { Job } from "../../rpc/protocol/namespace.ts";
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
}

/** A reserved job slot on a worker. The caller must free it. */
export interface JobSlot {
  readonly worker: WorkerId;
  free(): void;
}

interface Waiting {
  readonly request: JobSlotRequest;
  readonly sinceMs: number;
  resolve(slot: JobSlot | undefined): void;
  reject(error: Error): void;
}

const preferenceMs = 1000;
/** How long a job waits when no worker accepts jobs. */
const hostWaitMs = 30_000;

export class JobScheduler {
  readonly #hosts: () => readonly JobHost[];
  readonly #expectsWorkerFor: (needs: JobNeeds) => boolean;
  readonly #clock: Clock;
  readonly #leaderTerm: Pick<LeaderTerm, "signal">;
  #waiting: Waiting[] = [];
  readonly #running = new Map<WorkerId, number>();
  readonly #usedGpus = new Map<WorkerId, number>();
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
   * @throws WeirError `NotLeader` when the leader term ends; `NotFound` if the job is abandoned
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
    const workers = this.#hosts().map((host): Capacity => {
      const freeGpus = gpusOf(host) - (this.#usedGpus.get(host.id) ?? 0);
      return { ...host, freeGpus, free: host.slots - (this.#running.get(host.id) ?? 0) };
    });
    if (workers.length > 0) this.#servedMs = nowMs;
    const inOrder = [
      ...this.#waiting.filter(({ request }) => request.isRead()),
      ...this.#waiting.filter(({ request }) => !request.isRead()),
    ];
    const served = new Set<Waiting>();
    for (const each of inOrder) {
      if (workers.length > 0 && workers.every(({ free }) => free <= 0)) break;
      if (each.request.job.gpus && each.request.isAbandoned?.() === true) {
        served.add(each);
        each.reject(new WeirError("NotFound", "Cannot run the job: it was deleted or replaced"));
        continue;
      }
      const waitedMs = nowMs - each.sinceMs;
      const hasCapable = workers.some((worker) => isCapable(worker, each.request));
      if (!hasCapable && waitedMs < hostWaitMs && this.#expectsWorkerFor(each.request)) continue;
      const eligible = eligibleWorkers(workers, each.request);
      // A job that will be rejected does not wait for GPUs.
      const gpus = hasCapable ? (each.request.job.gpus ?? 0) : 0;
      const ready = eligible.filter(({ freeGpus }) => gpus === 0 || freeGpus >= gpus);
      const candidate = chooseWorker(each.request, ready, waitedMs < preferenceMs);
      const holder = candidate ?? bestOf(eligible, ({ freeGpus }) => freeGpus)[0];
      if (holder !== undefined) holder.freeGpus -= gpus;
      if (candidate !== undefined) candidate.free--;
      else if (nowMs - Math.max(each.sinceMs, this.#servedMs) < hostWaitMs) continue;
      served.add(each);
      each.resolve(candidate && this.occupy(candidate.id, gpus));
    }
    this.#waiting = this.#waiting.filter((each) => !served.has(each));
    // Also run on a timer: no event signals a new worker or the end of `preferenceMs`.
    this.#cancelTimer();
    if (this.#waiting.length === 0) return;
    this.#cancelTimer = this.#clock.after(preferenceMs, () => this.#planRound());
  }
}

interface Capacity extends JobHost {
  free: number;
  freeGpus: number;
}

/** An engine queues jobs for GPUs itself, so its worker counts as having any number. */
function gpusOf({ offer = noResources }: JobHost): number {
  return offer.gpus ?? Infinity;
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
  // If none qualifies, a worker rejects the job. The closest match can say what is allowed.
  if (job.partition !== undefined)
    return bestOf(workers, ({ offer }) => Number(offer?.engine === "slurm"));
  if (job.image !== undefined)
    return bestOf(workers, ({ offer }) => Number(offer?.engine === "kubernetes"));
  return job.gpus === undefined ? workers : bestOf(workers, gpusOf);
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
