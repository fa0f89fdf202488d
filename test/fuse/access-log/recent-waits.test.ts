import assert from "node:assert/strict";
import { RecentWaits } from "../../../src/fuse/access-log/recent-waits.ts";

describe("the waits of a call", () => {
  it("count parallel requests once, and leave out the gaps between requests", () => {
    const waits = new RecentWaits();
    waits.add({ server: "worker", startMs: 10, ufsMs: 0 }, 14);
    waits.add({ server: "worker", startMs: 11, ufsMs: 0 }, 15);
    waits.add({ server: "master", startMs: 20, ufsMs: 30 }, 60);
    assert.deepEqual(waits.since(0), { masterMs: 10, workerMs: 5, ufsMs: 30 });
  });

  it("include only the rest of a request that began before the call", () => {
    const waits = new RecentWaits();
    waits.add({ server: "master", startMs: 0, ufsMs: 0 }, 50);
    waits.add({ server: "worker", startMs: 0, ufsMs: 50 }, 100);
    assert.deepEqual(waits.since(80), { masterMs: 0, workerMs: 10, ufsMs: 10 });
  });

  it("exclude a long poll that happens to end during the call", () => {
    const waits = new RecentWaits();
    waits.add({ server: "master", method: "pollRelay", startMs: 0, ufsMs: 0 }, 100);
    assert.deepEqual(waits.since(80), { masterMs: 0, workerMs: 0, ufsMs: 0 });
  });
});
