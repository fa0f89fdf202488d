/** Sets up a client's master connection, session, change feed and block transport. */
import { ThreadedBlockClient } from "../blocks/threads/threaded-client.ts";
import { cacheEntriesOf } from "../lib/memory/settings.ts";
import { defaultDataThreads } from "../lib/os/cpu-limit.ts";
import { createBlockClient } from "../blocks/client.ts";
import { ConnectionPool } from "../blocks/nats-connection/pool.ts";
import { systemClock } from "../lib/clock.ts";
import type { Config } from "../lib/config/config.ts";
import type { Logger } from "../lib/logger.ts";
import { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import type { Actor, Caller } from "../rpc/protocol/namespace.ts";
import { defaultCaller, permittedCaller } from "./caller.ts";
import { ChangeFeed, type ChangeListener } from "./metadata/change-feed.ts";
import type { InodeClient } from "./inode-client.ts";
import { LeaseHolder } from "./directory-leases/holder.ts";
import type { RecoveryWait } from "./read/layouts.ts";
import { TrafficReporter } from "../rpc/traffic-reporter.ts";
import { MetadataCache } from "./metadata/cache.ts";
import { createInodeClient } from "./wiring.ts";
import { attemptTimeoutMs } from "./workers.ts";
import { Session, type SessionTicket } from "./session/session.ts";
import type { BufferLimits } from "./inode-client-options.ts";
import { loadCredentials } from "../security/tls/credentials.ts";
import { withTokenRenewal } from "./token-renewal.ts";
import type { Outages } from "../rpc/leader-discovery/outages.ts";
import { WorkerList } from "../rpc/worker-list.ts";
import { Watches } from "./metadata/watches.ts";
import type { InodeId } from "../lib/ids.ts";
import { idOfTopic, kindOfTopic } from "../rpc/protocol/master/feed.ts";
import { TokenLapse } from "../rpc/leader-discovery/token-lapse.ts";
import type { ClientThreads } from "./executor/functions.ts";
import { hostname } from "node:os";
import { Grants } from "./data-sets/grants.ts";
import { DataSetRouter } from "./data-sets/router.ts";

/**
 * The cache of leased directory listings holds this many times `client.cacheEntries` entries,
 * because its entries take less memory than those of the ordinary metadata cache.
 */
const leasedPerCacheEntry = 4;

/** Limits of auxiliary requests, which their callers repeat. */
const quickly = { deadlineMs: 5000, idempotent: true, failsFast: true };

export interface ClientOptions {
  readonly config: Config;
  readonly logger: Logger;
  /** Client name shown with the session. */
  readonly name: string;
  /** The certificate to use if no token is configured. Default: `admin`. */
  readonly role?: "admin" | "mount" | undefined;
  /** Identity for permission checks. Default: see `defaultCaller`. */
  readonly caller?: Caller | undefined;
  /** Memory limits to share with other clients of this process. Default: limits of its own. */
  readonly buffers?: BufferLimits | undefined;
  /**
   * Whether to lease directories, so that lookups and listings can be served from the client's
   * cache. Useful for long-running clients. Default: false.
   */
  readonly leases?: boolean | undefined;
  /** Describes this client among the readers of a generation. Default: `name`. */
  readonly program?: string | undefined;
  /** Whether every lookup acts as with `LookupOptions.fresh`. Default: false. */
  readonly freshNames?: boolean | undefined;
  /** The entry point of the data threads, if they offer more than the `clientFunctions`. */
  readonly threadModule?: string | undefined;
  /** Called for each new session before it is used. */
  readonly onSession?: ((ticket: SessionTicket) => void) | undefined;
  /** Called whenever the session cannot be renewed because the credential is refused. */
  readonly onRefused?: (() => void) | undefined;
  /**
   * Called with progress while a read waits for a lost file to be recomputed. The interval is a
   * third of `client.operationTimeoutMs`.
   */
  readonly onRecoveryWait?: ((wait: RecoveryWait) => void) | undefined;
}

export interface Connection {
  readonly config: Config;
  readonly masters: MasterConnection;
  readonly session: Session;
  readonly inodes: InodeClient;
  readonly dataSets: Grants;
  /** Absent with `client.dataThreads: 0`. */
  readonly threads: ClientThreads | undefined;
  /** Identity for all requests. */
  readonly caller: Actor;
  /** Commits pending writes, then closes the session and all connections. */
  readonly close: () => Promise<void>;
}

/** Sets up a connection. It connects lazily, so an unreachable cluster fails the first request. */
export async function openConnection(options: ClientOptions): Promise<Connection> {
  const { config, logger, name } = options;
  const credentials = loadCredentials(config, options.role ?? "admin");
  const caller = permittedCaller(credentials, options.caller ?? defaultCaller(credentials));
  const clock = systemClock;
  const { operationTimeoutMs } = config.client;
  const lapse: TokenLapse = new TokenLapse({
    clock,
    hasSession: () => session.current !== undefined,
    report: (message) => {
      logger.warn({ tokenFile: credentials?.tokenFile }, message);
      // The CLI and the SDK log nothing by default, and would seem to hang.
      if (options.role !== "mount") process.emitWarning(message);
    },
  });
  const outages: Outages = {
    lapse: credentials?.tokenFile === undefined ? undefined : lapse,
    clock,
    operationTimeoutMs,
    limitMs: 0,
    leaderlessAtMs: Number.NEGATIVE_INFINITY,
    workers: () =>
      outageWorkers.refresh(quickly).then(
        () => [...outageWorkers.known.values()],
        () => [],
      ),
    isThrottled: () =>
      masters.leader.call(masterApi.status, { exact: false }, quickly).then(
        ({ isThrottling }) => isThrottling === true,
        () => false,
      ),
  };
  const watches = new Watches(clock);
  const cacheEntries = cacheEntriesOf(config, options.leases === true);
  const cache = new MetadataCache(clock, cacheEntries, watches);
  const dataSets = new Grants({
    cache,
    clock,
    operationTimeoutMs,
    reader: { host: config.client.machine ?? hostname(), program: options.program ?? name },
    ownUid: caller === "superuser" ? undefined : caller.uid,
    openInodes: () => inodes.openInodes,
    read: (layout, offset, length) => inodes.transfers.readObject(layout, offset, length),
  });
  const masters: MasterConnection = new MasterConnection({
    router: new DataSetRouter(dataSets, operationTimeoutMs),
    masters: config.masters.map(({ host, rpcPort }) => ({ host, port: rpcPort })),
    logger,
    clock,
    credentials,
    outages,
    holder: options.leases === true ? () => session.current : undefined,
  }).as(caller);
  // This list is separate from that of `Workers`, whose refresh may itself wait out an outage.
  const outageWorkers = new WorkerList(masters);
  const session: Session = new Session({
    masters,
    clock,
    logger,
    clientName: name,
    operationTimeoutMs,
    onOpened: (ticket) => {
      watches.setSession(ticket.session);
      options.onSession?.(ticket);
    },
    onRefused: options.onRefused,
    onPostOpAttributes: (postOpAttributes, options) =>
      cache.putPostOpAttributes(postOpAttributes, options),
  });
  session.whenExpired(() => watches.setSession(undefined));
  const capacity = leasedPerCacheEntry * cacheEntries;
  const leaseHolder =
    options.leases === true
      ? new LeaseHolder({ masters, session, cache, clock, capacity, watches })
      : undefined;
  if (leaseHolder !== undefined) {
    session.observe(leaseHolder);
    session.whenExpired(() => leaseHolder.onExpired());
  }
  const security = masters.credentials && {
    credentials: masters.credentials,
    login: (server: string, signal: AbortSignal) =>
      masters.call(masterApi.natsLogin, { server }, { ...quickly, signal }),
  };
  const pool: ConnectionPool = new ConnectionPool({
    workers: {
      get: (id) => inodes.workers.get(id),
      refresh: () => inodes.workers.refresh(),
      isUp: (id) => inodes.workers.isUp(id),
    },
    security,
    name,
    logger,
  });
  const { clusterName } = config;
  const streams = { clusterName, logger, deadlineMs: attemptTimeoutMs(operationTimeoutMs) };
  const own = createBlockClient(pool, streams);
  const { dataThreads: maxThreads = defaultDataThreads() } = config.client;
  const { threadModule: module = "client/executor/client-thread" } = options;
  const threaded =
    maxThreads === 0
      ? undefined
      : new ThreadedBlockClient({ ...streams, module, maxThreads, own, pool, security, name });
  const threads = threaded?.threads as ClientThreads | undefined;
  const blocks = withTokenRenewal(threaded ?? own, (token) => {
    const limits = { deadlineMs: operationTimeoutMs, idempotent: true };
    return masters.call(masterApi.renewBlockToken, { token }, limits);
  });
  const inodes: InodeClient = createInodeClient({
    masters,
    session,
    cache,
    leaseHolder,
    dataSets,
    spareLeases: leaseHolder !== undefined,
    blocks,
    threads,
    clock,
    logger,
    config,
    caller,
    buffers: options.buffers,
    freshNames: options.freshNames,
    onRecoveryWait: (wait) => {
      logger.info(wait, "read is waiting for lineage recovery");
      options.onRecoveryWait?.(wait);
    },
  });
  lapse.writers.push(() => inodes.isWriting);
  const listener = toAll(leaseHolder ? [cache, leaseHolder] : [cache], inodes);
  watches.isNeeded = (topic) => {
    const id = idOfTopic(topic) as InodeId;
    if (kindOfTopic(topic) === "inode") return inodes.isOpen(id);
    return leaseHolder?.needsChanges(id) === true;
  };
  const feed = new ChangeFeed({
    get masters() {
      return masters.preferred;
    },
    watches,
    listener,
    clock,
    logger,
    onUser: (user, index) => {
      if (credentials?.updateUser(user) !== true) return;
      // Checking the new groups locally is not enough. A cached file may be below a directory that
      // the user can no longer search, and only the masters check all ancestors.
      logger.info({ user }, "the user's identity has changed; dropping all caches");
      leaseHolder?.onUserChanged(index);
      inodes.layouts.clear();
      listener.onGap(index);
    },
  });
  const totals = () => {
    const { local, remote } = inodes.readBytes;
    const writeBytes = inodes.traffic.writtenBytes;
    const { missBytes } = inodes.queue;
    return { readBytes: local + remote, shortCircuitBytes: local, writeBytes, missBytes };
  };
  const { byMount, byFile } = inodes.traffic;
  const traffic = TrafficReporter.to(masters, [byMount], totals, [byFile]);
  const close = async () => {
    await inodes.close();
    leaseHolder?.table.close();
    await Promise.all([session.close(), traffic.close()]);
    await feed.close();
    // This also wakes the calls that wait for a lock, which then fail.
    inodes.onGap();
    await blocks.close();
    dataSets.close();
    await pool.close();
    masters.close();
  };
  return { config, masters, session, inodes, dataSets, threads, caller, close };
}

/**
 * Returns a wrapper that sends requests over the same connection as the user `wanted`. Closing the
 * wrapper also closes the connection.
 */
export function connectionAs(wanted: Actor, connection: Connection): Connection {
  const caller = permittedCaller(connection.masters.credentials, wanted);
  const masters = connection.masters.as(caller);
  const session = connection.session.through(masters);
  return { ...connection, masters, session, inodes: connection.inodes.as(caller), caller };
}

/**
 * Returns a listener that forwards the masters' change notifications. The caches are updated before
 * the open files, because open files consult the caches when they handle a change.
 */
function toAll(caches: readonly ChangeListener[], inodes: InodeClient): ChangeListener {
  return {
    onChange: (change) => {
      for (const cache of caches) cache.onChange(change);
      inodes.onChange(change);
    },
    onGap: (index) => {
      for (const cache of caches) cache.onGap(index);
      inodes.onGap();
    },
    onLive: (live, index) => {
      for (const cache of caches) cache.onLive(live, index);
      inodes.onGap();
    },
    onConfirmed: (atMs, index) => {
      for (const cache of caches) cache.onConfirmed(atMs, index);
    },
  };
}
