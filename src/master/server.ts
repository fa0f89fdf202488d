/**
 * Assembles a master from its journal, metastore, Raft node and RPC server. Leader-only calls fail
 * with `NotLeader` until the master is elected.
 */
import { randomBytes, randomUUID } from "node:crypto";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { AwakeClock } from "../lib/awake-clock.ts";
import { sleep, systemClock as clock, systemRandom, timeoutSignal } from "../lib/clock.ts";
import type { ClusterSecret } from "../lib/config/cluster-secret.ts";
import { type Config, type MasterAddress, masterNamed } from "../lib/config/config.ts";
import { heartbeatTicks } from "../lib/config/master-config.ts";
import { WeirError } from "../lib/errors.ts";
import { masterMemoryOf } from "../lib/memory/settings.ts";
import type { Logger } from "../lib/logger.ts";
import { packageVersion } from "../lib/package.ts";
import { openThreadedFiles } from "../journal/files.ts";
import { openJournal } from "../journal/journal.ts";
import { RaftNode } from "../raft/host/node.ts";
import { withSealedCredentials } from "../rpc/protocol/credentials.ts";
import { RpcServer } from "../rpc/tcp/server.ts";
import { checkRestored } from "./backup/restore.ts";
import { readSkippedEntries } from "./backup/skipped-entries.ts";
import { ChangeFeed } from "./reads/change-feed.ts";
import { authorize } from "./auth/gate.ts";
import { isOutdated, unlessRevoked, verifyToken } from "./handlers/access/tokens.ts";
import { serveUsers } from "./handlers/access/users.ts";
import { optionsWithOwner } from "./handlers/default-owner.ts";
import { Logins } from "./handlers/oidc/logins.ts";
import { serveLogins } from "./handlers/oidc/serve.ts";
import { serveSessionHolds } from "./handlers/holds.ts";
import { Identities } from "./auth/identities.ts";
import { RecallTimers } from "./directory-leases/recall-timers.ts";
import { type LeaderServices, startLeaderServices } from "./leader/leader-services.ts";
import { Leadership, type LeaderTerm } from "./runtime/leadership.ts";
import { Locations } from "./workers/locations.ts";
import { type AppliedEvent, MachineHost } from "./runtime/machine-host.ts";
import type { MasterParts, MasterServer } from "./handlers/context.ts";
import { PauseMonitor } from "./runtime/pause-monitor.ts";
import { PendingMoves } from "./reads/pending-moves.ts";
import { MasterChecks } from "./problems/master-checks.ts";
import { fairCalls } from "./auth/fair-calls.ts";
import { Proposer } from "./runtime/proposer.ts";
import { serveBackup } from "./handlers/backup.ts";
import { serveFlush } from "./handlers/flush.ts";
import { serveFsck } from "./handlers/fsck.ts";
import { serveCluster } from "./handlers/cluster.ts";
import { serveNatsLogins } from "./handlers/access/nats.ts";
import { serveProblems } from "./handlers/problems.ts";
import { serveWriteback } from "./handlers/writeback.ts";
import { serveStaging } from "./handlers/staging.ts";
import { serveJobFiles } from "./handlers/lineage/job-files.ts";
import { serveJobCode } from "./handlers/lineage/job-code.ts";
import { serveMultipart } from "./handlers/multipart.ts";
import { serveLineage } from "./handlers/lineage/lineage.ts";
import { serveNamespace } from "./handlers/namespace/lookups.ts";
import { servePrefetch } from "./handlers/prefetch.ts";
import { serveResolveFiles } from "./handlers/resolve-files.ts";
import { serveCachedPieces } from "./handlers/namespace/cached-pieces.ts";
import { servePaths } from "./handlers/paths.ts";
import { Relay } from "./runtime/relay.ts";
import { serveProcesses } from "./monitoring/processes.ts";
import { metadataOpsOf, Statistics } from "./monitoring/statistics.ts";
import { serveSessions } from "./handlers/sessions.ts";
import { serveSync } from "./handlers/sync.ts";
import { serveWorkers } from "./handlers/workers.ts";
import { WorkerRegistry } from "./workers/registry.ts";
import { clockOf, clusterOf } from "./state/core/queries.ts";
import { openMetastore } from "./metastore/level-store.ts";
import type { Command } from "../rpc/protocol/commands.ts";
import { loadCredentials } from "../security/tls/credentials.ts";
import { AuditLog } from "../security/audit-log.ts";
import { auditCall } from "./auth/audit.ts";
import { BlockTokens } from "../security/block-tokens.ts";
import { serveBlockTokens } from "./handlers/access/block-tokens.ts";
import { ifVisible } from "./handlers/access/visible-reads.ts";
import { TokenKeys } from "./auth/token-keys.ts";
import type { Monitor } from "../metrics/monitor.ts";
import { rpcObserver } from "../metrics/requests.ts";
import { monitorMaster } from "./monitoring/metrics.ts";
import { serveDirectoryLeases } from "./handlers/directory-leases.ts";
import { LayoutBuilder } from "./reads/layouts.ts";
import { LeaderLink } from "./runtime/leader-link.ts";
import { FreshnessCopy } from "./ufs-sync/freshness-copy.ts";
import { serveFeed } from "./handlers/feed.ts";
import { contentOf } from "./state/command-table.ts";
import { serveTrash } from "./handlers/trash.ts";
import { Keyring, allRetired } from "../security/keyring.ts";
import { revocationsOf } from "./state/access/revocations.ts";
import { serveHosts } from "./handlers/access/hosts.ts";
import { serveRevocations } from "./handlers/access/revocations.ts";
import { formatVersion } from "../lib/codec/format-version.ts";
import { checkMasterFormat } from "./metastore/stored-format.ts";
import { serveUpgrade } from "./handlers/upgrade.ts";
import { HistoryGuard } from "./runtime/history-guard.ts";
import { latestTermOf } from "./state/cluster/history.ts";
import { serveDataSets } from "./handlers/data-sets.ts";

/**
 * At shutdown, how long to wait for the next leader to commit or replace the log entries in flight.
 */
const handOverMs = 1000;
/**
 * Delay between transferring leadership and shutting down, so that the new leader does not lose a
 * follower, or compete with the shutdown for CPU, while it takes over.
 */
const lingerMs = 300;

export interface RunningMaster {
  readonly rpcPort: number;
  readonly raftPort: number;
  /** Resolves when the master is serving or can be initialized, but not while it waits to join. */
  readonly ready: Promise<void>;
  /** Resolves on a fatal error, after which the process must exit. */
  readonly failure: Promise<Error>;
  /** Closes connections, flushes the state and closes all files. */
  stop(): Promise<void>;
}

/**
 * Starts the configured master `name`. It needs exclusive use of `master.dataDir`.
 * @throws WeirError `ConfigInvalid` for an unknown name; `Corrupt` for a corrupt journal;
 *   `Unavailable` if a port or the directory is in use; `NotSupported` for an unsupported version
 */
export async function startMaster(
  config: Config,
  name: string,
  logger: Logger,
  monitor?: Monitor,
): Promise<RunningMaster> {
  const own = masterNamed(config, name, "start");
  const opened: Startup["opened"] = [];
  try {
    return await start({ config, own, logger, monitor, opened, late: {} });
  } catch (error) {
    for (const each of opened.reverse()) await Promise.allSettled([each.close()]);
    throw error;
  }
}

/** The inputs of every step of `start`. */
interface Startup {
  readonly config: Config;
  readonly own: MasterAddress;
  readonly logger: Logger;
  readonly monitor: Monitor | undefined;
  /** Closed in reverse order, at shutdown or if a later step fails. */
  readonly opened: { close(): unknown }[];
  /** Components that callbacks need, but that are created after those callbacks. */
  readonly late: { services?: LeaderServices | undefined; raft?: RaftNode; server?: RpcServer };
}

type Storage = Awaited<ReturnType<typeof openStorage>>;
type Replica = ReturnType<typeof createReplica>;

async function start(startup: Startup): Promise<RunningMaster> {
  const { config, logger, opened, late } = startup;
  let fail: (error: Error) => void = () => undefined;
  const failure = new Promise<Error>((resolve) => (fail = resolve));
  const end = (error: Error) => {
    // Fail the waiting calls, which can no longer complete.
    replica.leadership.stop();
    fail(error);
  };
  const storage = await openStorage(startup, { onRetired: fail, onFailure: end });
  const replica: Replica = createReplica(startup, storage);
  const raft = (late.raft = await startRaft(startup, storage, replica, end));
  opened.push({ close: () => raft.stop() });
  const identities = await Identities.open({
    security: config.security,
    ownUid: process.geteuid?.() ?? 0,
    ownGid: process.getegid?.() ?? 0,
    clock,
    logger,
  });
  const leaderLink = new LeaderLink(replica.leadership, storage.credentials);
  opened.push(leaderLink);
  const renewToken = (token: string) => logins.renew(token);
  const parts = createParts(startup, storage, { ...replica, raft, leaderLink, renewToken });
  const { server, metadataOps } = await listen(startup, storage, parts, identities);
  const logins: Logins = new Logins(parts, leaderLink);
  const statistics = new Statistics(parts, leaderLink, metadataOps);
  opened.push(statistics);
  serveAll(startup, storage, { server, parts, logins, statistics });
  return {
    rpcPort: server.port,
    raftPort: raft.port,
    ready: raft.ready,
    failure,
    async stop() {
      await handOver(raft, replica.machine);
      replica.leadership.stop();
      replica.registry.releasePolls();
      for (const each of opened.toReversed()) await each.close();
    },
  };
}

/** Opens the master's files: its credentials, journal, metastore and audit log. */
async function openStorage(
  { config, own, logger, monitor, opened }: Startup,
  { onRetired, onFailure }: Record<"onRetired" | "onFailure", (error: Error) => void>,
) {
  const syncs = monitor?.metrics?.histogram("weir_journal_sync_duration_seconds");
  const directory = config.master.dataDir;
  await checkMasterFormat(directory);
  const credentials = loadCredentials(config, "master");
  credentials?.revocations.keepIn(directory, logger);
  const keyring = Keyring.open(config, credentials?.revocations);
  credentials?.revocations.onChange(() => {
    // A master that has missed a rotation could win an election, and would then sign nothing.
    if (keyring!.accepted.length === 0) onRetired(new WeirError("ConfigInvalid", allRetired));
  });
  await mkdir(directory, { recursive: true, mode: 0o700 });
  checkRestored(directory);
  const journal = await openJournal({
    directory: join(directory, "journal"),
    openFiles: openThreadedFiles,
    onSynced: syncs && ((durationMs) => syncs.observe(durationMs)),
    segmentBytes: config.master.segmentBytes,
    reservedDiskBytes: config.master.reservedDiskBytes,
    clock,
    logger,
  });
  opened.push(journal);
  const metastore = await openMetastore({
    directory: join(directory, "state"),
    clock,
    logger,
    cacheBytes: masterMemoryOf(config).cacheBytes,
    scrubs: true,
    onFailure,
  });
  opened.push(metastore);
  const audit = new AuditLog(config.security.audit, { name: own.name, directory }, logger);
  // Closed last, so that its failure cannot keep the state from being flushed.
  opened.unshift(audit);
  const skipped = await readSkippedEntries(directory);
  return { credentials, keyring, journal, metastore, audit, skipped };
}

/**
 * Creates the components that apply log entries and follow them, and those that propose entries
 * and start the leader's services once Raft has elected this master.
 */
function createReplica(
  { config, logger, monitor, late }: Startup,
  { credentials, keyring, metastore, skipped }: Storage,
) {
  const commits = monitor?.metrics?.histogram("weir_raft_commit_duration_seconds");
  let revocationCount = 0;
  const learnRevocations = () => {
    const all = revocationsOf(metastore);
    if (all.length !== revocationCount) credentials?.revocations.add(all.map(({ id }) => id));
    revocationCount = all.length;
  };
  learnRevocations();
  const feed = new ChangeFeed(metastore, metastore.appliedIndex);
  const locations = new Locations();
  const registry = new WorkerRegistry({
    clock,
    locations,
    refused: () => historyGuard.refusedWorker,
  });
  const moves = new PendingMoves(metastore);
  const recallTimers = new RecallTimers(metastore, clock);
  let checkedTerm: number | undefined;
  const checkBookmarks = () => {
    const startedMs = latestTermOf(metastore)?.startedMs;
    if (startedMs !== checkedTerm) late.server?.checkBookmarks();
    checkedTerm = startedMs;
  };

  const machine = new MachineHost({
    metastore,
    skipped,
    onApplied: (event: AppliedEvent) => {
      const { index, term, applied } = event;
      learnRevocations();
      // Before the leader term begins, because calls are waiting for that.
      checkBookmarks();
      leadership.applied(term);
      if (applied !== undefined) feed.publish(index, applied.changes);
      const { recalled, endedWaits, leaseRecalls } = applied?.changes ?? {};
      // A program waits until these reach a client, whose feed may come from a follower.
      if (recalled?.length || endedWaits?.length || leaseRecalls?.length) late.raft?.flushStream();
      moves.applied(applied?.events ?? []);
      recallTimers.seen(applied?.changes.leaseRecalls);
      proposer.applied(event);
      late.services?.applied(event);
    },
    onInstalled: (index) => {
      learnRevocations();
      checkBookmarks();
      feed.reset(index);
      moves.replaced();
      proposer.installed(index);
    },
  });
  const leadership: Leadership = new Leadership({
    clock,
    termClock: (ended) => {
      const awake = new AwakeClock(clock);
      ended.addEventListener("abort", () => awake.close());
      return awake;
    },
    logger,
    lastClusterTimeMs: () => clockOf(metastore).clusterTimeMs,
    isUninitialized: () => late.raft?.status.stage === "empty",
    hasBegun: (term) => latestTermOf(metastore)?.term === term,
    proposeBeginning: (term) =>
      proposer.begin([
        ...(clusterOf(metastore) ? [] : [bootstrapCommand(config, keyring?.current)]),
        { kind: "beginTerm", term, startedMs: Math.floor(clock.wallMs()) },
      ]),
    onLeaderTerm: (leaderTerm: LeaderTerm) => {
      late.services = startLeaderServices({
        config,
        reader: metastore,
        appliedIndex: () => metastore.appliedIndex,
        proposer,
        leadership,
        locations,
        registry,
        moves,
        recallTimers,
        leaderTerm,
        clock,
        logger,
      });
      registry.releasePolls();
      leaderTerm.signal.addEventListener("abort", () => {
        late.services = undefined;
        proposer.leadershipLost();
        registry.releasePolls();
      });
    },
  });
  const proposer: Proposer = new Proposer({
    clock,
    leadership,
    propose: (payload) => {
      if (late.raft === undefined) throw leadership.error();
      // A leader with a full disk must still begin its term, or it could not even serve reads.
      const usesReserve = leadership.leaderTerm === undefined;
      const { index, term } = late.raft.propose(payload, { usesReserve });
      // Raft sends the entry at the end of the current cycle, before microtasks run.
      void Promise.resolve().then(() => machine.speculate({ index, term, payload }));
      return { index, term };
    },
    contentOf: (command) => contentOf(command, metastore),
    untilAnswered: (recalls) => late.services?.leases.untilAnswered(recalls),
    onCommitted: commits && ((durationMs) => commits.observe(durationMs)),
    isMetastoreFull: () => metastore.full,
    clusterVersion: () => machine.clusterVersion,
    isHandingOver: () => late.raft?.isHandingOver ?? false,
    beforeTurn: (callback) => {
      if (late.raft === undefined) setImmediate(callback);
      else late.raft.beforeTurn(callback);
    },
  });
  const lastIndex = () => late.raft!.status.lastIndex;
  const historyGuard: HistoryGuard = new HistoryGuard({ metastore, leadership, lastIndex, clock });
  return { machine, leadership, proposer, feed, locations, registry, historyGuard, moves };
}

function startRaft(
  { config, own, logger }: Startup,
  { credentials, journal, audit }: Storage,
  { machine, leadership }: Replica,
  onFatal: (error: Error) => void,
): Promise<RaftNode> {
  return RaftNode.start({
    name: own.name,
    clusterName: config.clusterName,
    peers: config.masters.map((each) => ({
      name: each.name,
      host: each.host,
      port: each.raftPort,
      rpcPort: each.rpcPort,
    })),
    listen: { host: own.host, port: own.raftPort },
    credentials,
    journal,
    machine,
    clock,
    random: systemRandom,
    logger,
    tickMs: config.master.tickMs,
    heartbeatTicks,
    electionTicks: config.master.electionTicks,
    maxGraceTicks: config.master.electionGraceTicks,
    retainedEntries: config.master.retainedEntries,
    retainedBytes: masterMemoryOf(config).retainedBytes,
    snapshotDirectory: join(config.master.dataDir, "incoming"),
    onStatus: (status) => leadership.update(status),
    onFatal,
    onDenied: (event) => audit.record("denied", event),
  });
}

/** Collects what the RPC handlers use. */
function createParts(
  { config, own, logger, opened, late }: Startup,
  { credentials, keyring, journal, metastore, audit }: Storage,
  running: Replica & Pick<MasterParts, "renewToken"> & { raft: RaftNode; leaderLink: LeaderLink },
): MasterParts {
  const { moves, leaderLink, ...components } = running;
  const { raft, machine, leadership, locations, registry, historyGuard } = running;
  const masterChecks = new MasterChecks({
    name: own.name,
    config,
    raft,
    journal,
    audit,
    credentials,
    clock,
  });
  opened.push(masterChecks);
  const pauses = new PauseMonitor(clock);
  opened.push(pauses);
  const layouts = new LayoutBuilder({
    reader: metastore,
    locations,
    movesOf: (mount) => moves.of(mount),
    silentMs: (worker) => registry.silentMs(worker),
  });
  return {
    name: own.name,
    version: packageVersion(),
    config,
    metastore,
    ...components,
    masterChecks,
    relay: new Relay(clock),
    pauses,
    keyring,
    blockTokens: BlockTokens.of(config, keyring, clock, () => historyGuard.bookmark),
    tokenKeys: keyring && new TokenKeys(keyring, config.clusterName),
    clock,
    logger,
    leader: async (signal) => {
      await leadership.whenLeading(signal);
      const { services } = late;
      if (services === undefined) throw leadership.error();
      await moves.ready;
      return services;
    },
    leading: () => (leadership.leaderTerm === undefined ? undefined : late.services),
    follower: {
      layouts: () => moves.ready.then(() => layouts),
      freshness: new FreshnessCopy({
        clock,
        term: () => leadership.status?.term,
        leader: () => leaderLink.client(),
        waitApplied: (index, signal) => machine.waitApplied(index, signal),
      }),
    },
  };
}

/** Opens the RPC port. `metadataOps` counts the operations that it has served. */
async function listen(
  { own, logger, monitor, opened, late }: Startup,
  { credentials, metastore, audit }: Storage,
  parts: MasterParts,
  identities: Identities,
) {
  const observeCall = monitor?.metrics && rpcObserver(monitor.metrics);
  let metadataOps = 0;
  const server = await RpcServer.listen({
    host: own.host,
    port: own.rpcPort,
    logger,
    credentials,
    authorize: (method, request, call) => authorize(identities, call.principal, method, request),
    cluster: parts.historyGuard,
    clusterVersion: () => parts.machine.clusterVersion,
    scheduler: fairCalls(() => parts.proposer.commandsInFlight),
    intercept: (request, call, run) =>
      ifVisible(parts, request, call, () => unlessRevoked(parts, request, call, run)),
    onOutcome: (call) => {
      observeCall?.(call);
      metadataOps += metadataOpsOf(call);
      auditCall(audit, metastore, call);
    },
    verifyToken: (token, signal) => verifyToken(parts, token, signal),
    isRevoked: (principal) => isOutdated(parts, principal),
  });
  opened.push((late.server = server));
  return { server, metadataOps: () => metadataOps };
}

/** Registers the handlers. No I/O may be awaited between `listen` and this, or calls would miss them. */
function serveAll(
  { monitor }: Startup,
  { credentials, keyring, audit }: Storage,
  services: { server: RpcServer; parts: MasterParts; logins: Logins; statistics: Statistics },
): void {
  const { server, parts, logins, statistics } = services;
  const authorized = server as unknown as MasterServer;
  serveWriteback(authorized, parts);
  serveStaging(server, parts);
  serveFlush(server, parts);
  serveProblems(authorized, parts);
  serveSessions(authorized, parts);
  serveSessionHolds(server, parts);
  serveLogins(server, parts, logins, audit);
  serveDirectoryLeases(authorized, parts);
  serveUsers(server, parts);
  serveNamespace(authorized, parts);
  serveBlockTokens(authorized, parts);
  serveResolveFiles(authorized, parts);
  serveDataSets(authorized, parts);
  servePaths(authorized, parts);
  serveCachedPieces(authorized, parts);
  servePrefetch(authorized, parts);
  serveSync(authorized, parts);
  serveWorkers(server, parts);
  serveJobFiles(server, parts);
  serveJobCode(server, parts);
  serveMultipart(authorized, parts);
  serveTrash(authorized, parts);
  serveLineage(authorized, parts);
  serveCluster(authorized, parts);
  serveUpgrade(authorized, parts);
  serveFeed(server, parts);
  serveNatsLogins(server, parts);
  serveProcesses(server, parts, { credentials, monitor, audit, keyring });
  serveRevocations(server, parts);
  serveHosts(server, parts, audit);
  statistics.serve(server);
  statistics.activity.serve(authorized);
  serveBackup(authorized, parts);
  serveFsck(authorized, parts);
  if (monitor !== undefined) monitorMaster(monitor, parts, statistics);
}

/**
 * Transfers leadership before a planned shutdown, which spares clients an election timeout. This
 * master still responds to the requests in flight, and redirects new ones.
 */
async function handOver(node: RaftNode, machine: MachineHost): Promise<void> {
  if (node.status.role !== "leader" || node.members().length === 1) return;
  try {
    await node.transferLeadership();
    const { lastIndex } = node.status;
    await machine.waitApplied(lastIndex, timeoutSignal(handOverMs));
    await sleep(lingerMs);
  } catch {
    // The transfer failed or timed out. Clients will discover the next leader themselves.
  }
}

/** Builds the bootstrap command, which sets the cluster's identity and root mount. */
function bootstrapCommand(config: Config, secret: ClusterSecret | undefined): Command {
  const { rootUri, rootOptions, defaultOwner } = config.master;
  const command = {
    kind: "bootstrap" as const,
    clusterId: randomUUID(),
    clusterName: config.clusterName,
    blockSizeBytes: config.worker.blockSizeBytes,
    rootUri,
    rootOptions: optionsWithOwner({ uri: rootUri, options: rootOptions }, defaultOwner),
    hiddenKey: randomBytes(32).toString("hex"),
    uid: process.getuid?.() ?? 0,
    gid: process.getgid?.() ?? 0,
    version: formatVersion,
  };
  return secret === undefined ? command : withSealedCredentials(command, secret);
}
