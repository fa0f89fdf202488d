/**
 * Which worker runs which job, and when. Jobs wait here and not at workers, so one that comes, or comes free, has work at once.
 *
 * Invariants
 * 1. A worker has no more jobs from here than it has slots for them, besides those that leaders of before gave it.
 * 2. Jobs whose outputs somebody waits to read go first, then who came first.
 * 3. A job waits for a worker that holds bytes of its inputs for at most `preferenceMs` while another one is free.
 * 4. A job with limits goes to a worker that cannot hold it to them, and will refuse it, only where none is expected that can.
 */
import type { Clock } from "../../lib/clock.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Job } from "../../rpc/protocol/namespace.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { abortError } from "../runtime/signals.ts";

/** A worker that runs jobs, and can be reached now. */
export interface JobHost {
  readonly id: WorkerId;
  /** Jobs that it runs at once. */
  readonly slots: number;
  /** It can hold jobs to limits of processor time and memory. */
  readonly limitsJobs: boolean;
  /** Where it shows jobs their files as on a mount; "": nowhere. Undefined: it would pass over that they ask for it. */
  readonly mountPoint?: string | undefined;
}

export interface JobWish {
  /** In order; others will do. */
  readonly prefer: readonly WorkerId[];
  /** Where it went wrong the last time: another one is better. */
  readonly avoid: WorkerId | undefined;
  readonly job: Job;
  /** Whether somebody waits to read what comes of it. */
  readonly isRead: () => boolean;
}

/** A slot of a worker, to be given back. */
export interface JobSlot {
  readonly worker: WorkerId;
  free(): void;
}

interface Waiting {
  readonly wish: JobWish;
  readonly sinceMs: number;
  resolve(slot: JobSlot | undefined): void;
  reject(error: Error): void;
}

const preferenceMs = 1000;
/** How long a job waits where no worker runs jobs at all. */
const hostWaitMs = 30_000;

export class JobScheduler {
  readonly #hosts: () => readonly JobHost[];
  readonly #expectsLimits: () => boolean;
  readonly #clock: Clock;
  readonly #leaderTerm: Pick<LeaderTerm, "signal">;
  #waiting: Waiting[] = [];
  readonly #running = new Map<WorkerId, number>();
  /** When there was a worker for jobs the last time. */
  #servedMs = Number.NEGATIVE_INFINITY;
  #isRoundPlanned = false;
  #cancelTimer: () => void = () => undefined;

  constructor(options: {
    hosts: () => readonly JobHost[];
    /** Whether a worker that can hold jobs to limits may soon be back. */
    expectsLimits: () => boolean;
    clock: Clock;
    leaderTerm: Pick<LeaderTerm, "signal">;
  }) {
    this.#hosts = options.hosts;
    this.#expectsLimits = options.expectsLimits;
    this.#clock = options.clock;
    this.#leaderTerm = options.leaderTerm;
    this.#leaderTerm.signal.addEventListener("abort", () => {
      this.#cancelTimer();
      const error = abortError(this.#leaderTerm.signal, "Cannot wait for a worker");
      for (const each of this.#waiting.splice(0)) each.reject(error);
    });
  }

  /** Whether any worker runs jobs now. */
  get hasHost(): boolean {
    return this.#hosts().length > 0;
  }

  /**
   * A slot for a job, as soon as one is free; undefined when no worker has run jobs for half a minute.
   * @throws WeirError `NotLeader` when the leader term is over
   */
  take(wish: JobWish): Promise<JobSlot | undefined> {
    return new Promise((resolve, reject) => {
      this.#waiting.push({ wish, sinceMs: this.#clock.monotonicMs(), resolve, reject });
      this.#planRound();
    });
  }

  /** The slot of a job that runs there already. */
  occupy(worker: WorkerId): JobSlot {
    this.#running.set(worker, (this.#running.get(worker) ?? 0) + 1);
    let isFree = false;
    return {
      worker,
      free: () => {
        if (isFree) return;
        isFree = true;
        this.#running.set(worker, this.#running.get(worker)! - 1);
        this.#planRound();
      },
    };
  }

  /** Those who come in the same turn are looked at together: who is read goes first. */
  #planRound(): void {
    if (this.#isRoundPlanned) return;
    this.#isRoundPlanned = true;
    setImmediate(() => {
      this.#isRoundPlanned = false;
      if (!this.#leaderTerm.signal.aborted && this.#waiting.length > 0) this.#round();
    });
  }

  #round(): void {
    const nowMs = this.#clock.monotonicMs();
    const rooms = this.#hosts().map((host): Capacity => {
      return { ...host, free: host.slots - (this.#running.get(host.id) ?? 0) };
    });
    if (rooms.length > 0) this.#servedMs = nowMs;
    const inOrder = [
      ...this.#waiting.filter(({ wish }) => wish.isRead()),
      ...this.#waiting.filter(({ wish }) => !wish.isRead()),
    ];
    const served = new Set<Waiting>();
    for (const each of inOrder) {
      if (rooms.length > 0 && rooms.every(({ free }) => free <= 0)) break;
      const waitedMs = nowMs - each.sinceMs;
      const isHeld = !isLimited(each.wish) || rooms.some(({ limitsJobs }) => limitsJobs);
      if (!isHeld && waitedMs < hostWaitMs && this.#expectsLimits()) continue;
      const space = spaceFor(each.wish, rooms, waitedMs < preferenceMs);
      if (space !== undefined) space.free--;
      else if (nowMs - Math.max(each.sinceMs, this.#servedMs) < hostWaitMs) continue;
      served.add(each);
      each.resolve(space && this.occupy(space.id));
    }
    this.#waiting = this.#waiting.filter((each) => !served.has(each));
    // That a slot is free starts the next round; workers that come, and the end of a preference, have no event of their own.
    this.#cancelTimer();
    if (this.#waiting.length === 0) return;
    this.#cancelTimer = this.#clock.after(preferenceMs, () => this.#planRound());
  }
}

interface Capacity extends JobHost {
  free: number;
}

function isLimited({ job }: JobWish): boolean {
  return (job.cpuMillis ?? job.memoryBytes) !== undefined;
}

/** Those that can run the job. */
function ableOf(rooms: readonly Capacity[], wish: JobWish): readonly Capacity[] {
  const { job } = wish;
  const fitting = rooms.filter(({ limitsJobs, mountPoint }) => {
    if (job.mount !== undefined && job.mount.point !== mountPoint) return false;
    return limitsJobs || !isLimited(wish);
  });
  // Where none can run it as it asks, one of them is to say so.
  return fitting.length > 0 ? fitting : rooms;
}

/** The room that a job gets now, if any. */
function spaceFor(
  wish: JobWish,
  rooms: readonly Capacity[],
  mayWait: boolean,
): Capacity | undefined {
  const { prefer, avoid } = wish;
  const able = ableOf(rooms, wish);
  const open = able.filter(({ free }) => free > 0);
  for (const worker of prefer) {
    const preferred = open.find(({ id }) => id === worker);
    if (preferred !== undefined) return preferred;
  }
  if (mayWait && able.some(({ id }) => prefer.includes(id))) return undefined;
  const others = open.filter(({ id }) => id !== avoid);
  return (others.length > 0 ? others : open).reduce<Capacity | undefined>(
    (best, space) => (best === undefined || space.free > best.free ? space : best),
    undefined,
  );
}
