/**
 * Runs the write-back operations that queue.ts has started. Each attempt ends with a committed
 * result, or with its operation back in the queue for a retry after a backoff.
 */
import { sleepOn } from "../../lib/clock.ts";
import { hasCode, knownCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, LineageId, MountId, WritebackOpId } from "../../lib/ids.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { refusedNameCodes, type UfsObstacle } from "../../rpc/protocol/conflicts.ts";
import { type FileLayout, replacedSource } from "../../rpc/protocol/namespace.ts";
import type { TaskResult } from "../../rpc/protocol/tasks.ts";
import type { UfsAction } from "../../rpc/protocol/worker/ufs-actions.ts";
import { writebackOpKey } from "../state/core/keys.ts";
import type { Mount } from "../state/core/model.ts";
import {
  type WritebackOp,
  type WritebackOpAction,
  writebackOp,
} from "../state/core/records/writeback.ts";
import { baseOf, targetNameOf, targetPathOf } from "../state/writeback/base-versions.ts";
import { isSuperseded, takesLaterVersion } from "../state/writeback/superseded.ts";
import { createsPrivateMarker } from "../state/writeback/markers.ts";
import { inodeOf, mountOf, mountTargetOf, workersOf } from "../state/core/queries.ts";
import { writebackOpOf } from "../state/core/op-queries.ts";
import type { PointReader, StateReader } from "../metastore/types.ts";
import { uploadOpOf } from "../state/core/file-states.ts";
import { conflictCommand, scanFor } from "./conflicts.ts";
import {
  type WritebackWork,
  assertSealed,
  attemptOf,
  done,
  isStillRead,
  isUnchanged,
  knownDirectoriesOf,
  laterVersion,
  objectOf,
  parentRightsOf,
} from "./task-builder.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import type { WritebackPacer } from "./pacer.ts";
import type { EarlyDelete } from "./early-deletes.ts";
import { completeWorkOf } from "./host-work.ts";
import { findUpload } from "./lost-uploads.ts";
import { handoverOf, maxSaveOps } from "./next-save.ts";
import { executeBatch } from "./small-batch.ts";
import { type MountQueue, pathsOf, stuckAttempts } from "./mount-queue.ts";
import { isRefusedByStore, type PendingWriteback } from "./pending-op.ts";
import { givesWay, type UfsSpace } from "./ufs-space.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import type { Lru } from "../../lib/collections/lru.ts";
import { failureClassOf } from "../../lib/ufs-failures.ts";
import { policies } from "../../lib/retry/policies.ts";
import { backoffMs } from "../../lib/retry/retry.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { CarryOvers } from "../replication/carry-overs.ts";

/** Maximum write-back results per log entry. Kept small, because applying blocks the event loop. */
const resultsPerEntry = 64;
/** Attempts before a refused operation is marked as failed. Another worker may have more rights. */
const permanentErrorAttempts = 5;
/** Delay before recomputing a lost file, since a restarting worker may still have its data. */
const recomputeDelayMs = 5000;
/**
 * After this many failed attempts to move a file between union layers, give up until the data
 * policy runs again.
 */
const migrationAttempts = 3;
/** A conditional write is given up early, because its client waits and its name is reserved. */
const conditionalAttempts = 3;

/** The part of a mount's state that attempts update. */
export interface MountProgress {
  readonly writeback: MountQueue;
  readonly space: UfsSpace;
  /** False if the metastore may have operations that are not loaded yet. */
  complete: boolean;
  isUfsUnreachable: boolean;
  /** Time of the last successful operation, or the start of the leader term. */
  endedMs: number;
  /** The same for uploads alone. */
  uploadedMs: number;
  /**
   * The files and paths whose upload was cancelled by a newer change, and that have not been persisted
   * since. An upload that is queued before the given cluster time is not cancelled again.
   */
  readonly interrupted: Lru<InodeId | string, number>;
}

export interface AttemptOptions extends LeaderContext {
  readonly dispatcher: TaskDispatcher;
  /**
   * Postpones and batches write-back during bursts of client activity. Without it, operations are
   * not postponed, and only file deletions are batched.
   */
  readonly pacer?: WritebackPacer | undefined;
  /**
   * Returns the layout to persist, or undefined if the file is gone. Throws `Lost` for lost data.
   */
  readonly layoutOf: (op: WritebackOp) => Promise<FileLayout | undefined>;
  readonly carryOvers?: Pick<CarryOvers, "around"> | undefined;
  /** Called with the layout of an upload that ran on its own, once its result is applied. */
  readonly onUploaded?: ((layout: FileLayout) => void) | undefined;
  /** Recomputes a lost file from lineage. Rejects if that is impossible. */
  readonly recompute: (inode: InodeId) => Promise<unknown>;
  /** Whether recorded jobs need the content of a deleted file. */
  readonly isNeeded: (inode: InodeId) => boolean;
  /** Starts a background sync of one path with the UFS. */
  readonly resync: (mount: MountId, path: string) => void;
  readonly clusterTimeMs: () => number;
}

/** Verbs for error messages. */
const verbs: Readonly<Record<WritebackOpAction["kind"], string>> = {
  persist: "persist",
  delete: "delete",
  rename: "rename",
  mkdir: "create directory",
  symlink: "create symbolic link",
  migrate: "move between layers",
  setAttributes: "set attributes of",
};

export class WritebackAttempts {
  readonly #options: AttemptOptions;
  readonly #queues: ReadonlyMap<MountId, MountProgress>;
  readonly #planRound: () => void;
  /** Files being recomputed. */
  readonly #recomputing = new Set<InodeId>();

  /** Calls `planRound` whenever further operations may have become ready. */
  constructor(
    options: AttemptOptions,
    queues: ReadonlyMap<MountId, MountProgress>,
    planRound: () => void,
  ) {
    this.#options = options;
    this.#queues = queues;
    this.#planRound = planRound;
  }

  /** Runs a batch of small operations. Never rejects. */
  executeSmall({ writeback }: MountProgress, batch: readonly PendingWriteback[]): Promise<void> {
    const separate = (pending: PendingWriteback) => {
      writeback.separate(pending);
      this.#planRound();
    };
    return executeBatch(batch, {
      ...this.#options,
      separate,
      commit: async (ended, commands) => {
        await this.#untilCommit(batch);
        await this.#commit(ended, commands);
        for (const { op } of ended) this.#forgetInterruption(op);
      },
      onResponse: () => this.#setReachable(batch[0]!.op, true),
      onFailure: (pending, error) => {
        if (writeback.isCurrent(pending)) this.#handleFailure(pending, error);
      },
    });
  }

  async #untilCommit(batch: readonly PendingWriteback[]): Promise<void> {
    const { pacer, clusterTimeMs } = this.#options;
    const { id, queuedMs = 0 } = batch[0]!.op;
    await pacer?.untilCommit(id, clusterTimeMs() - queuedMs, batch.length);
  }

  #forgetInterruption({ mountId, action }: WritebackOp, { isStored = true } = {}): void {
    if (action.kind !== "persist") return;
    const interrupted = this.#queues.get(mountId)?.interrupted;
    interrupted?.delete(action.inode);
    if (isStored) interrupted?.delete(action.path);
  }

  /** Runs one operation. Never rejects. */
  async execute(pending: PendingWriteback): Promise<void> {
    const { op } = pending;
    const { reader, dispatcher, leaderTerm, layoutOf } = this.#options;
    const cancel = new AbortController();
    pending.cancel = cancel;
    pending.beganMs = this.#options.clock.monotonicMs();
    try {
      const queue = this.#queues.get(op.mountId);
      const dataPlace = queue?.writeback.placeBehindCommitMarker(op);
      const isInTheWay =
        queue !== undefined && (dataPlace !== undefined || givesWay(reader, queue, pending));
      if (isInTheWay && !isSuperseded(reader, op)) {
        if (dataPlace !== undefined && !queue.writeback.isPlainCommitMarker(op)) {
          await this.#deferMarker(pending, dataPlace);
          return;
        }
        // A retry queues the operation again under its current path, and with its place.
        const { error = "it must follow its data", attempts, errorCode: code } = pending;
        await this.#commit(
          [pending],
          [
            { kind: "ufsFailed", op: op.id, error, attempts, code },
            { kind: "retryWriteback", op: op.id },
          ],
        );
        return;
      }
      const handover = queue && this.#handoverOf(queue, pending);
      if (handover !== undefined) {
        await this.#commit([pending], [handover]);
        // If the command was refused, the delete looks ahead again.
        this.#stop(pending);
        return;
      }
      const work = isSuperseded(reader, op)
        ? undefined
        : await completeWorkOf(this.#options, op, () => layoutOf(op));
      const mount = mountOf(reader, op.mountId);
      if (work === undefined || mount === undefined) {
        if (isFileDeleted(reader, op)) this.#forgetInterruption(op, { isStored: false });
        // A logger opens, appends and closes for each line, and each close supersedes an upload.
        // Dropping that at once would cost a log entry per line, so it joins the logger's next one.
        if (isQueuedAgain(reader, op)) await this.#untilCommit([pending]);
        await this.#commit([pending], [done(op, {})]);
        return;
      }
      const attempt = attemptOf(op, work);
      if (attempt.length > 0) await this.#options.propose(attempt, leaderTerm.signal);
      // A rename or chmod may have been merged into the operation while its task was built. The queue
      // then has a new record for it, or none, and this attempt just ends.
      if (!isUnchanged(reader, op)) return;
      assertSealed(reader, op);
      // A local UFS may have a disk that is not mounted on the worker that holds the file's data. That
      // worker would be preferred, and fail, every time. So retries go to each worker in turn.
      const rotates = pending.attempts > 0 && mount.disks !== undefined;
      const live = rotates ? workersOf(reader).filter(({ state }) => state === "live") : [];
      const prefer = live.length === 0 ? work.prefer : [live[pending.attempts % live.length]!.id];
      // A file that is saved with a chmod or rename each time takes a chain of them along. If each step
      // waited for a worker behind the running uploads, the chain would grow faster than it shrinks.
      const isExpedited =
        pending.isExpedited || (pending.rank < op.id && op.action.kind !== "persist");
      const result = await dispatcher.run(
        {
          kind: "writebackOp",
          op: op.id,
          mount: mountTargetOf(mount),
          action: work.action,
          parents: parentRightsOf(reader, op),
          directories: knownDirectoriesOf(reader, [op]),
        },
        { prefer, urgent: false, isExpedited, cancel: cancel.signal },
        leaderTerm.signal,
      );
      if (result.kind !== "ufsDone") {
        throw failureOf(result, `Cannot ${verbs[op.action.kind]} "${pathsOf(op)[0] ?? ""}"`);
      }
      this.#setReachable(op, true);
      this.#noteSpace(op, work.action, result);
      if (result.obstacle !== undefined && op.isConditional === true) {
        await this.#commit([pending], [done(op, { skipped: true })]);
        this.#resync(op);
        return;
      }
      if (result.obstacle !== undefined) {
        await this.#resolveConflict(pending, result.obstacle);
        return;
      }
      // A file that was removed meanwhile shows that the next upload of its path must finish too.
      this.#forgetInterruption(op, { isStored: !isFileDeleted(reader, op) });
      const command = done(op, { ...result, ...laterVersion(op, work) });
      const commit = () => this.#commit([pending], [command]);
      const [{ action }, { carryOvers }] = [work, this.#options];
      // A salvaged file lacks bytes that a worker may still cache.
      const isExact = action.kind === "persist" && action.salvage !== true;
      if (isExact && carryOvers !== undefined && result.fingerprint !== undefined)
        await carryOvers.around(action.layout, result.fingerprint, commit);
      else await commit();
      this.#forgetReplaced(op, mount, work);
      if (work.action.kind === "persist") this.#options.onUploaded?.(work.action.layout);
      if (result.skipped === true) this.#resync(op);
    } catch (thrown) {
      const error = toWeirError(thrown, "Cannot write back to the UFS");
      if (error.code === "Lost" && (await this.#completeIfUploaded(pending, cancel.signal))) return;
      if (!leaderTerm.signal.aborted) this.#handleFailure(pending, error);
    } finally {
      pending.cancel = undefined;
    }
  }

  async #deferMarker(pending: PendingWriteback, freeId: WritebackOpId): Promise<void> {
    const { op } = pending;
    const { reader, clock } = this.#options;
    const scan = await scanFor(reader, op, targetPathOf(op), { from: op.id });
    await this.#commit([pending], [{ kind: "deferMarker", op: op.id, ...scan, freeId }]);
    // The record is still current only if the command was refused.
    const untilMs = clock.monotonicMs() + policies.background.firstMs;
    pending.pause = { reason: "backoff", untilMs };
    this.#stop(pending);
  }

  /** An earlier attempt, or one for a file that is still read, may move the object to its unlinked path. */
  #handoverOf(queue: MountProgress, { op, attempts }: PendingWriteback): Command | undefined {
    const command = attempts > 0 ? undefined : handoverOf(this.#options.reader, queue, op);
    return command && !isStillRead(this.#options, op) ? command : undefined;
  }

  /** Ends a conditional write that has not started, without any effect. Never rejects. */
  async abandon(pending: PendingWriteback, error: string): Promise<void> {
    const { propose, leaderTerm } = this.#options;
    // It must not start any more, even if the outcome of the proposal is unknown.
    pending.pause = { reason: "backoff", untilMs: Infinity };
    await propose([done(pending.op, { error })], leaderTerm.signal).catch(() => undefined);
  }

  /** Returns true if an earlier attempt has uploaded a file that is now lost. Never rejects. */
  async #completeIfUploaded(pending: PendingWriteback, cancel: AbortSignal): Promise<boolean> {
    try {
      const command = await findUpload(this.#options, pending.op, cancel);
      if (command === undefined) return false;
      await this.#commit([pending], [command]);
      this.#forgetInterruption(pending.op);
      // The object's attributes may have been changed outside Weir since.
      this.#resync(pending.op);
      return true;
    } catch {
      // The next attempt searches again.
      return false;
    }
  }

  /**
   * Resolves a conflict with a change made to the UFS outside Weir. The resolution adjusts the
   * operation, which is then retried.
   */
  async #resolveConflict(pending: PendingWriteback, obstacle: UfsObstacle): Promise<void> {
    const { op } = pending;
    const { reader, logger, resync } = this.#options;
    if (obstacle.denied !== undefined && op.action.kind === "rename") {
      const { remaining, message } = obstacle.denied;
      // The set can only shrink, so an equal length means that this attempt has moved nothing.
      if (remaining.length === op.action.remaining?.length)
        throw new WeirError("PermissionDenied", message);
      const narrowed = { op: op.id, obstacle, affected: [], scannedUpTo: op.id };
      await this.#commit([pending], [{ kind: "ufsConflict", ...narrowed }]);
      this.#stop(pending);
      return;
    }
    logger.warn(
      { op: op.id, reason: obstacle.reason, path: obstacle.path },
      "write-back conflicts with a change in the UFS",
    );
    await this.#commit([pending], [await conflictCommand(reader, op, obstacle)]);
    this.#stop(pending);
    resync(op.mountId, obstacle.path);
  }

  #resync(op: WritebackOp): void {
    this.#options.resync(op.mountId, pathsOf(op)[0]!);
  }

  /** Deletes a batch of files with one task and records each operation's own result. */
  async executeDeletes(queue: MountProgress, files: readonly PendingWriteback[]): Promise<void> {
    const handsOver = (pending: PendingWriteback) =>
      files.length <= maxSaveOps && this.#handoverOf(queue, pending) !== undefined;
    const kept = new Set(files.filter(handsOver));
    const rest = files.filter((pending) => !kept.has(pending));
    await Promise.all([...[...kept].map((each) => this.execute(each)), this.#delete(queue, rest)]);
  }

  async #delete(queue: MountProgress, files: readonly PendingWriteback[]): Promise<void> {
    const { reader, dispatcher, leaderTerm } = this.#options;
    const [first] = files;
    const mount = first && mountOf(reader, first.op.mountId);
    if (mount === undefined || files.length === 1) {
      await Promise.all(files.map((pending) => this.execute(pending)));
      return;
    }
    try {
      const objects = files.map(({ op }) => ({ op: op.id, ...objectOf(this.#options, op) }));
      const action = { kind: "deleteFiles", files: objects } as const;
      const result = await dispatcher.run(
        { kind: "writebackOp", op: first!.op.id, mount: mountTargetOf(mount), action },
        { urgent: false },
        leaderTerm.signal,
      );
      if (result.kind !== "ufsDone")
        throw failureOf(result, `Cannot delete "${objects[0]!.path}" and others`);
      this.#setReachable(first!.op, true);
      this.#noteSpace(first!.op, action, result);
      const { movedToUnlinkedPath = [], failed = [], skipped = [] } = result.files ?? {};
      const errors = new Map(failed.map((each) => [each.op, each]));
      const gone = files.filter(({ op }) => !errors.has(op.id));
      await this.#untilCommit(files);
      for (const batch of batchesOf(gone, resultsPerEntry)) {
        const removed = batch.map(({ op: { id } }) => ({
          op: id,
          movedToUnlinkedPath: movedToUnlinkedPath.includes(id),
          skipped: skipped.includes(id),
        }));
        await this.#commit(batch, [{ kind: "filesRemoved", files: removed }]);
      }
      for (const pending of files) {
        const error = errors.get(pending.op.id);
        if (error)
          this.#handleFailure(pending, new WeirError(knownCode(error.code), error.message));
        if (skipped.includes(pending.op.id)) this.#resync(pending.op);
      }
    } catch (thrown) {
      if (leaderTerm.signal.aborted) return;
      const error = toWeirError(thrown, "Cannot write back to the UFS");
      for (const pending of files) {
        if (queue.writeback.isCurrent(pending)) this.#handleFailure(pending, error);
      }
    }
  }

  /** Deletes objects ahead of their operations, which wait meanwhile. Never rejects. */
  async executeEarly({ writeback }: MountProgress, batch: readonly EarlyDelete[]): Promise<void> {
    const { reader, dispatcher, leaderTerm } = this.#options;
    const { op } = batch[0]!.pending;
    for (const { pending } of batch) {
      writeback.untriedDeletes.delete(pending);
      pending.pause = { reason: "openReaders", untilMs: Infinity };
    }
    const action = { kind: "deleteFiles", files: batch.map(({ file }) => file) } as const;
    const mount = mountTargetOf(mountOf(reader, op.mountId)!);
    const result = await dispatcher
      .run({ kind: "writebackOp", op: op.id, mount, action }, { urgent: false }, leaderTerm.signal)
      .catch(() => undefined);
    if (result?.kind === "ufsDone") this.#noteSpace(op, action, result);
    for (const { pending } of batch) {
      if (!writeback.isCurrent(pending)) continue;
      // The refusal of a single file is left to its operation, which reports it.
      if (result?.kind !== "ufsDone") writeback.untriedDeletes.add(pending);
      pending.pause = undefined;
      writeback.wake(pending.op.id);
    }
  }

  /** Records whether the UFS served a request. An outage or throttling lowers the concurrency. */
  #setReachable({ mountId }: WritebackOp, isReachable: boolean): void {
    const queue = this.#queues.get(mountId);
    if (queue === undefined) return;
    queue.isUfsUnreachable = !isReachable;
    if (!isReachable) return;
    queue.endedMs = this.#options.clock.monotonicMs();
    queue.writeback.releaseRefused();
  }

  #noteSpace({ mountId }: WritebackOp, action: UfsAction, result: UfsDone): void {
    const space = this.#queues.get(mountId)?.space;
    const nowMs = this.#options.clock.monotonicMs();
    if (result.isNearlyFull === true) space?.ranOut(nowMs);
    space?.succeeded(nowMs, { hasFreed: freesSpace(action, result) });
  }

  /** Decides what follows a failed attempt: a retry, the end of the operation, or a permanent failure. */
  #handleFailure(pending: PendingWriteback, error: WeirError): void {
    const { op } = pending;
    const { reader, logger, clock } = this.#options;
    const failure = failureClassOf(error);
    if (failure === "outage" || failure === "throttled") this.#setReachable(op, false);
    if (error.code === "NoSpace") this.#queues.get(op.mountId)?.space.ranOut(clock.monotonicMs());
    if (isSuperseded(reader, op)) {
      this.#stop(pending);
      return;
    }
    // If a heavily fragmented file is being written, it can change before the worker has fetched
    // its whole layout, so the upload would never succeed. Drop the upload, which lets compaction
    // defragment the file. open-file-writeback.ts queues a new upload later.
    const isTooQuick = error.code === "Stale" && hasMovedOn(reader, op);
    if (isTooQuick || (error.code === "NameTooLong" && isObjectDelete(reader, op))) {
      this.#commit([pending], [done(op, {})]).catch(() => this.#stop(pending));
      return;
    }
    pending.attempts++;
    pending.error = error.message;
    pending.errorCode = error.code;
    pending.refusal = failure === "refused" ? error.code : undefined;
    pending.isLost = error.code === "Lost";
    if (pending.isLost) void this.#recompute(pending);
    // Retry outside the batch to isolate the cause of the failure.
    if (error.code !== "Cancelled") pending.isBatchable = false;
    const { attempts } = pending;
    // Do not increase the backoff after `Cancelled`, which a worker also reports when it merely
    // loses contact with the leader.
    if (error.code !== "Cancelled" || pending.backoffs === 0) pending.backoffs++;
    const untilMs = clock.monotonicMs() + backoffMs(policies.background, pending.backoffs - 1);
    pending.pause = { reason: "backoff", untilMs };
    if (op.isConditional === true && attempts >= conditionalAttempts) {
      this.#commit([pending], [done(op, { error: error.message })]).then(
        () => this.#resync(op),
        () => this.#stop(pending),
      );
      return;
    }
    if (op.action.kind === "migrate" && attempts >= migrationAttempts) {
      const { message } = error;
      this.#commit([pending], [done(op, { error: message })]).catch(() => this.#stop(pending));
      return;
    }
    // Retrying refused tags would delay the uploads that are queued behind them.
    const isTagging = op.action.kind === "setAttributes" && op.action.properties !== undefined;
    const precedesReplacement = writebackOpOf(reader, op.id)?.precedesReplacement === true;
    // A file is written under a temporary name that the UFS refuses, and renamed over another file.
    // No user can correct the old name any more, and the rename waits for an object that will never
    // exist. So the upload fails for good, and is at once queued again under the new name.
    const needsNewName =
      precedesReplacement &&
      hasCode(error, ...refusedNameCodes) &&
      baseOf(reader, targetNameOf(op)).object === undefined;
    // An operation that has failed for good waits for an operator, and most later ones pass it. These
    // are retried indefinitely instead:
    // - A denial, because it often ends without Weir's operator, when a policy or a key is repaired.
    // - A chmod or mkdir that makes a directory private. Later uploads would land in a public one.
    // - An upload that a rename over another file follows. The rename would replace that file with
    //   whatever outdated object is at its source.
    const mustGoOn =
      error.code === "PermissionDenied" ||
      op.revokes === true ||
      (createsPrivateMarker(reader, op) && error.code !== "NameTooLong") ||
      (precedesReplacement && !needsNewName);
    const isPermanent =
      failure === "refused" && (isTagging || (attempts >= permanentErrorAttempts && !mustGoOn));
    if (isPermanent) {
      logger.error({ op: op.id, error: error.message }, "write-back operation failed permanently");
      const { message, code } = error;
      const failed = { kind: "ufsFailed" as const, op: op.id, error: message, attempts, code };
      // A retry uploads the file under its current name.
      const retry = needsNewName ? [{ kind: "retryWriteback" as const, op: op.id }] : [];
      this.#commit([pending], [failed, ...retry]).catch(() => this.#stop(pending));
      return;
    }
    // A bucket's policy denies all uploads for a weekend, or a disk is full. Each queued file would
    // find that out again every minute. One at a time is enough, and any success releases the rest.
    if (attempts >= stuckAttempts && isRefusedByStore(pending))
      pending.pause = { reason: "storeRefuses", untilMs: Infinity, next: pending.pause };
    logger.warn(
      { op: op.id, attempts, error: error.message },
      "write-back operation failed; retrying",
    );
    this.#stop(pending);
  }

  /**
   * Recomputes a file that was lost before write-back. Recomputation is normally triggered by a
   * read, so a file that nobody reads would otherwise never reach the UFS.
   */
  async #recompute(pending: PendingWriteback): Promise<void> {
    const { op } = pending;
    const { reader, recompute, clock, leaderTerm } = this.#options;
    if (op.action.kind !== "persist" || producerOf(reader, op) === undefined) return;
    const { inode } = op.action;
    if (this.#recomputing.has(inode)) return;
    this.#recomputing.add(inode);
    try {
      await sleepOn(clock, recomputeDelayMs, leaderTerm.signal);
      await recompute(inode);
      pending.isLost = false;
      this.#queues.get(op.mountId)?.writeback.resetBackoff([pending]);
      this.#planRound();
    } catch (thrown) {
      pending.error = toWeirError(thrown, "Cannot recompute a lost file").message;
    } finally {
      this.#recomputing.delete(inode);
    }
  }

  /**
   * Deletes the hidden copy of the replaced object that an upload may leave in the UFS. If the
   * deletion fails, the next write or age-based cleanup removes the copy.
   */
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
          "cannot clean up a replaced object in the UFS",
        );
      });
  }

  #stop(pending: PendingWriteback): void {
    this.#queues.get(pending.op.mountId)?.writeback.stop(pending);
    this.#planRound();
  }

  /** Commits the results. Applying them removes or updates the queued operations. */
  async #commit(ended: readonly PendingWriteback[], commands: readonly Command[]): Promise<void> {
    const { propose, leaderTerm, reader, clock } = this.#options;
    for (const pending of ended) this.#queues.get(pending.op.mountId)?.writeback.commit(pending);
    await propose(commands, leaderTerm.signal).catch((thrown: unknown) => {
      // Back off, because a Raft log that is full or busy would reject an immediate retry too.
      const untilMs = clock.monotonicMs() + policies.background.firstMs;
      for (const pending of ended)
        if ((pending.pause?.untilMs ?? 0) < untilMs) pending.pause = { reason: "backoff", untilMs };
      throw thrown;
    });
    const stored = new Set(
      commands.map((each) => each.kind === "ufsDone" && each.fingerprint !== undefined && each.op),
    );
    for (const { op } of ended) {
      const queue = this.#queues.get(op.mountId);
      if (queue !== undefined && op.action.kind === "persist" && stored.has(op.id))
        queue.uploadedMs = clock.monotonicMs();
      if (reader.read(writebackOp, writebackOpKey(op.mountId, op.id)) !== undefined) continue;
      queue?.writeback.delete(op.id);
    }
    this.#planRound();
  }
}

/** Returns whether a later upload of an upload's file is queued. */
function isQueuedAgain(reader: PointReader, { id, action }: WritebackOp): boolean {
  const file = action.kind === "persist" ? inodeOf(reader, action.inode) : undefined;
  return file !== undefined && (uploadOpOf(file) ?? 0) > id;
}

type UfsDone = Extract<TaskResult, { kind: "ufsDone" }>;

/** Returns whether a finished action has removed data from the UFS, and not only hidden it. */
function freesSpace(action: UfsAction, { movedToUnlinkedPath, files }: UfsDone): boolean {
  if (movedToUnlinkedPath === true) return false;
  if (action.kind === "persist")
    return action.layout.status.size < (action.base?.object?.size ?? 0);
  if (action.kind === "rename") return action.targetBase?.object !== undefined;
  if (action.kind !== "deleteFiles") return action.kind === "delete";
  return (files?.movedToUnlinkedPath.length ?? 0) < action.files.length;
}

/** Returns whether a file that is open for writing has changed since its upload was queued. */
function hasMovedOn(reader: StateReader, op: WritebackOp): boolean {
  if (op.action.kind !== "persist" || !takesLaterVersion(reader, op)) return false;
  return inodeOf(reader, op.action.inode)?.version !== op.action.version;
}

/** Returns the recorded job that produces the file being persisted, if any. */
export function producerOf(reader: StateReader, { action }: WritebackOp): LineageId | undefined {
  return action.kind === "persist" ? inodeOf(reader, action.inode)?.lineage?.producer : undefined;
}

function isFileDeleted(reader: StateReader, { action }: WritebackOp): boolean {
  return action.kind === "persist" && !((inodeOf(reader, action.inode)?.nlink ?? 0) > 0);
}

/**
 * Returns whether the operation deletes an object. If such a deletion fails with `NameTooLong`,
 * it counts as done, because no object can have that key. A local UFS differs: renaming a parent
 * directory can give an existing file an overlong path.
 */
function isObjectDelete(reader: StateReader, { action, mountId }: WritebackOp): boolean {
  return action.kind === "delete" && capabilitiesOf(mountOf(reader, mountId)).hasS3Limits;
}
