/**
 * Wires up the leader-only services, which start and stop with each leader term.
 *
 * They find their work in the replicated state, so a failover needs no handover.
 */
import { LeaseRecalls } from "../directory-leases/recalls.ts";
import type { LeftoverSweeper } from "../gc/leftover-sweeper.ts";
import { ObsoleteObjects } from "../gc/obsolete-objects.ts";
import type { StateReader } from "../metastore/types.ts";
import type { UfsRateLimits } from "../rate-limits/ufs-rate-limits.ts";
import type { LayoutBuilder } from "../reads/layouts.ts";
import type { Caches } from "../replication/cached-replicas.ts";
import { PinChanges } from "../replication/pin-changes.ts";
import type { CacheShares } from "../workers/cache-shares.ts";
import type { CacheLookup } from "../workers/cache-lookup.ts";
import { Releases } from "../workers/releases.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import { prefetchBase } from "../writeback/base-prefetch.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import type { AppliedEvent } from "../runtime/machine-host.ts";
import { startCleanup } from "./cleanup.ts";
import { type LeaderServicesOptions, serviceContext } from "./context.ts";
import { type LineageServices, startLineage } from "./lineage.ts";
import { type ReplicationServices, startReplication } from "./replication.ts";
import { startTreeOps, type TreeOpServices } from "./tree-ops.ts";
import { type UfsServices, startUfsServices } from "./ufs.ts";
import { type WritebackServices, startWriteback } from "./writeback.ts";
import { IndexBuilder } from "../data-sets/index-builder.ts";
import { GenerationCollector } from "../data-sets/collector.ts";

export interface LeaderServices
  extends UfsServices,
    LineageServices,
    WritebackServices,
    ReplicationServices,
    TreeOpServices {
  readonly leaderTerm: LeaderTerm;
  readonly dispatcher: TaskDispatcher;
  readonly rateLimits: UfsRateLimits;
  readonly layouts: LayoutBuilder;
  readonly caches: Caches;
  readonly lookup: CacheLookup;
  readonly leases: LeaseRecalls;
  readonly releases: Releases;
  readonly obsolete: ObsoleteObjects;
  readonly pinChanges: PinChanges;
  readonly shares: CacheShares;
  readonly leftovers: LeftoverSweeper;
  readonly indexBuilder: IndexBuilder;
  readonly generations: GenerationCollector;
  /** Passes the events of an applied log entry to the services. */
  applied(event: AppliedEvent): void;
}

/** Starts the services. They stop when `options.leaderTerm` ends. */
export function startLeaderServices(options: LeaderServicesOptions): LeaderServices {
  const context = serviceContext(options);
  const { shared, layouts, caches } = context;
  const { leaderTerm, dispatcher, rateLimits } = shared;
  const leases = new LeaseRecalls(shared, options.recallTimers);
  const ufs: UfsServices = startUfsServices(context, () => writeback);
  const lineage: LineageServices = startLineage(context, { ...ufs, leases }, () => ({
    writeback: writeback.writeback,
    replicas: replication.replicas,
  }));
  const writeback = startWriteback(context, { ...ufs, ...lineage });
  const replication = startReplication(context, ufs);
  const services: LeaderServices = {
    ...ufs,
    ...lineage,
    ...writeback,
    ...replication,
    ...startTreeOps(context, { ...ufs, ...writeback, ...replication }),
    ...startCleanup(context, { ...writeback, ...lineage, ...replication }),
    leaderTerm,
    dispatcher,
    rateLimits,
    layouts,
    caches,
    lookup: shared.lookup,
    leases,
    indexBuilder: new IndexBuilder(shared),
    generations: new GenerationCollector(shared, shared.config.master.retiredGraceMs),
    releases: new Releases(),
    obsolete: new ObsoleteObjects(options.appliedIndex()),
    pinChanges: new PinChanges(options),
    shares: shared.shares,
    applied: (event) => {
      const { events = [], changes } = event.applied ?? {};
      if (events.length > 0 || changes?.size) context.noteChange();
      deliver(services, options.reader, event);
    },
  };
  return services;
}

function deliver(
  services: LeaderServices,
  reader: StateReader,
  { applied, index }: AppliedEvent,
): void {
  const { dispatcher, layouts, leaderTerm } = services;
  services.leases.applied(applied?.changes.leaseRecalls);
  if (applied === undefined) return;
  const { events, changes } = applied;
  services.pinChanges.applied(events, changes);
  services.replicas.applied(events, changes);
  if (events.length === 0) return;
  services.observer.changedNames.applied(events, index);
  services.observer.sightings.applied(events);
  services.writebackDelay.applied(events);
  services.writeback.applied(events);
  services.treeOps.applied(events);
  services.leftovers.applied(events);
  services.indexBuilder.applied(events);
  services.releases.applied(events);
  services.shares.applied(events);
  services.carryOvers.applied(events, index);
  services.obsolete.applied(events, index);
  services.checkpoints.applied(events);
  services.recovery.applied(events);
  services.jobLogs.applied(events);
  for (const event of events) {
    if (event.kind === "workerLost") dispatcher.workerLost(event.worker);
    else if (event.kind === "workerSuspect") dispatcher.workerSuspect(event.worker);
    else if (event.kind === "persistedFileChanged") {
      prefetchBase({ reader, layouts, dispatcher }, event.inode, leaderTerm.signal).catch(
        () => undefined,
      );
    }
  }
}
