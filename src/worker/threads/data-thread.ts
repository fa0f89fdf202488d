/** The entry point of a worker's data thread. It has its own NATS connections. */
import { connectTimeoutMs, type NatsServer } from "../../blocks/nats-connection/access.ts";
import { BlockConnection } from "../../blocks/nats-connection/connection.ts";
import { ConnectionPool } from "../../blocks/nats-connection/pool.ts";
import { sendParts } from "../../blocks/read/send-parts.ts";
import { threadCredentials } from "../../blocks/threads/security.ts";
import { checksummedBytes } from "../../lib/codec/crc32.ts";
import { serveThread } from "../../lib/threads/pool.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { type Incoming, transferFunctions } from "../../ufs/transfers/functions.ts";
import { openBatchingSink } from "./batching-sink.ts";
import { peerReader } from "./peer-reads.ts";
import { writeReceiver } from "./receive-write.ts";
import type { MainFunctions, ThreadFunctions, ThreadSettings } from "./functions.ts";

serveThread<ThreadSettings, MainFunctions>(({ settings, main, logger }): ThreadFunctions => {
  const { name, server, trust } = settings;
  const credentials = trust && threadCredentials(trust);
  const security = credentials && { credentials, login: () => main.call("ownLogin") };
  const connection = new BlockConnection({ name, server, security, logger });
  const servers = new Map<WorkerId, NatsServer | undefined>();
  const refresh = async (): Promise<void> => {
    const ids = [...servers.keys()];
    for (const [i, found] of (await main.call("locate", ids)).entries())
      servers.set(ids[i]!, found);
  };
  const peers = new ConnectionPool({
    name,
    logger,
    workers: { get: (id) => ({ nats: servers.get(id) }), refresh },
    security: credentials && { credentials, login: (peer) => main.call("peerLogin", peer) },
  });
  const writes = writeReceiver(connection, peers, logger);
  const streams = new Map<number, Incoming>();
  const transfers = transferFunctions(streams);
  const readPeer = peerReader(peers, logger);
  let reportedBytes = 0;
  let reportedMs = 0;
  const report = (): number => {
    Atomics.add(settings.checksummedBytes, 0, BigInt(checksummedBytes() - reportedBytes));
    reportedBytes = checksummedBytes();
    const busyMs = performance.eventLoopUtilization().active - reportedMs;
    reportedMs += busyMs;
    return busyMs;
  };
  return {
    ...transfers,
    receive: (...args) => transfers.receive(...args).finally(report),
    copyVerified: (...args) => transfers.copyVerified(...args).finally(report),
    checksumsOf: (bytes) => {
      const crcs = transfers.checksumsOf(bytes);
      report();
      return crcs;
    },
    readPeer: (id, transfer) => {
      servers.set(transfer.worker, transfer.server);
      streams.set(id, readPeer(transfer));
    },
    revoke: (ids) => credentials?.revocations.add(ids),
    send: async (parts, destination) => {
      await connection.ready(connectTimeoutMs);
      await sendParts(connection, parts, destination);
      report();
      await connection.flush();
    },
    connect: () => connection.ready(connectTimeoutMs),
    write: async (transfer) => {
      const [next] = transfer.header.chain;
      if (next !== undefined) servers.set(next, transfer.nextServer);
      report();
      await writes.serve(transfer, () => openBatchingSink(main, transfer, report));
      // A writer can name any number of workers that do not exist.
      if (next !== undefined && servers.get(next) === undefined) servers.delete(next);
    },
    relay: writes.relay,
  };
});
