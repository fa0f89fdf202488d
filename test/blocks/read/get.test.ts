import assert from "node:assert/strict";
import type { BlockConnection } from "../../../src/blocks/nats-connection/connection.ts";
import { GetServer } from "../../../src/blocks/read/get.ts";
import { Overloaded } from "../../../src/lib/fair-queue.ts";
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
});
