/** Serves write streams on a data thread, each on a subscription of its own. */
import { createBlockClient } from "../../blocks/client.ts";
import { decodeMessage, type Header, threadSubject } from "../../blocks/messages.ts";
import type { BlockConnection } from "../../blocks/nats-connection/connection.ts";
import type { ConnectionPool } from "../../blocks/nats-connection/pool.ts";
import { ServerStream } from "../../blocks/server-stream.ts";
import type { BlockFileSink } from "../../blocks/types.ts";
import { serveWrite } from "../../blocks/write/serve-write.ts";
import { toWeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import type { WriteTransfer } from "./functions.ts";

export function writeReceiver(connection: BlockConnection, peers: ConnectionPool, logger: Logger) {
  const streams = new Map<number, ServerStream>();
  connection.onBroken((error) => {
    for (const stream of streams.values()) stream.abort(error);
  });

  const serve = async (transfer: WriteTransfer, openBlockFile: () => Promise<BlockFileSink>) => {
    const { id, clusterName, worker, inbox, header, attemptTimeoutMs } = transfer;
    // The writer learns of this subject on the same connection, so the server already knows it then.
    const unsubscribe = connection.subscribe(
      threadSubject(clusterName, worker, inbox),
      (message) => {
        try {
          stream.receive(decodeMessage(message.data));
        } catch (error) {
          stream.fail(toWeirError(error, "Cannot serve a block stream"));
        }
      },
    );
    const stream = new ServerStream(connection, inbox, unsubscribe, attemptTimeoutMs);
    streams.set(id, stream);
    try {
      // The main thread has applied the limits on streams, and takes the turns.
      const share = await connection.credit.open({ waitMs: 0 });
      const turn = () => () => undefined;
      const client = createBlockClient(peers, { clusterName, logger });
      const server = { worker, service: { openBlockFile }, client, turn, isOnThread: true };
      await serveWrite(server, header, stream, share);
    } finally {
      stream.end();
      streams.delete(id);
    }
  };

  const relay = (id: number, header: Header) =>
    streams.get(id)?.receive({ header, payload: new Uint8Array(0) });

  return { serve, relay };
}
