import { setImmediate } from "node:timers/promises";
import { struct } from "../../src/lib/codec/schema.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { RpcClient } from "../../src/rpc/tcp/client.ts";
import { method } from "../../src/rpc/tcp/method.ts";
import { RpcServer } from "../../src/rpc/tcp/server.ts";

describe("An RPC client", () => {
  it("does not mistake its own stall for a connect timeout [slow]", async () => {
    const ping = method("ping", struct({}), struct({}));
    const server = await RpcServer.listen({ host: "127.0.0.1", port: 0, logger });
    server.handle(ping, () => ({}));
    const client = new RpcClient({ host: "127.0.0.1", port: server.port, logger });
    try {
      // After this phase of the event loop, timers run before I/O.
      await setImmediate();
      const answer = client.call(ping, {}, { deadlineMs: 60_000 });
      process.nextTick(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 3100));
      await answer;
    } finally {
      client.close();
      await server.close();
    }
  });
});
