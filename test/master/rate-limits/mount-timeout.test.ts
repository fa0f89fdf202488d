import assert from "node:assert/strict";
import { once } from "node:events";
import type { MountId } from "../../../src/lib/ids.ts";
import { withMountTimeout } from "../../../src/master/rate-limits/mount-timeout.ts";
import { turn } from "../../support/manual-clock.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";
import { lowRateLimit } from "../support/low-rate-limit.ts";

describe("withMountTimeout", () => {
  const [own, other] = [1 as MountId, 2 as MountId];

  for (const [claim, mount, requests, seconds] of [
    ["ends work that hangs", own, 0, 60],
    ["ignores the limits of other mounts", other, 200, 60],
    ["starts over after a wait that has ended long before the deadline", own, 5, 120],
    ["starts over for as long as work waits", own, 200, 300],
  ] as const) {
    it(claim, async () => {
      const fixture = new LeaderFixture();
      const { clock } = fixture;
      const { rateLimits, waitFor } = lowRateLimit(fixture);
      void waitFor(mount, requests);
      let reason: unknown;
      const hang = (limit: AbortSignal) =>
        once(limit, "abort").then(() => void (reason = limit.reason));
      void withMountTimeout(
        { clock, rateLimits },
        { mount: own, timeoutMs: 60_000 },
        undefined,
        hang,
      );
      for (let second = 0; second < seconds; second++) {
        assert.equal(typeof reason, "undefined", `it has ended after ${second} s`);
        clock.advance(1000);
        await turn();
      }
      assert.equal((reason as Error).name, "TimeoutError");
      fixture.end();
    });
  }
});
