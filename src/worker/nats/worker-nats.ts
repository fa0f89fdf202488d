/** A worker's side of NATS: its server, its connection to it, and those to other workers. */
import {
  natsOptions,
  type NatsSecurity,
  type NatsServer,
} from "../../blocks/nats-connection/access.ts";
import type { BlockConnection } from "../../blocks/nats-connection/connection.ts";
import { ConnectionPool, type PoolOptions } from "../../blocks/nats-connection/pool.ts";
import type { ClusterSecret } from "../../lib/config/cluster-secret.ts";
import type { Config } from "../../lib/config/config.ts";
import type { Logger } from "../../lib/logger.ts";
import type { WorkerList } from "../../rpc/worker-list.ts";
import { NatsAccount } from "../../security/nats-logins/account.ts";
import { natsServerConfig } from "../../security/nats-logins/config.ts";
import {
  certsLayout,
  type Credentials,
  secretFingerprint,
} from "../../security/tls/credentials.ts";
import { defaultDataThreads } from "../../lib/os/cpu-limit.ts";
import { DataThreads } from "../threads/data-threads.ts";
import { ChildServer } from "./child-server.ts";
import { connectOwn, type OwnConnection } from "./own-connection.ts";
import type { Keyring } from "../../security/keyring.ts";
import { peerId } from "../../security/tls/certificates.ts";
import { connectInBulk, isLoginRefused } from "../../blocks/nats-connection/transport.ts";
import type { NatsCredentials } from "../../rpc/protocol/process-api.ts";
import type { TLSSocket } from "node:tls";

export interface WorkerNats {
  readonly advertised: NatsServer;
  /** Receives the requests for this worker. */
  readonly connection: BlockConnection;
  /** Sends this worker's requests to others. */
  readonly peers: ConnectionPool;
  /** They have connections of their own. */
  readonly dataThreads: DataThreads;
  /** Finds out which credentials the server really uses and accepts. Undefined if insecure. */
  probe(): Promise<NatsCredentials | undefined>;
  close(): Promise<void>;
}

interface Options {
  readonly config: Config;
  readonly uuid: string;
  readonly keyring: Keyring | undefined;
  readonly credentials: Credentials | undefined;
  readonly workerList: WorkerList;
  readonly logger: Logger;
  /** Replaces `safeWebSocketVersion`. */
  readonly loopbackSince?: string;
}

/**
 * The oldest nats-server whose WebSocket port is known to withstand a local user without a login.
 * 2.9.10 crashes on a frame with a negative length, and exposes its MQTT parser there.
 */
const safeWebSocketVersion = "2.15.3";
const listDeadlineMs = 10_000;
/** Long, because the expiry of a login ends the streams that use it. */
const peerLoginMs = 365 * 86_400_000;

/**
 * Starts the worker's server, unless it is external, and begins to connect to it.
 * @throws WeirError `Unavailable` if the server cannot be started
 */
export async function openNats(options: Options): Promise<WorkerNats> {
  const { config, uuid, keyring, credentials, workerList, logger } = options;
  const { clusterName, worker } = config;
  const name = worker.nats.externalName ?? uuid;
  const child =
    worker.nats.externalName === undefined
      ? await startChild(options, () => link.check())
      : undefined;
  const url = child ? `nats://${bracketed(worker.host)}:${child.port}` : worker.nats.url!;
  const client = { name: `weir-worker-${uuid.slice(0, 8)}`, logger };
  const accountOf = (server: string) =>
    new NatsAccount(keyring!.current, { clusterName, server }, credentials!.certificateId);
  const securityOf = (issue: (account: NatsAccount) => ReturnType<NatsSecurity["login"]>) =>
    credentials && { credentials, login: async (server: string) => issue(accountOf(server)) };
  const overTls = {
    ...client,
    server: { url, name },
    security: securityOf((account) => account.workerLogin(client.name)),
  };
  const link: OwnConnection = connectOwn(overTls, child, () => accountOf(name));
  const { connection, options: own } = link;
  const others: PoolOptions = {
    ...client,
    workers: {
      get: (id) => workerList.known.get(id),
      refresh: () => workerList.refresh({ deadlineMs: listDeadlineMs }),
    },
    security: securityOf((account) => account.clientLogin(client.name, Date.now() + peerLoginMs)),
    credit: connection.credit,
  };
  const peers = new ConnectionPool(others);
  const maxThreads = worker.dataThreads ?? defaultDataThreads();
  const dataThreads = new DataThreads({ maxThreads, own, peers: others, logger });
  return {
    advertised: { url: worker.nats.url ?? url, name },
    connection,
    peers,
    dataThreads,
    probe: async () => credentials && probe({ url, name }, credentials, keyring!),
    close: async () => {
      await Promise.all([dataThreads.close(), peers.close(), link.close()]);
      await child?.stop();
    },
  };
}

async function probe(
  server: NatsServer,
  credentials: Credentials,
  keyring: Keyring,
): Promise<NatsCredentials> {
  const of = { clusterName: credentials.clusterName, server: server.name };
  const secrets: string[] = [];
  let certificateId: string | undefined;
  const onSecure = (socket: TLSSocket) => (certificateId = peerId(socket.getPeerCertificate()));
  const tryLogin = async (secret: ClusterSecret) => {
    const login = await new NatsAccount(secret, of).workerLogin("weir-probe");
    const options = natsOptions(server, credentials, login);
    const tls = { ...options.tls, onSecure };
    await (await connectInBulk({ ...options, tls })).close();
    secrets.push(secretFingerprint(secret));
  };
  const isComplete = (await Promise.allSettled(keyring.known.map(tryLogin))).every(
    (each) => each.status === "fulfilled" || isLoginRefused(each.reason),
  );
  return { name: server.name, certificateId, secrets, isComplete };
}

function startChild(options: Options, responds: () => boolean): Promise<ChildServer> {
  const { config, uuid: name, keyring, credentials, logger } = options;
  const { clusterName, worker } = config;
  const { certFile = certsLayout(config.security.certsDir).certificate("worker") } =
    config.security;
  const { keyFile = certFile } = config.security;
  return ChildServer.start({
    port: worker.nats.port,
    loopbackSince: credentials && (options.loopbackSince ?? safeWebSocketVersion),
    configOf: (port, hasLoopback) => {
      const listen = `${bracketed(worker.host)}:${port || -1}`;
      const security = credentials && {
        secrets: keyring!.accepted,
        revoked: credentials.revocations.certificateIds,
        certFile,
        keyFile,
        hasLoopback,
      };
      return natsServerConfig({ clusterName, name, listen, security });
    },
    revision: () =>
      credentials &&
      [
        credentials.tls().options.cert,
        credentials.revocations.certificateIds.sort(),
        keyring!.accepted.map(secretFingerprint).sort(),
      ].join(),
    responds,
    logger,
  });
}

function bracketed(host: string): string {
  return host.includes(":") ? `[${host}]` : host;
}
