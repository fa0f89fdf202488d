/** A limit of one request per second on every mount of a `LeaderFixture`. */
import type { MountId } from "../../../src/lib/ids.ts";
import { UfsRateLimits } from "../../../src/master/rate-limits/ufs-rate-limits.ts";
import type { LeaderFixture } from "./leader-fixture.ts";

const limit = { layer: undefined, resource: "requests" } as const;

export function lowRateLimit({ clock, leaderTerm }: LeaderFixture) {
  const rateLimits = new UfsRateLimits({
    clock,
    leaderTerm,
    limitsOf: (mount) => [{ mount, ...limit, perSecond: 1 }],
    workerCount: () => 1,
  });
  /** Draws tokens as a worker does. Never resolves once the term has ended. */
  const waitFor = async (mount: MountId, requests: number) => {
    const draw = { mount, ...limit, priority: "demand", wanted: 1, owed: 0 } as const;
    for (let i = 0; i < requests; i++)
      await rateLimits.take(draw, leaderTerm.signal).catch(() => new Promise(() => undefined));
  };
  return { rateLimits, waitFor };
}
