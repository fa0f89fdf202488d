/**
 * Lets data threads receive the pages that a worker fetches from other workers. A thread runs the
 * ordinary block client on its own connections, and fills the fetch's memory as for a download.
 */
import { Readable } from "node:stream";
import { type BlockClientOptions, createBlockClient } from "../../blocks/client.ts";
import type { ConnectionPool, PoolOptions } from "../../blocks/nats-connection/pool.ts";
import type { BlockClient } from "../../blocks/types.ts";
import { type ErrorCode, WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { ThreadPool } from "../../lib/threads/pool.ts";
import { BulkBody, threadEnded } from "../../ufs/transfers/bulk-body.ts";
import type { Incoming } from "../../ufs/transfers/functions.ts";
import { Intake } from "../../ufs/transfers/intake.ts";
import type { PeerTransfer, ThreadFunctions } from "./functions.ts";

/** Creates a block client whose reads run on a data thread if they name memory for that. */
export function peerClient(
  peers: ConnectionPool,
  { logger, ...settings }: BlockClientOptions,
  threads: { pool: ThreadPool<ThreadFunctions>; workers: Pick<PoolOptions["workers"], "get"> },
): BlockClient {
  const client = createBlockClient(peers, { logger, ...settings });
  return {
    ...client,
    async *read(worker, request, control) {
      const { into, signal, onUfsWait } = control;
      signal?.throwIfAborted();
      const server = into && threads.workers.get(worker)?.nats;
      const thread = server && threads.pool.acquire();
      if (thread === undefined) {
        yield* client.read(worker, request, control);
        return;
      }
      const body = new BulkBody(thread, signal);
      body.onUfsWait = onUfsWait;
      body.toError = (failure) => {
        // The other worker must not be avoided for that.
        if (failure === threadEnded) return new WeirError("Internal", failure.message);
        const { code, message, redirectTo } = failure;
        return new WeirError(code as ErrorCode, message, { redirectTo: redirectTo as WorkerId });
      };
      thread.notify("readPeer", body.id, { ...settings, worker, server: server!, request });
      yield* body.chunks(into!, request.offset);
    },
  };
}

/** The thread's side. Returns a function that starts a read. */
export function peerReader(peers: ConnectionPool, logger: Logger) {
  const clients = new Map<number | undefined, BlockClient>();
  return ({ clusterName, deadlineMs, worker, request }: PeerTransfer): Incoming => {
    const client = clients.getOrInsertComputed(deadlineMs, () =>
      createBlockClient(peers, { clusterName, deadlineMs, logger }),
    );
    const closing = new AbortController();
    let ufsMs = 0;
    const control = { signal: closing.signal, onUfsWait: (ms: number) => void (ufsMs += ms) };
    const source = Readable.from(client.read(worker, request, control), { highWaterMark: 0 });
    const intake = new Intake(source, request.length);
    return {
      receive: async (target) => {
        const received = { ...(await intake.receive(target)), ufsMs };
        ufsMs = 0;
        return received;
      },
      close: () => {
        intake.stop({ name: "WeirError", code: "Cancelled", message: "The read was cancelled" });
        closing.abort();
        source.destroy();
      },
    };
  };
}
