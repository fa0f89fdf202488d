/**
 * What this master has heard of the workers: soft state, kept by every master from the workers' heartbeats, so that a
 * new leader needs no registration. Also the long polls on which tasks leave.
 *
 * Invariants
 * 1. The locations of a worker are those of its reports since the last full one, without a gap; after a gap they stay
 *    as they are until the full report that was asked for begins.
 * 2. At most one poll of a worker is open; each is answered exactly once.
 * 3. Report n + 1 of a worker is made after it got the answer to report n. So report n + 1 tells of all that was at the
 *    worker when report n came in here.
 */
import type { Clock } from "../../lib/clock.ts";
import type { MountId, WritebackOpId, WorkerId } from "../../lib/ids.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import type { DiskTrouble, MisplacedPins } from "../../rpc/protocol/namespace.ts";
import type { BlockSpan, heartbeat, Task, UnhealthyMount } from "../../rpc/protocol/tasks.ts";
import type { Locations } from "./locations.ts";
import { ReportSlots } from "./report-slots.ts";

export type Heartbeat = Infer<typeof heartbeat>;

/** A heartbeat that waits for its reply. */
export interface Poll {
  readonly worker: WorkerId;
  readonly incarnation: string;
  /** Id of the connection on which it came. */
  readonly connection: number;
  /** Tasks that the worker can still take. */
  freeSlots: number;
  /** Tasks that it had when it sent the heartbeat; undefined: it does not say. */
  readonly taskIds: readonly number[] | undefined;
  answer(tasks: readonly Task[]): void;
}

/** How far a worker's reports have come, of one that has told all it holds. */
export interface Standing {
  /** Counts full reports that began, of all workers: sequences of different ones are not to be compared. */
  readonly life: number;
  /** Sequence of the next report. */
  readonly nextSequence: number;
  /** Sequence of the last report after which nothing was left to tell. */
  readonly completeSequence: number;
}

const unsaidJobSlots = 2;

type UnhealthyAt = Omit<UnhealthyMount, "mount"> & { readonly worker: WorkerId };

interface Heard {
  incarnation: string;
  /** Sequence of the next report; undefined after a gap, until a full report begins. */
  nextSequence: number | undefined;
  life: number;
  completeSequence: number | undefined;
  /** The term that it followed then. */
  completeTerm: number | undefined;
  jobs: boolean;
  limitsJobs: boolean;
  jobMountPoint: string | undefined;
  jobSlots: number | undefined;
  arriving: readonly BlockSpan[];
  /** The term that the worker follows, and side effects of earlier ones that go on there; as far as it says. */
  term: number | undefined;
  ending: readonly WritebackOpId[];
  /** Side effects that were said to go on in an answer, and how many reports may come that do not say so yet. */
  readonly goingOn: Map<WritebackOpId, number>;
  /** Monotonic. */
  lastMs: number;
  usedBytes: readonly number[];
  disks: DiskTrouble | undefined;
  dirtyBytes: number | undefined;
  isFull?: boolean | undefined;
  unhealthy: readonly UnhealthyMount[];
  misplaced: readonly MisplacedPins[];
  poll: Poll | undefined;
}

export class WorkerRegistry {
  readonly #clock: Clock;
  readonly #locations: Locations;
  readonly #heard = new Map<WorkerId, Heard>();
  readonly #pollListeners = new Set<(poll: Poll) => void>();
  readonly #reportListeners = new Set<(beat: Heartbeat) => void>();
  readonly #answerListeners = new Set<(mount: MountId) => void>();
  readonly #slots: ReportSlots;
  #lives = 0;

  constructor(options: { clock: Clock; locations: Locations }) {
    this.#clock = options.clock;
    this.#slots = new ReportSlots(options.clock);
    this.#locations = options.locations;
  }

  /** Takes a report; false when reports before it are missing and a full one is needed. */
  report(beat: Heartbeat): boolean {
    const heard = this.#heard.get(beat.worker) ?? this.#firstOf(beat);
    heard.lastMs = this.#clock.monotonicMs();
    heard.usedBytes = beat.usedBytes;
    heard.disks = beat.disks;
    heard.dirtyBytes = beat.dirtyBytes;
    heard.isFull = beat.isFull;
    const answering = missingFrom(beat.unhealthy ?? [], heard.unhealthy);
    heard.unhealthy = beat.unhealthy ?? [];
    for (const { mount } of answering) {
      for (const listener of this.#answerListeners) listener(mount);
    }
    heard.misplaced = beat.misplaced ?? [];
    heard.jobs = beat.jobs !== false;
    heard.limitsJobs = beat.limitsJobs === true;
    heard.jobMountPoint = beat.jobMountPoint;
    heard.jobSlots = beat.jobSlots;
    heard.arriving = beat.arriving ?? [];
    heard.term = beat.term;
    heard.ending = beat.ending ?? [];
    for (const [op, reports] of heard.goingOn) {
      if (reports === 0 || heard.ending.includes(op)) heard.goingOn.delete(op);
      else heard.goingOn.set(op, reports - 1);
    }
    if (beat.slot === "wanted") {
      // What it told before holds until it may tell anew.
      heard.incarnation = beat.incarnation;
      heard.nextSequence = undefined;
      return true;
    }
    this.#slots.heard(beat.worker, { goesOn: beat.slot === "held" });
    const isNew = heard.incarnation !== beat.incarnation;
    const repeats = beat.sequence + 1 === heard.nextSequence;
    const follows = beat.sequence === heard.nextSequence;
    const begins = beat.full && (beat.sequence === 0 || heard.nextSequence === undefined || isNew);
    // One that comes again, since its answer was lost, does not say what went away meanwhile: it begins anew as well.
    if (begins) {
      this.#locations.removeWorker(beat.worker);
      heard.life = ++this.#lives;
      heard.completeSequence = undefined;
    } else if (isNew || !(follows || repeats)) {
      heard.incarnation = beat.incarnation;
      heard.nextSequence = undefined;
      return false;
    }
    heard.incarnation = beat.incarnation;
    heard.nextSequence = beat.sequence + 1;
    if (beat.complete === true) {
      heard.completeSequence = beat.sequence;
      heard.completeTerm = beat.term;
    }
    for (const { inode, writeId, blocks, length, isEndangered = false } of beat.changed) {
      this.#locations.put(beat.worker, inode, writeId, blocks, length);
      this.#locations.endangered.note(beat.worker, { inode, writeId }, isEndangered);
    }
    for (const { inode, writeId } of beat.removed) {
      this.#locations.remove(beat.worker, inode, writeId);
    }
    const hangs = beat.disks?.failing.some((each) => each.hangs) === true;
    const { untold } = this.#locations.endangered;
    if (hangs && heard.completeSequence === undefined) untold.add(beat.worker);
    else untold.delete(beat.worker);
    for (const listener of this.#reportListeners) listener(beat);
    return true;
  }

  /** Whether a worker that wants to make a full report may do so now; undefined where it does not want to. */
  takeSlot({ worker, slot }: Heartbeat): boolean | undefined {
    return slot === "wanted" ? this.#slots.take(worker) : undefined;
  }

  /**
   * Holds a heartbeat back until there are tasks for it, `waitMs` are over, or a newer one of the worker comes.
   * Resolves with the tasks; with none when `signal` is aborted.
   */
  poll(beat: Heartbeat, connection: number, signal: AbortSignal): Promise<readonly Task[]> {
    // Who has gone meanwhile takes the place of nobody.
    if (signal.aborted) return Promise.resolve([]);
    const heard = this.#heard.get(beat.worker) ?? this.#firstOf(beat);
    heard.poll?.answer([]);
    return new Promise((resolve) => {
      const poll: Poll = {
        worker: beat.worker,
        incarnation: beat.incarnation,
        connection,
        freeSlots: beat.freeSlots,
        taskIds: beat.taskIds,
        answer: (tasks) => {
          if (heard.poll !== poll) return;
          heard.poll = undefined;
          cancelTimer();
          signal.removeEventListener("abort", giveUp);
          resolve(tasks);
        },
      };
      const giveUp = () => poll.answer([]);
      heard.poll = poll;
      const cancelTimer = this.#clock.after(beat.waitMs, giveUp);
      signal.addEventListener("abort", giveUp, { once: true });
      for (const listener of this.#pollListeners) listener(poll);
    });
  }

  /** Calls `listener` with every poll that opens; the returned function ends that. */
  onPoll(listener: (poll: Poll) => void): () => void {
    this.#pollListeners.add(listener);
    return () => this.#pollListeners.delete(listener);
  }

  /** Calls `listener` with every report that was taken; the returned function ends that. */
  onReport(listener: (beat: Heartbeat) => void): () => void {
    this.#reportListeners.add(listener);
    return () => this.#reportListeners.delete(listener);
  }

  /** Calls `listener` when a store of a mount answers a worker again; the returned function ends that. */
  onAnswer(listener: (mount: MountId) => void): () => void {
    this.#answerListeners.add(listener);
    return () => this.#answerListeners.delete(listener);
  }

  /** Undefined while it is not known all that the worker holds. */
  standingOf(worker: WorkerId): Standing | undefined {
    const { life, nextSequence, completeSequence } = this.#heard.get(worker) ?? {};
    if (life === undefined || nextSequence === undefined || completeSequence === undefined) {
      return undefined;
    }
    return { life, nextSequence, completeSequence };
  }

  /**
   * Whether all is known that the worker holds, as of a time when it followed `term`: what leaders before had asked for has ended
   * by then, as far as it says which it follows.
   */
  hasToldAll(worker: WorkerId, term: number): boolean {
    const { completeTerm = term } = this.#heard.get(worker) ?? {};
    return this.standingOf(worker) !== undefined && completeTerm >= term;
  }

  /** How many jobs the worker runs at once, or the default until it has reported. */
  jobSlots(worker: WorkerId): number {
    const { jobs = true, jobSlots = unsaidJobSlots } = this.#heard.get(worker) ?? {};
    return jobs ? jobSlots : 0;
  }

  /** Whether the worker can hold jobs to limits of processor time and memory. */
  limitsJobs(worker: WorkerId): boolean {
    return this.#heard.get(worker)?.limitsJobs === true;
  }

  /** Where it shows jobs their files as on a mount, as its heartbeat has it. */
  jobMountPoint(worker: WorkerId): string | undefined {
    return this.#heard.get(worker)?.jobMountPoint;
  }

  /** Blocks that leaders before had the worker copy, of which some may still come. */
  arriving(worker: WorkerId): readonly BlockSpan[] {
    return this.#heard.get(worker)?.arriving ?? [];
  }

  /**
   * Side effects that go on at the worker though nobody waits for them, as it said when it followed `term`; undefined while it has
   * not said so.
   */
  endingAt(worker: WorkerId, term: number): readonly WritebackOpId[] | undefined {
    const heard = this.#heard.get(worker);
    if (heard === undefined || (heard.term !== undefined && heard.term < term)) return undefined;
    return heard.goingOn.size === 0 ? heard.ending : [...heard.ending, ...heard.goingOn.keys()];
  }

  /** A worker answered that a side effect goes on. One report may be on its way that was made before (invariant 3). */
  goesOn(worker: WorkerId, op: WritebackOpId): void {
    this.#heard.get(worker)?.goingOn.set(op, 1);
  }

  pollOf(worker: WorkerId): Poll | undefined {
    return this.#heard.get(worker)?.poll;
  }

  openPolls(): Poll[] {
    return [...this.#heard.values()].flatMap(({ poll }) => (poll === undefined ? [] : [poll]));
  }

  /** Answers all polls with nothing, so that the workers hear at once of a change of leader. */
  releasePolls(): void {
    for (const poll of this.openPolls()) poll.answer([]);
  }

  /** Monotonic time of the last heartbeat, or undefined when there was none. */
  lastHeardMs(worker: WorkerId): number | undefined {
    return this.#heard.get(worker)?.lastMs;
  }

  /** Milliseconds since the last heartbeat; 2^32 when there was none. */
  silentMs(worker: WorkerId): number {
    const last = this.lastHeardMs(worker);
    return last === undefined ? 2 ** 32 : Math.floor(this.#clock.monotonicMs() - last);
  }

  /** Bytes in use per tier, as last reported. */
  usedBytes(worker: WorkerId): readonly number[] {
    return this.#heard.get(worker)?.usedBytes ?? [];
  }

  /** What the worker last said is wrong with its disks. */
  disks(worker: WorkerId): DiskTrouble | undefined {
    return this.#heard.get(worker)?.disks;
  }

  /** Whether the worker has just refused a write for lack of space. */
  isFull(worker: WorkerId): boolean {
    return this.#heard.get(worker)?.isFull === true;
  }

  /** Bytes that the worker has to keep, as last reported. */
  dirtyBytes(worker: WorkerId): number {
    const { dirtyBytes, usedBytes = [] } = this.#heard.get(worker) ?? {};
    return dirtyBytes ?? usedBytes.reduce((sum, each) => sum + each, 0);
  }

  /** Pinned copies that do not lie in the medium that they are pinned in, as the worker last said. */
  misplaced(worker: WorkerId): readonly MisplacedPins[] {
    return this.#heard.get(worker)?.misplaced ?? [];
  }

  /** Whether the mount's store answers the worker, as far as it said. */
  reaches(worker: WorkerId, mount: MountId): boolean {
    const unhealthy = this.#heard.get(worker)?.unhealthy ?? [];
    return !unhealthy.some((each) => each.mount === mount && each.layer === undefined);
  }

  /** What workers that were heard of within `withinMs` say of a mount that has a store which does not answer them. */
  unhealthyAt(mount: MountId, withinMs: number): UnhealthyAt[] {
    return [...this.#heard].flatMap(([worker, { unhealthy }]) => {
      const silentMs = this.silentMs(worker);
      if (silentMs > withinMs) return [];
      return unhealthy
        .filter((each) => each.mount === mount)
        .map(({ forMs, reason, layer }) => ({
          ...{ worker, forMs: forMs + silentMs, reason },
          ...(layer === undefined ? {} : { layer }),
        }));
    });
  }

  #firstOf(beat: Heartbeat): Heard {
    const heard: Heard = {
      incarnation: beat.incarnation,
      nextSequence: undefined,
      life: 0,
      completeSequence: undefined,
      completeTerm: undefined,
      jobs: beat.jobs !== false,
      limitsJobs: beat.limitsJobs === true,
      jobMountPoint: beat.jobMountPoint,
      jobSlots: beat.jobSlots,
      arriving: beat.arriving ?? [],
      term: beat.term,
      ending: beat.ending ?? [],
      goingOn: new Map(),
      lastMs: this.#clock.monotonicMs(),
      usedBytes: beat.usedBytes,
      disks: beat.disks,
      dirtyBytes: beat.dirtyBytes,
      unhealthy: beat.unhealthy ?? [],
      misplaced: beat.misplaced ?? [],
      poll: undefined,
    };
    this.#heard.set(beat.worker, heard);
    return heard;
  }
}

/** Those of `before` that are not among `now`. */
function missingFrom(
  now: readonly UnhealthyMount[],
  before: readonly UnhealthyMount[],
): readonly UnhealthyMount[] {
  return before.filter(
    ({ mount, layer }) => !now.some((each) => each.mount === mount && each.layer === layer),
  );
}
