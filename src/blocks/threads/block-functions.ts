/** The transfers of a client's data thread: an ordinary block client with connections of its own. */
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { ThreadContext } from "../../lib/threads/pool.ts";
import { type Wait, waitChannel } from "../../lib/waits.ts";
import { createBlockClient } from "../client.ts";
import type { NatsServer } from "../nats-connection/access.ts";
import { copyBytes, recycle } from "../../lib/memory/buffer-pool.ts";
import { ConnectionPool } from "../nats-connection/pool.ts";
import { writeFunctions } from "../write/executor.ts";
import type {
  ClientMainFunctions,
  ClientThreadFunctions,
  ClientThreadSettings,
  Transfer,
  WriteRequest,
} from "./client-calls.ts";
import { threadCredentials } from "./security.ts";

/** The main thread is connected already, and takes over if no master issues a login in time. */
const connectWaitMs = 1000;
const cancelled = new WeirError("Cancelled", "The transfer was cancelled");

export function blockFunctions({
  settings,
  main,
  logger,
}: ThreadContext<ClientThreadSettings, ClientMainFunctions>): ClientThreadFunctions {
  const credentials = settings.trust && threadCredentials(settings.trust);
  const workers = new Map<WorkerId, { nats: NatsServer }>();
  const pool = new ConnectionPool({
    workers: { get: (id) => workers.get(id), refresh: () => Promise.resolve() },
    security: credentials && { credentials, login: (server) => main.call("login", server) },
    name: settings.name,
    logger,
  });
  const client = createBlockClient(pool, { ...settings, logger });
  const running = new Map<number, AbortController>();

  function onWait(wait: unknown): void {
    const { startMs, isPrivate } = wait as Wait;
    // The main thread measures reads itself, because only it knows their files.
    if (startMs !== undefined && !isPrivate) main.notify("waited", performance.now() - startMs);
  }

  async function ifConnected<T>(transfer: Transfer, work: (signal: AbortSignal) => Promise<T>) {
    const { id, worker, server, isTraced } = transfer;
    if (!isTraced) unsubscribe(waitChannel.name, onWait);
    else if (!waitChannel.hasSubscribers) subscribe(waitChannel.name, onWait);
    const abort = new AbortController();
    running.set(id, abort);
    workers.set(worker, { nats: server });
    try {
      const connecting = pool.connect(worker, connectWaitMs, abort.signal);
      return (await connecting.catch(() => undefined)) && (await work(abort.signal));
    } finally {
      running.delete(id);
    }
  }

  return {
    async read(transfer, request, buffer) {
      let filled = 0;
      const onQueued = (isQueued: boolean) => main.notify("queued", transfer.id, isQueued);
      const onUfsWait = (ms: number) => main.notify("waitedForUfs", transfer.id, ms);
      await ifConnected(transfer, async (signal) => {
        const control = { signal, onQueued, onUfsWait };
        for await (const chunk of client.read(transfer.worker, request, control)) {
          copyBytes(chunk, buffer, filled);
          recycle(chunk);
          if (filled === 0 && chunk.length < request.length)
            main.notify("filled", transfer.id, chunk.length);
          filled += chunk.length;
        }
      }).catch((error: unknown) => {
        main.notify("filled", transfer.id, filled);
        throw error;
      });
      return filled;
    },
    cancel: (id) => running.get(id)?.abort(cancelled),
    ...writeFunctions<WriteRequest>(({ transfer, chain, blockFile, options }, control) =>
      ifConnected(transfer!, () =>
        client.openBlockFile(chain, blockFile, { ...options, ...control }),
      ),
    ),
    revoke: (ids) => credentials?.revocations.add(ids),
  };
}
