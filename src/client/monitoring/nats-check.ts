/** Tests the connection to one NATS server. */
import type { NatsServer } from "../../blocks/nats-connection/access.ts";
import { BlockConnection } from "../../blocks/nats-connection/connection.ts";
import { silentLogger } from "../../lib/logger.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";

/**
 * Connects and logs in as any client would. A secure cluster needs one running master for this.
 * @throws WeirError `Unavailable` within `deadlineMs`, with the reason
 */
export async function checkNats(
  masters: MasterConnection,
  server: NatsServer,
  deadlineMs: number,
): Promise<void> {
  const security = masters.credentials && {
    credentials: masters.credentials,
    login: (name: string, signal: AbortSignal) =>
      masters.call(masterApi.natsLogin, { server: name }, { deadlineMs, idempotent: true, signal }),
  };
  const options = { server, security, name: "weir-doctor", logger: silentLogger };
  const connection = new BlockConnection(options);
  try {
    await connection.ready(deadlineMs);
  } finally {
    // Do not await the close: it waits for any connection attempt in progress, which may hang.
    void connection.close().catch(() => undefined);
  }
}
