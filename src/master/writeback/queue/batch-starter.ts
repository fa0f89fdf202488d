/**
 * The parts of a scheduling round that handle many operations at once: batches of small operations,
 * batches of deletes, and the periodic check of the stuck ones.
 */
import { isSuperseded } from "../../state/writeback/superseded.ts";
import { WritebackAttempts } from "../attempts.ts";
import { nextEarlyDeletes } from "../early-deletes.ts";
import { givesWay } from "../ufs-space.ts";
import { isStillRead } from "../task-builder.ts";
import { opsPerBatch } from "../small-batch.ts";
import { batchesOf } from "../../../lib/collections/batches.ts";
import { deletesPerTask } from "../delete-window.ts";
import { type Decide, isFileDelete } from "../mount-queue.ts";
import type { BatchLane, PendingWriteback } from "../pending-op.ts";
import { hasSlot, type StartFacts } from "../start-decision.ts";
import type { MountState, WritebackQueueOptions } from "./mount-state.ts";
import { deleteDelayMs } from "./loader.ts";

/** Interval and batch size for checking whether stuck operations have been superseded. */
export const stuckCheckIntervalMs = 1000;
const stuckPerCheck = 500;

export class BatchStarter {
  readonly #options: WritebackQueueOptions;
  readonly #attempts: WritebackAttempts;
  readonly #planRound: () => void;

  constructor(options: WritebackQueueOptions, attempts: WritebackAttempts, planRound: () => void) {
    this.#options = options;
    this.#attempts = attempts;
    this.#planRound = planRound;
  }

  startSmall(queue: MountState, { nowMs }: StartFacts, decide: Decide): void {
    for (;;) {
      const batch = queue.writeback.startLane("small", nowMs, decide, opsPerBatch);
      if (batch.length === 0) return;
      this.#runSmall(queue, batch, "small");
    }
  }

  #runSmall(queue: MountState, batch: readonly PendingWriteback[], lane: BatchLane): void {
    // Alone, the operations fall under the low limit of concurrency for an unreachable UFS.
    // A marker can give way only alone.
    if (
      queue.isUfsUnreachable ||
      batch.some(({ op }) => queue.writeback.markers.commitMarkerGivesWay(op))
    ) {
      for (const pending of batch) queue.writeback.separate(pending);
      this.#planRound();
      return;
    }
    for (const pending of batch) pending.beganMs = this.#options.clock.monotonicMs();
    this.#countBatch(queue, lane, this.#attempts.executeSmall(queue, batch));
  }

  /** Takes one of the lane's slots until `batch` has ended. */
  #countBatch({ writeback }: MountState, lane: BatchLane, batch: Promise<void>): void {
    writeback.batches[lane]++;
    void batch.finally(() => {
      writeback.batches[lane]--;
      this.#planRound();
    });
  }

  startDeletes(queue: MountState, facts: StartFacts, decide: Decide): void {
    const { writeback, deletes } = queue;
    for (;;) {
      const { count, oldest } = writeback.readyDeletes;
      const maxWaitMs = (oldest && this.#options.pacer?.deleteWindowMs(oldest)) ?? 0;
      // The window's time limit must not run while the deletes could not start anyway.
      if (hasSlot("deletes", facts))
        deletes?.delays(facts.nowMs, { count, maxWaitMs }, writeback.batches.deletes > 0);
      const started = writeback.startLane("deletes", facts.nowMs, decide, deletesPerTask);
      if (started.length === 0) return;
      const directories = started.filter(({ op }) => !isFileDelete(op));
      for (const batch of batchesOf(directories, opsPerBatch))
        this.#runSmall(queue, batch, "deletes");
      // Do not batch the deletion of a file that is still open. Its object may first have to be
      // copied to its unlinked path for the readers, which is slow.
      const isOpen = ({ op }: PendingWriteback) =>
        isFileDelete(op) && isStillRead(this.#options, op);
      for (const pending of started.filter(isOpen)) writeback.separate(pending);
      const files = started.filter(({ op, isBatchable }) => isBatchable && isFileDelete(op));
      this.#countBatch(queue, "deletes", this.#attempts.executeDeletes(queue, files));
    }
  }

  /**
   * Removes failing operations that later changes have made obsolete, frees space for the others, and
   * then retries them. Returns when to check again.
   */
  dropSuperseded(queue: MountState, facts: StartFacts, decide: Decide): number {
    const { reader } = this.#options;
    const now = facts.nowMs;
    const { writeback, stuckCheckMs } = queue;
    if (!writeback.hasStuck) return Infinity;
    if (now < stuckCheckMs) return stuckCheckMs;
    queue.stuckCheckMs = now + stuckCheckIntervalMs;
    if (queue.space.takeRetry(now)) {
      for (const { op, pause } of writeback.all())
        if ((pause?.next ?? pause)?.reason === "backoff") writeback.wake(op.id);
      this.#planRound();
    }
    if (queue.space.isFull && !queue.isUfsUnreachable && hasSlot("deletes", facts)) {
      const queuedByMs = this.#options.clusterTimeMs() - deleteDelayMs;
      const early = nextEarlyDeletes(this.#options, writeback, queuedByMs);
      if (early.length > 0)
        this.#countBatch(queue, "deletes", this.#attempts.executeEarly(queue, early));
    }
    for (const pending of writeback.nextStuck(stuckPerCheck)) {
      if (pending.phase === "failed") {
        if (writeback.offer(pending, "retry", decide) === "now")
          void this.#attempts.execute(pending);
      } else if (isSuperseded(reader, pending.op) || givesWay(reader, queue, pending)) {
        writeback.resetBackoff([pending]);
        this.#planRound();
      }
    }
    return queue.stuckCheckMs;
  }
}
