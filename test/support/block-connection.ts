/** Raw access to NATS servers, below the client library. */
import type { NatsServer } from "../../src/blocks/nats-connection/access.ts";
import { BlockConnection } from "../../src/blocks/nats-connection/connection.ts";
import { ConnectionPool, type PoolOptions } from "../../src/blocks/nats-connection/pool.ts";
import { systemClock } from "../../src/lib/clock.ts";
import type { Config } from "../../src/lib/config/config.ts";
import type { WorkerId } from "../../src/lib/ids.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import type { WorkerInfo } from "../../src/rpc/protocol/types/workers.ts";
import type { Credentials } from "../../src/security/tls/credentials.ts";
import type { NatsLogin } from "../../src/security/nats-logins/account.ts";

const limits = { deadlineMs: 10_000, idempotent: true };

function withMasters<T>(
  config: Config,
  credentials: Credentials | undefined,
  use: (masters: MasterConnection) => Promise<T>,
): Promise<T> {
  const masters = config.masters.map(({ host, rpcPort: port }) => ({ host, port }));
  const connection = new MasterConnection({ masters, logger, clock: systemClock, credentials });
  return use(connection).finally(() => connection.close());
}

function workersOf(config: Config, credentials: Credentials | undefined) {
  return withMasters(config, credentials, async (masters) => {
    return (await masters.call(masterApi.workers, { consistency: "stale" }, limits)).workers;
  });
}

/** Returns the NATS servers of the workers, in the order of the workers' ids. */
export async function natsServersOf(
  config: Config,
  credentials: Credentials | undefined,
): Promise<NatsServer[]> {
  return (await workersOf(config, credentials)).map(({ nats }) => nats!);
}

/** Gets a client's login for the named NATS server from the masters. */
export function natsLoginOf(
  config: Config,
  credentials: Credentials,
  server: string,
): Promise<NatsLogin> {
  return withMasters(config, credentials, (masters) =>
    masters.call(masterApi.natsLogin, { server }, limits),
  );
}

function securityOf(config: Config, credentials: Credentials | undefined) {
  const login = (server: string) => natsLoginOf(config, credentials!, server);
  return credentials && { credentials, login };
}

/**
 * Returns a ready connection to the first worker's server, with a client's permissions. The caller
 * closes it.
 * @throws WeirError as soon as a master or NATS refuses the credentials
 */
export async function openBlockConnection(
  config: Config,
  credentials: Credentials | undefined,
): Promise<BlockConnection> {
  const [server] = await natsServersOf(config, credentials);
  const security = securityOf(config, credentials);
  const connection = new BlockConnection({ server: server!, security, name: "test", logger });
  try {
    await connection.ready(20_000);
    return connection;
  } catch (error) {
    await connection.close();
    throw error;
  }
}

/** Returns a pool for a cluster's workers, with a client's permissions. The caller closes it. */
export function openPool(config: Config, credentials: Credentials | undefined): ConnectionPool {
  let known: readonly WorkerInfo[] = [];
  let fetching: Promise<unknown> | undefined;
  const fetch = async () => (known = await workersOf(config, credentials));
  return new ConnectionPool({
    workers: {
      get: (id) => known.find((each) => each.id === id),
      refresh: () => (fetching ??= fetch().finally(() => (fetching = undefined))),
    },
    security: securityOf(config, credentials),
    name: "test",
    logger,
  });
}

/** Returns a pool that needs no masters. A server's name is "test" unless `serverOf` gives one. */
export function poolOf(
  serverOf: (worker: WorkerId) => { url: string; name?: string } | undefined,
  options: Partial<PoolOptions> = {},
): ConnectionPool {
  const get = (id: WorkerId) => {
    const server = serverOf(id);
    return server && { nats: { url: server.url, name: server.name ?? "test" } };
  };
  const workers = { get, refresh: async () => undefined };
  return new ConnectionPool({ workers, name: "test", logger, ...options });
}
