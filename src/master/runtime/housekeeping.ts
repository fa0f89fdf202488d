/**
 * What the leader does by itself, a bounded step at a time: ends expired sessions and silent workers, takes the duty from
 * holders that lost their copies, takes extents away that count no more, and tells workers to drop block files that nothing names.
 * Lives as long as one leader term.
 *
 * Invariants
 * 1. State changes by explicit commands alone; each step looks at the state afresh.
 * 2. A worker is declared lost only after silence of `workerTimeoutMs` since it was seen to live in this leader term.
 * 3. A block file is dropped at a worker only when the applied state names it nowhere and has applied its write id.
 */
import { type Clock, timeoutSignal } from "../../lib/clock.ts";
import {
  indexOfPosition,
  type InodeId,
  type SessionId,
  type WorkerId,
  type WriteId,
} from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { blockFileKey, inodeKey } from "../state/core/keys.ts";
import type { Session } from "../state/core/model.ts";
import { blockFileUse, inodeOf, sessionOf, workerOf, workersOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { HolderCheck, type HolderCheckOptions } from "../replication/holder-check.ts";
import { repeatWhileLeading } from "./leader-loop.ts";
import type { Leadership, LeaderTerm } from "./leadership.ts";
import { clearingsPage, recalledPage, sessionsPage } from "../reads/listings.ts";
import type { Locations } from "../workers/locations.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import type { WorkerRegistry } from "../workers/registry.ts";

const everyMs = 500;
/** Most things that one step of one kind takes on. */
const stepLimit = 500;
/** Sessions and leases that end with one entry, which all masters apply in one turn: what each holds ends with it. */
const sessionsPerEntry = 16;
const leasesPerEntry = 64;
/** How long the holder of a recalled lease has to publish what it wrote, in cluster time. */
const recallGraceMs = 5000;
/** Most commands in a row that take extents away; the rest has its turn then. */
const clearingSteps = 200;
/** Inodes whose block files are compared with the state in one go, and how often that is done in one step. */
const sweepLimit = 200;
const sweepsPerStep = 10;
/** Of one go, where a file has very many. */
const maxSweptReplicas = 1000;

interface Copy {
  readonly worker: WorkerId;
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

export interface HousekeepingOptions {
  readonly reader: StateReader;
  readonly appliedIndex: () => number;
  readonly locations: Locations;
  readonly registry: WorkerRegistry;
  readonly dispatcher: TaskDispatcher;
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  readonly leadership: Pick<Leadership, "clusterTimeMs">;
  readonly leaderTerm: LeaderTerm;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly workerTimeoutMs: number;
  /** See `HolderCheck`. */
  readonly repair: HolderCheckOptions["repair"];
}

export class Housekeeping {
  readonly #options: HousekeepingOptions;
  readonly #holders: HolderCheck;
  #sweep: Iterator<readonly Copy[], void> | undefined;
  /** Since when workers are known to live in this leader term: who has just registered was not heard of yet. Monotonic. */
  #liveSinceMs: ReadonlyMap<WorkerId, number> = new Map();
  /** Workers that have not answered the last request to drop orphans. */
  readonly #dropping = new Set<WorkerId>();

  constructor(options: HousekeepingOptions) {
    this.#options = options;
    this.#holders = new HolderCheck({ ...options, propose: (commands) => this.#propose(commands) });
    void repeatWhileLeading(options, {
      operation: "Cannot keep house",
      pauseMs: everyMs,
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
    // Who registers anew begins anew.
    for (const { id } of silent) liveSinceMs.delete(id);
    logger.warn({ workers: silent.map(({ id }) => id) }, "workers are lost");
    await this.#propose(silent.map(({ id }) => ({ kind: "workerLost", worker: id })));
  }

  async #closeExpiredSessions(): Promise<void> {
    const { reader, leadership } = this.#options;
    const now = leadership.clusterTimeMs();
    const isOver = (session: Session | undefined) =>
      session !== undefined && (session.closing || session.expiresAtMs <= now);
    let after: SessionId | undefined;
    for (;;) {
      const page = await sessionsPage(reader, { after, limit: stepLimit });
      const over = page.filter(({ session }) => isOver(session)).map(({ id }) => id);
      for (let from = 0; from < over.length; from += sessionsPerEntry) {
        // While others were closed it may have been heard of one.
        const some = over
          .slice(from, from + sessionsPerEntry)
          .filter((id) => isOver(sessionOf(reader, id)));
        await this.#propose(some.map((session) => ({ kind: "closeSession", session })));
      }
      if (page.length < stepLimit) return;
      after = page[page.length - 1]!.id;
    }
  }

  /** Ends leases whose holders were asked to let go and did not. */
  async #fenceLeases(): Promise<void> {
    const { reader, leadership, logger } = this.#options;
    const now = leadership.clusterTimeMs();
    const commands: Command[] = [];
    for (const inode of await recalledPage(reader, stepLimit)) {
      const lease = inodeOf(reader, inode)?.lease;
      if (lease?.recalledAtMs === undefined || lease.recalledAtMs + recallGraceMs > now) continue;
      logger.info({ inode, session: lease.session }, "a recalled lease was not let go");
      commands.push({ kind: "fenceLease", inode, writeId: lease.writeId });
    }
    for (let from = 0; from < commands.length; from += leasesPerEntry) {
      await this.#propose(commands.slice(from, from + leasesPerEntry));
    }
  }

  /** Takes extents away that count no more: one small command at a time, so that others get in between. */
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

  /** Goes on with the walk over all block files that workers reported. */
  async #dropOrphans(): Promise<void> {
    const { reader, locations, dispatcher, leaderTerm, logger } = this.#options;
    this.#sweep ??= replicasIn(locations);
    const orphans = new Map<WorkerId, { inode: InodeId; writeId: WriteId }[]>();
    for (let i = 0; i < sweepsPerStep; i++) {
      const next = this.#sweep.next();
      if (next.done === true) {
        this.#sweep = undefined;
        break;
      }
      for (const { worker, ...blockFile } of await this.#orphansAmong(next.value)) {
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
        // They are found again by the next walk.
        .catch(() => undefined)
        .finally(() => this.#dropping.delete(worker));
    }
  }

  /** Those of which the state knows nothing. Most are of files that nobody has asked for lately. */
  async #orphansAmong(replicas: readonly Copy[]): Promise<readonly Copy[]> {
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

/** All that workers reported, some at a time. */
function* replicasIn(locations: Locations): Generator<readonly Copy[], void> {
  let replicas: Copy[] = [];
  let inodes = 0;
  for (const inode of locations.inodes()) {
    if (inode !== undefined) {
      for (const options of locations.blockFilesOf(inode)) replicas.push({ inode, ...options });
      while (replicas.length > maxSweptReplicas) yield replicas.splice(0, maxSweptReplicas);
      if (++inodes % sweepLimit !== 0) continue;
    }
    yield replicas;
    replicas = [];
  }
  yield replicas;
}
