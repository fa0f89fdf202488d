/** Tests reading a lost file while it is being recomputed. */
import assert from "node:assert/strict";
import { Layouts } from "../../../src/client/read/layouts.ts";
import { MetadataCache } from "../../../src/client/metadata/cache.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import type { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { layoutInStore } from "../reader-of.ts";

const file = layoutInStore({ size: 10, blockSizeBytes: 100, fingerprint: "one" });

/**
 * Fakes a master whose first `times` layout requests time out because the file is not ready. The
 * request with the index `leaderless` finds no leader.
 */
function waitingFor(times: number, leaderless = -1) {
  const clock = new ManualClock();
  let asked = 0;
  const call = async (_method: unknown, { attemptTimeoutMs }: { attemptTimeoutMs: number }) => {
    const answer = { appliedIndex: 1, layout: file };
    if (asked++ >= times) return answer;
    clock.advance(attemptTimeoutMs);
    if (asked - 1 === leaderless) throw new WeirError("Unavailable", "no leader");
    return { ...answer, waitsFor: "no live worker takes jobs" };
  };
  const layouts = new Layouts({
    masters: { call } as unknown as MasterConnection,
    clock,
    cache: new MetadataCache(clock),
    operationTimeoutMs: 3000,
    recoveryWaitMs: 10_000,
    readType: "CACHE" as const,
  });
  return { layouts, clock };
}

describe("A reader of a lost file", () => {
  it("keeps retrying during recomputation, beyond the operation timeout", async () => {
    const { layouts, clock } = waitingFor(9);
    const startMs = clock.monotonicMs();
    assert.equal((await layouts.fetch(1 as InodeId, 0)).segments.length, file.segments.length);
    assert.equal(clock.monotonicMs() - startMs, 9000);
  });

  it("keeps waiting through elections, but only once it knows of a recomputation", async () => {
    await waitingFor(5, 2).layouts.fetch(1 as InodeId, 0);
    await assert.rejects(waitingFor(5, 0).layouts.fetch(1 as InodeId, 0), { code: "Unavailable" });
  });

  it("reports at its deadline what the recomputation was waiting for", async () => {
    const { layouts, clock } = waitingFor(99);
    const startMs = clock.monotonicMs();
    await assert.rejects(layouts.fetch(1 as InodeId, 0), (error: unknown) => {
      assert(error instanceof WeirError && error.code === "DeadlineExceeded");
      assert.match(error.message, /no live worker takes jobs/);
      return true;
    });
    assert.equal(clock.monotonicMs() - startMs, 10_000);
  });
});
