/** Wires up the leader-only services, which start and stop with each leader term. */
import { joinSignals } from "../../lib/abort.ts";
import { type Clock, sleepOn, timeoutSignal } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import type { InodeId, MountId, TreeOpId, WorkerId, WritebackOpId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Worker } from "../state/core/model.ts";
import { acceptsNewReplicas, mountOf, workerOf, workersOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { isInDataSet } from "../state/mounts/data-sets.ts";
import { prefetchBase } from "../writeback/base-prefetch.ts";
import { JoinedObjects } from "../writeback/joined-objects.ts";
import { CacheLookup } from "../replication/cache-lookup.ts";
import { type CachedReplica, CachePlan } from "../replication/cache-plan.ts";
import { type Caches, dropReplicas } from "../replication/cached-replicas.ts";
import { ObsoleteObjects } from "../gc/obsolete-objects.ts";
import { Checkpoints } from "../lineage/checkpoints/checkpoints.ts";
import { Compactor } from "../gc/compactor.ts";
import { resync } from "../writeback/conflicts.ts";
import { BulkLoader } from "../replication/bulk-loader.ts";
import { Replicator } from "../replication/replicator.ts";
import { pendingChangesAt } from "../writeback/pending-changes.ts";
import { runDataJob } from "../tree-ops/data-job.ts";
import { UfsObserver } from "../ufs-sync/observer.ts";
import { reclaimEarly } from "../gc/early-reclaim.ts";
import { fencedOps } from "../writeback/fence.ts";
import { BlockFileCollector } from "../gc/block-file-gc.ts";
import { startHousekeeping } from "./housekeeping.ts";
import { InputExpander } from "../lineage/inputs/expander.ts";
import { InputHasher } from "../lineage/inputs/hasher.ts";
import { isCapable, type JobHost } from "../lineage/job-scheduler.ts";
import { OpenLineageEmitter } from "../lineage/openlineage/emitter.ts";
import { Layouts } from "../reads/layouts.ts";
import type { Leadership, LeaderTerm } from "./leadership.ts";
import { startMultipartExpiry } from "../gc/multipart-expiry.ts";
import type { Locations } from "../workers/locations.ts";
import { QueuePolling } from "../notifications/queue-polling.ts";
import { ChangeHints } from "../notifications/hints.ts";
import { persistOpenFiles } from "../writeback/open-file-writeback.ts";
import type { AppliedEvent } from "./machine-host.ts";
import type { PendingMoves } from "../reads/pending-moves.ts";
import { scheduleDataPolicies } from "../tree-ops/policy-schedule.ts";
import type { Proposer } from "./proposer.ts";
import { graceMs, Reaper } from "../gc/reaper.ts";
import { JobLogs } from "../lineage/logs/job-logs.ts";
import { Watches } from "../lineage/logs/watches.ts";
import { RecoveryService } from "../lineage/recovery/recovery.ts";
import { withRedactedError } from "../lineage/visibility.ts";
import { Releases } from "../workers/releases.ts";
import { Spiller } from "../writeback/spiller.ts";
import { LeftoverSweeper } from "../gc/leftover-sweeper.ts";
import { StagingObjects } from "../writeback/staging-objects.ts";
import { TaskDispatcher } from "../workers/task-dispatcher.ts";
import { TtlExpiry } from "../gc/ttl-expiry.ts";
import { StepFailures } from "../tree-ops/step-failures.ts";
import { TreeOps } from "../tree-ops/runner.ts";
import { WritebackQueue } from "../writeback/queue.ts";
import type { WorkerRegistry } from "../workers/registry.ts";
import { WritebackDelay } from "../writeback/coalescing.ts";
import { WritebackPacer } from "../writeback/pacer.ts";
import { UfsChecks } from "../problems/ufs-checks.ts";
import { UfsFreeSpace } from "../workers/ufs-free-space.ts";
import type { RecallTimers } from "../directory-leases/recall-timers.ts";
import { LeaseRecalls } from "../directory-leases/recalls.ts";
import { isAbsent } from "../workers/process-probe.ts";
import { workerTimeoutsOf } from "../workers/failure-detector.ts";
import { silentAfterMs } from "../../rpc/protocol/worker-silence.ts";
import { startTrashExpiry } from "../gc/trash-expiry.ts";
import { rateLimitsOf } from "../../lib/ufs-rate-limits.ts";
import { UfsRateLimits } from "../rate-limits/ufs-rate-limits.ts";
import { InputVersions } from "../lineage/inputs/versions.ts";

/** Polling interval while waiting for a suspect worker to return or be lost. */
const suspectPollMs = 1000;
/** Polling interval while waiting for a worker's first heartbeat. */
const heartbeatPollMs = 200;
/**
 * If the only workers capable of running a job have stopped sending heartbeats, the job waits this
 * long for one of them to come back.
 */
const returnTimeoutMs = 30_000;
/** Timeout for workers to drop replicas. */
const dropTimeoutMs = 30_000;
/**
 * When dirty data fills this fraction of a worker's capacity, the leader starts moving it to the
 * UFS to free space.
 */
const spillWatermark = 0.75;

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

export class LeaderServices {
  readonly leaderTerm: LeaderTerm;
  readonly dispatcher: TaskDispatcher;
  readonly rateLimits: UfsRateLimits;
  readonly bulkLoader: BulkLoader;
  readonly observer: UfsObserver;
  readonly hints: ChangeHints;
  readonly queues: QueuePolling;
  readonly leases: LeaseRecalls;
  readonly layouts: Layouts;
  readonly checkpoints: Checkpoints;
  readonly inputs: InputExpander;
  readonly versions: InputVersions;
  readonly recovery: RecoveryService;
  readonly jobLogs: JobLogs;
  readonly watches: Watches;
  readonly writeback: WritebackQueue;
  readonly #writebackDelay: WritebackDelay;
  readonly #pacer: WritebackPacer;
  readonly replicas: Replicator;
  readonly staging: StagingObjects;
  readonly spiller: Spiller;
  readonly ufsChecks: UfsChecks;
  readonly ufsFreeSpace: UfsFreeSpace;
  readonly stepFailures: StepFailures;
  readonly releases = new Releases();
  readonly obsolete: ObsoleteObjects;
  readonly caches: Caches;
  readonly #prefetchBase: (inode: InodeId) => void;
  readonly #treeOps: TreeOps;

  constructor(options: LeaderServicesOptions) {
    const { config, reader, leaderTerm, clock } = options;
    const { proposer, leadership, registry, moves } = options;
    const propose = proposer.propose.bind(proposer);
    /** True if dirty data fills more than half of any worker's capacity. */
    const isCrowded = () =>
      workersOf(reader).some(
        ({ id, state, tiers }) => state === "live" && registry.dirtyBytes(id) > quotaOf(tiers) / 2,
      );
    this.leaderTerm = leaderTerm;
    const isLive = (worker: WorkerId) => workerOf(reader, worker)?.state === "live";
    const isSuspect = (worker: WorkerId) => workerOf(reader, worker)?.isSuspect === true;
    const rateLimits = new UfsRateLimits({
      clock,
      leaderTerm,
      limitsOf: (id) => {
        const mount = mountOf(reader, id);
        return mount === undefined ? [] : rateLimitsOf(mount);
      },
      workerCount: () => registry.connectedCount,
    });
    this.rateLimits = rateLimits;
    const dispatcher = new TaskDispatcher({
      clock,
      registry,
      isLive,
      isSuspect,
      leaderTerm,
      rateLimits,
    });
    this.dispatcher = dispatcher;
    const responds = (worker: WorkerId) => registry.silentMs(worker) <= silentAfterMs;
    const lookup = new CacheLookup({ reader, dispatcher, clock, responds });
    let planned: { readonly index: number; readonly plan: CachePlan } | undefined;
    const plan = () => {
      const index = options.appliedIndex();
      if (planned?.index !== index) planned = { index, plan: new CachePlan(reader) };
      return planned.plan;
    };
    this.caches = { reader, lookup, plan };
    this.obsolete = new ObsoleteObjects(options.appliedIndex());
    const shared = {
      ...this.caches,
      ...options,
      propose,
      dispatcher,
      rateLimits,
      run: dispatcher.run.bind(dispatcher),
      clusterTimeMs: () => leadership.clusterTimeMs(),
      ...workerTimeoutsOf(config.master),
    };
    this.leases = new LeaseRecalls(shared, options.recallTimers);
    const pacer = new WritebackPacer({
      clock,
      mayDelay: () => config.master.writebackDelayMs > 0 && !isCrowded(),
      onRelease: () => this.writeback.resume(),
    });
    this.#pacer = pacer;
    proposer.onClientRequest = () => pacer.commitNow();
    leaderTerm.signal.addEventListener("abort", () => (proposer.onClientRequest = undefined));
    this.observer = new UfsObserver({
      ...shared,
      syncIntervalMs: config.master.syncIntervalMs,
      syncWaitMs: config.master.syncWaitMs,
      renamesOf: (mount) => moves.renamesOf(mount),
      latestOpAt: (mount, path) => this.writeback.latestAt(mount, path),
      hurry: (inode) => void this.hurryWriteback(inode),
      moveOf: (mount, path) => {
        const move = moves.moveOf(mount, path);
        // The UFS directory cannot be listed until this rename or delete is written back, so stop
        // delaying write-back.
        if (move === undefined) return undefined;
        pacer.hurry();
        this.writeback.expedite(move);
        return move;
      },
    });
    this.hints = new ChangeHints({ ...shared, observer: this.observer });
    this.queues = new QueuePolling(shared);
    const layouts = new Layouts({
      ...shared,
      pendingRenames: (file) => moves.renamesOf(file.mountId),
      silentMs: (worker) => registry.silentMs(worker),
    });
    this.layouts = layouts;
    const responding = () =>
      workersOf(reader).flatMap(({ id }) => (isLive(id) && responds(id) ? [id] : []));
    const hasher = new InputHasher({ ...shared, layouts, workers: responding });
    this.versions = new InputVersions({ ...shared, layouts, workers: responding });
    this.inputs = new InputExpander({
      ...shared,
      observer: this.observer,
      leases: this.leases,
      hash: hasher.hash.bind(hasher),
      syncIntervalMs: config.master.syncIntervalMs,
    });
    const packedLayoutOf = layouts.packedLayoutOf.bind(layouts);
    this.checkpoints = new Checkpoints({
      ...shared,
      ...config.master,
      slots: () => {
        const live = workersOf(reader).filter(({ state }) => state === "live");
        if (live.some(({ id }) => registry.lastHeardMs(id) === undefined)) return undefined;
        return jobHosts(reader, registry).reduce((sum, { slots }) => sum + slots, 0);
      },
      isCrowded,
      lostJobs: (mount) => this.writeback.lostJobs(mount),
    });
    const { openLineage: settings } = config.master;
    const openLineage = settings && new OpenLineageEmitter({ ...shared, settings });
    this.jobLogs = new JobLogs(shared);
    this.watches = new Watches(shared);
    this.recovery = new RecoveryService({
      ...shared,
      onEvent: (type, attempt) => openLineage?.emit(type, attempt),
      propose: (commands) => proposer.propose(commands, leaderTerm.signal),
      runJob: async ({ worker, ...assignment }, cancel) => {
        this.watches.started(assignment.lineage);
        const result = await dispatcher.run(
          { kind: "runJob", ...assignment },
          { only: worker, urgent: false, cancel },
          leaderTerm.signal,
        );
        this.jobLogs.attemptEnded(assignment.lineage, assignment.logPath);
        return result;
      },
      quoteLog: (record) => this.jobLogs.quote(record),
      replicate: (inodes) => this.replicas.replicateNow(inodes),
      onAwaited: (goal, jobs) => this.watches.awaited(goal, jobs),
      mayResume: async (worker) => {
        // After a master restart, wait until the worker sends a heartbeat or is declared lost.
        while (
          isLive(worker) &&
          registry.lastHeardMs(worker) === undefined &&
          !leaderTerm.signal.aborted
        ) {
          await sleepOn(clock, heartbeatPollMs, leaderTerm.signal);
        }
        return isLive(worker);
      },
      hosts: () => jobHosts(reader, registry),
      expectsWorkerFor: (needs) =>
        workersOf(reader).some(
          ({ id }) =>
            isCapable(registry.jobAbilities(id), needs) && registry.silentMs(id) < returnTimeoutMs,
        ),
      expandInputs: (lineage, upstream) => this.inputs.expand(lineage, upstream),
      compareInputs: (record) => this.inputs.refresh(record),
      versions: this.versions,
      sync: async (directory, name) => {
        if (isInDataSet(reader, directory)) return;
        if (name === undefined) await this.observer.syncNow(directory, leaderTerm.signal);
        else await this.observer.syncName(directory, name, leaderTerm.signal);
      },
      loadAttributes: (inodes) => this.observer.loadAttributes(inodes, leaderTerm.signal),
      untilMayRun: (lineage) => this.checkpoints.untilMayRun(lineage),
      mayGetSpace: () => this.checkpoints.mayFreeSpace(),
      writeReplicasFor: (lineage, durationMs) =>
        this.checkpoints.writeReplicasFor(lineage, durationMs),
      layoutOf: async (inode, max) => {
        // A job that cannot read its input would use up its attempts.
        for (;;) {
          const layout = await layouts.layoutOf(inode, 0, undefined, max);
          if (!layouts.awaitsSuspect(layout) || leaderTerm.signal.aborted) {
            return await layouts.verified(layout);
          }
          await sleepOn(clock, suspectPollMs, leaderTerm.signal);
        }
      },
      formerLayoutOf: (inode, input, max) => layouts.formerLayoutOf(inode, input, max),
      isMissing: (inode, first) => layouts.isMissing(inode, first),
      jobAttempts: config.master.jobAttempts,
      history: config.master,
    });
    void this.recovery.takeOver();
    this.#writebackDelay = new WritebackDelay({
      reader,
      clock,
      isCrowded,
      delayMs: config.master.writebackDelayMs,
      onDue: (op) => this.writeback.wake(op),
    });
    leaderTerm.signal.addEventListener("abort", () => this.hurryWriteback());
    this.#prefetchBase = (inode) => {
      prefetchBase({ reader, layouts, dispatcher }, inode, leaderTerm.signal).catch(
        () => undefined,
      );
    };
    const joinedObjects = new JoinedObjects({ reader, layouts, dispatcher, plan });
    this.writeback = new WritebackQueue({
      ...shared,
      pacer,
      resync: (mountId, path) =>
        resync({ reader, observer: this.observer }, { mountId, path }, leaderTerm.signal),
      layoutOf: (op) => layouts.layoutToPersist(op),
      onUploaded: (layout) => joinedObjects.uploaded(layout),
      // Redact job details from a recovery error, because it is shown to every user who waits for
      // the write-back.
      recompute: (inode) =>
        withRedactedError(reader, "nobody", inode, () =>
          this.recovery.recover(inode, leaderTerm.signal),
        ),
      isAwaited: (op) => this.#writebackDelay.isDelayed(op) || this.checkpoints.isAwaited(op),
      isNeeded: (inode) => this.checkpoints.isNeeded(inode),
      endingElsewhere: () => fencedOps(shared),
    });
    const stopListening = registry.onUfsRecovered((mount) => {
      this.writeback.retryNow(mount);
      this.observer.waits.resume(mount);
    });
    const load = (directory: InodeId, signal: AbortSignal) => this.observer.load(directory, signal);
    void scheduleDataPolicies(shared);
    const reachable = () =>
      workersOf(reader).filter(
        ({ id, state }) => state === "live" && registry.silentMs(id) < silentAfterMs,
      );
    const staying = () => reachable().filter(({ draining }) => draining !== true);
    // Do not wait for the block report of a worker with a hung disk, because that report may never
    // complete.
    const hangs = (id: WorkerId) => registry.disks(id)?.failing.some((each) => each.hangs) === true;
    const isInformed = () =>
      reachable().every(({ id }) => registry.hasFullReport(id, leaderTerm.term) || hangs(id));
    const copying = { ...shared, workers: () => staying().map(({ id }) => id) };
    new Compactor({ ...copying, layoutOf: layouts.layoutOf.bind(layouts) });
    new BlockFileCollector({ ...copying, packedLayoutOf });
    const drop = (replicas: readonly CachedReplica[], signal: AbortSignal) => {
      const timeout = timeoutSignal(dropTimeoutMs);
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
    const isBacklogStuck = (mount: MountId) => this.writeback.isBacklogStuck(mount);
    new TtlExpiry({ ...shared, isBacklogStuck, drop, now });
    const targets = () =>
      staying().map(({ id, host, zone, tiers }) => ({
        id,
        host,
        zone,
        freeBytes: quotaOf(tiers) - registry.dirtyBytes(id),
        media: tiers.map(({ medium }) => medium),
      }));
    const { loadAttributes, shareLoad } = this.observer;
    this.bulkLoader = new BulkLoader({ ...shared, layouts, loadAttributes, shareLoad, targets });
    this.replicas = new Replicator({
      ...shared,
      objectOf: async (inode) => (await layouts.layoutOf(inode, 0, 0)).ufs,
      drop,
      load,
      wallTime: () => now().wallTime,
      isInformed,
      targets,
    });
    const { copier } = this.replicas;
    this.stepFailures = new StepFailures(shared);
    const onStepFailure = (id: TreeOpId, thrown: unknown) => this.stepFailures.add(id, thrown);
    this.#treeOps = new TreeOps({
      ...shared,
      onStepFailure,
      isBacklogStuck,
      load: (directory, signal) => this.observer.loadSinceMove(directory, signal),
      loadAttributes: this.observer.loadAttributes,
      runDataJob: (id, signal) =>
        runDataJob(id, signal, {
          ...shared,
          drop,
          load,
          isInformed,
          onStepFailure,
          loadAttributes: this.observer.loadAttributes,
          copier,
          bulkLoader: this.bulkLoader,
          workers: () => staying().length,
          pendingChanges: (inode, lastOp) => {
            this.hurryWriteback();
            return pendingChangesAt(shared.reader, this.writeback, inode, lastOp);
          },
        }),
    });
    void persistOpenFiles(shared);
    const isRetained = (inode: InodeId) =>
      this.recovery.isInput(inode) || this.checkpoints.isNeeded(inode);
    const isShortOfSpace = ({ id, tiers }: Worker) =>
      registry.isFull(id) || registry.dirtyBytes(id) > spillWatermark * quotaOf(tiers);
    const shortOfSpace = () =>
      reachable()
        .filter(isShortOfSpace)
        .map(({ id }) => id);
    startHousekeeping({
      ...shared,
      isAbsent,
      repair: copier.repair.bind(copier),
      isShortOfSpace: () => shortOfSpace().length > 0,
    });
    const spilling = { ...shared, shortOfSpace };
    this.staging = new StagingObjects({ ...shared, packedLayoutOf });
    this.spiller = new Spiller({ ...spilling, staging: this.staging, writeback: this.writeback });
    void new LeftoverSweeper({
      ...shared,
      moveOf: (mount, path) => moves.moveOf(mount, path),
      leftoverAgeMs: config.master.leftoverAgeMs,
    }).start();
    this.ufsChecks = new UfsChecks(shared);
    this.ufsFreeSpace = new UfsFreeSpace(shared);
    void reclaimEarly({
      ...spilling,
      isRetained,
      persistingMs: (inode) => this.writeback.persistingMs(inode),
    });
    startMultipartExpiry(
      shared,
      () => shared.leadership.clusterTimeMs() - config.master.multipartExpiryMs,
    );
    startTrashExpiry(shared, () => shared.leadership.clusterTimeMs());
    new Reaper({
      ...shared,
      history: config.master,
      graceMs: () =>
        graceMs(config.master, {
          isCrowded: isCrowded(),
          persistingMs: this.writeback.persistingMs(),
        }),
      isRetained,
      busyMs: () => performance.eventLoopUtilization().active,
      requestsTaken: () => proposer.requestsTaken,
    });
    leaderTerm.signal.addEventListener("abort", stopListening);
  }

  /**
   * Starts the delayed write-back of `inode`, or of all files, because a client is waiting for it.
   * Returns the ids of the operations that had been delayed.
   */
  hurryWriteback(inode?: InodeId): WritebackOpId[] {
    return [...this.#writebackDelay.flush(inode).map(({ id }) => id), ...this.#pacer.hurry()];
  }

  applied({ applied, index }: AppliedEvent): void {
    this.leases.applied(applied?.changes.leaseRecalls);
    const events = applied?.events ?? [];
    if (events.length === 0) return;
    this.observer.changedNames.applied(events, index);
    this.#writebackDelay.applied(events);
    this.writeback.applied(events);
    this.#treeOps.applied(events);
    this.replicas.applied(events);
    this.releases.applied(events);
    this.obsolete.applied(events, index);
    this.checkpoints.applied(events);
    this.recovery.applied(events);
    this.jobLogs.applied(events);
    for (const event of events) {
      if (event.kind === "workerLost") this.dispatcher.workerLost(event.worker);
      else if (event.kind === "workerSuspect") this.dispatcher.workerSuspect(event.worker);
      else if (event.kind === "persistedFileChanged") this.#prefetchBase(event.inode);
    }
  }
}

function quotaOf(tiers: Worker["tiers"]): number {
  return tiers.reduce((sum, { quotaBytes }) => sum + quotaBytes, 0);
}

/** Returns the workers that can run jobs: live, not draining, and with a recent heartbeat. */
export function jobHosts(reader: StateReader, registry: WorkerRegistry): JobHost[] {
  return workersOf(reader)
    .filter(({ id }) => acceptsNewReplicas(reader, id) && registry.silentMs(id) < silentAfterMs)
    .map(({ id }) => ({
      id,
      slots: registry.jobSlots(id),
      ...registry.jobAbilities(id),
      mountPoint: registry.jobMountPoint(id),
    }))
    .filter(({ slots }) => slots > 0);
}
