import assert from "node:assert/strict";
import { systemClock } from "../../src/lib/clock.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import { flush } from "../../src/rpc/flush.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import { RpcServer } from "../../src/rpc/tcp/server.ts";

describe("flush", function () {
  this.timeout(30_000);

  it("does not wait for its timeout if the masters stop during its longest call", async () => {
    const host = "127.0.0.1";
    const server = await RpcServer.listen({ host, port: 0, logger, credentials: undefined });
    const queue = { operations: 0, bytes: 0, more: false, isActive: false, error: undefined };
    let closed: Promise<void> | undefined;
    server.handle(masterApi.flushProgress, () => Promise.resolve(queue));
    server.handle(masterApi.beginFlush, () => {
      closed = server.close();
      return new Promise<never>(() => {});
    });
    const masters = new MasterConnection({
      masters: [{ host, port: server.port }],
      logger,
      clock: systemClock,
      credentials: undefined,
    });
    const result = await flush(masters, {
      worker: undefined,
      timeoutMs: 3_600_000,
      stallMs: 2000,
      signal: new AbortController().signal,
      onProgress: () => {},
    });
    masters.close();
    await (closed ?? server.close());
    assert.equal(result.kind, "unknown");
  });
});
