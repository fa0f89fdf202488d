/** Raw access to a cluster's NATS server, below the client library. */
import { BlockConnection } from "../../src/blocks/nats-connection/connection.ts";
import { systemClock } from "../../src/lib/clock.ts";
import type { Config } from "../../src/lib/config/config.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import type { Credentials } from "../../src/security/tls/credentials.ts";
import type { NatsLogin } from "../../src/security/nats-logins/account.ts";

/** Gets a client's NATS login from the masters. */
export function natsLoginOf(config: Config, credentials: Credentials): Promise<NatsLogin> {
  const masters = config.masters.map(({ host, rpcPort: port }) => ({ host, port }));
  const connection = new MasterConnection({ masters, logger, clock: systemClock, credentials });
  return connection
    .call(masterApi.natsLogin, {}, { deadlineMs: 10_000, idempotent: true })
    .finally(() => connection.close());
}

/**
 * Returns a ready connection with a client's permissions. The caller closes it.
 * @throws WeirError `Unavailable` as soon as a master or NATS refuses the credentials
 */
export async function openBlockConnection(
  config: Config,
  credentials: Credentials | undefined,
): Promise<BlockConnection> {
  const refused = new AbortController();
  const connection: BlockConnection = new BlockConnection({
    urls: config.nats.urls,
    security: credentials && { credentials, login: () => natsLoginOf(config, credentials) },
    name: "test",
    logger: { ...logger, warn: () => refused.abort(connection.unreachable()) },
  });
  try {
    await connection.ready(20_000, refused.signal);
    return connection;
  } catch (error) {
    await connection.close();
    throw error;
  }
}
