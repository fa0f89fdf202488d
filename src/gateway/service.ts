/** Assembles the part of a gateway that each of its processes runs: both APIs and their clients. */
import { WeirClient } from "../client/client.ts";
import type { ClientOptions } from "../client/connection.ts";
import { ReadBudget, readMemoryBytes } from "../client/read/read-budget.ts";
import { WriteMemory } from "../client/write/budget.ts";
import { systemClock } from "../lib/clock.ts";
import type { Config } from "../lib/config/config.ts";
import { memoryFor } from "../lib/memory/limit.ts";
import type { Logger } from "../lib/logger.ts";
import { Monitor } from "../metrics/monitor.ts";
import { httpObserver } from "../metrics/requests.ts";
import { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import type { Credentials } from "../security/tls/credentials.ts";
import { Admission } from "./admission.ts";
import { ClientPool } from "./client-pool.ts";
import { buildApp } from "./http/app.ts";
import type { Gateway } from "./context.ts";
import { HttpServer } from "./http-server.ts";
import type { Port } from "./pool/messages.ts";
import { SharedMap } from "./shared-map.ts";
import { QuorumWatch } from "./quorum-watch.ts";
import { S3Server } from "./s3/server/server.ts";
import { TokenVerifier } from "./token-verifier.ts";

/** Write buffers are smaller than a mount's, because a gateway runs the uploads of many users. */
const writerBytes = 24 * 1024 * 1024;

export interface Service {
  readonly gateway: Gateway;
  readonly servers: Readonly<Record<Port, HttpServer>>;
  /** Waits up to `gateway.shutdownTimeoutMs` for running requests. */
  readonly drain: () => Promise<void>;
  /** Closes all clients. Call it after `drain`. */
  readonly stop: () => Promise<void>;
}

/** @throws WeirError `ConfigInvalid` for bad settings */
export async function startService(
  config: Config,
  logger: Logger,
  credentials: Credentials | undefined,
): Promise<Service> {
  const monitor = new Monitor({ role: "gateway", config, logger, credentials });
  const rest = new HttpServer(config.gateway, credentials, logger);
  const s3 = new HttpServer(config.gateway, credentials, logger);
  const masters = new MasterConnection({
    masters: config.masters.map(({ host, rpcPort }) => ({ host, port: rpcPort })),
    clock: systemClock,
    logger,
    credentials,
  });
  const quorum = new QuorumWatch(masters, config, logger);
  // Stay ready during a leader election. Requests simply wait for the new leader, so a load
  // balancer has no reason to remove this gateway.
  monitor.whyNotReady = () =>
    masters.pin.refusal?.message ??
    (quorum.state === "lost" || !quorum.hasSeenLeader ? "no leader answers" : undefined);
  const shared = { refusedTokens: new SharedMap(), metricsUrls: new SharedMap() };
  const tokens = new TokenVerifier(masters, quorum, config, systemClock, shared.refusedTokens);
  const buffers = {
    // Clients get half of the read-ahead memory. The other half is for the buffers of HTTP
    // responses, which also read ahead.
    reads: new ReadBudget(readMemoryBytes(config) / 2),
    // The rest is for the bodies of requests, and for hashing them.
    writes: new WriteMemory({ writerBytes, totalBytes: memoryFor("writes") * 0.6 }),
  };
  const clients: ClientPool = new ClientPool({
    connect: (token) => {
      const onRefused = () => clients.evict(token);
      return connectWith(token, { config, logger, buffers, name: "gateway", onRefused });
    },
    maxClients: config.gateway.maxClients,
    clock: systemClock,
    logger,
  });
  // The clients hold all that the gateway remembers of the namespace.
  masters.pin.onRestored = () => {
    logger.warn({}, "the masters were restored from a backup; dropping all clients");
    masters.pin.reset();
    void clients.clear();
  };
  const admission = new Admission(config.gateway.maxRequestsPerUser);
  monitor.metrics?.collect("weir_refused_requests_total", () => admission.refusals);
  const observe = monitor.metrics && httpObserver(monitor.metrics);
  const gateway = {
    config,
    logger,
    masters,
    monitor,
    observe,
    quorum,
    tokens,
    admission,
    clients,
    shared,
  };
  const app = await buildApp(gateway, rest.server);
  new S3Server(gateway).attach(s3.server);
  const stop = async () => {
    await app.close();
    quorum.close();
    await clients.close();
    masters.close();
  };
  const drain = async () => {
    await Promise.all([rest.close(), s3.close()]);
  };
  return { gateway, servers: { rest, s3 }, drain, stop };
}

async function connectWith(token: string, options: ClientOptions): Promise<WeirClient> {
  const config = {
    ...options.config,
    security: { ...options.config.security, token },
    // A gateway scales by processes. Threads would multiply by the number of tokens.
    client: { ...options.config.client, dataThreads: 0 },
  };
  // The caller's previous request may have gone to another process, or another gateway.
  const client = await WeirClient.connect({ ...options, config, freshNames: true });
  client.waitOutOutages(config.client.outageTimeoutMs);
  return config.security.insecure ? client.as("superuser") : client;
}
