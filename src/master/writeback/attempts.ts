/**
 * Runs the write-back operations that queue.ts has started. Each attempt ends with a committed
 * result, or with its operation back in the queue for a retry after a backoff.
 */
import { knownCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { MountId, WritebackOpId } from "../../lib/ids.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { UfsObstacle } from "../../rpc/protocol/conflicts.ts";
import { replacedSource } from "../../rpc/protocol/types/layouts.ts";
import type { UfsAction } from "../../rpc/protocol/worker/ufs-actions.ts";
import type { Mount } from "../state/core/model.ts";
import type { WritebackOp, WritebackOpAction } from "../state/core/records/writeback.ts";
import { targetPathOf } from "../state/writeback/base-versions.ts";
import { isSuperseded } from "../state/writeback/superseded.ts";
import { inodeOf, mountOf, mountTargetOf, workersOf } from "../state/core/queries.ts";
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
import type { EarlyDelete } from "./early-deletes.ts";
import { completeWorkOf } from "./host-work.ts";
import { findUpload } from "./lost-uploads.ts";
import { handoverOf, maxSaveOps } from "./next-save.ts";
import { executeBatch } from "./small-batch.ts";
import { pathsOf } from "./mount-queue/op-paths.ts";
import type { PendingWriteback } from "./pending-op.ts";
import { givesWay } from "./ufs-space.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import { policies } from "../../lib/retry/policies.ts";
import type { MountProgress, AttemptOptions } from "./attempts/context.ts";
import { runWriteback } from "./attempts/ctime-relay.ts";
import { AttemptOutcomes } from "./attempts/outcomes.ts";

/** Maximum write-back results per log entry. Kept small, because applying blocks the event loop. */
const resultsPerEntry = 64;

/** Verbs for error messages. */
const verbs: Readonly<Record<WritebackOpAction["kind"], string>> = {
  persist: "persist",
  delete: "delete",
  rename: "rename",
  mkdir: "create directory",
  symlink: "create symbolic link",
  migrate: "move between layers",
  restore: "restore",
  setAttributes: "set attributes of",
};

export class WritebackAttempts {
  readonly #options: AttemptOptions;
  readonly #queues: ReadonlyMap<MountId, MountProgress>;
  readonly #planRound: () => void;
  readonly #outcomes: AttemptOutcomes;

  /** Calls `planRound` whenever further operations may have become ready. */
  constructor(
    options: AttemptOptions,
    queues: ReadonlyMap<MountId, MountProgress>,
    planRound: () => void,
  ) {
    this.#options = options;
    this.#queues = queues;
    this.#planRound = planRound;
    this.#outcomes = new AttemptOutcomes(options, queues, planRound);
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
        await this.#outcomes.commit(ended, commands);
        for (const { op } of ended) this.#forgetInterruption(op);
      },
      onResponse: () => this.#outcomes.setReachable(batch[0]!.op, true),
      onFailure: (pending, error) => {
        if (writeback.isCurrent(pending)) this.#outcomes.handleFailure(pending, error);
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
    const { reader, leaderTerm, layoutOf } = this.#options;
    const cancel = new AbortController();
    pending.cancel = cancel;
    pending.beganMs = this.#options.clock.monotonicMs();
    try {
      const queue = this.#queues.get(op.mountId);
      const dataPlace = queue?.writeback.markers.placeBehindCommitMarker(op);
      const isInTheWay =
        queue !== undefined && (dataPlace !== undefined || givesWay(reader, queue, pending));
      if (isInTheWay && !isSuperseded(reader, op)) {
        if (dataPlace !== undefined && !queue.writeback.markers.isPlainCommitMarker(op)) {
          await this.#deferMarker(pending, dataPlace);
          return;
        }
        // A retry queues the operation again under its current path, and with its place.
        const { error = "it must follow its data", attempts, errorCode: code } = pending;
        await this.#outcomes.commit(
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
        await this.#outcomes.commit([pending], [handover]);
        // If the command was refused, the delete looks ahead again.
        this.#outcomes.stop(pending);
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
        await this.#outcomes.commit([pending], [done(op, {})]);
        // An attempt before the job was cancelled may have made the copy.
        if (op.action.kind === "restore") this.#outcomes.resync(op);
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
      const result = await runWriteback(
        this.#options,
        {
          kind: "writebackOp",
          op: op.id,
          mount: mountTargetOf(mount),
          action: work.action,
          parents: parentRightsOf(reader, op),
          directories: knownDirectoriesOf(reader, [op]),
        },
        { prefer, urgent: false, isExpedited, cancel: cancel.signal },
        { isUnpinned: rotates && pending.errorCode === "Unavailable" },
      );
      if (result.kind !== "ufsDone") {
        throw failureOf(result, `Cannot ${verbs[op.action.kind]} "${pathsOf(op)[0] ?? ""}"`);
      }
      this.#outcomes.setReachable(op, true);
      this.#outcomes.noteSpace(op, work.action, result);
      if (result.obstacle !== undefined && op.isConditional === true) {
        await this.#outcomes.commit([pending], [done(op, { skipped: true })]);
        this.#outcomes.resync(op);
        return;
      }
      if (result.obstacle !== undefined) {
        await this.#resolveConflict(pending, result.obstacle);
        return;
      }
      // A file that was removed meanwhile shows that the next upload of its path must finish too.
      this.#forgetInterruption(op, { isStored: !isFileDeleted(reader, op) });
      const command = done(op, { ...result, ...laterVersion(op, work) });
      const commit = () => this.#outcomes.commit([pending], [command]);
      const [{ action }, { carryOvers }] = [work, this.#options];
      // A salvaged file lacks bytes that a worker may still cache.
      const isExact = action.kind === "persist" && action.salvage !== true;
      if (isExact && carryOvers !== undefined && result.fingerprint !== undefined)
        await carryOvers.around(action.layout, result.fingerprint, commit);
      else await commit();
      this.#forgetReplaced(op, mount, work);
      if (work.action.kind === "persist") this.#options.onUploaded?.(work.action.layout);
      if (result.skipped === true) this.#outcomes.resync(op);
    } catch (thrown) {
      const error = toWeirError(thrown, "Cannot write back to the UFS");
      if (error.code === "Lost" && (await this.#completeIfUploaded(pending, cancel.signal))) return;
      if (!leaderTerm.signal.aborted) this.#outcomes.handleFailure(pending, error);
    } finally {
      pending.cancel = undefined;
    }
  }

  async #deferMarker(pending: PendingWriteback, freeId: WritebackOpId): Promise<void> {
    const { op } = pending;
    const { reader, clock } = this.#options;
    const scan = await scanFor(reader, op, targetPathOf(op), { from: op.id });
    await this.#outcomes.commit([pending], [{ kind: "deferMarker", op: op.id, ...scan, freeId }]);
    // The record is still current only if the command was refused.
    const untilMs = clock.monotonicMs() + policies.background.firstMs;
    pending.pause = { reason: "backoff", untilMs };
    this.#outcomes.stop(pending);
  }

  /** An earlier attempt, or one for a file that is still read, may move the object to its unlinked path. */
  #handoverOf(queue: MountProgress, { op, attempts }: PendingWriteback): Command | undefined {
    const command = attempts > 0 ? undefined : handoverOf(this.#options.reader, queue, op);
    return command && !isStillRead(this.#options, op) ? command : undefined;
  }

  /** Ends a conditional write that has not started, without any effect. Never rejects. */
  async abandon(pending: PendingWriteback, error: string | undefined): Promise<void> {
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
      await this.#outcomes.commit([pending], [command]);
      this.#forgetInterruption(pending.op);
      // The object's attributes may have been changed outside Weir since.
      this.#outcomes.resync(pending.op);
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
      await this.#outcomes.commit([pending], [{ kind: "ufsConflict", ...narrowed }]);
      this.#outcomes.stop(pending);
      return;
    }
    logger.warn(
      { op: op.id, mountId: op.mountId, reason: obstacle.reason, path: obstacle.path },
      "write-back conflicts with a change in the UFS",
    );
    await this.#outcomes.commit([pending], [await conflictCommand(reader, op, obstacle)]);
    this.#outcomes.stop(pending);
    resync(op.mountId, obstacle.path);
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
    const { reader, leaderTerm } = this.#options;
    const [first] = files;
    const mount = first && mountOf(reader, first.op.mountId);
    if (mount === undefined || files.length === 1) {
      await Promise.all(files.map((pending) => this.execute(pending)));
      return;
    }
    try {
      const objects = files.map(({ op }) => ({ op: op.id, ...objectOf(this.#options, op) }));
      const action = { kind: "deleteFiles", files: objects } as const;
      const result = await runWriteback(
        this.#options,
        { kind: "writebackOp", op: first!.op.id, mount: mountTargetOf(mount), action },
        { urgent: false },
      );
      if (result.kind !== "ufsDone")
        throw failureOf(result, `Cannot delete "${objects[0]!.path}" and others`);
      this.#outcomes.setReachable(first!.op, true);
      this.#outcomes.noteSpace(first!.op, action, result);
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
        await this.#outcomes.commit(batch, [{ kind: "filesRemoved", files: removed }]);
      }
      for (const pending of files) {
        const error = errors.get(pending.op.id);
        if (error)
          this.#outcomes.handleFailure(
            pending,
            new WeirError(knownCode(error.code), error.message),
          );
        if (skipped.includes(pending.op.id)) this.#outcomes.resync(pending.op);
      }
    } catch (thrown) {
      if (leaderTerm.signal.aborted) return;
      const error = toWeirError(thrown, "Cannot write back to the UFS");
      for (const pending of files) {
        if (queue.writeback.isCurrent(pending)) this.#outcomes.handleFailure(pending, error);
      }
    }
  }

  /** Deletes objects ahead of their operations, which wait meanwhile. Never rejects. */
  async executeEarly({ writeback }: MountProgress, batch: readonly EarlyDelete[]): Promise<void> {
    const { reader } = this.#options;
    const { op } = batch[0]!.pending;
    for (const { pending } of batch) {
      writeback.untriedDeletes.delete(pending);
      pending.pause = { reason: "openReaders", untilMs: Infinity };
    }
    const action = { kind: "deleteFiles", files: batch.map(({ file }) => file) } as const;
    const mount = mountTargetOf(mountOf(reader, op.mountId)!);
    const task = { kind: "writebackOp", op: op.id, mount, action } as const;
    const result = await runWriteback(this.#options, task, { urgent: false }).catch(
      () => undefined,
    );
    if (result?.kind === "ufsDone") this.#outcomes.noteSpace(op, action, result);
    for (const { pending } of batch) {
      if (!writeback.isCurrent(pending)) continue;
      // The refusal of a single file is left to its operation, which reports it.
      if (result?.kind !== "ufsDone") writeback.untriedDeletes.add(pending);
      pending.pause = undefined;
      writeback.wake(pending.op.id);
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
    const { logger } = this.#options;
    const forget: UfsAction = { kind: "forgetReplaced", path, fingerprint };
    const task = { kind: "writebackOp", op: op.id, mount: mountTargetOf(mount) } as const;
    runWriteback(this.#options, { ...task, action: forget }, { urgent: false }).catch(
      (thrown: unknown) => {
        logger.debug(
          { op: op.id, error: String(thrown) },
          "cannot clean up a replaced object in the UFS",
        );
      },
    );
  }
}

/** Returns whether a later upload of an upload's file is queued. */
function isQueuedAgain(reader: PointReader, { id, action }: WritebackOp): boolean {
  const file = action.kind === "persist" ? inodeOf(reader, action.inode) : undefined;
  return file !== undefined && (uploadOpOf(file) ?? 0) > id;
}

function isFileDeleted(reader: StateReader, { action }: WritebackOp): boolean {
  return action.kind === "persist" && !((inodeOf(reader, action.inode)?.nlink ?? 0) > 0);
}
