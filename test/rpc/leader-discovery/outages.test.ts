import assert from "node:assert/strict";
import { checkHealth } from "../../../src/client/monitoring/problems.ts";
import { clusterStats } from "../../../src/client/monitoring/stats.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { type Outages, OutageWait } from "../../../src/rpc/leader-discovery/outages.ts";
import type { WorkerInfo } from "../../../src/rpc/protocol/types/workers.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { struct } from "../../../src/lib/codec/schema.ts";
import { undefinedOn, WeirError } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import { method } from "../../../src/rpc/tcp/method.ts";
import { RpcServer } from "../../../src/rpc/tcp/server.ts";

describe("the wait during an outage", () => {
  let nowMs: number;
  let workers: Partial<WorkerInfo>[];
  let outages: Outages;
  let wait: OutageWait;
  const [first, second] = [1 as WorkerId, 2 as WorkerId];

  beforeEach(() => {
    nowMs = 0;
    workers = [];
    outages = {
      clock: { monotonicMs: () => nowMs },
      operationTimeoutMs: 30,
      limitMs: 300,
      leaderlessAtMs: Number.NEGATIVE_INFINITY,
      workers: async () => workers as WorkerInfo[],
    };
    wait = new OutageWait(outages);
  });

  it("lasts one timeout from the latest evidence, and at most until the limit", () => {
    assert.equal(wait.leftMs, 0);
    nowMs = outages.leaderlessAtMs = 100;
    assert.equal(wait.leftMs, 30);
    nowMs = 290;
    assert.equal(wait.leftMs, 0);
    wait.extend();
    assert.equal(wait.leftMs, 10);
  });

  it("is extended by a rate limit only for an operation that waits for a UFS", async () => {
    assert.equal(await wait.isUfsWaitOver(), true);
    outages.isThrottled = async () => true;
    assert.equal(await wait.isOver(), true);
    assert.equal(await wait.isUfsWaitOver(), false);
  });

  it("ends when waiting is turned off", () => {
    wait.extend();
    outages.limitMs = 0;
    assert.equal(wait.leftMs, 0);
  });

  it("is not extended if workers are absent, lost or responsive", async () => {
    assert.equal(await wait.extendIfSilent("all"), false);
    workers = [
      { id: first, state: "lost", silentMs: 60_000 },
      { id: second, state: "live", silentMs: 0 },
    ];
    assert.equal(await wait.extendIfSilent("any"), false);
    assert.equal(wait.leftMs, 0);
  });

  it("is extended by a needed worker's NATS outage, unless it waits for the leader's tasks", async () => {
    workers = [{ id: first, state: "live", silentMs: 0, natsProblem: "it is down" }];
    assert.equal(await wait.extendIfSilent("all"), false);
    assert.equal(await wait.extendIfSilent([second]), false);
    assert.equal(await wait.extendIfSilent([first]), true);
  });

  it("is extended only by the silence of a worker that the operation needs", async () => {
    workers = [
      { id: first, state: "live", silentMs: 60_000 },
      { id: second, state: "live", silentMs: 0 },
    ];
    assert.equal(await wait.extendIfSilent("all"), false);
    assert.equal(await wait.extendIfSilent([second]), false);
    assert.equal(await wait.extendIfSilent([first]), true);
    assert.equal(wait.leftMs, 30);
  });
});

describe("a call to the masters during an outage", () => {
  const ping = method("ping", struct({}), struct({}));
  const limits = { deadlineMs: 30_000, idempotent: true };
  let server: RpcServer;
  let connection: MasterConnection;
  let nowMs: number;

  beforeEach(async () => {
    nowMs = 0;
    const clock = { ...systemClock, monotonicMs: () => nowMs };
    server = await RpcServer.listen({ host: "127.0.0.1", port: 0, logger: silentLogger });
    connection = new MasterConnection({
      masters: [{ host: "127.0.0.1", port: server.port }],
      logger: silentLogger,
      clock,
      outages: {
        clock,
        operationTimeoutMs: 30_000,
        limitMs: 300_000,
        leaderlessAtMs: -Infinity,
        workers: async () => [{ state: "live", silentMs: 60_000 } as WorkerInfo],
      },
    });
  });

  afterEach(async () => {
    connection.close();
    await server.close();
  });

  it("outlasts its deadline while the leader waits for a suspect worker", async () => {
    server.handle(ping, async () => {
      nowMs += 40_000;
      if (nowMs < 100_000) throw new WeirError("Busy", "its holder is suspect");
      return {};
    });
    await connection.call(ping, {}, limits);
  });

  describe("while a rate limit is reached", () => {
    beforeEach(() => {
      Object.assign(connection.outages!, {
        workers: async () => [],
        isThrottled: async () => true,
      });
      const { leader } = connection;
      const call = leader.call.bind(leader);
      leader.call = (asked, request, options) =>
        asked.name === "status"
          ? Promise.resolve({ role: "leader" } as never)
          : call(asked, request, options);
    });

    it("gets through a queue that is longer than its deadline", async () => {
      const queueMs = 100_000;
      let calls = 0;
      server.handle(ping, async (_, { deadlineMs }) => {
        calls++;
        nowMs += Math.min(deadlineMs, queueMs);
        if (deadlineMs >= queueMs) return {};
        throw new WeirError("DeadlineExceeded", "it is still queued", { outcome: "unknown" });
      });
      await connection.call(ping, {}, limits);
      assert.equal(calls, 2);
    });

    it("reports at once that another UFS has timed out", async () => {
      server.handle(ping, async () => {
        nowMs += 20_000;
        throw new WeirError("DeadlineExceeded", "the UFS did not respond");
      });
      await assert.rejects(connection.call(ping, {}, limits), { code: "DeadlineExceeded" });
      assert.equal(nowMs, 20_000);
    });
  });

  it("keeps its deadline if no master has ever responded", async () => {
    await server.close();
    const call = connection.call(ping, {}, limits);
    nowMs = 40_000;
    await assert.rejects(call, { code: "Unavailable" });
  });

  it("keeps its deadline once the client is closed", async () => {
    server.handle(ping, async () => ({}));
    await connection.call(ping, {}, limits);
    connection.close();
    const call = connection.call(ping, {}, limits);
    nowMs = 40_000;
    await assert.rejects(call, { code: "Unavailable" });
  });

  for (const [what, asked, report] of [
    ["problems", masterApi.problems, () => checkHealth(connection, loadConfig({}))],
    ["statistics", masterApi.trafficHistory, () => clusterStats(connection)],
  ] as const) {
    it(`keeps its deadline if it asks for the ${what}`, async () => {
      let calls = 0;
      server.handle<object, object>(asked, async () => {
        calls++;
        nowMs += 10_000;
        throw new WeirError("NotLeader", "there is no leader");
      });
      await report().catch(undefinedOn("Unavailable"));
      assert.equal(calls, 1);
    });
  }
});
