import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import { BlockConnection } from "../../../src/blocks/nats-connection/connection.ts";
import { GetServer, maxGetBytes } from "../../../src/blocks/read/get.ts";
import { Overloaded } from "../../../src/lib/fair-queue.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { startNatsServer } from "../../support/servers/nats-server.ts";
import { blockFileOf } from "../../worker/tools.ts";
import { MemoryBlockService } from "../memory-service.ts";

describe("the server of small reads", () => {
  it("frees the slot of a request that the fair queue refuses", async () => {
    const connection = { send: () => assert.fail("no slot is free") };
    const server = new GetServer(
      new MemoryBlockService(),
      connection as unknown as BlockConnection,
    );
    const request = { blockFile: blockFileOf(1), blockIndex: 0, offset: 0, length: 1 };
    const refuse = () => Promise.reject(new Overloaded("Cannot accept the request: too many"));
    for (let i = 0; i < 600; i++)
      await assert.rejects(server.serve(request, "inbox", "ann", refuse), Overloaded);
  });

  it("buffers a limited number of replies while NATS takes none", async () => {
    const nats = await startNatsServer();
    const connection = new BlockConnection({
      server: { url: nats.url, name: "test" },
      name: "test",
      logger,
    });
    try {
      await connection.ready(20_000);
      nats.pause();
      const bytes = Buffer.alloc(maxGetBytes);
      let replies = 0;
      const get = () => {
        replies++;
        return Promise.resolve(bytes);
      };
      const server = new GetServer(Object.assign(new MemoryBlockService(), { get }), connection);
      const request = { blockFile: blockFileOf(1), blockIndex: 0, offset: 0, length: maxGetBytes };
      // This is far more than the socket buffers and one user's slots can hold.
      const count = 4000;
      for (let i = 0; i < count; i++) {
        void server.serve(request, "inbox", "ann", () => () => undefined);
        await nextTurn();
      }
      assert.ok(replies < count / 2, `${replies} replies`);
    } finally {
      await nats.stop();
      await connection.close();
    }
  });
});
