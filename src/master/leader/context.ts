/** Builds the dependencies that all leader-only services share. */
import { joinSignals } from "../../lib/abort.ts";
import { type Clock, timeoutSignal } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import type { MountId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { rateLimitsOf } from "../../lib/ufs-rate-limits.ts";
import type { RecallTimers } from "../directory-leases/recall-timers.ts";
import type { StateReader } from "../metastore/types.ts";
import { UfsRateLimits } from "../rate-limits/ufs-rate-limits.ts";
import { LayoutBuilder } from "../reads/layouts.ts";
import type { PendingMoves } from "../reads/pending-moves.ts";
import { CacheLookup } from "../workers/cache-lookup.ts";
import { CacheShares } from "../workers/cache-shares.ts";
import { type CachedReplica, CachePlan } from "../replication/cache-plan.ts";
import { type Caches, dropReplicas } from "../replication/cached-replicas.ts";
import { mountOf } from "../state/core/queries.ts";
import { workerTimeoutsOf } from "../workers/failure-detector.ts";
import type { Locations } from "../workers/locations.ts";
import type { WorkerRegistry } from "../workers/registry.ts";
import { TaskDispatcher } from "../workers/task-dispatcher.ts";
import type { Leadership, LeaderTerm } from "../runtime/leadership.ts";
import type { Proposer } from "../runtime/proposer.ts";
import { WorkerView } from "./worker-view.ts";

/** Timeout for workers to drop replicas. */
const dropTimeoutMs = 30_000;

export interface LeaderServicesOptions {
  readonly config: Config;
  readonly reader: StateReader;
  readonly appliedIndex: () => number;
  readonly proposer: Proposer;
  readonly leadership: Leadership;
  readonly locations: Locations;
  readonly registry: WorkerRegistry;
  readonly moves: PendingMoves;
  readonly recallTimers: RecallTimers;
  readonly leaderTerm: LeaderTerm;
  readonly clock: Clock;
  readonly logger: Logger;
}

export type ServiceContext = ReturnType<typeof serviceContext>;

/** The options of each service start from `shared`. */
export function serviceContext(options: LeaderServicesOptions) {
  const { config, reader, leaderTerm, clock, proposer, leadership, registry, moves } = options;
  const workers = new WorkerView(reader, registry, leaderTerm);
  const { isLive, isSuspect, responds } = workers;
  const rateLimits = new UfsRateLimits({
    clock,
    leaderTerm,
    limitsOf: (id) => {
      const mount = mountOf(reader, id);
      return mount === undefined ? [] : rateLimitsOf(mount);
    },
    workerCount: () => registry.connectedCount,
  });
  const dispatcher = new TaskDispatcher({
    clock,
    registry,
    isLive,
    isSuspect,
    leaderTerm,
    rateLimits,
  });
  const lookup = new CacheLookup({ reader, dispatcher, clock, responds });
  let planned: { readonly index: number; readonly plan: CachePlan } | undefined;
  const plan = () => {
    const index = options.appliedIndex();
    if (planned?.index !== index) planned = { index, plan: new CachePlan(reader) };
    return planned.plan;
  };
  const caches: Caches = { reader, lookup, plan };
  const hasQueuedMoves = (mount: MountId) => moves.of(mount).hasRenames;
  const shares = new CacheShares({ reader, registry, clock, hasQueuedMoves });
  let changeCount = 0;
  const shared = {
    ...caches,
    ...options,
    shares,
    lookup,
    propose: proposer.propose.bind(proposer),
    dispatcher,
    rateLimits,
    run: dispatcher.run.bind(dispatcher),
    clusterTimeMs: () => leadership.clusterTimeMs(),
    changeCount: () => changeCount + options.locations.changeCount,
    ...workerTimeoutsOf(config.master),
  };
  const layouts = new LayoutBuilder({
    ...shared,
    movesOf: (mount) => moves.of(mount),
    silentMs: (worker) => registry.silentMs(worker),
  });
  const drop = (replicas: readonly CachedReplica[], signal: AbortSignal) => {
    const timeout = timeoutSignal(dropTimeoutMs, clock);
    const limited = joinSignals(signal, timeout);
    // Unlink only at the timeout, because the other workers' tasks go on after one has failed.
    timeout.addEventListener("abort", limited.unlink);
    return dropReplicas(dispatcher, replicas, limited.signal);
  };
  const now = () => {
    const wallMs = clock.wallMs();
    const wallTime = { sec: Math.floor(wallMs / 1000), nsec: 0 };
    return { clusterTimeMs: leadership.clusterTimeMs(), wallTime };
  };
  return { shared, workers, caches, layouts, drop, now, noteChange: () => changeCount++ };
}
