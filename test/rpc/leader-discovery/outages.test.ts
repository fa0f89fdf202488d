import assert from "node:assert/strict";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { type Outages, OutageWait } from "../../../src/rpc/leader-discovery/outages.ts";
import type { WorkerInfo } from "../../../src/rpc/protocol/namespace.ts";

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
      ...{ operationTimeoutMs: 30, limitMs: 300, leaderlessAtMs: Number.NEGATIVE_INFINITY },
      isNatsDown: () => false,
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
