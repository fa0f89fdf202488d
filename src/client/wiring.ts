/**
 * Builds an `InodeClient`, and hands each of its components what that component declares. The
 * components that `createInodeClient` makes exist once and serve all users. Those that `clientFor`
 * makes send requests as one user, so each view of the client (`as`, `patient`) has its own.
 */
import { AwakeClock } from "../lib/awake-clock.ts";
import { systemRandom } from "../lib/clock.ts";
import { WeirError } from "../lib/errors.ts";
import { cacheEntriesOf } from "../lib/memory/settings.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import { Transfers } from "./read/transfers.ts";
import { Commits } from "./commit/commits.ts";
import { Reservations } from "./commit/reservations.ts";
import { SmallWrites } from "./commit/small-writes.ts";
import { Executor } from "./executor/read-plan.ts";
import { candidatesOf, makeFileHost, makeWriteTargets } from "./inodes/file-host.ts";
import { OpenFiles } from "./inodes/open-files.ts";
import { OwnVersions } from "./files/own-versions.ts";
import { SharedFiles } from "./files/shared-files.ts";
import type { InodeClientOptions } from "./inode-client-options.ts";
import { InodeClient } from "./inode-client.ts";
import { LockDelegations } from "./locks/delegations.ts";
import { FileLocks } from "./locks/file-locks.ts";
import { LockOwners } from "./locks/lock-owners.ts";
import { Atimes } from "./metadata/atimes.ts";
import { ReadOnlyMounts } from "./metadata/read-only-mounts.ts";
import { Prefetcher } from "./prefetch/prefetcher.ts";
import { FetchQueue } from "./prefetch/queue.ts";
import { Layouts } from "./read/layouts.ts";
import { LocatedPages } from "./read/located-pages.ts";
import { Owners } from "./read/owners.ts";
import { ReadBudget, readMemoryBytes } from "./read/read-budget.ts";
import { distanceTo, ReplicaChoice } from "./read/replica-choice.ts";
import { ModelLoads } from "./read/model-loads.ts";
import { PagedFiles } from "./read/returned-bytes.ts";
import { Waits } from "./session/waits.ts";
import { LocalStorage } from "./short-circuit/local-storage.ts";
import { ClientTraffic } from "./traffic.ts";
import { attemptTimeoutMs, Workers } from "./workers.ts";
import { WriteBudget } from "./write/budget.ts";
import { WriterCleanup } from "./write/cleanup.ts";
import { SpareLeases } from "./write/spare-leases.ts";
import type { FileLayout } from "../rpc/protocol/types/layouts.ts";
import { Scans } from "./prefetch/data-set-scans.ts";
import { SmallFiles } from "./files/small-files.ts";

/** Returns a client that acts as `options.caller`. It sends no request until it is used. */
export function createInodeClient(options: InodeClientOptions): InodeClient {
  const { masters, session, clock, logger, config, blocks } = options;
  const { operationTimeoutMs } = config.client;
  const traffic = new ClientTraffic();
  const reads = makeReadSources(options, traffic);
  const { workers, sharing, local, layouts, prefetcher, transfers, queue } = reads;
  const scans = prefetcher && options.dataSets && new Scans(options.dataSets, queue);
  const [grants, { readType }] = [options.dataSets, config.client];
  const smallFiles = grants && new SmallFiles({ ...reads, grants, scans, readType });
  const files = new SharedFiles();
  const versions = new OwnVersions();
  const cleanup = new WriterCleanup();
  const spares = options.spareLeases ? new SpareLeases({ clock, session, cleanup }) : undefined;
  const budget = new WriteBudget(workers, options.buffers?.writes);
  const candidates = () => candidatesOf(reads);
  const reservations = new Reservations({ session, masters, clock, operationTimeoutMs });
  const smallWrites = new SmallWrites({
    blocks,
    reservations,
    sharing,
    workers,
    config: config.client,
    clock,
    logger,
  });
  const lockOwners = new LockOwners();
  const waits = new Waits(options);
  const delegations = new LockDelegations({ session, clock, owners: lockOwners, waits });
  session.whenExpired((id) => {
    waits.wakeAll();
    for (const inode of lockOwners.ended(id)) {
      const text = `Cannot use inode ${inode}: a lock on it was lost with session ${id}, which expired`;
      files.get(inode)?.lose(new WeirError("SessionExpired", text));
    }
  });
  const readOnlyMounts = new ReadOnlyMounts(clock, async () => {
    const limits = { deadlineMs: operationTimeoutMs, idempotent: true };
    return (await masters.call(masterApi.mounts, {}, limits)).mounts;
  });
  const atimes = new Atimes(clock, (command) => session.mutate([command]), readOnlyMounts);

  function clientFor(user: InodeClientOptions): InodeClient {
    const connect = (inodes: InodeClient) => {
      const writers = { inodes, workers, candidates, sharing, files, versions, budget, cleanup };
      const writes = makeWriteTargets(user, { ...writers, waits, spares });
      const onHalfRead = (layout: FileLayout) => {
        prefetcher?.onHalfRead(layout);
        scans?.onRead(user.masters, layout.status);
      };
      const host = makeFileHost(user, { inodes, reads: { ...reads, onHalfRead }, writes, traffic });
      const opens = new OpenFiles(user, { inodes, files, host });
      const newFiles = { reservations, smallWrites, candidates, budget };
      const commits = new Commits(user, { ...newFiles, inodes, files, opens, versions, traffic });
      const locks = new FileLocks(user, { inodes, files, lockOwners, delegations, waits });
      return { opens, commits, locks };
    };
    const close = async (opens: OpenFiles) => {
      prefetcher?.close();
      queue.unread.dropContents();
      reads.pages.close();
      await opens.close();
      delegations.close();
      // The data is committed, and the rest is not worth waiting out an outage for.
      user.masters.endOutageWaits();
      await spares?.close();
      // Send buffered access times only if a session is open. They are not worth opening one for.
      if (user.session.current !== undefined) await atimes.flush();
      atimes.close();
      reads.clock.close();
      await cleanup.settled();
      await local.close();
      workers.close();
    };
    const exposed = { workers, queue, transfers, smallFiles, traffic };
    const state = { files, atimes, layouts, versions, waits, delegations };
    return new InodeClient(user, { ...exposed, ...state, connect, close, clientFor });
  }

  return clientFor(options);
}

/** Builds the components of the read path, as `FileReader` declares them in `ReadSources`. */
function makeReadSources(options: InodeClientOptions, traffic: ClientTraffic) {
  const { readBytes, byMount, byFile } = traffic;
  const { masters, cache, clock, logger, config, blocks } = options;
  const { operationTimeoutMs, shortCircuit, containerReads, zone, machine } = config.client;
  const { recoveryWaitMs } = config.master;
  const workers = new Workers({ masters, clock, logger, operationTimeoutMs });
  const diskTimeoutMs = attemptTimeoutMs(operationTimeoutMs);
  const containerTrust = containerReads ? masters.credentials : undefined;
  const enabled = shortCircuit && (!containerReads || containerTrust !== undefined);
  const access = { enabled, containerTrust, diskTimeoutMs };
  const local = new LocalStorage({ workers, clock, logger, ...access });
  const { sharing } = local;
  const replicas = new ReplicaChoice({
    clock,
    random: systemRandom,
    distance: (id) => distanceTo(workers.get(id)?.address, sharing.isProven(id)),
    distrusts: (id) => workers.distrusts(id) || workers.isSilent(id),
  });
  const cacheEntries = cacheEntriesOf(config, true);
  const pages = new LocatedPages(clock, { cacheEntries });
  const owners = new Owners({ workers, sharing, replicas, zone, machine });
  const choice = { workers, owners, replicas, pages, sharing };
  const layouts = new Layouts({
    masters,
    clock,
    cache,
    cacheEntries,
    operationTimeoutMs,
    recoveryWaitMs,
    readType: config.client.readType,
    reads: config.client.reads,
    onRecoveryWait: options.onRecoveryWait,
    onFetched: (layout) => options.leaseHolder?.onLayout(layout),
  });
  const budget = options.buffers?.reads ?? new ReadBudget(readMemoryBytes(config));
  const transfers = new Transfers({ ...choice, blocks, readBytes, byMount });
  const fetching = { ...options, ...choice, transfers, budget, byFile };
  const queue = new FetchQueue(fetching);
  budget.cacheBytes = () => queue.cacheBytes;
  const prefetches = config.client.prefetchBytes > 0;
  const prefetcher = prefetches ? new Prefetcher({ ...fetching, queue }) : undefined;
  // A read's deadline does not count the time during which this process is paused.
  const deadlines = { clock: new AwakeClock(clock), operationTimeoutMs, recoveryWaitMs };
  return {
    ...choice,
    ...deadlines,
    local,
    blocks,
    layouts,
    transfers,
    queue,
    prefetcher,
    budget,
    executor: new Executor(options.threads, readBytes),
    paged: new PagedFiles(),
    models: new ModelLoads(budget),
    readBytes,
    byMount,
    byFile,
  };
}
