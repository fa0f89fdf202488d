/** Assembles, starts and stops a worker: tiers, NATS block service, control RPC and heartbeats. */
import { setMaxListeners } from "node:events";
import { hostname } from "node:os";
import { join, resolve as resolvePath } from "node:path";
import type { BlockClient } from "../blocks/types.ts";
import { createBlockClient } from "../blocks/client.ts";
import { serveBlocks } from "../blocks/server.ts";
import { systemClock } from "../lib/clock.ts";
import type { Config } from "../lib/config/config.ts";
import { toWeirError, WeirError, hasCode } from "../lib/errors.ts";
import { isVersionMismatch } from "../lib/codec/version-mismatch.ts";
import { rootMountId, type WorkerId } from "../lib/ids.ts";
import type { Logger } from "../lib/logger.ts";
import { currentBootId } from "../lib/os/boot-id.ts";
import { stateDirOf } from "../lib/config/worker-state-dir.ts";
import { unmountReadOnlyBelow } from "../fuse/kernel/read-only.ts";
import { removeTrees } from "../lineage/remove-trees.ts";
import { decryptedOptions } from "../rpc/protocol/credentials.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import { RpcServer } from "../rpc/tcp/server.ts";
import { WorkerList } from "../rpc/worker-list.ts";
import { preloadLibraries } from "../ufs/open.ts";
import { openNats, type WorkerNats } from "./nats/worker-nats.ts";
import { watchPacks } from "./maintenance/compaction.ts";
import { defaultProtectMs } from "./eviction/eviction-policy.ts";
import { Balancer } from "./maintenance/balancer.ts";
import { BlockLoader } from "./ufs-load/block-loader.ts";
import { Peers } from "./ufs-load/peers.ts";
import { HotStripes } from "./read/hot-stripes.ts";
import { WorkerBlockService } from "./block-service.ts";
import { BlockStore } from "./storage/block-store.ts";
import { ClusterBinding } from "./cluster-binding.ts";
import { BlockFileWriters } from "./storage/sink.ts";
import { serveControl } from "./control-server.ts";
import { emptyFailingDisks } from "./maintenance/failing-disks.ts";
import { QueuePoller } from "./tasks/queue-poller.ts";
import { openQueue } from "../ufs/s3/queue.ts";
import { convertTiers } from "./tiers/convert-directory.ts";
import { watchFreeSpace, openTiers } from "./storage/tiers.ts";
import { WorkerHeartbeat } from "./heartbeat/heartbeat.ts";
import { workerUuid } from "./identity.ts";
import { askingMasters, holeBytesOf } from "./read/layout-pages.ts";
import { type LayoutSourceOptions, readFileRange, readWholeFile } from "./read/layout-source.ts";
import { type OwnRunner, openRunner } from "./jobs/runner.ts";
import { existsInNamespace } from "./jobs/traced-job.ts";
import { BlockLeases } from "./short-circuit/leases.ts";
import { discardSavedBlockFiles, restoreSaved, saveIdentity } from "./storage/saved-memory.ts";
import { serveDiagnostics } from "../diagnostics/service.ts";
import { TrafficReporter } from "../rpc/traffic-reporter.ts";
import { SavedStore } from "./jobs/saved-files/store.ts";
import { ScratchSweeper } from "./jobs/scratch-sweeper.ts";
import { scrub } from "./maintenance/scrubber.ts";
import { persistDirtyData, secureDirtyData } from "./shutdown.ts";
import { TaskExecutor } from "./tasks/executor.ts";
import { Pins } from "./maintenance/pins.ts";
import { LogStore } from "./jobs/log-store.ts";
import { peerClient } from "./threads/peer-reads.ts";
import { openUfsAccess } from "./ufs-access.ts";
import { outputStager } from "./writeback/staging-tasks.ts";
import { followMasters } from "../security/joining/known-masters.ts";
import { loadCredentials, secretFingerprint } from "../security/tls/credentials.ts";
import { privatePathsOf } from "./auth/host-boundary.ts";
import { tokenChecks } from "./auth/user-tokens.ts";
import { BlockTokens } from "../security/block-tokens.ts";
import { BlockGuard, withOwnTokens } from "./auth/block-guard.ts";
import { auditControl, authorizeContainerReads, authorizeControl } from "./auth/control-access.ts";
import { ContainerReads } from "./short-circuit/container-reads.ts";
import { AuditLog } from "../security/audit-log.ts";
import type { Monitor } from "../metrics/monitor.ts";
import { rpcObserver } from "../metrics/requests.ts";
import { collectWorker } from "./metrics.ts";
import { Keyring } from "../security/keyring.ts";
import { withRetries } from "../lib/retry/retry.ts";
import { policies } from "../lib/retry/policies.ts";
import { FailureLog } from "../lib/retry/failure-log.ts";
import type { Method } from "../rpc/tcp/method.ts";
import { serveUnclaimed } from "./unclaimed-data.ts";
import { Generations } from "./data-sets/generations.ts";
import { Shares } from "./data-sets/shares.ts";

export interface RunningWorker {
  /** Port of the control RPC. */
  readonly port: number;
  /** The advertised address of its NATS server. */
  readonly natsUrl: string;
  readonly uuid: string;
  /** Resolves once the worker is registered and serving. Rejects if registration fails. */
  readonly registered: Promise<WorkerId>;
  /** Resolves on a fatal error. The caller must then stop the worker. */
  readonly failure: Promise<WeirError>;
  /**
   * Tests that the root UFS is writable, and logs an error if it is not. If it is a local directory
   * that is missing, and the worker has no dirty data to serve, the error is fatal: `failure`
   * resolves and this returns false.
   */
  checkRoot(): Promise<boolean>;
  /** Whether a disk is hung and blocking I/O threads. */
  hangs(): boolean;
  /**
   * Writes dirty data to the UFS, and saves to local disk whatever could not be written. Call it
   * before `stop`. No writes are accepted afterwards. Aborting `skipWriteback` ends the wait for
   * the UFS.
   * @throws WeirError if dirty data remains in memory only
   */
  prepareStop(skipWriteback: AbortSignal): Promise<void>;
  stop(): Promise<void>;
}

export interface WorkerOptions {
  /** The size of the libuv thread pool. */
  readonly threads?: number;
  readonly monitor?: Monitor;
  /** Called when the masters turn out to be restored. They then refuse this start (restarts.ts). */
  readonly onRestored?: () => void;
}

/** Maximum number of concurrent tasks other than jobs, such as listings and write-back. */
const ufsTaskSlots = 32;
/** How long the start waits for NATS. */
const natsWaitMs = 2000;
const startDeadlineMs = 10_000;
const pinsDeadlineMs = 30_000;
const checkLimits = { deadlineMs: 10_000, idempotent: true };
const minHolderTimeoutMs = 10_000;
/** How long a miss waits for a silent worker that may have the data, before it reads the UFS. */
const probeTimeoutMs = 3000;
/** The default size of libuv's thread pool. */
const threadsByDefault = 4;

/**
 * Starts a worker, which scans its tiers and registers in the background.
 * @throws WeirError `Busy` if another worker uses a directory; file system and listen errors
 */
export async function startWorker(
  config: Config,
  logger: Logger,
  { threads = threadsByDefault, monitor, onRestored }: WorkerOptions = {},
): Promise<RunningWorker> {
  const { clusterName, worker: own } = config;
  const credentials = loadCredentials(config, "worker");
  const stateDir = stateDirOf(own, hostname());
  const keyring = Keyring.open(config, credentials?.revocations);
  // Limit each disk and local UFS to a share of the thread pool, so that a slow one cannot block
  // I/O to the others.
  const threadsPerDevice = Math.max(3, Math.floor(threads / 4));
  const directories = own.tiers.flatMap((tier) => tier.directories);
  await convertTiers([...directories, stateDir], own.diskTimeoutMs, logger);
  const tiers = await openTiers(own.tiers, await currentBootId(), {
    callMs: own.diskTimeoutMs,
    maxAtOnce: threadsPerDevice,
  });
  const isRestored = await restoreSaved(tiers, stateDir);
  const blockStore = await BlockStore.open({
    tiers,
    blockSizeBytes: own.blockSizeBytes,
    protectMs: defaultProtectMs,
    clock: systemClock,
    logger,
  });
  const uuid = await workerUuid(tiers, hostname());
  // Workers on one host may share `worker.scratchDir`, so each uses its own subdirectory. Delete
  // what interrupted jobs left there.
  const scratchDir = join(own.scratchDir, `worker-${uuid}`);
  // A job on an external engine may still be writing, which must not keep the worker from starting.
  await unmountReadOnlyBelow(scratchDir)
    .then(() => removeTrees(scratchDir))
    .catch((error: unknown) =>
      logger.warn({ error: String(error) }, "cannot remove the files of interrupted jobs"),
    );

  const audit = new AuditLog(
    config.security.audit,
    { name: `worker-${uuid}`, directory: stateDir },
    logger,
  );
  const metrics = monitor?.metrics;
  const stopping = new AbortController();
  setMaxListeners(0, stopping.signal);
  let blockRefusals = 0;
  const workerList = new WorkerList({ call: (...args) => masters.call(...args) });
  const observeCall = metrics && rpcObserver(metrics, () => blockRefusals);
  const binding = new ClusterBinding({
    blockStore,
    latest: () => masters.pin.bookmark,
    fetchHistory: () =>
      masters.call(masterApi.clusterHistory, {}, { ...checkLimits, signal: stopping.signal }),
    findUnclaimed: async (blockFiles) =>
      (await askLeader(masterApi.findUnclaimed, { blockFiles })).unclaimed,
    hasTokens: !config.security.insecure,
    logger,
  });
  let rpc: RpcServer;
  let ownRunner: OwnRunner | undefined;
  let nats: WorkerNats | undefined;
  try {
    await saveIdentity(tiers, stateDir);
    followMasters(config, (masters) => credentials?.revocations.followMajorityOf(masters));
    credentials?.revocations.keepIn(stateDir, logger);
    ownRunner = await openRunner(own, { scratchDir, hidden: privatePathsOf(config), logger });
    nats = await openNats({ config, uuid, keyring, credentials, workerList, logger });
    rpc = await RpcServer.listen({
      host: own.host,
      port: own.port,
      logger,
      credentials,
      ...tokenChecks(() => masters, systemClock),
      admitBookmark: (seen) => binding.admitClient(seen),
      authorize: own.containerReads ? authorizeContainerReads : authorizeControl,
      onOutcome: (call) => {
        observeCall?.(call);
        auditControl(audit, call);
      },
    });
  } catch (error) {
    await nats?.close();
    await ownRunner?.runner.close?.();
    await blockStore.close();
    throw error;
  }
  const { runner, jobUser, isolationProblem, limitsJobs } = ownRunner;
  const { connection, peers, dataThreads } = nats;
  const sweeper = new ScratchSweeper(logger);
  const jobMountPoint = runner.showsMount ? config.fuse.mountPoint : undefined;
  const mountPointProblem = async () => (own.jobs ? runner.mountPointProblem?.() : undefined);
  // The leader prefers other workers for such jobs. If there is none, this one tries again.
  const offersMountPoint = (await mountPointProblem()) === undefined;
  const masters: MasterConnection = new MasterConnection({
    masters: config.masters.map(({ host, rpcPort }) => ({ host, port: rpcPort })),
    logger,
    clock: systemClock,
    credentials,
  });
  masters.pin.onRestored = onRestored;
  const tokens = BlockTokens.of(config, keyring, systemClock, () => binding.bookmark);
  const transportWith = (deadlineMs?: number) =>
    peerClient(
      peers,
      { clusterName, logger, deadlineMs },
      { pool: dataThreads.pool, workers: workerList.known },
    );
  const transport = transportWith();
  const signed = (each: BlockClient) =>
    tokens ? withOwnTokens(each, tokens, own.blockSizeBytes) : each;
  const client = signed(transport);
  const suspectMs = Math.min(config.master.workerSuspectMs, config.master.workerTimeoutMs);
  const { throttles, mounts, findStaged } = openUfsAccess({
    config,
    masters,
    keyring,
    metrics,
    localInFlight: threadsPerDevice,
    signal: stopping.signal,
    logger,
  });
  const ufsOwner = (): string => heartbeat.ufsOwner;
  const cachePeers = new Peers({
    list: workerList,
    worker: () => id,
    client,
    probeClient: signed(transportWith(probeTimeoutMs)),
    blockSizeBytes: own.blockSizeBytes,
    clock: systemClock,
  });
  const loader = new BlockLoader({
    blockStore,
    mounts,
    logger,
    clusterId: ufsOwner,
    throttles,
    keyring,
    peers: cachePeers,
  });
  const writers = new BlockFileWriters(blockStore);
  const hot = new HotStripes(cachePeers, systemClock);
  const service = new WorkerBlockService(blockStore, loader, writers, findStaged, hot);
  const guard =
    tokens &&
    new BlockGuard({
      audit,
      service,
      tokens,
      admit: (token) => binding.admitToken(token),
      blockSizeBytes: own.blockSizeBytes,
      clock: systemClock,
      tierPaths: directories.map((path) => resolvePath(path)),
      areReserved: async (blockFiles) =>
        (await masters.call(masterApi.areReserved, { blockFiles }, checkLimits)).areReserved,
      writeState: (blockFile) => masters.call(masterApi.writeState, blockFile, checkLimits),
    });
  const leases = new BlockLeases({ blockStore, clock: systemClock });

  let id: WorkerId | undefined;
  // A failed read restarts a job or an upload, so wait for a silent holder until it is suspect.
  const holderTimeoutMs = Math.max(minHolderTimeoutMs, suspectMs);
  const sources: LayoutSourceOptions = {
    read: (...read) => service.readOwn(...read),
    client: signed(createBlockClient(peers, { clusterName, logger, deadlineMs: holderTimeoutMs })),
    worker: () => id,
    ask: askingMasters(masters),
  };
  const logs = new LogStore(() => mounts.get(rootMountId), logger);
  const queues = new QueuePoller(masters, (target) =>
    openQueue(target.uri, decryptedOptions(target, keyring?.known ?? [])),
  );
  const generations = new Generations({ masters, loader, blockSizeBytes: own.blockSizeBytes });
  const shares: Shares = new Shares({
    blockStore,
    loader,
    generations,
    list: workerList,
    worker: () => id,
    onPinned: () => pins.placeSoon(),
    logger,
  });
  const executor = new TaskExecutor({
    generations,
    shares,
    earlyReads: loader.earlyReads,
    queues,
    logs,
    saved: new SavedStore(() => mounts.get(rootMountId)),
    blockStore,
    writers,
    loader,
    runner,
    jobUser,
    isolationProblem,
    jobMountPoint,
    mountInputs: own.mountInputs,
    scratchDir,
    sweeper,
    masters,
    stageOutput: outputStager(masters, mounts, ufsOwner),
    readFile: (layout, ...rest) => readWholeFile(layout, sources, ...rest),
    existsInNamespace: (...args) => existsInNamespace(masters, ...args),
    holeBytesOf: (layout, signal) => holeBytesOf(layout, sources.ask, signal),
    readRange: (layout, range, signal) => readFileRange(layout, range, sources, signal),
    client,
    mounts,
    jobs: own.jobs,
    jobSlots: own.jobSlots,
    logger,
  });
  serveControl(rpc, {
    containerReads: own.containerReads && credentials ? new ContainerReads(credentials) : undefined,
    blockStore,
    writers,
    loader,
    leases,
    tokens,
    uuid,
    logger,
    worker: () => id,
    counters: () => [
      { name: "bytesStreamed", value: service.streamedBytes },
      { name: "bytesReadFromStores", value: loader.storeBytes },
      { name: "bytesWritten", value: writers.writtenBytes },
      { name: "evictions", value: blockStore.space.evictions },
      { name: "jobsRun", value: executor.jobsRun },
    ],
  });

  serveUnclaimed(rpc, blockStore, logger);
  serveDiagnostics(rpc, {
    kind: "worker",
    ...{ config, credentials, monitor, audit, keyring, nats },
    // Pods lack namespaces by design, so `weir doctor` has nothing to suggest there.
    ...("KUBERNETES_SERVICE_HOST" in process.env ? {} : { mountPointProblem }),
  });
  const { jobTraffic } = executor;
  const totals = () => ({
    readBytes: jobTraffic.readBytes,
    missBytes: loader.missBytes,
    ufsReadBytes: loader.storeBytes,
    ufsWriteBytes: mounts.writtenBytes,
  });
  const byMount = [loader.byMount, jobTraffic.byMount, mounts.byMount];
  const traffic = TrafficReporter.to(masters, byMount, totals, [loader.byFile, jobTraffic.byFile]);

  const pins = new Pins({
    blockStore,
    ask: async (request, signal) => {
      const limits = { deadlineMs: pinsDeadlineMs, idempotent: true, signal };
      const options = request.hasChanged ? limits : ({ ...limits, from: "any" } as const);
      const {
        pinned,
        media,
        shares: ids,
      } = await masters.call(masterApi.pinned, { ...request, worker: id! }, options);
      return {
        pins: new Map(pinned.map((inode, i) => [inode, media[i]])),
        shares: ids && new Map(ids.map((share, i) => [request.inodes[i]!, share])),
      };
    },
    logger,
  });
  const { promise: failure, resolve: fail } = Promise.withResolvers<WeirError>();
  const heartbeat = new WorkerHeartbeat({
    secretFingerprints: () =>
      keyring?.accepted.map(secretFingerprint) ?? [secretFingerprint(undefined)],
    masters,
    blockStore,
    identity: {
      uuid,
      host: own.machine ?? hostname(),
      zone: own.zone,
      runsAs: config.security.insecure
        ? undefined
        : { uid: process.geteuid?.() ?? 0, gid: process.getegid?.() ?? 0 },
      cachePerZone: own.cachePerZone,
      address: `${own.host}:${rpc.port}`,
      nats: nats.advertised,
      blockSizeBytes: own.blockSizeBytes,
    },
    heartbeatMs: own.heartbeatMs,
    execute: (task, attempt) => executor.execute(task, attempt),
    slots: ufsTaskSlots,
    status: () => ({
      jobs: own.jobs,
      jobSlots: own.jobs ? own.jobSlots : 0,
      limitsJobs,
      isolatesJobs: isolationProblem === undefined,
      jobResources: runner.offer,
      jobMountPoint: (offersMountPoint ? jobMountPoint : undefined) ?? "",
      metricsUrl: monitor?.url,
      unhealthy: mounts.unhealthy(),
      natsProblem: connection.problem,
      auditFailure: audit.failure,
    }),
    onSchemes: preloadLibraries,
    throttles,
    pins,
    shares,
    logger,
    onFatal: fail,
  });

  if (metrics)
    collectWorker(metrics, {
      blockStore,
      service,
      hot,
      loader,
      writers,
      executor,
      throttles,
      dataThreads,
    });
  if (monitor !== undefined) {
    monitor.whyNotReady = () => {
      if (masters.pin.refusal !== undefined) return masters.pin.refusal.message;
      if (id === undefined) return "waiting for a leader to register with";
      if (heartbeat.leaderSilentMs > suspectMs) return "no leader answers";
      if (!blockStore.isScanned) return "scanning the tiers";
      if (!heartbeat.hasReported) return "reporting its replicas to the leader";
      return connection.connected ? undefined : "NATS is unreachable";
    };
  }

  let served: { close(): Promise<void> } | undefined;
  let stopped = false;
  const noLeader = new FailureLog(
    "the search for a leader to register with",
    { logger },
    { graceMs: 0 },
  );
  const askLeader = <Q, S>(method: Method<Q, S>, request: Q): Promise<S> => {
    const { signal } = stopping;
    const retryIf = (error: unknown) => {
      if (!signal.aborted) noLeader.failed(error);
      return !hasCode(error, "ConfigInvalid", "PermissionDenied") && !isVersionMismatch(error);
    };
    return withRetries(policies.reconnect, { signal, retryIf }, () =>
      masters.call(method, request, { deadlineMs: startDeadlineMs, idempotent: true, signal }),
    );
  };
  let following: Promise<void> | undefined;
  const begin = async (): Promise<WorkerId> => {
    await binding.bind(await askLeader(masterApi.clusterHistory, {}));
    masters.pin.onAdvance = () => binding.noteAdvance();
    following = binding.follow(stopping.signal);
    const { worker, blockSizeBytes } = await heartbeat.register();
    if (blockSizeBytes !== undefined && blockSizeBytes !== own.blockSizeBytes) {
      throw new WeirError(
        "ConfigInvalid",
        `Cannot join the cluster: "worker.blockSizeBytes" is ${own.blockSizeBytes}, but the cluster's block size is fixed at ${blockSizeBytes} bytes`,
      );
    }
    if (tokens) tokens.objectKey = (await askLeader(masterApi.mountTargets, {})).hiddenKey;
    if (stopping.signal.aborted) throw new WeirError("Cancelled", "The worker was stopped");
    id = worker;
    served = serveBlocks(connection, {
      clusterName,
      worker,
      service: guard ?? service,
      peers,
      threads: dataThreads,
      userOf: (token) => guard?.userOf(token),
      onRefused: () => blockRefusals++,
      logger,
    });
    heartbeat.start();
    void pins.watch(stopping.signal);
    void shares.watch(stopping.signal);
    const disks = { blockStore, clock: systemClock, logger };
    void emptyFailingDisks(disks, stopping.signal);
    void watchFreeSpace({ tiers, clock: systemClock }, stopping.signal);
    const knowsPins = () => pins.areKnown && shares.arePinsKnown;
    void new Balancer({ ...disks, knowsPins }).run(stopping.signal);
    void watchPacks(disks, stopping.signal);
    void scrub({ ...disks, bytesPerSecond: own.scrubBytesPerSecond }, stopping.signal);
    // Wait briefly for the NATS subscriptions. Continue on timeout: local I/O needs no NATS.
    await connection.subscribed(natsWaitMs).catch(() => undefined);
    return worker;
  };
  if (isRestored) await discardSavedBlockFiles(stateDir);
  const registered = begin();
  registered.catch((error: unknown) => {
    if (!stopping.signal.aborted) fail(toWeirError(error, "Cannot register the worker"));
  });

  const hangs = () => tiers.some(({ directories }) => directories.some((each) => each.hangs));
  return {
    port: rpc.port,
    natsUrl: nats.advertised.url,
    uuid,
    registered,
    failure,
    checkRoot: async () => {
      try {
        await mounts.checkRoot();
      } catch (err) {
        if (stopping.signal.aborted) return false;
        if (hasCode(err, "ConfigInvalid")) {
          await blockStore.scanned;
          if (blockStore.isScanned && blockStore.dirtyBytes === 0) {
            fail(err);
            return false;
          }
        }
        logger.error({ err }, "the root UFS failed a write test: create it and make it writable");
      }
      return true;
    },
    hangs,
    prepareStop: async (signal) => {
      const parts = { blockStore, writers, masters, logger };
      if (id !== undefined && !signal.aborted) {
        const limits = { timeoutMs: own.shutdownTimeoutMs, signal };
        const preempted = executor.preemption.stop(limits);
        await persistDirtyData(parts, { worker: id, ...limits });
        await preempted;
      }
      // Stop background work and heartbeats first, so that nothing else moves or releases block
      // files while the dirty ones are saved to disk.
      stopping.abort(new WeirError("Unavailable", "The worker is stopping"));
      await heartbeat.stop();
      await writers.stop();
      if (!hangs()) await following;
      await secureDirtyData(parts, stateDir);
    },
    stop: async () => {
      if (stopped) return;
      stopped = true;
      stopping.abort(new WeirError("Unavailable", "The worker is stopping"));
      await heartbeat.stop();
      await registered.catch(() => undefined);
      if (!hangs()) await following;
      await served?.close();
      await rpc.close();
      leases.close();
      await writers.close();
      await client.close();
      await nats.close();
      await loader.close();
      await traffic.close();
      masters.close();
      await sweeper.sweep();
      logs.close();
      queues.close();
      await mounts.close();
      await blockStore.close();
      await runner.close?.();
      // The audit log may be on a tier's disk, so do not wait to close it while a disk is hung.
      if (!hangs()) await audit.close();
      await removeTrees(scratchDir);
    },
  };
}
