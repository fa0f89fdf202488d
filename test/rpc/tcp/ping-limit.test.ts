import assert from "node:assert/strict";
import { PingLimit } from "../../../src/rpc/tcp/ping-limit.ts";
import { ManualClock } from "../../support/manual-clock.ts";

describe("the limit on unanswered pings", () => {
  it("grows for a peer that keeps stalling, up to a bound, and returns after a calm period", () => {
    const clock = new ManualClock();
    const limit = new PingLimit(clock);
    const counts = Array.from({ length: 4 }, () => {
      const { count } = limit;
      limit.reached();
      return count;
    });
    assert.deepEqual(counts, [5, 10, 20, 20]);
    clock.advance(600_000);
    assert.equal(limit.count, 5);
  });
});
