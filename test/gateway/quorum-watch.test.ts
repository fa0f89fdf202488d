import assert from "node:assert/strict";
import { QuorumWatch } from "../../src/gateway/quorum-watch.ts";
import { systemClock } from "../../src/lib/clock.ts";
import { loadConfig } from "../../src/lib/config/config.ts";
import { WeirError } from "../../src/lib/errors.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import { RpcServer } from "../../src/rpc/tcp/server.ts";
import { eventually } from "../support/eventually.ts";

describe("a gateway's view of the quorum", () => {
  it("is lost if the masters are down, but not if they are slow", async () => {
    const host = "127.0.0.1";
    const server = await RpcServer.listen({ host, port: 0, logger });
    let probes = 0;
    server.handle(masterApi.status, async () => {
      probes++;
      throw new WeirError("DeadlineExceeded", "too slow");
    });
    const masters = [{ host, port: server.port }];
    const connection = new MasterConnection({ masters, logger, clock: systemClock });
    const quorum = new QuorumWatch(
      connection,
      loadConfig({ flags: { "master.tickMs": 1 } }),
      logger,
    );
    try {
      await eventually("many election timeouts", () => probes > 10);
      assert.equal(quorum.state, "electing");
      await server.close();
      await assert.rejects(quorum.require(), { code: "Unavailable" });
    } finally {
      quorum.close();
      connection.close();
      await server.close();
    }
  });
});
