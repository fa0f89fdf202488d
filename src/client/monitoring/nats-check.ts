/** Tests the connection to one NATS server. */
import { connectBlocks } from "../../blocks/nats-connection/connection.ts";
import { silentLogger } from "../../lib/logger.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";

/**
 * Connects and logs in as any client would. A secure cluster needs one running master for this.
 * @throws WeirError `Unavailable` after `deadlineMs`, with the reason
 */
export async function checkNats(
  masters: MasterConnection,
  url: string,
  deadlineMs: number,
): Promise<void> {
  const security = masters.credentials && {
    credentials: masters.credentials,
    login: (signal: AbortSignal) =>
      masters.call(masterApi.natsLogin, {}, { deadlineMs, idempotent: true, signal }),
  };
  const options = { urls: [url], security, name: "weir-doctor", logger: silentLogger };
  const connection = await connectBlocks(options);
  try {
    await connection.ready(deadlineMs);
  } finally {
    // Do not await the close: it waits for any connection attempt in progress, which may hang.
    void connection.close().catch(() => undefined);
  }
}
