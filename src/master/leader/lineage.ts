/** Starts the services that run lineage jobs, recompute lost files and take checkpoints. */
import { sleepOn } from "../../lib/clock.ts";
import type { InodeId, LineageId, WorkerId } from "../../lib/ids.ts";
import { savedPath } from "../../lib/reserved-names.ts";
import { silentAfterMs } from "../../rpc/protocol/worker-silence.ts";
import type { LeaseRecalls } from "../directory-leases/recalls.ts";
import { Checkpoints } from "../lineage/checkpoints/checkpoints.ts";
import { InputExpander } from "../lineage/inputs/expander.ts";
import { InputHasher } from "../lineage/inputs/hasher.ts";
import { InputVersions } from "../lineage/inputs/versions.ts";
import { isCapable, type JobHost } from "../lineage/job-scheduler.ts";
import { RuntimeChanges } from "../lineage/runtime-changes.ts";
import { JobLogs } from "../lineage/logs/job-logs.ts";
import { Watches } from "../lineage/logs/watches.ts";
import { OpenLineageEmitter } from "../lineage/openlineage/emitter.ts";
import { RecoveryService } from "../lineage/recovery/recovery.ts";
import type { StateReader } from "../metastore/types.ts";
import type { Replicator } from "../replication/replicator.ts";
import { clusterOf, workersOf } from "../state/core/queries.ts";
import { acceptsNewReplicas } from "../state/core/block-file-queries.ts";
import { lineageOf } from "../state/core/lineage-queries.ts";
import { checkpointOf } from "../state/lineage/kept-attempts.ts";
import type { UfsObserver } from "../ufs-sync/observer.ts";
import type { WorkerRegistry } from "../workers/registry.ts";
import type { WritebackQueue } from "../writeback/queue.ts";
import type { ServiceContext } from "./context.ts";

/** Polling interval while waiting for a suspect worker to return or be lost. */
const suspectPollMs = 1000;
/** Polling interval while waiting for a worker's first heartbeat. */
const heartbeatPollMs = 200;
/**
 * If the only workers capable of running a job have stopped sending heartbeats, the job waits this
 * long for one of them to come back.
 */
const returnTimeoutMs = 30_000;

export interface LineageServices {
  readonly versions: InputVersions;
  readonly inputs: InputExpander;
  readonly checkpoints: Checkpoints;
  readonly jobLogs: JobLogs;
  readonly watches: Watches;
  readonly runtimes: RuntimeChanges;
  readonly recovery: RecoveryService;
}

/** `later` returns services that start after these, so only callbacks may call it. */
export function startLineage(
  context: ServiceContext,
  { observer, leases }: { observer: UfsObserver; leases: LeaseRecalls },
  later: () => { writeback: WritebackQueue; replicas: Replicator },
): LineageServices {
  const { shared, workers, layouts } = context;
  const { config, reader, registry, proposer, dispatcher, leaderTerm } = shared;
  const reading = { ...shared, layouts, workers: () => workers.reachable().map(({ id }) => id) };
  const hasher = new InputHasher(reading);
  const versions = new InputVersions(reading);
  const inputs = new InputExpander({
    ...shared,
    observer,
    leases,
    hash: hasher.hash.bind(hasher),
    syncIntervalMs: config.master.syncIntervalMs,
  });
  const checkpoints = new Checkpoints({
    ...shared,
    ...config.master,
    slots: () => {
      const live = workersOf(reader).filter(({ state }) => state === "live");
      if (live.some(({ id }) => registry.lastHeardMs(id) === undefined)) return undefined;
      return jobHosts(reader, registry).reduce((sum, { slots }) => sum + slots, 0);
    },
    isCrowded: workers.isCrowded,
    lostJobs: (mount) => later().writeback.lostJobs(mount),
  });
  const { openLineage: settings } = config.master;
  const openLineage = settings && new OpenLineageEmitter({ ...shared, settings });
  const jobLogs = new JobLogs(shared);
  const watches = new Watches(shared);
  const runtimes = new RuntimeChanges({ ...shared, hosts: () => jobHosts(reader, registry) });
  const recovery = new RecoveryService({
    ...shared,
    onEvent: (type, attempt) => openLineage?.emit(type, attempt),
    propose: (commands) => proposer.propose(commands, leaderTerm.signal),
    runJob: async ({ worker, ...assignment }, cancel) => {
      watches.started(assignment.lineage);
      const saving = savingOrderOf(context, assignment.lineage);
      const isFormat18 = clusterOf(reader)!.version >= 18 || undefined;
      const result = await dispatcher.run(
        { kind: "runJob", ...assignment, saving, listsModules: isFormat18, reportsIo: isFormat18 },
        { only: worker, urgent: false, cancel },
        leaderTerm.signal,
      );
      jobLogs.attemptEnded(assignment);
      if (result.kind !== "jobDone" || result.io === undefined) return result;
      const inputMs = inputs.takeHashingMs(assignment.lineage) + result.io.inputMs;
      return { ...result, io: { ...result.io, inputMs } };
    },
    hasSameModules: async (run) => (await runtimes.ofModules(run)) === undefined,
    quoteLog: (record) => jobLogs.quote(record),
    replicate: (inodes) => later().replicas.replicateNow(inodes),
    onAwaited: (goal, jobs) => watches.awaited(goal, jobs),
    mayResume: (worker) => mayResume(context, worker),
    hosts: () => jobHosts(reader, registry),
    expectsWorkerFor: (needs) =>
      workersOf(reader).some(({ id, state }) =>
        // A master that has just started does not know yet what a live worker offers.
        registry.lastHeardMs(id) === undefined
          ? state === "live"
          : isCapable(registry.jobAbilities(id), needs) && registry.silentMs(id) < returnTimeoutMs,
      ),
    expandInputs: (lineage, upstream) => inputs.expand(lineage, upstream),
    compareInputs: (record) => inputs.refresh(record),
    versions,
    sync: async (directory, name) => {
      if (name === undefined) await observer.syncDirectory(directory, leaderTerm.signal);
      else await observer.syncName(directory, name, leaderTerm.signal);
    },
    loadAttributes: (inodes) => observer.loadAttributes(inodes, leaderTerm.signal),
    untilMayRun: (lineage) => checkpoints.untilMayRun(lineage),
    mayGetSpace: () => checkpoints.mayFreeSpace(),
    writeReplicasFor: (lineage, durationMs) => checkpoints.writeReplicasFor(lineage, durationMs),
    layoutOf: (inode, max) => inputLayoutOf(context, inode, max),
    formerLayoutOf: (inode, input, max) => layouts.formerLayoutOf(inode, input, max),
    isMissing: (inode, first) => layouts.isMissing(inode, first),
    jobAttempts: config.master.jobAttempts,
    history: config.master,
  });
  void recovery.takeOver();
  return { versions, inputs, checkpoints, jobLogs, watches, runtimes, recovery };
}

function savingOrderOf({ shared: { config, reader } }: ServiceContext, id: LineageId) {
  const record = lineageOf(reader, id);
  const source = record?.resumeKey === undefined ? undefined : checkpointOf(reader, record);
  return {
    failureBytes: config.master.failedRunBytes,
    checkpointBytes: config.master.checkpointDirBytes,
    resumesFrom: source && savedPath(source.logPath, "checkpoint"),
  };
}

/** After a master restart, waits until `worker` sends a heartbeat (true) or is lost (false). */
async function mayResume({ shared, workers }: ServiceContext, worker: WorkerId): Promise<boolean> {
  const {
    registry,
    clock,
    leaderTerm: { signal },
  } = shared;
  while (workers.isLive(worker) && registry.lastHeardMs(worker) === undefined && !signal.aborted) {
    await sleepOn(clock, heartbeatPollMs, signal);
  }
  return workers.isLive(worker);
}

/** Waits for suspect holders, because a job that cannot read its input uses up its attempts. */
async function inputLayoutOf({ shared, layouts }: ServiceContext, inode: InodeId, max: number) {
  const { signal } = shared.leaderTerm;
  for (;;) {
    const layout = await layouts.layoutOf(inode, 0, undefined, max);
    if (!layouts.awaitsSuspect(layout) || signal.aborted) return await layouts.verified(layout);
    await sleepOn(shared.clock, suspectPollMs, signal);
  }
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
