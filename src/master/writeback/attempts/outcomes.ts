/**
 * Ends write-back attempts: commits their results, records what they show about the UFS, and
 * decides what follows a failure.
 */
import { sleepOn } from "../../../lib/clock.ts";
import { hasCode, innermostReason, toWeirError, WeirError } from "../../../lib/errors.ts";
import type { InodeId, LineageId, MountId } from "../../../lib/ids.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import { refusedNameCodes } from "../../../rpc/protocol/conflicts.ts";
import type { TaskResult } from "../../../rpc/protocol/worker/task-results.ts";
import type { UfsAction } from "../../../rpc/protocol/worker/ufs-actions.ts";
import { writebackOpKey } from "../../state/core/keys.ts";
import { type WritebackOp, writebackOp } from "../../state/core/records/writeback.ts";
import { baseOf, targetNameOf } from "../../state/writeback/base-versions.ts";
import { isSuperseded, takesLaterVersion } from "../../state/writeback/superseded.ts";
import { createsPrivateMarker } from "../../state/writeback/markers.ts";
import { inodeOf, mountOf } from "../../state/core/queries.ts";
import { writebackOpOf } from "../../state/core/op-queries.ts";
import type { StateReader } from "../../metastore/types.ts";
import { done } from "../task-builder.ts";
import { pathsOf } from "../mount-queue/op-paths.ts";
import { stuckAttempts } from "../mount-queue/stuck.ts";
import { isRefusedByStore, type PendingWriteback } from "../pending-op.ts";
import { failureClassOf } from "../../../lib/ufs-failures.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { backoffMs } from "../../../lib/retry/retry.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import type { MountProgress, AttemptOptions } from "./context.ts";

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

export class AttemptOutcomes {
  readonly #options: AttemptOptions;
  readonly #queues: ReadonlyMap<MountId, MountProgress>;
  readonly #planRound: () => void;
  /** Files being recomputed. */
  readonly #recomputing = new Set<InodeId>();

  constructor(
    options: AttemptOptions,
    queues: ReadonlyMap<MountId, MountProgress>,
    planRound: () => void,
  ) {
    this.#options = options;
    this.#queues = queues;
    this.#planRound = planRound;
  }

  /** Records whether the UFS served a request. An outage or throttling lowers the concurrency. */
  setReachable({ mountId }: WritebackOp, isReachable: boolean): void {
    const queue = this.#queues.get(mountId);
    if (queue === undefined) return;
    queue.isUfsUnreachable = !isReachable;
    if (!isReachable) return;
    queue.endedMs = this.#options.clock.monotonicMs();
    queue.writeback.releaseRefused();
  }

  noteSpace({ mountId }: WritebackOp, action: UfsAction, result: UfsDone): void {
    const space = this.#queues.get(mountId)?.space;
    const nowMs = this.#options.clock.monotonicMs();
    if (result.isNearlyFull === true) space?.ranOut(nowMs);
    space?.succeeded(nowMs, { hasFreed: freesSpace(action, result) });
  }

  /** Decides what follows a failed attempt: a retry, the end of the operation, or a permanent failure. */
  handleFailure(pending: PendingWriteback, error: WeirError): void {
    const { op } = pending;
    const { reader, logger, clock } = this.#options;
    const failure = failureClassOf(error);
    if (failure === "outage" || failure === "throttled") this.setReachable(op, false);
    if (error.code === "NoSpace") this.#queues.get(op.mountId)?.space.ranOut(clock.monotonicMs());
    if (isSuperseded(reader, op)) {
      this.stop(pending);
      return;
    }
    // If a heavily fragmented file is being written, it can change before the worker has fetched
    // its whole layout, so the upload would never succeed. Drop the upload, which lets compaction
    // defragment the file. open-file-writeback.ts queues a new upload later.
    const isTooQuick = error.code === "Stale" && hasMovedOn(reader, op);
    if (isTooQuick || (error.code === "NameTooLong" && isObjectDelete(reader, op))) {
      this.commit([pending], [done(op, {})]).catch(() => this.stop(pending));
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
    // No client waits for the copy of a restore, so that outlasts an outage or a failover.
    const isRestore = op.action.kind === "restore";
    const isPassing = failure === "outage" || failure === "throttled" || error.code === "Cancelled";
    if (op.isConditional === true && attempts >= conditionalAttempts && !(isRestore && isPassing)) {
      const message = isRestore ? innermostReason(error.message) : error.message;
      this.commit([pending], [done(op, { error: message })]).then(
        () => this.resync(op),
        () => this.stop(pending),
      );
      return;
    }
    if (op.action.kind === "migrate" && attempts >= migrationAttempts) {
      const { message } = error;
      this.commit([pending], [done(op, { error: message })]).catch(() => this.stop(pending));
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
      this.commit([pending], [failed, ...retry]).catch(() => this.stop(pending));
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
    this.stop(pending);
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

  resync(op: WritebackOp): void {
    this.#options.resync(op.mountId, pathsOf(op)[0]!);
  }

  stop(pending: PendingWriteback): void {
    this.#queues.get(pending.op.mountId)?.writeback.stop(pending);
    this.#planRound();
  }

  /** Commits the results. Applying them removes or updates the queued operations. */
  async commit(ended: readonly PendingWriteback[], commands: readonly Command[]): Promise<void> {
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

/**
 * Returns whether the operation deletes an object. If such a deletion fails with `NameTooLong`,
 * it counts as done, because no object can have that key. A local UFS differs: renaming a parent
 * directory can give an existing file an overlong path.
 */
function isObjectDelete(reader: StateReader, { action, mountId }: WritebackOp): boolean {
  return action.kind === "delete" && capabilitiesOf(mountOf(reader, mountId)).hasS3Limits;
}
