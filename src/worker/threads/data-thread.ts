/** The entry point of a worker's data thread. It has its own connection to the worker's server. */
import { connectTimeoutMs } from "../../blocks/nats-connection/access.ts";
import { BlockConnection } from "../../blocks/nats-connection/connection.ts";
import { sendStored } from "../../blocks/read/send-stored.ts";
import { threadCredentials } from "../../blocks/threads/security.ts";
import { checksummedBytes } from "../../lib/codec/crc32.ts";
import { serveThread } from "../../lib/threads/pool.ts";
import type { MainFunctions, ThreadFunctions, ThreadSettings } from "./functions.ts";

serveThread<ThreadSettings, MainFunctions>(({ settings, main, logger }): ThreadFunctions => {
  const { name, server, trust } = settings;
  const credentials = trust && threadCredentials(trust);
  const security = credentials && { credentials, login: () => main.call("ownLogin") };
  const connection = new BlockConnection({ name, server, security, logger });
  let reportedBytes = 0;
  const reportChecksums = (): void => {
    Atomics.add(settings.checksummedBytes, 0, BigInt(checksummedBytes() - reportedBytes));
    reportedBytes = checksummedBytes();
  };
  return {
    revoke: (ids) => void credentials?.revocations.add(ids),
    send: async (range, destination) => {
      await connection.ready(connectTimeoutMs);
      await sendStored(connection, range, destination);
      reportChecksums();
      await connection.flush();
    },
  };
});
