/** RPC handlers for worker registration, heartbeats and tasks. */
import { assert } from "../../lib/assert.ts";
import { sleepOn, waitAtMost } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { indexOfPosition, type WorkerId } from "../../lib/ids.ts";
import { unwrap } from "../../rpc/protocol/command-result.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import { type HeartbeatReply, writebackLeaseMsOf } from "../../rpc/protocol/worker/heartbeats.ts";
import { secretFingerprint } from "../../security/tls/credentials.ts";
import { blockFileKey, inodeKey } from "../state/core/keys.ts";
import {
  clusterOf,
  inodeOf,
  mountsOf,
  workerByUuid,
  workerOf,
  workersOf,
} from "../state/core/queries.ts";
import { blockFileOf, blockFileUse, writerLeaseOf } from "../state/core/block-file-queries.ts";
import { unpersistedOn } from "../reads/listings.ts";
import { type MasterParts, readBarrier } from "./context.ts";
import { wholeReplicas } from "../replication/target-replicas.ts";
import type { Heartbeat } from "../workers/registry.ts";
import { stagingOf } from "../state/writeback/staging.ts";
import { LeaseGrants } from "../writeback/lease-grant.ts";
import type { BlockFileName } from "../state/extents/block-files.ts";
import { hasRole } from "../../security/principal.ts";
import { workerTimeoutsOf } from "../workers/failure-detector.ts";
import { RateLimiter } from "../runtime/rate-limit.ts";
import { silentAfterMs } from "../../rpc/protocol/worker-silence.ts";
import type { WorkerInfo } from "../../rpc/protocol/types/workers.ts";
import { VersionedList } from "../workers/versioned-list.ts";
import { requireOwnAccount } from "../workers/worker-account.ts";
import { execute } from "../runtime/leader-loop.ts";
import { rateLimitsOf } from "../../lib/ufs-rate-limits.ts";
import { requireOnlyProcess } from "../workers/duplicates.ts";
import { garbageSize } from "../gc/garbage-size.ts";
import { sourceOf } from "../state/core/file-states.ts";
import { abandonedAmong } from "../state/cluster/abandoned-writes.ts";
import { cachedDataSets } from "../data-sets/summaries.ts";

/** Cap on a heartbeat's long poll, so that a waiting worker is not mistaken for a silent one. */
const maxWaitMs = silentAfterMs - 1000;
/**
 * Shortened long poll for a heartbeat whose response allows the worker to evict replicas. A wait of
 * 0 would skip task delivery. The worker could then go without tasks for a long time, because an
 * abandoned write stream can keep such a replica open and cause the same response on every
 * heartbeat.
 */
const releaseWaitMs = 10;
/**
 * How long a heartbeat waits for the metastore's disk. A late response would delay the next
 * heartbeat, which lists the dirty replicas again anyway.
 */
const readAheadMs = 1000;
/** Limits for workers' sweeps of their caches. All workers sweep at once after a failover. */
const maxCheckedAtOnce = 1000;
const checkedPerSecond = 10_000;
const summaryReuseMs = 200;

export function serveWorkers(server: RpcServer, parts: MasterParts): void {
  const { metastore, registry, leadership, proposer, raft, config } = parts;
  const { workerSuspectMs } = workerTimeoutsOf(config.master);
  const writebackLeaseMs = writebackLeaseMsOf(workerSuspectMs);
  const grants = new LeaseGrants(parts, writebackLeaseMs);

  server.handle(masterApi.registerWorker, async (request, { signal, principal }) => {
    const { blockSizeBytes: own, secretFingerprints, ...command } = request;
    await leadership.whenLeading(signal);
    if (secretFingerprints?.includes(secretFingerprint(parts.keyring?.current)) === false) {
      throw new WeirError(
        "PermissionDenied",
        `Cannot register worker "${request.uuid}": its cluster secret differs from the leader's. ` +
          'Hint: copy the file "secret" from a master, or run weir cert issue worker',
      );
    }
    const { clusterId, blockSizeBytes } = clusterOf(metastore)!;
    if (own !== undefined && own !== blockSizeBytes) {
      throw new WeirError(
        "ConfigInvalid",
        `Cannot register worker "${request.uuid}": "worker.blockSizeBytes" is ${own}, but the cluster's block size is fixed at ${blockSizeBytes} bytes`,
      );
    }
    const known = workerByUuid(metastore, request.uuid);
    if (known !== undefined) await requireOnlyProcess(known, request.incarnation, parts, signal);
    await requireOwnAccount(metastore, command);
    const operation = `Cannot register worker "${request.uuid}"`;
    const certificateName = principal.kind === "certificate" ? principal.name : undefined;
    const register = { kind: "registerWorker", ...command, certificateName } as const;
    const { worker } = await execute(proposer, register, operation, signal);
    // The ids are reserved only from here on, and a user may have been added since the first check.
    await requireOwnAccount(metastore, command);
    // Return the Raft term, so that the worker can ignore deposed leaders. They may not know which
    // of its replicas hold unpersisted data.
    const term = leadership.leaderTerm?.term;
    if (term === undefined) {
      const reason = "this master is no longer the leader";
      throw new WeirError("NotLeader", `Cannot register worker "${request.uuid}": ${reason}`);
    }
    const { clusterVersion } = parts.machine;
    const cacheShares = parts.leading()?.shares.tableFor(worker, { isDue: true });
    return { worker, clusterId, clusterVersion, blockSizeBytes, term, cacheShares };
  });

  const mounts = mountSummary(parts);
  server.handle(masterApi.heartbeat, async (beat, { signal, connection }) => {
    // A follower may not have applied the worker's latest registration yet.
    const row = leadership.leaderTerm && workerOf(metastore, beat.worker);
    if ((row?.incarnation ?? beat.incarnation) !== beat.incarnation) {
      const reason = `another process has registered as worker ${beat.worker}`;
      throw new WeirError("Stale", `Cannot accept the heartbeat: ${reason}`);
    }
    registry.watch(beat.worker, connection);
    const resync = !registry.report(beat);
    const reading = leadership.leaderTerm && metastore.readAhead(keysOf(beat.changed));
    const isRead =
      reading === undefined ||
      (await waitAtMost(
        readAheadMs,
        reading.then(() => true),
        parts.clock,
      ));
    // Only the active leader knows for certain which workers are registered.
    const { state, isSuspect = false } = workerOf(metastore, beat.worker) ?? {};
    const register = leadership.leaderTerm !== undefined && (state !== "live" || isSuspect);
    const { leaderTerm } = leadership;
    const released = leaderTerm === undefined || isRead !== true ? [] : releasedOf(parts, beat);
    const grantLease = grants.prepare();
    // Limit the long poll to a third of the worker's write-back lease. The lease must last for two
    // polls: it starts with this poll and is renewed when the next one ends. If it expired in
    // between, long write-backs would be cancelled on every attempt.
    const longestMs = Math.min(beat.waitMs, Math.floor(writebackLeaseMs / 3));
    const carryOvers = () => parts.leading()?.carryOvers.since(beat.obsoleteAfter) ?? [];
    const hasNews = released.length > 0 || carryOvers().length > 0;
    const waitMs = Math.min(longestMs, hasNews ? releaseWaitMs : maxWaitMs);
    // Skip the long poll if the worker is in a different Raft term. A worker in an older term must
    // learn the new one promptly, because write-back waits for it to cancel the old leader's tasks.
    // A worker in a newer term would reject our tasks anyway.
    const followsOther =
      leaderTerm !== undefined && beat.term !== undefined && beat.term !== leaderTerm.term;
    const hasSlot = registry.takeSlot(beat) === true;
    const tasks =
      hasSlot || resync || register || followsOther || waitMs === 0
        ? []
        : await registry.poll({ ...beat, waitMs }, connection.id, signal);
    const grantedMs = await grantLease();
    const evictable = [
      ...released.filter((each) => isReleased(parts, beat.worker, each)),
      ...newlyReleased(parts, beat.worker),
    ];
    for (const { inode, writeId } of evictable) {
      const { holders = [] } = blockFileOf(metastore, inode, writeId) ?? {};
      assert(!holders.includes(beat.worker), "a holder is told to release its replica");
    }
    const reported = leaderTerm && isRead ? beat.changed : [];
    const clean = reported.filter(({ dirty }) => dirty !== true);
    const dirty = reported.filter((each) => each.dirty === true);
    return {
      term: leadership.status?.term ?? 0,
      leader: leadership.leaderTerm !== undefined,
      appliedIndex: metastore.appliedIndex,
      tasks,
      resync,
      register,
      released: evictable,
      abandoned: abandonedAmong(metastore, [...evictable, ...dirty]),
      untracked: [...evictable, ...clean]
        .filter((each) => isInUfs(metastore, each))
        .map(({ inode, writeId }) => ({ inode, writeId })),
      wanted: registry.wantedAfter(beat),
      carryOvers: carryOvers(),
      obsolete: parts.leading()?.obsolete.since(beat.obsoleteAfter),
      pins: parts.leading()?.pinChanges.since(beat.pinsAfter),
      cacheShares: parts.leading()?.shares.tableFor(beat.worker),
      // Whether the worker may send its full block report now; only a few may do so at once. Check
      // again here, because another worker may have finished during the long poll.
      slot: hasSlot || registry.takeSlot(beat),
      writebackLeaseMs: grantedMs,
      cancelled: parts.leading()?.dispatcher.cancelledOf(beat.worker) ?? [],
      restoredId: clusterOf(metastore)?.restoredId,
      clusterVersion: parts.machine.clusterVersion,
      ...(leaderTerm && mounts()),
      ...mastersOf(raft),
    };
  });

  server.handle(masterApi.taskResults, async ({ worker, results }, { signal }) => {
    const leader = await parts.leader(signal);
    leader.dispatcher.results(worker, results);
    return {};
  });

  server.handle(masterApi.pollLookups, async ({ worker, incarnation, term, results }, call) => {
    // Take the results at once, because the next heartbeat no longer lists their tasks.
    const dispatcher = parts.leading()?.dispatcher;
    if (dispatcher === undefined || term !== leadership.leaderTerm?.term) return { tasks: [] };
    const from = {
      worker,
      incarnation,
      connection: call.connection.id,
      isAborted: () => call.aborted,
    };
    return { tasks: await dispatcher.pollLookups(from, results) };
  });

  server.handle(masterApi.takeUfsTokens, async (request, { signal }) => {
    const grant = await (await parts.leader(signal)).rateLimits.take(request, signal);
    // A deposed leader must not hand out tokens beside its successor.
    await readBarrier(parts, "linearizable", { signal });
    return grant;
  });

  const sweeps = new RateLimiter(parts.clock);
  server.handle(masterApi.checkCached, async ({ blockFiles }, { signal }) => {
    requireCheckable(blockFiles);
    await sleepOn(parts.clock, sweeps.take(blockFiles.length, checkedPerSecond), signal);
    await readBarrier(parts, "linearizable", { signal });
    const keys = keysOf(blockFiles);
    await metastore.readAhead(keys);
    const others = blockFiles.filter(
      (each) =>
        indexOfPosition(each.writeId) <= metastore.appliedIndex && !isInUfs(metastore, each),
    );
    const isOrphaned = (each: BlockFileName) => blockFileUse(metastore, each) === "unknown";
    const orphaned = others.filter(isOrphaned);
    const unpersisted = others.filter((each) => !isOrphaned(each));
    // Sweeps visit every cached file, which would displace the rows that clients use.
    metastore.evictReadAhead(keys);
    return { orphaned, unpersisted };
  });

  server.handle(masterApi.findUnclaimed, async ({ blockFiles }, { signal }) => {
    requireCheckable(blockFiles);
    await readBarrier(parts, "linearizable", { signal });
    await metastore.readAhead(keysOf(blockFiles));
    return { unclaimed: blockFiles.filter((each) => knownLength(metastore, each) < each.length) };
  });

  server.handle(masterApi.stagedObject, async ({ inode, writeId }, { signal }) => {
    await readBarrier(parts, "linearizable", { signal });
    return { staged: blockFileOf(metastore, inode, writeId)?.staged };
  });

  server.handle(masterApi.stageOutput, async (object, { signal }) => {
    await leadership.whenLeading(signal);
    const [result] = await proposer.propose([{ kind: "startStaging", ...object }], signal);
    unwrap(result!, `Cannot spill inode ${object.inode}, which is larger than the tiers`);
    return { mount: stagingOf(metastore, object)!.mount };
  });

  server.handle(masterApi.spaceOutlook, async ({ inode }, { signal }) => {
    const leader = await parts.leader(signal);
    leader.hurryWriteback();
    return leader.spiller.outlook(inode);
  });

  const describe = (isForAdmin: boolean): WorkerInfo[] => {
    const known = workersOf(metastore).filter(({ state }) => state !== "gone");
    return known.map(({ id, uuid, host, address, state, tiers, ...drain }) => {
      const [used, held] = [registry.usedBytes(id), registry.heldBytes(id)];
      return {
        id,
        uuid,
        host,
        address,
        state,
        tiers: tiers.map((tier, index) => ({
          ...tier,
          usedBytes: used[index] ?? 0,
          ...held[index],
        })),
        silentMs: registry.silentMs(id),
        // Only admins see disk problems, because the messages reveal paths on the worker's host.
        disks: isForAdmin ? registry.disks(id) : undefined,
        natsProblem: registry.natsProblem(id),
        misplaced: registry.misplaced(id),
        dirtyBytes: registry.dirtyBytes(id),
        ...drain,
      };
    });
  };

  server.handle(masterApi.workers, async (request, { signal, principal }) => {
    const { consistency, ofHost, countsDeleted } = request;
    await readBarrier(parts, consistency, { signal });
    const garbage = countsDeleted === true ? await garbageSize(metastore) : undefined;
    const workers = describe(hasRole(principal, "admin"))
      .filter(
        ({ id }) => ofHost === undefined || workerOf(metastore, id)?.certificateName === ofHost,
      )
      .map((worker) => {
        if (garbage === undefined) return worker;
        const deletedBytes = Math.min(garbage.bytes.get(worker.id) ?? 0, worker.dirtyBytes ?? 0);
        return { ...worker, deletedBytes };
      });
    return { appliedIndex: metastore.appliedIndex, workers };
  });

  const list = new VersionedList({
    records: () => workersOf(metastore),
    silentMs: (worker) => registry.silentMs(worker),
    describe: () => describe(false),
    clock: parts.clock,
  });
  server.handle(masterApi.workerChanges, ({ since }) => list.changesSince(since));

  server.handle(masterApi.unpersistedOn, async ({ worker }, { signal }) => {
    await readBarrier(parts, "linearizable", { signal });
    return await unpersistedOn(metastore, worker);
  });
}

/** Returns the addresses of the current masters, to which workers send their reports. */
function mastersOf(raft: MasterParts["raft"]): {
  masters: string[];
  ownAddress: string | undefined;
} {
  const addressed = raft.members().filter(({ rpcPort }) => rpcPort > 0);
  const addressOf = ({ host, rpcPort }: (typeof addressed)[number]) => `${host}:${rpcPort}`;
  const own = addressed.find(({ nodeId }) => nodeId === raft.status.nodeId);
  return { masters: addressed.map(addressOf), ownAddress: own && addressOf(own) };
}

function requireCheckable({ length }: readonly BlockFileName[]): void {
  if (length <= maxCheckedAtOnce) return;
  const reason = `expected at most ${maxCheckedAtOnce}`;
  throw new WeirError("InvalidArgument", `Cannot check ${length} block files: ${reason}`);
}

/**
 * Returns how many bytes of a block file the metadata accounts for. A file that was open during a
 * backup has grown since, within the same block file.
 */
function knownLength(metastore: MasterParts["metastore"], id: BlockFileName): number {
  const source = sourceOf(inodeOf(metastore, id.inode));
  const persisted = source?.writeId === id.writeId ? source.size : 0;
  return Math.max(persisted, blockFileOf(metastore, id.inode, id.writeId)?.size ?? 0);
}

/** Returns the metastore keys to prefetch for these block files. */
function keysOf(blockFiles: readonly BlockFileName[]): string[] {
  return blockFiles.flatMap(({ inode, writeId }) => [
    blockFileKey(inode, writeId),
    inodeKey(inode),
  ]);
}

function isInUfs(metastore: MasterParts["metastore"], { inode, writeId }: BlockFileName): boolean {
  if (blockFileUse(metastore, { inode, writeId }) === "source") return true;
  return blockFileOf(metastore, inode, writeId)?.staged !== undefined;
}

/** Returns the replicas reported as dirty that the worker no longer has to retain. */
function releasedOf(parts: MasterParts, { worker, changed }: Heartbeat): BlockFileName[] {
  return changed
    .filter((each) => each.dirty === true && isReleased(parts, worker, each))
    .map(({ inode, writeId }) => ({ inode, writeId }));
}

/** Returns the dirty replicas that have become evictable since the worker's last heartbeat. */
function newlyReleased(parts: MasterParts, worker: WorkerId): BlockFileName[] {
  const released = parts.leading()?.releases.take(worker) ?? [];
  return released.filter((each) => isReleased(parts, worker, each));
}

/**
 * Returns whether a worker may evict a block file: its data is in the UFS, another worker is
 * responsible for retaining it, or no file uses it any more.
 */
function isReleased(
  parts: MasterParts,
  worker: WorkerId,
  { inode, writeId }: BlockFileName,
): boolean {
  const { metastore, locations } = parts;
  if (indexOfPosition(writeId) > metastore.appliedIndex) return false;
  const blockFile = { inode, writeId };
  const use = blockFileUse(metastore, blockFile);
  if (use !== "dirty") return use !== "writing";
  if (writerLeaseOf(metastore, { inode, writeId }) !== undefined) return false;
  const usage = blockFileOf(metastore, inode, writeId);
  if (usage === undefined || usage.holders.includes(worker)) return false;
  if (usage.staged !== undefined) return true;
  if (parts.leading()?.replicas.copier.isBeingCopied(worker, inode, writeId) === true) return false;
  // Allow eviction only if a worker responsible for retaining this block file has reported a
  // complete replica. The metadata alone is not enough: that worker may have lost the data.
  const others = wholeReplicas(metastore, locations, { ...blockFile, size: usage.size });
  const responds = (other: WorkerId) => parts.registry.silentMs(other) < silentAfterMs;
  return (
    usage.references === 0 || others.some((each) => usage.holders.includes(each) && responds(each))
  );
}

/** Returns a function that describes the mounts, without a scan for each heartbeat. */
function mountSummary({ metastore, clock }: MasterParts) {
  let summary: Pick<HeartbeatReply, "schemes" | "rateLimits" | "dataSets"> = {};
  let untilMs = Number.NEGATIVE_INFINITY;
  return () => {
    if (clock.monotonicMs() < untilMs) return summary;
    untilMs = clock.monotonicMs() + summaryReuseMs;
    const mounts = mountsOf(metastore);
    const uris = mounts.flatMap(({ uri, layers }) => layers?.map((each) => each.uri) ?? uri);
    const schemes = [...new Set(uris.map((uri) => uri.split(":")[0]!))];
    return (summary = {
      schemes,
      rateLimits: mounts.flatMap(rateLimitsOf),
      dataSets: cachedDataSets(metastore),
    });
  };
}
