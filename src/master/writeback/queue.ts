/**
 * Has workers execute the side effects on stores that the state has queued, and proposes how they ended. Lives as long as
 * one leader term: the queue itself is in the state. Whose turn it is, is told by mount-queue.ts.
 *
 * Invariant: an operation starts only when no earlier attempt of it goes on, here or for an earlier leader.
 */
import { isDeepStrictEqual } from "node:util";
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { toWeirError, type WeirError } from "../../lib/errors.ts";
import type { InodeId, LineageId, MountId, TreeOpId, WritebackOpId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { UfsObstacle } from "../../rpc/protocol/conflicts.ts";
import { type FileLayout, replacedSource } from "../../rpc/protocol/namespace.ts";
import type { UfsAction } from "../../rpc/protocol/tasks.ts";
import { writebackOpKey } from "../state/core/keys.ts";
import {
  type Mount,
  type WritebackOp,
  type WritebackOpAction,
  writebackOp,
} from "../state/core/model.ts";
import type { StateEvent } from "../state/core/context.ts";
import { isSuperseded, takesLaterVersion } from "../state/writeback/superseded.ts";
import { inodeOf, mountOf, mountsOf, mountTargetOf, touchesPath } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { conflictCommand } from "./conflicts.ts";
import { type WritebackWork, isReadStill, laterVersion, workOf } from "./task-builder.ts";
import { isHopeless, isNothingToDo } from "./errors.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import { removeTogether } from "./batch-delete.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { pendingWritebackOpsPage } from "../reads/listings.ts";
import { MountQueue, pathsOf, type PendingWriteback, type StuckOps } from "./mount-queue.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

/** Operations of one mount that are handed to the dispatcher at once. */
const inFlightPerMount = 64;
/**
 * Files that a worker removes with one task, and such tasks of one mount at once: what is to go meanwhile comes together for the next
 * one. A bucket takes them with two requests of up to 1,000 keys, of which each file may have four.
 */
const filesAtOnce = 320;
const removalsPerMount = 4;
/** Ends of operations in one entry, which is applied in one turn. */
const endsPerEntry = 64;
/** As `inFlightPerMount`, of a store whose last answer was that it does not answer: others must not wait behind it at the workers. */
const inFlightUnanswered = 4;
/** Into a leader term: clients wait for the leader, and what it starts here takes its time from them. Stores can wait. */
const restMs = 100;
/** How often it is looked whether what goes on for earlier leaders has ended. */
const fencePauseMs = 50;
/** How often it is looked whether what was given up has become superseded, since nothing tells of that; and at how many in one turn. */
const givenUpPauseMs = 1000;
const givenUpAtOnce = 500;
/**
 * From the loss of the last name until the object is removed of a store that puts nothing aside for free: who has the
 * file open has said so by then.
 */
const holdsToldMs = 2000;
const firstPauseMs = 1000;
const longestPauseMs = 60_000;
/** Attempts before an operation is given up that the store refuses for what it is. */
const hopelessAttempts = 5;
/** Before what is lost is made again: after a restart of all workers the next one may have it. */
const returnMs = 5000;
/** A file that does not come to another layer is left to the next run of its policy. */
const migrationAttempts = 3;
/** How far a leader has come with an operation. */
export interface WritebackProgress {
  readonly isInFlight: boolean;
  /** That failed, in this leader term. */
  readonly attempts: number;
  readonly error: string | undefined;
}

interface MountState {
  readonly writeback: MountQueue;
  /** False: the state may have operations behind the last one here. */
  complete: boolean;
  /** What is queued while those before it are read from the state; undefined while none are. */
  late: WritebackOpId[] | undefined;
  isUnanswered: boolean;
  /** Tasks in flight that remove files. */
  removals: number;
  /** When to look at what was given up. */
  lookMs: number;
  /** When something went well last, or this leader term began. */
  endedMs: number;
  /** Files whose persist was ended by a change of theirs, and that have not come to the store since. */
  readonly interrupted: Set<InodeId>;
}

/** After that it is looked again whether an operation may go. */
const awaitedPauseMs = 500;

export interface WritebackQueueOptions {
  readonly reader: StateReader;
  readonly dispatcher: TaskDispatcher;
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  /** Layout of the file that a persist is about; undefined when it is gone. Rejects `Lost` when its bytes are nowhere. */
  readonly layoutOf: (op: WritebackOp) => Promise<FileLayout | undefined>;
  /** Has recorded jobs make a lost file again; rejects when they cannot. */
  readonly remake: (inode: InodeId) => Promise<unknown>;
  /** Whether the operation is delayed, or a job needs the object it replaces. Asked again soon. */
  readonly isAwaited: (op: WritebackOp) => boolean;
  /** Whether recorded jobs need the bytes of a file without a name. */
  readonly isNeeded: (inode: InodeId) => boolean;
  /** Operations that go on for earlier leaders; undefined while that is not known. */
  readonly endingElsewhere: () => ReadonlySet<WritebackOpId> | undefined;
  /** Makes the namespace show what the UFS has at a path, in the background. */
  readonly resync: (mount: MountId, path: string) => void;
  readonly clusterTimeMs: () => number;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly leaderTerm: LeaderTerm;
}

/** For people. */
const verbs: Readonly<Record<WritebackOpAction["kind"], string>> = {
  persist: "persist",
  delete: "delete",
  rename: "rename",
  mkdir: "make directory",
  symlink: "make link",
  migrate: "move between layers",
  setAttributes: "set attributes of",
};

export class WritebackQueue {
  readonly #options: WritebackQueueOptions;
  readonly #queues = new Map<MountId, MountState>();
  /** Files that are being made again. */
  readonly #remade = new Set<InodeId>();
  /** True while the rest lasts, as if a round were planned. */
  #roundPlanned = true;
  #cancelTimer: (() => void) | undefined;

  constructor(options: WritebackQueueOptions) {
    this.#options = options;
    for (const mount of mountsOf(options.reader)) this.#queueOf(mount.id);
    options.leaderTerm.signal.addEventListener("abort", () => this.#cancelTimer?.());
    this.#cancelTimer = options.clock.after(restMs, () => {
      this.#roundPlanned = false;
      this.#planRound();
    });
  }

  /** Takes what an entry did. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind === "writebackOpQueued") {
        this.#queued(event.mount, event.op);
      } else if (event.kind === "writebackOpChanged") {
        this.#changed(event.mount, event.op);
      } else if (event.kind === "writebackOpDone") {
        this.#queues.get(event.mount)?.writeback.delete(event.op);
        this.#planRound();
      } else if (event.kind === "restoreWaits") {
        this.#queues.get(event.mount)?.writeback.wake(event.op);
        this.#planRound();
      } else if (event.kind === "mountUpdated") {
        // What the store refused with the former options may go well now.
        this.#tryAgain(this.#queues.get(event.mount));
      } else if (event.kind === "workerRegistered") {
        // It may have the bytes that no other one has, and they are nowhere else until then.
        for (const queue of this.#queues.values()) this.#tryAgain(queue);
      } else if (event.kind === "unmounted") {
        this.#queues.delete(event.mount);
      } else if (event.kind === "treeOpCancelled") {
        this.#cancelMigrations(event.treeOp);
      }
    }
  }

  #cancelMigrations(treeOp: TreeOpId): void {
    for (const { writeback } of this.#queues.values()) {
      for (const { op, cancel } of writeback.started) {
        if (op.action.kind === "migrate" && op.action.treeOp === treeOp) cancel?.abort();
      }
    }
  }

  /** Asks `isAwaited` about an operation again at once. */
  wake({ mountId, id }: WritebackOp): void {
    this.#queues.get(mountId)?.writeback.wake(id);
    this.#planRound();
  }

  /** A store that did not answer does again. */
  answers(mount: MountId): void {
    this.#tryAgain(this.#queues.get(mount));
  }

  /** Undefined for what was not tried yet. */
  progressOf(mount: MountId, op: WritebackOpId): WritebackProgress | undefined {
    const pending = this.#queues.get(mount)?.writeback.get(op);
    if (pending === undefined) return undefined;
    const { phase, attempts, error } = pending;
    return { isInFlight: phase === "inFlight", attempts, error };
  }

  /** Counts the operations of a mount that were given up or keep failing. */
  stuck(mount: MountId): StuckOps {
    return this.#queues.get(mount)?.writeback.stuck() ?? { count: 0, examples: [] };
  }

  /** Tells whether a mount's backlog is due to stuck operations, while its UFS could take more. */
  isBacklogStuck(mount: MountId): boolean {
    const queue = this.#queues.get(mount);
    if (queue === undefined || queue.isUnanswered || !queue.complete) return false;
    return queue.writeback.hasStuck && !queue.writeback.isFull;
  }

  /** How many recorded jobs made files that were lost on their way to the mount, and are not there again. */
  lostJobs(mount: MountId): number {
    const jobs = new Set<LineageId>();
    for (const { op, isLost } of this.#queues.get(mount)?.writeback.all() ?? []) {
      const maker = isLost ? makerOf(this.#options.reader, op) : undefined;
      if (maker !== undefined) jobs.add(maker);
    }
    return jobs.size;
  }

  /** For how long the oldest persist has been in flight; 0 where none is. */
  get persistingMs(): number {
    const now = this.#options.clock.monotonicMs();
    const started = [...this.#queues.values()].flatMap(({ writeback }) => [...writeback.started]);
    const persists = started.filter(({ op }) => op.action.kind === "persist");
    return persists.reduce((max, { beganMs }) => Math.max(max, now - beganMs), 0);
  }

  /** As `persistingMs`, for the persists of one file. */
  persistingMsOf(inode: InodeId): number {
    const now = this.#options.clock.monotonicMs();
    return [...this.#queues.values()]
      .flatMap(({ writeback }) => [...writeback.started])
      .filter(({ op: { action } }) => action.kind === "persist" && action.inode === inode)
      .reduce((max, { beganMs }) => Math.max(max, now - beganMs), 0);
  }

  /** For how long nothing has gone well that a store was asked for. */
  quietMs(mount: MountId): number {
    const now = this.#options.clock.monotonicMs();
    return Math.floor(now - (this.#queues.get(mount)?.endedMs ?? now));
  }

  /** At once what failed before, and with short pauses again. */
  #tryAgain(queue: MountState | undefined): void {
    queue?.writeback.tryAgain();
    this.#planRound();
  }

  #queued(mount: MountId, id: WritebackOpId): void {
    const queue = this.#queueOf(mount);
    const op = this.#options.reader.read(writebackOp, writebackOpKey(mount, id));
    if (op !== undefined) this.#cancelSuperseded(queue, op);
    if (queue.late === undefined) this.#append(queue, op);
    else queue.late.push(id);
    this.#planRound();
  }

  /** Takes the latest operation, unless others before it are not here yet, or too many are. */
  #append(queue: MountState, op: WritebackOp | undefined): void {
    if (!queue.complete || queue.writeback.isFull) queue.complete = false;
    else if (op !== undefined) this.#add(queue, op);
  }

  /** An operation was given up, or is to be tried again: at the place where it is. */
  #changed(mount: MountId, id: WritebackOpId): void {
    const { writeback } = this.#queueOf(mount);
    const op = this.#options.reader.read(writebackOp, writebackOpKey(mount, id));
    if (op !== undefined && writeback.get(id) !== undefined)
      writeback.put(op, this.#notBeforeMs(op));
    this.#planRound();
  }

  /**
   * A persist in flight may have become superseded with what was queued for the same path. Changes of the same file end one, and let
   * the next go on: else a file that is written all the time would never come to its store.
   */
  #cancelSuperseded(queue: MountState, later: WritebackOp): void {
    for (const { op, cancel } of queue.writeback.started) {
      if (cancel === undefined || op.action.kind !== "persist") continue;
      if (!touchesPath(later, op.action.path) || !isSuperseded(this.#options.reader, op)) continue;
      if (isChangeOf(op.action.inode, later.action)) {
        if (queue.interrupted.has(op.action.inode)) continue;
        queue.interrupted.add(op.action.inode);
      }
      cancel.abort();
    }
  }

  #queueOf(mount: MountId): MountState {
    let queue = this.#queues.get(mount);
    if (queue === undefined) {
      queue = {
        writeback: new MountQueue(),
        complete: false,
        late: undefined,
        isUnanswered: false,
        removals: 0,
        lookMs: 0,
        endedMs: this.#options.clock.monotonicMs(),
        interrupted: new Set(),
      };
      this.#queues.set(mount, queue);
    }
    return queue;
  }

  #add({ writeback }: MountState, op: WritebackOp): void {
    if (writeback.get(op.id) === undefined) writeback.put(op, this.#notBeforeMs(op));
  }

  #notBeforeMs({ action, queuedMs, mountId }: WritebackOp): number {
    const { reader, clock, clusterTimeMs } = this.#options;
    const takesObject =
      (action.kind === "delete" && action.inode !== undefined) ||
      (action.kind === "rename" && action.replaces !== undefined);
    if (!takesObject || queuedMs === undefined) return 0;
    // A local store puts the file aside whoever holds it.
    if (mountOf(reader, mountId)?.uri.startsWith("file:") === true) return 0;
    return clock.monotonicMs() + Math.max(0, queuedMs + holdsToldMs - clusterTimeMs());
  }

  #planRound(): void {
    if (this.#roundPlanned || this.#options.leaderTerm.signal.aborted) return;
    this.#roundPlanned = true;
    setImmediate(() => {
      this.#roundPlanned = false;
      if (!this.#options.leaderTerm.signal.aborted) this.#round();
    });
  }

  #round(): void {
    const { clock, endingElsewhere } = this.#options;
    const now = clock.monotonicMs();
    const ending = endingElsewhere();
    // What ends elsewhere tells nobody of it: it is looked for.
    let nextMs = ending === undefined || ending.size > 0 ? now + fencePauseMs : Infinity;
    for (const [mount, queue] of this.#queues) {
      nextMs = Math.min(nextMs, this.#start(queue, now, ending), this.#startSuperseded(queue, now));
      if (queue.writeback.hasUnchecked) this.#planRound();
      if (!queue.complete && queue.writeback.isLow) void this.#refill(mount, queue);
    }
    this.#cancelTimer?.();
    this.#cancelTimer =
      nextMs === Infinity ? undefined : clock.after(nextMs - now, () => this.#planRound());
  }

  /** Starts what may start; returns when the next pause of what could start ends. */
  #start(queue: MountState, now: number, ending: ReadonlySet<WritebackOpId> | undefined): number {
    const { writeback, isUnanswered } = queue;
    const max = ending === undefined ? 0 : isUnanswered ? inFlightUnanswered : inFlightPerMount;
    const barred = ending ?? new Set();
    for (const pending of writeback.startReady(now, max, barred)) void this.#execute(pending);
    if (ending !== undefined) this.#startFiles(queue, now, barred);
    return writeback.pausedUntilMs;
  }

  #startFiles(queue: MountState, now: number, barred: ReadonlySet<WritebackOpId>): void {
    const { writeback } = queue;
    while (queue.removals < removalsPerMount) {
      const started = writeback.startFiles(now, filesAtOnce, barred);
      if (started.length === 0) return;
      // The store may have to copy what somebody reads: the others do not wait for that.
      const isHeld = ({ op }: PendingWriteback) => isReadStill(this.#options, op);
      for (const pending of started.filter(isHeld)) writeback.separate(pending);
      const files = started.filter(({ isWithOthers }) => isWithOthers);
      queue.removals++;
      void this.#removeFiles(queue, files).finally(() => {
        queue.removals--;
        this.#planRound();
      });
    }
  }

  /** Removes stuck operations that are superseded by now; returns when to look again. */
  #startSuperseded(queue: MountState, now: number): number {
    const { writeback, lookMs } = queue;
    if (!writeback.hasStuck) return Infinity;
    if (now < lookMs) return lookMs;
    queue.lookMs = now + givenUpPauseMs;
    for (const pending of writeback.nextStuck(givenUpAtOnce)) {
      if (!isSuperseded(this.#options.reader, pending.op)) continue;
      if (pending.phase === "paused") {
        writeback.tryAgain([pending]);
        this.#planRound();
      } else {
        writeback.start(pending);
        void this.#execute(pending);
      }
    }
    return queue.lookMs;
  }

  async #refill(mount: MountId, queue: MountState): Promise<void> {
    if (queue.late !== undefined) return;
    const { reader, logger, clock } = this.#options;
    const late: WritebackOpId[] = [];
    queue.late = late;
    try {
      const { lastId: after, space: limit } = queue.writeback;
      const page = await pendingWritebackOpsPage(reader, mount, { after, limit });
      queue.complete = page.length < limit;
      for (const op of page) {
        // What was done or changed while the page was being read is not as it says.
        const now = reader.read(writebackOp, writebackOpKey(mount, op.id));
        if (now !== undefined) this.#add(queue, now);
      }
      for (const id of late)
        this.#append(queue, reader.read(writebackOp, writebackOpKey(mount, id)));
    } catch (thrown) {
      queue.complete = false;
      logger.error({ mount, error: String(thrown) }, "cannot read queued operations");
      clock.after(firstPauseMs, () => this.#planRound());
      return;
    } finally {
      queue.late = undefined;
    }
    this.#planRound();
  }

  #forgetInterruption({ mountId, action }: WritebackOp): void {
    if (action.kind === "persist") this.#queues.get(mountId)?.interrupted.delete(action.inode);
  }

  async #execute(pending: PendingWriteback): Promise<void> {
    const { op } = pending;
    const { reader, dispatcher, leaderTerm, layoutOf } = this.#options;
    const cancel = new AbortController();
    pending.cancel = cancel;
    pending.beganMs = this.#options.clock.monotonicMs();
    try {
      if (this.#options.isAwaited(op) && !isSuperseded(reader, op)) {
        pending.notBeforeMs = this.#options.clock.monotonicMs() + awaitedPauseMs;
        this.#pause(pending);
        return;
      }
      const work = isSuperseded(reader, op)
        ? undefined
        : await workOf(this.#options, op, () => layoutOf(op));
      const mount = mountOf(reader, op.mountId);
      if (work === undefined || mount === undefined) {
        if (isOfNoFile(reader, op)) this.#forgetInterruption(op);
        await this.#propose([pending], [done(op, {})]);
        return;
      }
      await this.#recordUpload(op, work);
      const result = await dispatcher.run(
        { kind: "writebackOp", op: op.id, mount: mountTargetOf(mount), action: work.action },
        { prefer: work.prefer, urgent: false, cancel: cancel.signal },
        leaderTerm.signal,
      );
      if (result.kind !== "ufsDone") {
        throw failureOf(result, `Cannot ${verbs[op.action.kind]} "${pathsOf(op)[0] ?? ""}"`);
      }
      this.#answered(op, true);
      if (result.obstacle !== undefined) {
        await this.#resolve(pending, result.obstacle);
        return;
      }
      this.#forgetInterruption(op);
      await this.#propose([pending], [done(op, { ...result, ...laterVersion(op, work) })]);
      this.#forgetReplaced(op, mount, work);
      if (result.skipped === true) this.#resync(op);
    } catch (thrown) {
      if (leaderTerm.signal.aborted) return;
      this.#failed(pending, toWeirError(thrown, "Cannot change a store"));
    } finally {
      pending.cancel = undefined;
    }
  }

  /** Commits what an upload will write before it starts: its result may never arrive. */
  async #recordUpload({ id: op }: WritebackOp, { action }: WritebackWork): Promise<void> {
    if (action.kind !== "persist") return;
    const upload = { size: action.layout.status.size, mtime: action.mtime };
    if (isDeepStrictEqual(action.base?.uploads.at(-1), upload)) return;
    await this.#options.propose(
      [{ kind: "ufsAttempt", op, ...upload }],
      this.#options.leaderTerm.signal,
    );
  }

  /** Applying the command changes the operation, which then runs again. */
  async #resolve(pending: PendingWriteback, obstacle: UfsObstacle): Promise<void> {
    const { op } = pending;
    const { reader, logger, resync } = this.#options;
    logger.warn({ op: op.id, ...obstacle }, "write-back conflicts with a change in the UFS");
    await this.#propose([pending], [await conflictCommand(reader, op, obstacle)]);
    this.#pause(pending);
    resync(op.mountId, obstacle.path);
  }

  #resync(op: WritebackOp): void {
    this.#options.resync(op.mountId, pathsOf(op)[0]!);
  }

  /** Has a worker remove files, each for an operation that ends by itself. */
  async #removeFiles(queue: MountState, files: readonly PendingWriteback[]): Promise<void> {
    const { reader, leaderTerm } = this.#options;
    const [first] = files;
    const mount = first && mountOf(reader, first.op.mountId);
    if (mount === undefined || files.length === 1) {
      await Promise.all(files.map((pending) => this.#execute(pending)));
      return;
    }
    try {
      const ops = files.map(({ op }) => op);
      const { errors, ...ends } = await removeTogether(ops, mount, this.#options);
      this.#answered(first!.op, true);
      const gone = files.filter(({ op }) => !errors.has(op.id));
      for (let from = 0; from < gone.length; from += endsPerEntry) {
        const some = gone.slice(from, from + endsPerEntry);
        await this.#propose(some, endsOf(some, ends));
      }
      for (const pending of files) {
        const error = errors.get(pending.op.id);
        if (error !== undefined) this.#failed(pending, error);
        if (ends.skipped.has(pending.op.id)) this.#resync(pending.op);
      }
    } catch (thrown) {
      if (leaderTerm.signal.aborted) return;
      const error = toWeirError(thrown, "Cannot change a store");
      for (const pending of files) {
        if (queue.writeback.get(pending.op.id) === pending) this.#failed(pending, error);
      }
    }
  }

  /** A store that does not answer gets few operations at once, until it does again. */
  #answered({ mountId }: WritebackOp, answers: boolean): void {
    const queue = this.#queues.get(mountId);
    if (queue === undefined) return;
    queue.isUnanswered = !answers;
    if (answers) queue.endedMs = this.#options.clock.monotonicMs();
  }

  #failed(pending: PendingWriteback, error: WeirError): void {
    const { op } = pending;
    const { reader, logger, clock } = this.#options;
    if (error.code === "Unavailable" || error.code === "DeadlineExceeded") {
      this.#answered(op, false);
    }
    if (isSuperseded(reader, op)) {
      this.#pause(pending);
      return;
    }
    // A file that had another version before a worker knew all of this one is asked for again in a while (open-file-writeback.ts): until
    // then its extents can be made fewer.
    const isTooQuick = error.code === "Stale" && hasMovedOn(reader, op);
    if (isTooQuick || isNothingToDo(reader, op, error.code)) {
      this.#propose([pending], [done(op, {})]).catch(() => this.#pause(pending));
      return;
    }
    pending.attempts++;
    pending.error = error.message;
    pending.isLost = error.code === "Lost";
    if (pending.isLost) void this.#remake(pending);
    // Others may have failed with it: what is the matter with it shows by itself.
    if (error.code !== "Cancelled") pending.isWithOthers = false;
    const { attempts } = pending;
    // A worker that heard of no leader for a while ended it: that says nothing of the store.
    const growth = error.code === "Cancelled" ? 1 : 2;
    pending.pauseMs = Math.max(firstPauseMs, Math.min(growth * pending.pauseMs, longestPauseMs));
    pending.notBeforeMs = clock.monotonicMs() + pending.pauseMs;
    if (op.action.kind === "migrate" && attempts >= migrationAttempts) {
      const { message } = error;
      this.#propose([pending], [done(op, { error: message })]).catch(() => this.#pause(pending));
      return;
    }
    const isGivenUp = isHopeless(error.code) && attempts >= hopelessAttempts;
    if (isGivenUp) {
      logger.error({ op: op.id, error: error.message }, "a side effect on a store is given up");
      const { message, code } = error;
      const failed = { kind: "ufsFailed" as const, op: op.id, error: message, attempts, code };
      this.#propose([pending], [failed]).catch(() => this.#pause(pending));
      return;
    }
    logger.warn(
      { op: op.id, attempts, error: error.message },
      "a side effect on a store failed; it will be tried again",
    );
    this.#pause(pending);
  }

  /** Has a file made again that was lost on its way to the store: nobody else may ever ask for it. */
  async #remake(pending: PendingWriteback): Promise<void> {
    const { op } = pending;
    const { reader, remake, clock, leaderTerm } = this.#options;
    if (op.action.kind !== "persist" || makerOf(reader, op) === undefined) return;
    const { inode } = op.action;
    if (this.#remade.has(inode)) return;
    this.#remade.add(inode);
    try {
      await sleepOn(clock, returnMs, leaderTerm.signal);
      await remake(inode);
      pending.isLost = false;
      this.#queues.get(op.mountId)?.writeback.tryAgain([pending]);
      this.#planRound();
    } catch (thrown) {
      pending.error = toWeirError(thrown, "Cannot make a lost file again").message;
    } finally {
      this.#remade.delete(inode);
    }
  }

  /** A worker clears up; what it does not get to is cleared up with the next write of the object, or by its age. */
  #forgetReplaced(op: WritebackOp, mount: Mount, { action }: WritebackWork): void {
    if (action.kind !== "persist") return;
    const { path, layout } = action;
    const fingerprint = replacedSource(layout, path);
    if (fingerprint === undefined) return;
    const { dispatcher, logger, leaderTerm } = this.#options;
    const forget: UfsAction = { kind: "forgetReplaced", path, fingerprint };
    dispatcher
      .run(
        { kind: "writebackOp", op: op.id, mount: mountTargetOf(mount), action: forget },
        { urgent: false },
        leaderTerm.signal,
      )
      .catch((thrown: unknown) => {
        logger.debug(
          { op: op.id, error: String(thrown) },
          "what was replaced is left in the store",
        );
      });
  }

  #pause(pending: PendingWriteback): void {
    this.#queues.get(pending.op.mountId)?.writeback.stop(pending);
    this.#planRound();
  }

  /** Proposes the ends; the operations leave the queue, or change there, when that is applied. */
  async #propose(ended: readonly PendingWriteback[], commands: readonly Command[]): Promise<void> {
    const { propose, leaderTerm, reader, clock } = this.#options;
    for (const pending of ended) pending.phase = "done";
    await propose(commands, leaderTerm.signal).catch((thrown: unknown) => {
      // A log that is full or busy now is so in the next turn, too.
      const soonestMs = clock.monotonicMs() + firstPauseMs;
      for (const pending of ended) pending.notBeforeMs = Math.max(pending.notBeforeMs, soonestMs);
      throw thrown;
    });
    for (const { op } of ended) {
      if (reader.read(writebackOp, writebackOpKey(op.mountId, op.id)) !== undefined) continue;
      this.#queues.get(op.mountId)?.writeback.delete(op.id);
    }
    this.#planRound();
  }
}

/** Of files that are gone. */
function endsOf(
  files: readonly PendingWriteback[],
  { aside, skipped }: Record<"aside" | "skipped", ReadonlySet<WritebackOpId>>,
): readonly Command[] {
  const all = files.map(({ op }) => ({
    op: op.id,
    aside: aside.has(op.id),
    skipped: skipped.has(op.id),
  }));
  return [{ kind: "filesRemoved", files: all }];
}

function done(
  { id }: WritebackOp,
  result: Partial<Omit<Extract<Command, { kind: "ufsDone" }>, "kind">>,
): Command {
  const { fingerprint, aside, error, written, stored, skipped } = result;
  return { kind: "ufsDone", op: id, fingerprint, error, aside, written, stored, skipped };
}

/** Whether a persist is of a file that is being written, and has another version by now than that which was queued. */
function hasMovedOn(reader: StateReader, op: WritebackOp): boolean {
  if (op.action.kind !== "persist" || !takesLaterVersion(reader, op)) return false;
  return inodeOf(reader, op.action.inode)?.version !== op.action.version;
}

/** Whether an operation says what became of a file, and does not take it away. */
function isChangeOf(inode: InodeId, action: WritebackOpAction): boolean {
  return (action.kind === "persist" || action.kind === "setAttributes") && action.inode === inode;
}

/** The recorded job that makes the file of a persist. */
function makerOf(reader: StateReader, { action }: WritebackOp): LineageId | undefined {
  return action.kind === "persist" ? inodeOf(reader, action.inode)?.lineageId : undefined;
}

function isOfNoFile(reader: StateReader, { action }: WritebackOp): boolean {
  return action.kind === "persist" && !((inodeOf(reader, action.inode)?.nlink ?? 0) > 0);
}
