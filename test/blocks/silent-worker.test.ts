import assert from "node:assert/strict";
import { connect } from "nats";
import { createBlockClient } from "../../src/blocks/client.ts";
import { BlockConnection } from "../../src/blocks/nats-connection/connection.ts";
import { workerSubject } from "../../src/blocks/messages.ts";
import { serveBlocks } from "../../src/blocks/server.ts";
import type { InodeId, WorkerId, WriteId } from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { poolOf } from "../support/block-connection.ts";
import { startNatsServer } from "../support/servers/nats-server.ts";
import { MemoryBlockService } from "./memory-service.ts";

const clusterName = "test";
const [first, hanging] = [1 as WorkerId, 2 as WorkerId];
const blockFile = { inode: 5 as InodeId, writeId: 77 as WriteId };

describe("a write chain with a hung worker", () => {
  it("drops that worker before the writer's shorter timeout expires", async () => {
    const nats = await startNatsServer();
    const logger = silentLogger;
    const connection = new BlockConnection({
      server: { url: nats.url, name: "test" },
      name: "worker",
      logger,
    });
    const peers = poolOf(() => nats);
    const service = new MemoryBlockService();
    const server = serveBlocks(connection, { clusterName, worker: first, service, peers, logger });
    const raw = await connect({ servers: nats.url });
    try {
      await connection.subscribed(5000);
      raw.subscribe(`${workerSubject(clusterName, hanging)}.>`, { callback: () => undefined });
      await raw.flush();
      const client = createBlockClient(peers, { clusterName, logger, deadlineMs: 1500 });
      const options = { resumeAt: 0, signal: AbortSignal.timeout(6000), degrade: true };
      const writer = await client.openBlockFile([first, hanging], blockFile, options);
      assert.deepEqual(writer.workers, [first]);
      await writer.close({ keep: false });
    } finally {
      await raw.close();
      await server.close();
      await peers.close();
      await connection.close();
      await nats.stop();
    }
  });
});
