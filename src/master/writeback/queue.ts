/**
 * Has workers execute the side effects on stores that the state has queued, and proposes how they ended. Lives as long as
 * one reign: the queue itself is in the state. Whose turn it is, is told by mount-queue.ts.
 *
 * Invariant: an operation starts only when no earlier attempt of it goes on, here or for an earlier leader.
 */
import { isDeepStrictEqual } from "node:util";
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { toWeirError, type WeirError } from "../../lib/errors.ts";
import type { InodeId, LineageId, MountId, TreeOpId, UfsOpId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { UfsObstacle } from "../../rpc/protocol/conflicts.ts";
import { type FileLayout, replacedSource } from "../../rpc/protocol/namespace.ts";
import type { UfsAction } from "../../rpc/protocol/tasks.ts";
import { ufsOpKey } from "../state/core/keys.ts";
import { type Mount, type UfsOp, type UfsOpAction, ufsOp } from "../state/core/model.ts";
import type { StateEvent } from "../state/core/context.ts";
import { isMoot, takesLaterVersion } from "../state/writeback/superseded.ts";
import { inodeOf, mountOf, mountsOf, mountTargetOf, touchesPath } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { conflictCommand } from "./conflicts.ts";
import { type EffectWork, isReadStill, laterVersion, workOf } from "./task-builder.ts";
import { isHopeless, isNothingToDo } from "./errors.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import { removeTogether } from "./batch-delete.ts";
import type { Reign } from "../runtime/leadership.ts";
import { pendingUfsOpsPage } from "../reads/listings.ts";
import { MountEffects, pathsOf, type PendingEffect, type StuckOps } from "./mount-queue.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

/** Operations of one mount that are handed to the dispatcher at once. */
const underWayPerMount = 64;
/**
 * Files that a worker removes with one task, and such tasks of one mount at once: what is to go meanwhile comes together for the next
 * one. A bucket takes them with two requests of up to 1,000 keys, of which each file may have four.
 */
const filesAtOnce = 320;
const removalsPerMount = 4;
/** Ends of operations in one entry, which is applied in one turn. */
const endsPerEntry = 64;
/** As `underWayPerMount`, of a store whose last answer was that it does not answer: others must not wait behind it at the workers. */
const underWayUnanswered = 4;
/** Into a reign: clients wait for the leader, and what it starts here takes its time from them. Stores can wait. */
const restMs = 100;
/** How often it is looked whether what goes on for earlier leaders has ended. */
const fencePauseMs = 50;
/** How often it is looked whether what was given up has become moot, since nothing tells of that; and at how many in one turn. */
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
export interface EffectProgress {
  readonly isUnderWay: boolean;
  /** That failed, in this reign. */
  readonly attempts: number;
  readonly error: string | undefined;
}

interface MountQueue {
  readonly effects: MountEffects;
  /** False: the state may have operations behind the last one here. */
  complete: boolean;
  /** What is queued while those before it are read from the state; undefined while none are. */
  late: UfsOpId[] | undefined;
  isUnanswered: boolean;
  /** Tasks under way that remove files. */
  removals: number;
  /** When to look at what was given up. */
  lookMs: number;
  /** When something went well last, or this reign began. */
  endedMs: number;
  /** Files whose persist was ended by a change of theirs, and that have not come to the store since. */
  readonly interrupted: Set<InodeId>;
}

/** After that it is looked again whether an operation may go. */
const awaitedPauseMs = 500;

export interface UfsOpQueueOptions {
  readonly reader: StateReader;
  readonly dispatcher: TaskDispatcher;
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  /** Layout of the file that a persist is about; undefined when it is gone. Rejects `Lost` when its bytes are nowhere. */
  readonly layoutOf: (op: UfsOp) => Promise<FileLayout | undefined>;
  /** Has recorded jobs make a lost file again; rejects when they cannot. */
  readonly remake: (inode: InodeId) => Promise<unknown>;
  /** Whether the operation is delayed, or a job needs the object it replaces. Asked again soon. */
  readonly isAwaited: (op: UfsOp) => boolean;
  /** Whether recorded jobs need the bytes of a file without a name. */
  readonly isNeeded: (inode: InodeId) => boolean;
  /** Operations that go on for earlier leaders; undefined while that is not known. */
  readonly endingElsewhere: () => ReadonlySet<UfsOpId> | undefined;
  /** Makes the namespace show what the UFS has at a path, in the background. */
  readonly resync: (mount: MountId, path: string) => void;
  readonly clusterTimeMs: () => number;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly reign: Reign;
}

/** For people. */
const verbs: Readonly<Record<UfsOpAction["kind"], string>> = {
  persist: "persist",
  delete: "delete",
  rename: "rename",
  mkdir: "make directory",
  symlink: "make link",
  migrate: "move between layers",
  setAttributes: "set attributes of",
};

export class UfsOpQueue {
  readonly #options: UfsOpQueueOptions;
  readonly #queues = new Map<MountId, MountQueue>();
  /** Files that are being made again. */
  readonly #remade = new Set<InodeId>();
  /** True while the rest lasts, as if a round were planned. */
  #roundPlanned = true;
  #cancelTimer: (() => void) | undefined;

  constructor(options: UfsOpQueueOptions) {
    this.#options = options;
    for (const mount of mountsOf(options.reader)) this.#queueOf(mount.id);
    options.reign.signal.addEventListener("abort", () => this.#cancelTimer?.());
    this.#cancelTimer = options.clock.after(restMs, () => {
      this.#roundPlanned = false;
      this.#planRound();
    });
  }

  /** Takes what an entry did. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind === "ufsOpQueued") {
        this.#queued(event.mount, event.op);
      } else if (event.kind === "ufsOpChanged") {
        this.#changed(event.mount, event.op);
      } else if (event.kind === "ufsOpDone") {
        this.#queues.get(event.mount)?.effects.delete(event.op);
        this.#planRound();
      } else if (event.kind === "restoreWaits") {
        this.#queues.get(event.mount)?.effects.wake(event.op);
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
    for (const { effects } of this.#queues.values()) {
      for (const { op, cancel } of effects.started) {
        if (op.action.kind === "migrate" && op.action.treeOp === treeOp) cancel?.abort();
      }
    }
  }

  /** Asks `isAwaited` about an operation again at once. */
  wake({ mountId, id }: UfsOp): void {
    this.#queues.get(mountId)?.effects.wake(id);
    this.#planRound();
  }

  /** A store that did not answer does again. */
  answers(mount: MountId): void {
    this.#tryAgain(this.#queues.get(mount));
  }

  /** Undefined for what was not tried yet. */
  progressOf(mount: MountId, op: UfsOpId): EffectProgress | undefined {
    const pending = this.#queues.get(mount)?.effects.get(op);
    if (pending === undefined) return undefined;
    const { phase, attempts, error } = pending;
    return { isUnderWay: phase === "underWay", attempts, error };
  }

  /** Counts the operations of a mount that were given up or keep failing. */
  stuck(mount: MountId): StuckOps {
    return this.#queues.get(mount)?.effects.stuck() ?? { count: 0, examples: [] };
  }

  /** Tells whether a mount's backlog is due to stuck operations, while its UFS could take more. */
  isBacklogStuck(mount: MountId): boolean {
    const queue = this.#queues.get(mount);
    if (queue === undefined || queue.isUnanswered || !queue.complete) return false;
    return queue.effects.hasStuck && !queue.effects.isFull;
  }

  /** How many recorded jobs made files that were lost on their way to the mount, and are not there again. */
  lostJobs(mount: MountId): number {
    const jobs = new Set<LineageId>();
    for (const { op, isLost } of this.#queues.get(mount)?.effects.all() ?? []) {
      const maker = isLost ? makerOf(this.#options.reader, op) : undefined;
      if (maker !== undefined) jobs.add(maker);
    }
    return jobs.size;
  }

  /** For how long the oldest persist has been under way; 0 where none is. */
  get persistingMs(): number {
    const now = this.#options.clock.monotonicMs();
    const started = [...this.#queues.values()].flatMap(({ effects }) => [...effects.started]);
    const persists = started.filter(({ op }) => op.action.kind === "persist");
    return persists.reduce((most, { beganMs }) => Math.max(most, now - beganMs), 0);
  }

  /** As `persistingMs`, for the persists of one file. */
  persistingMsOf(inode: InodeId): number {
    const now = this.#options.clock.monotonicMs();
    return [...this.#queues.values()]
      .flatMap(({ effects }) => [...effects.started])
      .filter(({ op: { action } }) => action.kind === "persist" && action.inode === inode)
      .reduce((most, { beganMs }) => Math.max(most, now - beganMs), 0);
  }

  /** For how long nothing has gone well that a store was asked for. */
  quietMs(mount: MountId): number {
    const now = this.#options.clock.monotonicMs();
    return Math.floor(now - (this.#queues.get(mount)?.endedMs ?? now));
  }

  /** At once what failed before, and with short pauses again. */
  #tryAgain(queue: MountQueue | undefined): void {
    queue?.effects.tryAgain();
    this.#planRound();
  }

  #queued(mount: MountId, id: UfsOpId): void {
    const queue = this.#queueOf(mount);
    const op = this.#options.reader.read(ufsOp, ufsOpKey(mount, id));
    if (op !== undefined) this.#cancelMoot(queue, op);
    if (queue.late === undefined) this.#append(queue, op);
    else queue.late.push(id);
    this.#planRound();
  }

  /** Takes the latest operation, unless others before it are not here yet, or too many are. */
  #append(queue: MountQueue, op: UfsOp | undefined): void {
    if (!queue.complete || queue.effects.isFull) queue.complete = false;
    else if (op !== undefined) this.#add(queue, op);
  }

  /** An operation was given up, or is to be tried again: at the place where it is. */
  #changed(mount: MountId, id: UfsOpId): void {
    const { effects } = this.#queueOf(mount);
    const op = this.#options.reader.read(ufsOp, ufsOpKey(mount, id));
    if (op !== undefined && effects.get(id) !== undefined) effects.put(op, this.#notBeforeMs(op));
    this.#planRound();
  }

  /**
   * A persist under way may have become moot with what was queued for the same path. Changes of the same file end one, and let
   * the next go on: else a file that is written all the time would never come to its store.
   */
  #cancelMoot(queue: MountQueue, later: UfsOp): void {
    for (const { op, cancel } of queue.effects.started) {
      if (cancel === undefined || op.action.kind !== "persist") continue;
      if (!touchesPath(later, op.action.path) || !isMoot(this.#options.reader, op)) continue;
      if (isChangeOf(op.action.inode, later.action)) {
        if (queue.interrupted.has(op.action.inode)) continue;
        queue.interrupted.add(op.action.inode);
      }
      cancel.abort();
    }
  }

  #queueOf(mount: MountId): MountQueue {
    let queue = this.#queues.get(mount);
    if (queue === undefined) {
      queue = {
        effects: new MountEffects(),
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

  #add({ effects }: MountQueue, op: UfsOp): void {
    if (effects.get(op.id) === undefined) effects.put(op, this.#notBeforeMs(op));
  }

  #notBeforeMs({ action, queuedMs, mountId }: UfsOp): number {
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
    if (this.#roundPlanned || this.#options.reign.signal.aborted) return;
    this.#roundPlanned = true;
    setImmediate(() => {
      this.#roundPlanned = false;
      if (!this.#options.reign.signal.aborted) this.#round();
    });
  }

  #round(): void {
    const { clock, endingElsewhere } = this.#options;
    const now = clock.monotonicMs();
    const ending = endingElsewhere();
    // What ends elsewhere tells nobody of it: it is looked for.
    let nextMs = ending === undefined || ending.size > 0 ? now + fencePauseMs : Infinity;
    for (const [mount, queue] of this.#queues) {
      nextMs = Math.min(nextMs, this.#start(queue, now, ending), this.#startMoot(queue, now));
      if (queue.effects.hasUnchecked) this.#planRound();
      if (!queue.complete && queue.effects.isLow) void this.#refill(mount, queue);
    }
    this.#cancelTimer?.();
    this.#cancelTimer =
      nextMs === Infinity ? undefined : clock.after(nextMs - now, () => this.#planRound());
  }

  /** Starts what may start; returns when the next pause of what could start ends. */
  #start(queue: MountQueue, now: number, ending: ReadonlySet<UfsOpId> | undefined): number {
    const { effects, isUnanswered } = queue;
    const most = ending === undefined ? 0 : isUnanswered ? underWayUnanswered : underWayPerMount;
    const barred = ending ?? new Set();
    for (const pending of effects.startReady(now, most, barred)) void this.#execute(pending);
    if (ending !== undefined) this.#startFiles(queue, now, barred);
    return effects.pausedUntilMs;
  }

  #startFiles(queue: MountQueue, now: number, barred: ReadonlySet<UfsOpId>): void {
    const { effects } = queue;
    while (queue.removals < removalsPerMount) {
      const started = effects.startFiles(now, filesAtOnce, barred);
      if (started.length === 0) return;
      // The store may have to copy what somebody reads: the others do not wait for that.
      const isHeld = ({ op }: PendingEffect) => isReadStill(this.#options, op);
      for (const pending of started.filter(isHeld)) effects.separate(pending);
      const files = started.filter(({ isWithOthers }) => isWithOthers);
      queue.removals++;
      void this.#removeFiles(queue, files).finally(() => {
        queue.removals--;
        this.#planRound();
      });
    }
  }

  /** Removes stuck operations that are superseded by now; returns when to look again. */
  #startMoot(queue: MountQueue, now: number): number {
    const { effects, lookMs } = queue;
    if (!effects.hasStuck) return Infinity;
    if (now < lookMs) return lookMs;
    queue.lookMs = now + givenUpPauseMs;
    for (const pending of effects.nextStuck(givenUpAtOnce)) {
      if (!isMoot(this.#options.reader, pending.op)) continue;
      if (pending.phase === "paused") {
        effects.tryAgain([pending]);
        this.#planRound();
      } else {
        effects.start(pending);
        void this.#execute(pending);
      }
    }
    return queue.lookMs;
  }

  async #refill(mount: MountId, queue: MountQueue): Promise<void> {
    if (queue.late !== undefined) return;
    const { reader, logger, clock } = this.#options;
    const late: UfsOpId[] = [];
    queue.late = late;
    try {
      const { lastId: after, room: limit } = queue.effects;
      const page = await pendingUfsOpsPage(reader, mount, { after, limit });
      queue.complete = page.length < limit;
      for (const op of page) {
        // What was done or changed while the page was being read is not as it says.
        const now = reader.read(ufsOp, ufsOpKey(mount, op.id));
        if (now !== undefined) this.#add(queue, now);
      }
      for (const id of late) this.#append(queue, reader.read(ufsOp, ufsOpKey(mount, id)));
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

  #forgetInterruption({ mountId, action }: UfsOp): void {
    if (action.kind === "persist") this.#queues.get(mountId)?.interrupted.delete(action.inode);
  }

  async #execute(pending: PendingEffect): Promise<void> {
    const { op } = pending;
    const { reader, dispatcher, reign, layoutOf } = this.#options;
    const cancel = new AbortController();
    pending.cancel = cancel;
    pending.beganMs = this.#options.clock.monotonicMs();
    try {
      if (this.#options.isAwaited(op) && !isMoot(reader, op)) {
        pending.notBeforeMs = this.#options.clock.monotonicMs() + awaitedPauseMs;
        this.#pause(pending);
        return;
      }
      const work = isMoot(reader, op)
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
        { kind: "ufsOp", op: op.id, mount: mountTargetOf(mount), action: work.action },
        { prefer: work.prefer, urgent: false, cancel: cancel.signal },
        reign.signal,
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
      if (reign.signal.aborted) return;
      this.#failed(pending, toWeirError(thrown, "Cannot change a store"));
    } finally {
      pending.cancel = undefined;
    }
  }

  /** Commits what an upload will write before it starts: its result may never arrive. */
  async #recordUpload({ id: op }: UfsOp, { action }: EffectWork): Promise<void> {
    if (action.kind !== "persist") return;
    const upload = { size: action.layout.status.size, mtime: action.mtime };
    if (isDeepStrictEqual(action.base?.uploads.at(-1), upload)) return;
    await this.#options.propose(
      [{ kind: "ufsAttempt", op, ...upload }],
      this.#options.reign.signal,
    );
  }

  /** Applying the command changes the operation, which then runs again. */
  async #resolve(pending: PendingEffect, obstacle: UfsObstacle): Promise<void> {
    const { op } = pending;
    const { reader, logger, resync } = this.#options;
    logger.warn({ op: op.id, ...obstacle }, "write-back conflicts with a change in the UFS");
    await this.#propose([pending], [await conflictCommand(reader, op, obstacle)]);
    this.#pause(pending);
    resync(op.mountId, obstacle.path);
  }

  #resync(op: UfsOp): void {
    this.#options.resync(op.mountId, pathsOf(op)[0]!);
  }

  /** Has a worker remove files, each for an operation that ends by itself. */
  async #removeFiles(queue: MountQueue, files: readonly PendingEffect[]): Promise<void> {
    const { reader, reign } = this.#options;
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
      if (reign.signal.aborted) return;
      const error = toWeirError(thrown, "Cannot change a store");
      for (const pending of files) {
        if (queue.effects.get(pending.op.id) === pending) this.#failed(pending, error);
      }
    }
  }

  /** A store that does not answer gets few operations at once, until it does again. */
  #answered({ mountId }: UfsOp, answers: boolean): void {
    const queue = this.#queues.get(mountId);
    if (queue === undefined) return;
    queue.isUnanswered = !answers;
    if (answers) queue.endedMs = this.#options.clock.monotonicMs();
  }

  #failed(pending: PendingEffect, error: WeirError): void {
    const { op } = pending;
    const { reader, logger, clock } = this.#options;
    if (error.code === "Unavailable" || error.code === "DeadlineExceeded") {
      this.#answered(op, false);
    }
    if (isMoot(reader, op)) {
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
  async #remake(pending: PendingEffect): Promise<void> {
    const { op } = pending;
    const { reader, remake, clock, reign } = this.#options;
    if (op.action.kind !== "persist" || makerOf(reader, op) === undefined) return;
    const { inode } = op.action;
    if (this.#remade.has(inode)) return;
    this.#remade.add(inode);
    try {
      await sleepOn(clock, returnMs, reign.signal);
      await remake(inode);
      pending.isLost = false;
      this.#queues.get(op.mountId)?.effects.tryAgain([pending]);
      this.#planRound();
    } catch (thrown) {
      pending.error = toWeirError(thrown, "Cannot make a lost file again").message;
    } finally {
      this.#remade.delete(inode);
    }
  }

  /** A worker clears up; what it does not get to is cleared up with the next write of the object, or by its age. */
  #forgetReplaced(op: UfsOp, mount: Mount, { action }: EffectWork): void {
    if (action.kind !== "persist") return;
    const { path, layout } = action;
    const fingerprint = replacedSource(layout, path);
    if (fingerprint === undefined) return;
    const { dispatcher, logger, reign } = this.#options;
    const forget: UfsAction = { kind: "forgetReplaced", path, fingerprint };
    dispatcher
      .run(
        { kind: "ufsOp", op: op.id, mount: mountTargetOf(mount), action: forget },
        { urgent: false },
        reign.signal,
      )
      .catch((thrown: unknown) => {
        logger.debug(
          { op: op.id, error: String(thrown) },
          "what was replaced is left in the store",
        );
      });
  }

  #pause(pending: PendingEffect): void {
    this.#queues.get(pending.op.mountId)?.effects.stop(pending);
    this.#planRound();
  }

  /** Proposes the ends; the operations leave the queue, or change there, when that is applied. */
  async #propose(ended: readonly PendingEffect[], commands: readonly Command[]): Promise<void> {
    const { propose, reign, reader, clock } = this.#options;
    for (const pending of ended) pending.phase = "done";
    await propose(commands, reign.signal).catch((thrown: unknown) => {
      // A log that is full or busy now is so in the next turn, too.
      const soonestMs = clock.monotonicMs() + firstPauseMs;
      for (const pending of ended) pending.notBeforeMs = Math.max(pending.notBeforeMs, soonestMs);
      throw thrown;
    });
    for (const { op } of ended) {
      if (reader.read(ufsOp, ufsOpKey(op.mountId, op.id)) !== undefined) continue;
      this.#queues.get(op.mountId)?.effects.delete(op.id);
    }
    this.#planRound();
  }
}

/** Of files that are gone. */
function endsOf(
  files: readonly PendingEffect[],
  { aside, skipped }: Record<"aside" | "skipped", ReadonlySet<UfsOpId>>,
): readonly Command[] {
  const all = files.map(({ op }) => ({
    op: op.id,
    aside: aside.has(op.id),
    skipped: skipped.has(op.id),
  }));
  return [{ kind: "filesRemoved", files: all }];
}

function done(
  { id }: UfsOp,
  result: Partial<Omit<Extract<Command, { kind: "ufsDone" }>, "kind">>,
): Command {
  const { fingerprint, aside, error, written, stored, skipped } = result;
  return { kind: "ufsDone", op: id, fingerprint, error, aside, written, stored, skipped };
}

/** Whether a persist is of a file that is being written, and has another version by now than that which was queued. */
function hasMovedOn(reader: StateReader, op: UfsOp): boolean {
  if (op.action.kind !== "persist" || !takesLaterVersion(reader, op)) return false;
  return inodeOf(reader, op.action.inode)?.version !== op.action.version;
}

/** Whether an operation says what became of a file, and does not take it away. */
function isChangeOf(inode: InodeId, action: UfsOpAction): boolean {
  return (action.kind === "persist" || action.kind === "setAttributes") && action.inode === inode;
}

/** The recorded job that makes the file of a persist. */
function makerOf(reader: StateReader, { action }: UfsOp): LineageId | undefined {
  return action.kind === "persist" ? inodeOf(reader, action.inode)?.lineageId : undefined;
}

function isOfNoFile(reader: StateReader, { action }: UfsOp): boolean {
  return action.kind === "persist" && !((inodeOf(reader, action.inode)?.nlink ?? 0) > 0);
}
