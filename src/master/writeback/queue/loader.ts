/** Loads operations from the replicated queue into a mount's in-memory queue, in id order. */
import { assert } from "../../../lib/assert.ts";
import type { MountId, WritebackOpId } from "../../../lib/ids.ts";
import { writebackOpKey } from "../../state/core/keys.ts";
import { type WritebackOp, writebackOp } from "../../state/core/records/writeback.ts";
import { targetPathOf } from "../../state/writeback/base-versions.ts";
import { mountOf } from "../../state/core/queries.ts";
import { fileRemovedBy } from "../../state/core/op-queries.ts";
import { isSmall } from "../small-batch.ts";
import { pendingWritebackOpsPage } from "../../reads/listings.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import type { Pause } from "../pending-op.ts";
import { inFlightPerMount } from "../start-decision.ts";
import type { MountState, WritebackQueueOptions } from "./mount-state.ts";

/**
 * Delay before deleting an object from a non-local UFS. It gives clients time to report that they
 * have the file open, in which case the object is kept at a hidden path for them.
 */
export const deleteDelayMs = 2000;
const reloadDelayMs = 1000;
/** For how long a conditional write waits for the operations before it. */
export const conditionalWaitMs = 30_000;

interface Scheduler {
  readonly queueOf: (mount: MountId) => MountState;
  readonly expedite: (op: WritebackOp) => void;
  readonly planRound: () => void;
}

export class QueueLoader {
  readonly #options: WritebackQueueOptions;
  readonly #scheduler: Scheduler;

  constructor(options: WritebackQueueOptions, scheduler: Scheduler) {
    this.#options = options;
    this.#scheduler = scheduler;
  }

  /** Loads a newly queued operation, or notes it if a page is being loaded. */
  queued(queue: MountState, id: WritebackOpId, op: WritebackOp | undefined): void {
    if (queue.late === undefined) this.#append(queue, op);
    else queue.late.push(id);
  }

  /**
   * Adds a newly queued operation to the in-memory queue. If that is full, or earlier operations
   * are not loaded yet, leaves it in the metastore to be loaded later.
   */
  #append(queue: MountState, op: WritebackOp | undefined): void {
    if (!queue.complete || queue.writeback.isFull) queue.complete = false;
    else if (op !== undefined) this.#add(queue, op);
  }

  #add({ writeback, deletes, deadlines }: MountState, op: WritebackOp): void {
    if (writeback.get(op.id) !== undefined) return;
    assert(op.id > (writeback.lastId ?? 0), "a write-back operation is loaded after a later one");
    const { pacer, reader, clock, clusterTimeMs } = this.#options;
    const isBusy =
      pacer !== undefined &&
      (pacer.isInBurst || (mountOf(reader, op.mountId)?.pendingOps ?? 0) > inFlightPerMount);
    const pause = this.pauseForReaders(op);
    if (op.action.kind === "delete") deletes?.expect(pause?.untilMs ?? 0);
    // A program saves a file twice a second, by renaming a new one over it. A batch waits for up to 2 s, so
    // each upload would be superseded before it starts. An operation that follows another save of its
    // path, or an attribute change that runs alone, therefore runs alone too.
    const previous = writeback.latestAt(targetPathOf(op));
    const isSavedAgain =
      previous !== undefined &&
      ([previous, op].some(standsForRename) ||
        (previous.action.kind === "setAttributes" && !writeback.get(previous.id)!.isBatchable));
    writeback.put(op, pause, isBusy && !isSavedAgain && isSmall(reader, op));
    if (previous?.markerDepth !== undefined) writeback.recheck(previous.id);
    // A restore has many copies, and must not crowd out the writes whose clients wait.
    if (op.isConditional !== true || op.action.kind === "restore") return;
    this.#scheduler.expedite(op);
    const leftMs = (op.queuedMs ?? 0) + conditionalWaitMs - clusterTimeMs();
    if (op.markerDepth !== undefined) deadlines.set(op.id, clock.monotonicMs() + leftMs);
  }

  /** Returns whether all operations up to `id` are loaded, and all that run far ahead of their ids. */
  isLoaded(mount: MountId, id: number): boolean {
    const { complete, writeback } = this.#scheduler.queueOf(mount);
    if (complete) return true;
    const aheadOp = mountOf(this.#options.reader, mount)?.aheadOp ?? 0;
    return (writeback.lastId ?? 0) >= Math.max(id, aheadOp);
  }

  /** Returns the `openReaders` pause of an operation that deletes or replaces a file's object. */
  pauseForReaders(op: WritebackOp): Pause | undefined {
    const { queuedMs, mountId, isConditional } = op;
    const { reader, clock, clusterTimeMs } = this.#options;
    const takesObject = fileRemovedBy(op) !== undefined;
    if (!takesObject || queuedMs === undefined || isConditional === true) return undefined;
    // A local UFS needs no delay. It always moves a deleted file to a hidden path, where clients
    // that have it open can still read it. But a full disk may have no space for that name.
    const { retainsDeleted } = capabilitiesOf(mountOf(reader, mountId));
    if (retainsDeleted && !this.#scheduler.queueOf(mountId).space.isFull) return undefined;
    const leftMs = Math.max(0, queuedMs + deleteDelayMs - clusterTimeMs());
    return { reason: "openReaders", untilMs: clock.monotonicMs() + leftMs };
  }

  async refill(mount: MountId, queue: MountState): Promise<void> {
    if (queue.late !== undefined) return;
    const { reader, logger, clock } = this.#options;
    const late: WritebackOpId[] = [];
    queue.late = late;
    try {
      const { lastId: after, space: limit } = queue.writeback;
      const page = await pendingWritebackOpsPage(reader, mount, { after, limit });
      queue.complete = page.length < limit;
      for (const op of page) {
        // Re-read: the operation may have finished or changed while the page was loading.
        const now = reader.read(writebackOp, writebackOpKey(mount, op.id));
        if (now !== undefined) this.#add(queue, now);
      }
      for (const id of late)
        this.#append(queue, reader.read(writebackOp, writebackOpKey(mount, id)));
    } catch (thrown) {
      queue.complete = false;
      logger.error({ mount, error: String(thrown) }, "cannot read queued operations");
      clock.after(reloadDelayMs, () => this.#scheduler.planRound());
      return;
    } finally {
      queue.late = undefined;
    }
    this.#scheduler.planRound();
  }
}

/** Whether an operation uploads a file that was written under another name. */
function standsForRename({ formerPaths = [] }: WritebackOp): boolean {
  return formerPaths.length > 0;
}
