import assert from "node:assert/strict";
import { Overloaded } from "../../../src/lib/fair-queue.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import type { Outages } from "../../../src/rpc/leader-discovery/outages.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { layoutInStore, readerOf } from "../reader-of.ts";

/** Reads a file whose first three streams are each refused after a whole operation timeout. */
function readWhile(isThrottled: boolean): Promise<number> {
  const clock = new ManualClock();
  let refusals = 0;
  async function* read() {
    clock.advance(10_000);
    if (refusals++ < 3) throw new Overloaded("Cannot open a block stream: too many are open");
    yield Buffer.alloc(10);
  }
  const outages: Outages = {
    clock,
    operationTimeoutMs: 10_000,
    limitMs: 300_000,
    leaderlessAtMs: -Infinity,
    workers: async () => [],
    isThrottled: async () => isThrottled,
  };
  const layout = layoutInStore({ size: 10, blockSizeBytes: 100, fingerprint: "one" });
  const reader = readerOf(layout, { read }, [1 as WorkerId], { clock, outages });
  return clock.until(reader.readInto(Buffer.alloc(10), 0)).finally(() => reader.close());
}

describe("A read that finds no free stream", () => {
  it("outlasts its timeout only while a rate limit is reached", async () => {
    await assert.rejects(readWhile(false), { code: "Unavailable" });
    assert.equal(await readWhile(true), 10);
  });
});
