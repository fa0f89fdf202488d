/**
 * Deletes orphaned block files: those that a worker reports but the metadata does not reference.
 * Workers remove orphaned cached data themselves (worker/heartbeat/orphaned-data.ts).
 * A block file counts as orphaned only after the log entry that issued its write id was applied.
 * After a scan that found nothing, the next one waits for a change.
 */
import { assert } from "../../lib/assert.ts";
import { addToGroup } from "../../lib/collections/groups.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import { withTimeout } from "../../lib/abort.ts";
import { indexOfPosition, type WorkerId } from "../../lib/ids.ts";
import type { ChangeCounter, LeaderContext } from "../runtime/leader-loop.ts";
import { abandonedAmong } from "../state/cluster/abandoned-writes.ts";
import type { BlockFileName } from "../state/extents/block-files.ts";
import { blockFileKey, holderIndexKey, inodeKey } from "../state/core/keys.ts";
import { workerOf } from "../state/core/queries.ts";
import { blockFileUse, isHolder } from "../state/core/block-file-queries.ts";
import type { Locations } from "../workers/locations.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

/**
 * The scan for orphaned block files checks `sweepLimit` inodes per batch, and `sweepsPerStep`
 * batches per cleanup round.
 */
const sweepLimit = 200;
const sweepsPerStep = 10;
/**
 * Maximum replicas per batch of the scan for orphaned block files. The limit on inodes is not
 * enough, because one file can have very many replicas.
 */
const maxSweptReplicas = 1000;
/**
 * Maximum pause between two complete scans, in cleanup rounds. The pause is one round for each
 * batch checked since an orphan was last found. Without it, a busy leader would scan continuously.
 */
const maxSweepPauseRounds = 60;

interface Replica extends BlockFileName {
  readonly worker: WorkerId;
}

export interface OrphanSweeperOptions extends LeaderContext, ChangeCounter {
  readonly appliedIndex: () => number;
  readonly locations: Locations;
  readonly dispatcher: TaskDispatcher;
}

export class OrphanSweeper {
  readonly #options: OrphanSweeperOptions;
  #sweep: Iterator<readonly Replica[], void> | undefined;
  /** Batches that the current scan has checked since it last found an orphan. */
  #cleanBatches = 0;
  #sweepPauseRounds = 0;
  /** The change count when the last scan began. Undefined if that scan must be repeated anyway. */
  #scannedAt: number | undefined;
  /** Workers with an outstanding request to delete orphaned block files. */
  readonly #dropping = new Set<WorkerId>();
  readonly #failures: FailureLog;

  constructor(options: OrphanSweeperOptions) {
    this.#options = options;
    this.#failures = new FailureLog("the deletion of orphaned block files", options, {
      hint: "Check the log and the disks of this worker",
    });
  }

  /**
   * Checks the next batches of block files that workers have reported, and tells the workers to
   * delete those that the metadata does not reference.
   */
  async step(): Promise<void> {
    const { reader, locations, dispatcher, leaderTerm, logger } = this.#options;
    if (this.#sweepPauseRounds > 0 && --this.#sweepPauseRounds > 0) return;
    if (this.#sweep === undefined) {
      const changeCount = this.#options.changeCount();
      if (changeCount === this.#scannedAt) return;
      this.#scannedAt = changeCount;
      this.#sweep = replicasIn(locations);
    }
    const orphans = new Map<WorkerId, BlockFileName[]>();
    for (let i = 0; i < sweepsPerStep; i++) {
      const next = this.#sweep.next();
      if (next.done === true) {
        this.#sweep = undefined;
        this.#sweepPauseRounds = Math.min(this.#cleanBatches, maxSweepPauseRounds);
        this.#cleanBatches = 0;
        break;
      }
      const found = await this.#orphansAmong(next.value);
      this.#cleanBatches = found.length === 0 ? this.#cleanBatches + 1 : 0;
      for (const { worker, ...blockFile } of found) {
        addToGroup(orphans, worker, blockFile);
      }
    }
    for (const [worker, blockFiles] of orphans) {
      if (this.#dropping.has(worker) || workerOf(reader, worker)?.state !== "live") continue;
      this.#dropping.add(worker);
      logger.debug({ worker, blockFiles: blockFiles.length }, "dropping orphans");
      // A session expires, and this scan finds its block file before the worker's next heartbeat can
      // learn that it is abandoned. That heartbeat makes it clean or unclaimed.
      const includesDirty = abandonedAmong(reader, blockFiles).length === 0;
      const task = { kind: "dropBlockFiles", blockFiles, includesDirty } as const;
      withTimeout(30_000, leaderTerm.signal, (signal) =>
        dispatcher.run(task, { only: worker, urgent: true }, signal),
      )
        .then((result) => {
          if (result.kind === "failed") throw failureOf(result, "Cannot delete block files");
          this.#failures.succeeded(worker);
        })
        // The next scan finds these orphans again.
        .catch((thrown: unknown) => {
          if (!leaderTerm.signal.aborted) this.#failures.failed(thrown, { worker }, worker);
        })
        .finally(() => this.#dropping.delete(worker));
    }
  }

  /** Returns the unreferenced replicas. Prefetches their rows, which are rarely cached. */
  async #orphansAmong(replicas: readonly Replica[]): Promise<readonly Replica[]> {
    const { reader } = this.#options;
    const rows = replicas.flatMap(({ worker, inode, writeId }) => [
      blockFileKey(inode, writeId),
      holderIndexKey(worker, inode, writeId),
      inodeKey(inode),
    ]);
    const scannedAt = this.#scannedAt;
    this.#scannedAt = undefined;
    await reader.readAhead([...new Set(rows)]);
    const appliedIndex = this.#options.appliedIndex();
    const orphans = replicas.filter(
      (each) =>
        indexOfPosition(each.writeId) <= appliedIndex && blockFileUse(reader, each) === "unknown",
    );
    assert(!orphans.some((each) => isHolder(reader, each)), "a held replica counts as an orphan");
    const isUndecided = replicas.some((each) => indexOfPosition(each.writeId) > appliedIndex);
    if (orphans.length === 0 && !isUndecided) this.#scannedAt = scannedAt;
    return orphans;
  }
}

/** Yields all reported replicas in batches. */
function* replicasIn(locations: Locations): Generator<readonly Replica[], void> {
  let replicas: Replica[] = [];
  let inodes = 0;
  for (const inode of locations.inodes()) {
    if (inode !== undefined) {
      for (const blockFile of locations.blockFilesOf(inode)) replicas.push({ inode, ...blockFile });
      while (replicas.length > maxSweptReplicas) yield replicas.splice(0, maxSweptReplicas);
      if (++inodes % sweepLimit !== 0) continue;
    }
    yield replicas;
    replicas = [];
  }
  yield replicas;
}
