/**
 * Holds the in-memory state built from worker heartbeats. A heartbeat carries a numbered report of
 * replica changes, and also serves as a long poll for tasks. Every master keeps this state, so
 * workers need not register again after a leader change.
 *
 * Invariants
 * 1. A worker's replica locations come from its last full report and every report since. If a
 *    report is missed, later reports are ignored until a new full report begins.
 * 2. A worker has at most one open poll, and each poll gets exactly one response.
 * 3. A worker builds report n + 1 only after the response to report n, so report n + 1 reflects
 *    everything that happened on the worker before report n arrived here.
 */
import type { Clock } from "../../lib/clock.ts";
import type { MountId, WritebackOpId, WorkerId } from "../../lib/ids.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";
import {
  type DiskTrouble,
  type MisplacedPins,
  neverHeardMs,
} from "../../rpc/protocol/types/workers.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { heartbeat, UnhealthyMount } from "../../rpc/protocol/worker/heartbeats.ts";
import type { CallContext } from "../../rpc/tcp/calls.ts";
import type { BlockFileName } from "../state/extents/block-files.ts";
import type { Locations } from "./locations.ts";
import { ReportSlots } from "./report-slots.ts";
import type { DataSetShare } from "../../rpc/protocol/data-sets.ts";

export type Heartbeat = Infer<typeof heartbeat>;

/** A long-polling heartbeat that is waiting for its response. */
export interface Poll {
  readonly worker: WorkerId;
  readonly incarnation: string;
  /** Id of the connection that carries the heartbeat. */
  readonly connection: number;
  /** Number of additional tasks that the worker can accept. */
  freeSlots: number;
  /** The worker's tasks at the time of the heartbeat, if reported. */
  readonly taskIds: readonly number[] | undefined;
  answer(tasks: readonly Task[]): void;
}

/** How far a worker's block reports have advanced since it completed a full report. */
export interface ReportProgress {
  /**
   * Identifies the latest full report. Sequence numbers can be compared only within one generation.
   */
  readonly generation: number;
  /** Sequence of the next report. */
  readonly nextSequence: number;
  /** Sequence number of the last report after which the worker had no more changes to send. */
  readonly completeSequence: number;
}

const defaultJobSlots = 2;

type UnhealthyAt = Omit<UnhealthyMount, "mount"> & { readonly worker: WorkerId };

interface WorkerReport {
  incarnation: string;
  /**
   * The report sequence number expected next. Undefined after a missed report, until a new full
   * report begins.
   */
  nextSequence: number | undefined;
  generation: number;
  completeSequence: number | undefined;
  /** The leader term that the worker knew when it sent report `completeSequence`. */
  completeTerm: number | undefined;
  /** The latest heartbeat, without its block report. */
  latest: Omit<Heartbeat, "changed" | "removed">;
  /**
   * Write-back operations whose task failed but that may still be running on the worker. Heartbeats
   * list such operations, but a heartbeat that was sent before the failure may omit them. The value
   * is how many more heartbeats to wait for before assuming that an unlisted operation has ended.
   */
  readonly stillRunning: Map<WritebackOpId, number>;
  /** Replicas that the worker is asked for, until report `decidedBy` arrives. */
  readonly wanted: Map<string, BlockFileName & { readonly decidedBy: number }>;
  /** Monotonic time of the last heartbeat. */
  lastMs: number;
  poll: Poll | undefined;
}

export class WorkerRegistry {
  readonly #clock: Clock;
  readonly #locations: Locations;
  readonly #reports = new Map<WorkerId, WorkerReport>();
  /** The connection of each worker's latest heartbeat, until the worker's end closes it. */
  readonly #connections = new Map<WorkerId, number>();
  readonly #pollListeners = new Set<(poll: Poll) => void>();
  readonly #reportListeners = new Set<(beat: Heartbeat) => void>();
  readonly #recoveryListeners = new Set<(mount: MountId) => void>();
  readonly #slots: ReportSlots;
  #lastGeneration = 0;
  readonly #refused: (() => string | undefined) | undefined;

  /** `refused` describes a worker that tries to connect, but belongs to another cluster. */
  constructor(options: { clock: Clock; locations: Locations; refused?: () => string | undefined }) {
    this.#refused = options.refused;
    this.#clock = options.clock;
    this.#slots = new ReportSlots(options.clock);
    this.#locations = options.locations;
  }

  /** Applies a block report. Returns false if there is a gap and a full report is needed. */
  report(beat: Heartbeat): boolean {
    const state = this.#reports.get(beat.worker) ?? this.#firstOf(beat);
    state.lastMs = this.#clock.monotonicMs();
    const { changed, removed, ...latest } = beat;
    const recovered = missingFrom(beat.unhealthy ?? [], state.latest.unhealthy ?? []);
    state.latest = latest;
    for (const { mount } of recovered) {
      for (const listener of this.#recoveryListeners) listener(mount);
    }
    for (const [op, reports] of state.stillRunning) {
      if (reports === 0 || beat.ending?.includes(op)) state.stillRunning.delete(op);
      else state.stillRunning.set(op, reports - 1);
    }
    if (beat.slot === "wanted") {
      // The worker is waiting for permission to send a full block report. Keep its known replica
      // locations until that report begins.
      state.incarnation = beat.incarnation;
      state.nextSequence = undefined;
      return true;
    }
    this.#slots.heard(beat.worker, { continues: beat.slot === "held" });
    const isNew = state.incarnation !== beat.incarnation;
    const repeats = beat.sequence + 1 === state.nextSequence;
    const follows = beat.sequence === state.nextSequence;
    const begins = beat.full && (beat.sequence === 0 || state.nextSequence === undefined || isNew);
    // A full report lists the replicas that exist but not those that were removed, so first forget
    // all of the worker's replicas. Do this even if the first page is a retry, because replicas may
    // have been removed since the first attempt.
    if (begins) {
      this.#locations.removeWorker(beat.worker);
      state.generation = ++this.#lastGeneration;
      state.completeSequence = undefined;
      state.wanted.clear();
    } else if (isNew || !(follows || repeats)) {
      state.incarnation = beat.incarnation;
      state.nextSequence = undefined;
      return false;
    }
    state.incarnation = beat.incarnation;
    state.nextSequence = beat.sequence + 1;
    if (beat.complete === true) {
      state.completeSequence = beat.sequence;
      state.completeTerm = beat.term;
    }
    for (const { inode, writeId, blocks, length, isEndangered = false } of changed) {
      this.#locations.put(beat.worker, inode, writeId, blocks, length);
      this.#locations.atRisk.note(beat.worker, { inode, writeId }, isEndangered);
    }
    for (const { inode, writeId } of removed) {
      this.#locations.remove(beat.worker, inode, writeId);
    }
    const hangs = beat.disks?.failing.some((each) => each.hangs) === true;
    const { incompleteWorkers } = this.#locations.atRisk;
    if (hangs && state.completeSequence === undefined) incompleteWorkers.add(beat.worker);
    else incompleteWorkers.delete(beat.worker);
    for (const listener of this.#reportListeners) listener(beat);
    return true;
  }

  /**
   * Returns whether the worker may send its full block report now; only a few workers may do so at
   * a time. Returns undefined if the worker did not ask.
   */
  takeSlot({ worker, slot }: Heartbeat): boolean | undefined {
    return slot === "wanted" ? this.#slots.take(worker) : undefined;
  }

  /**
   * Holds a heartbeat until there are tasks for the worker. Resolves with no tasks after `waitMs`,
   * when a newer heartbeat arrives, or when `signal` is aborted.
   */
  poll(beat: Heartbeat, connection: number, signal: AbortSignal): Promise<readonly Task[]> {
    // If this heartbeat was already cancelled, leave the worker's existing long poll open.
    if (signal.aborted) return Promise.resolve([]);
    const state = this.#reports.get(beat.worker) ?? this.#firstOf(beat);
    state.poll?.answer([]);
    return scopedWait(({ resolve: answer, onEnd, onAbort }) => {
      const { worker, incarnation, freeSlots, taskIds } = beat;
      const poll: Poll = { worker, incarnation, connection, freeSlots, taskIds, answer };
      state.poll = poll;
      onEnd(() => (state.poll = undefined));
      onEnd(this.#clock.after(beat.waitMs, () => answer([])));
      onAbort(signal, () => answer([]));
      for (const listener of this.#pollListeners) listener(poll);
    });
  }

  /** Calls `listener` for each new poll. Returns a function that unsubscribes. */
  onPoll(listener: (poll: Poll) => void): () => void {
    this.#pollListeners.add(listener);
    return () => this.#pollListeners.delete(listener);
  }

  /** Calls `listener` for each accepted report. Returns a function that unsubscribes. */
  onReport(listener: (beat: Heartbeat) => void): () => void {
    this.#reportListeners.add(listener);
    return () => this.#reportListeners.delete(listener);
  }

  /** Calls `listener` when a worker can reach a UFS again. Returns an unsubscribe function. */
  onUfsRecovered(listener: (mount: MountId) => void): () => void {
    this.#recoveryListeners.add(listener);
    return () => this.#recoveryListeners.delete(listener);
  }

  /** Returns the worker's report progress, or undefined until its full report is complete. */
  reportProgressOf(worker: WorkerId): ReportProgress | undefined {
    const { generation, nextSequence, completeSequence } = this.#reports.get(worker) ?? {};
    if (generation === undefined || nextSequence === undefined || completeSequence === undefined) {
      return undefined;
    }
    return { generation, nextSequence, completeSequence };
  }

  /**
   * Asks a worker, whose full report is complete, for a replica that it has not reported. It may
   * have a clean one, as after a restore from a backup. Returns the number of the first report that
   * proves a loss by lacking the replica. The next one may have been built already.
   */
  askFor(worker: WorkerId, { inode, writeId }: BlockFileName): number {
    const { wanted, nextSequence } = this.#reports.get(worker)!;
    const decidedBy = nextSequence! + 1;
    wanted.set(`${inode}.${writeId}`, { inode, writeId, decidedBy });
    return decidedBy;
  }

  /** Returns the replicas to ask for in the response to a heartbeat. */
  wantedAfter({ worker, sequence }: Heartbeat): BlockFileName[] {
    const wanted = this.#reports.get(worker)?.wanted;
    for (const [name, { decidedBy }] of wanted ?? [])
      if (decidedBy <= sequence) wanted!.delete(name);
    return Array.from(wanted?.values() ?? [], ({ inode, writeId }) => ({ inode, writeId }));
  }

  /**
   * Returns true if the worker has sent a complete report in `term` or later, which implies that
   * its tasks from earlier leaders have ended.
   */
  hasFullReport(worker: WorkerId, term: number): boolean {
    const { completeTerm = term } = this.#reports.get(worker) ?? {};
    return this.reportProgressOf(worker) !== undefined && completeTerm >= term;
  }

  /** How many jobs the worker runs at once, or the default until it has reported. */
  jobSlots(worker: WorkerId): number {
    const { jobs = true, jobSlots = defaultJobSlots } = this.#reports.get(worker)?.latest ?? {};
    return jobs ? jobSlots : 0;
  }

  /** Returns whether the worker can limit and isolate jobs, and the resources that it offers them. */
  jobAbilities(worker: WorkerId) {
    const latest = this.#reports.get(worker)?.latest;
    const { limitsJobs = false, isolatesJobs = false, jobResources } = latest ?? {};
    return { limitsJobs, isolatesJobs, ...(jobResources && { offer: jobResources }) };
  }

  /** Returns the path at which the worker's jobs see the Weir namespace. */
  jobMountPoint(worker: WorkerId): string | undefined {
    return this.#reports.get(worker)?.latest.jobMountPoint;
  }

  /**
   * Returns the write-back operations that are still running on the worker although their task
   * failed or came from an earlier leader. Undefined until the worker has reported in `term`.
   */
  endingAt(worker: WorkerId, term: number): readonly WritebackOpId[] | undefined {
    const state = this.#reports.get(worker);
    if (state === undefined || (state.latest.term ?? term) < term) return undefined;
    return [...(state.latest.ending ?? []), ...state.stillRunning.keys()];
  }

  /** Returns the worker that reports having run one of these operations for an earlier leader. */
  formerWorkerOf(ops: readonly number[]): WorkerId | undefined {
    for (const [worker, { latest }] of this.#reports)
      if (latest.formerOps?.some((op) => ops.includes(op)) === true) return worker;
    return undefined;
  }

  /**
   * Records that a failed write-back operation is still running on the worker. The record outlasts
   * the next heartbeat, which may have been sent too early to mention the operation.
   */
  isStillRunning(worker: WorkerId, op: WritebackOpId): void {
    this.#reports.get(worker)?.stillRunning.set(op, 1);
  }

  pollOf(worker: WorkerId): Poll | undefined {
    return this.#reports.get(worker)?.poll;
  }

  openPolls(): Poll[] {
    return [...this.#reports.values()].flatMap(({ poll }) => (poll === undefined ? [] : [poll]));
  }

  /** Ends all open polls, so that workers learn of a change such as a new leader immediately. */
  releasePolls(): void {
    for (const poll of this.openPolls()) poll.answer([]);
  }

  /** Records the connection on which a heartbeat arrived. */
  watch(worker: WorkerId, connection: CallContext["connection"]): void {
    if (this.#connections.get(worker) === connection.id) return;
    this.#connections.set(worker, connection.id);
    connection.onClose((isByPeer) => {
      if (isByPeer && this.#connections.get(worker) === connection.id)
        this.#connections.delete(worker);
    });
  }

  /** The end of an error message that begins "no worker is registered; ". */
  get noWorkerHint(): string {
    return this.#refused?.() ?? "start one with: weir worker";
  }

  get connectedCount(): number {
    return this.#connections.size;
  }

  /** Returns false if the worker has closed its connection to this master, or never had one. */
  mayBeRunning(worker: WorkerId): boolean {
    return this.#connections.has(worker);
  }

  /** Monotonic time of the last heartbeat, or undefined when there was none. */
  lastHeardMs(worker: WorkerId): number | undefined {
    return this.#reports.get(worker)?.lastMs;
  }

  /** Milliseconds since the last heartbeat; 2^32 when there was none. */
  silentMs(worker: WorkerId): number {
    const last = this.lastHeardMs(worker);
    return last === undefined ? neverHeardMs : Math.floor(this.#clock.monotonicMs() - last);
  }

  natsProblem(worker: WorkerId): string | undefined {
    return this.#reports.get(worker)?.latest.natsProblem;
  }

  auditFailure(worker: WorkerId): string | undefined {
    return this.#reports.get(worker)?.latest.auditFailure;
  }

  metricsUrl(worker: WorkerId): string | undefined {
    return this.#reports.get(worker)?.latest.metricsUrl;
  }

  /** Bytes in use per tier, as last reported. */
  usedBytes(worker: WorkerId): readonly number[] {
    return this.#reports.get(worker)?.latest.usedBytes ?? [];
  }

  /** Returns the pinned and dirty bytes of each tier, as last reported. */
  heldBytes(worker: WorkerId): NonNullable<Heartbeat["held"]> {
    return this.#reports.get(worker)?.latest.held ?? [];
  }

  /** Returns how much more pinned data the worker would load, as last reported. */
  pinRoomBytes(worker: WorkerId): number | undefined {
    return this.#reports.get(worker)?.latest.pinRoomBytes;
  }

  /** Returns the bytes that the worker has written to its tiers since its start, as last reported. */
  tierWrittenBytes(worker: WorkerId): number | undefined {
    return this.#reports.get(worker)?.latest.tierWrittenBytes;
  }

  /** Returns how much the worker's tiers can really hold, as last reported. */
  capacityBytes(worker: WorkerId): number | undefined {
    return this.#reports.get(worker)?.latest.capacityBytes;
  }

  /** Returns the disk problems that the worker last reported. */
  disks(worker: WorkerId): DiskTrouble | undefined {
    return this.#reports.get(worker)?.latest.disks;
  }

  /** Returns the worker's last report of CPU starvation and of retried write-back. */
  strain(worker: WorkerId): Pick<Heartbeat, "starvation" | "retried"> {
    return this.#reports.get(worker)?.latest ?? {};
  }

  /** Whether the worker has just refused a write for lack of space. */
  isFull(worker: WorkerId): boolean {
    return this.#reports.get(worker)?.latest.isFull === true;
  }

  shareReports(worker: WorkerId): NonNullable<Heartbeat["cacheShares"]> {
    return this.#reports.get(worker)?.latest.cacheShares ?? [];
  }

  dataSetShares(worker: WorkerId): readonly DataSetShare[] {
    return this.#reports.get(worker)?.latest.dataSetShares ?? [];
  }

  /** Returns the worker's unevictable bytes, as last reported. */
  dirtyBytes(worker: WorkerId): number {
    const { dirtyBytes, usedBytes = [] } = this.#reports.get(worker)?.latest ?? {};
    return dirtyBytes ?? usedBytes.reduce((sum, each) => sum + each, 0);
  }

  /** Returns the worker's replicas that are pinned to one storage medium but stored on another. */
  misplaced(worker: WorkerId): readonly MisplacedPins[] {
    return this.#reports.get(worker)?.latest.misplaced ?? [];
  }

  /** Returns false if the worker has reported the mount's UFS as unreachable. */
  reaches(worker: WorkerId, mount: MountId): boolean {
    const unhealthy = this.#reports.get(worker)?.latest.unhealthy ?? [];
    return !unhealthy.some((each) => each.mount === mount && each.layer === undefined);
  }

  /**
   * Returns the reports that a mount's UFS is unreachable. Ignores workers that have sent no
   * heartbeat within `withinMs`.
   */
  unhealthyAt(mount: MountId, withinMs: number): UnhealthyAt[] {
    return [...this.#reports].flatMap(([worker, { latest }]) => {
      const silentMs = this.silentMs(worker);
      if (silentMs > withinMs) return [];
      return (latest.unhealthy ?? [])
        .filter((each) => each.mount === mount)
        .map(({ forMs, reason, layer }) => ({
          worker,
          forMs: forMs + silentMs,
          reason,
          ...(layer === undefined ? {} : { layer }),
        }));
    });
  }

  #firstOf(beat: Heartbeat): WorkerReport {
    const state: WorkerReport = {
      incarnation: beat.incarnation,
      nextSequence: undefined,
      generation: 0,
      completeSequence: undefined,
      completeTerm: undefined,
      latest: beat,
      stillRunning: new Map(),
      wanted: new Map(),
      lastMs: this.#clock.monotonicMs(),
      poll: undefined,
    };
    this.#reports.set(beat.worker, state);
    return state;
  }
}

/** Returns the entries of `before` that are absent from `now`. */
function missingFrom(
  now: readonly UnhealthyMount[],
  before: readonly UnhealthyMount[],
): readonly UnhealthyMount[] {
  return before.filter(
    ({ mount, layer }) => !now.some((each) => each.mount === mount && each.layer === layer),
  );
}
