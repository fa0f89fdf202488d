/**
 * The leader's periodic cleanup. Each round does a limited amount of each task: declare
 * unresponsive workers lost, check the workers that hold dirty replicas, close expired sessions,
 * revoke leases that were not returned on request, and delete obsolete extents and orphaned block
 * files. Each leader term has its own instance.
 *
 * Invariants
 * 1. State changes only through explicit commands, and each step re-reads the state.
 * 2. A worker is declared lost only after `workerTimeoutMs` of silence within this leader term.
 * 3. A block file is dropped only if nothing references it, although the log entry that issued its
 *    write id has been applied.
 */
import { timeoutSignal } from "../../lib/clock.ts";
import { indexOfPosition, type SessionId, type WorkerId } from "../../lib/ids.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { blockFileKey, inodeKey } from "../state/core/keys.ts";
import type { Session } from "../state/core/model.ts";
import { blockFileUse, inodeOf, sessionOf, workerOf, workersOf } from "../state/core/queries.ts";
import { HolderCheck, type HolderCheckOptions } from "../replication/holder-check.ts";
import { repeatWhileLeading, type LeaderContext } from "./leader-loop.ts";
import type { Leadership } from "./leadership.ts";
import { clearingsPage, recalledPage, sessionsPage } from "../reads/listings.ts";
import type { Locations } from "../workers/locations.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import type { WorkerRegistry } from "../workers/registry.ts";
import type { BlockFileName } from "../state/content/block-files.ts";
import { batchesOf } from "../../lib/collections/batches.ts";

const intervalMs = 500;
/** Maximum items that one cleanup task reads at a time. */
const stepLimit = 500;
/**
 * Maximum sessions closed, and leases revoked, by one log entry. The limits are small because
 * applying an entry blocks the event loop.
 */
const sessionsPerEntry = 16;
const leasesPerEntry = 64;
/**
 * How long a client has to commit its writes after it is asked to give up a write lease. Measured
 * on the replicated cluster clock.
 */
const recallGraceMs = 5000;
/** Maximum consecutive `clearExtents` commands before the other tasks run. */
const clearingSteps = 200;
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
 * After a complete scan, the next one is postponed by a round for each batch since the last orphan,
 * up to this many rounds. Otherwise an idle leader would scan continuously.
 */
const maxSweepPauseRounds = 60;

interface Replica extends BlockFileName {
  readonly worker: WorkerId;
}

export interface HousekeepingOptions extends LeaderContext {
  readonly appliedIndex: () => number;
  readonly locations: Locations;
  readonly registry: WorkerRegistry;
  readonly dispatcher: TaskDispatcher;
  readonly leadership: Pick<Leadership, "clusterTimeMs">;
  readonly workerTimeoutMs: number;
  /** Starts refilling the missing blocks of a worker's replica. See `HolderCheck`. */
  readonly repair: HolderCheckOptions["repair"];
}

export class Housekeeping {
  readonly #options: HousekeepingOptions;
  readonly #holders: HolderCheck;
  #sweep: Iterator<readonly Replica[], void> | undefined;
  /** Batches that the current scan has checked since it last found an orphan. */
  #cleanBatches = 0;
  #sweepPauseRounds = 0;
  /** Monotonic time at which each worker was first seen live in this leader term. */
  #liveSinceMs: ReadonlyMap<WorkerId, number> = new Map();
  /** Workers with an outstanding request to delete orphaned block files. */
  readonly #dropping = new Set<WorkerId>();

  constructor(options: HousekeepingOptions) {
    this.#options = options;
    this.#holders = new HolderCheck({ ...options, propose: (commands) => this.#propose(commands) });
    void repeatWhileLeading(options, {
      operation: "Cannot run housekeeping",
      pauseMs: intervalMs,
      step: () => this.#step(),
    });
  }

  async #step(): Promise<void> {
    await this.#declareLostWorkers();
    await this.#holders.step();
    await this.#closeExpiredSessions();
    await this.#fenceLeases();
    await this.#clearExtents();
    await this.#dropOrphans();
  }

  async #declareLostWorkers(): Promise<void> {
    const { reader, registry, clock, workerTimeoutMs, logger } = this.#options;
    const now = clock.monotonicMs();
    const live = workersOf(reader).filter(({ state }) => state === "live");
    const liveSinceMs = new Map(live.map(({ id }) => [id, this.#liveSinceMs.get(id) ?? now]));
    this.#liveSinceMs = liveSinceMs;
    const silent = live.filter(({ id }) => {
      const since = Math.max(registry.lastHeardMs(id) ?? 0, liveSinceMs.get(id)!);
      return now - since > workerTimeoutMs;
    });
    if (silent.length === 0) return;
    // Forget when these workers became live, so that each gets a full timeout if it registers
    // again.
    for (const { id } of silent) liveSinceMs.delete(id);
    logger.warn({ workers: silent.map(({ id }) => id) }, "workers are lost");
    await this.#propose(silent.map(({ id }) => ({ kind: "workerLost", worker: id })));
  }

  async #closeExpiredSessions(): Promise<void> {
    const { reader, leadership } = this.#options;
    const now = leadership.clusterTimeMs();
    const isExpired = (session: Session | undefined) =>
      session !== undefined && (session.closing || session.expiresAtMs <= now);
    let after: SessionId | undefined;
    for (;;) {
      const page = await sessionsPage(reader, { after, limit: stepLimit });
      const expired = page.filter(({ session }) => isExpired(session)).map(({ id }) => id);
      for (const ids of batchesOf(expired, sessionsPerEntry)) {
        // Recheck: a session may have been renewed while earlier batches were closed.
        const batch = ids.filter((id) => isExpired(sessionOf(reader, id)));
        await this.#propose(batch.map((session) => ({ kind: "closeSession", session })));
      }
      if (page.length < stepLimit) return;
      after = page[page.length - 1]!.id;
    }
  }

  /** Revokes the write leases that clients were asked to give up over `recallGraceMs` ago. */
  async #fenceLeases(): Promise<void> {
    const { reader, leadership, logger } = this.#options;
    const now = leadership.clusterTimeMs();
    const commands: Command[] = [];
    for (const inode of await recalledPage(reader, stepLimit)) {
      const lease = inodeOf(reader, inode)?.lease;
      if (lease?.recalledAtMs === undefined || lease.recalledAtMs + recallGraceMs > now) continue;
      logger.info(
        { inode, session: lease.session },
        "revoking a recalled lease that was not released",
      );
      commands.push({ kind: "fenceLease", inode, writeId: lease.writeId });
    }
    for (const batch of batchesOf(commands, leasesPerEntry)) await this.#propose(batch);
  }

  /** Deletes obsolete extents with small commands, so that other requests can interleave. */
  async #clearExtents(): Promise<void> {
    for (let steps = 0; steps < clearingSteps; ) {
      const waiting = await clearingsPage(this.#options.reader, stepLimit);
      if (waiting.length === 0) return;
      for (const each of waiting) {
        await this.#propose([{ kind: "clearExtents", ...each }]);
        if (++steps === clearingSteps) return;
      }
    }
  }

  /**
   * Checks the next batches of block files that workers have reported, and tells the workers to
   * delete those that the metadata does not reference.
   */
  async #dropOrphans(): Promise<void> {
    const { reader, locations, dispatcher, leaderTerm, logger } = this.#options;
    if (this.#sweepPauseRounds > 0 && --this.#sweepPauseRounds > 0) return;
    this.#sweep ??= replicasIn(locations);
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
        const known = orphans.get(worker);
        if (known === undefined) orphans.set(worker, [blockFile]);
        else known.push(blockFile);
      }
    }
    for (const [worker, blockFiles] of orphans) {
      if (this.#dropping.has(worker) || workerOf(reader, worker)?.state !== "live") continue;
      this.#dropping.add(worker);
      logger.debug({ worker, blockFiles: blockFiles.length }, "dropping orphans");
      dispatcher
        .run(
          { kind: "dropBlockFiles", blockFiles, kept: true },
          { only: worker, urgent: true },
          AbortSignal.any([leaderTerm.signal, timeoutSignal(30_000)]),
        )
        // After a failure, the next scan finds these orphans again.
        .catch(() => undefined)
        .finally(() => this.#dropping.delete(worker));
    }
  }

  /** Returns the unreferenced replicas. Prefetches their rows, which are rarely cached. */
  async #orphansAmong(replicas: readonly Replica[]): Promise<readonly Replica[]> {
    const { reader } = this.#options;
    const rows = replicas.flatMap(({ inode, writeId }) => [
      blockFileKey(inode, writeId),
      inodeKey(inode),
    ]);
    await reader.readAhead([...new Set(rows)]);
    const appliedIndex = this.#options.appliedIndex();
    return replicas.filter((each) => {
      return (
        indexOfPosition(each.writeId) <= appliedIndex && blockFileUse(reader, each) === "unknown"
      );
    });
  }

  #propose(commands: readonly Command[]): Promise<CommandResult[]> {
    return this.#options.propose(commands, this.#options.leaderTerm.signal);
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
