import assert from "node:assert/strict";
import { pageBytes, stripeBytes } from "../../../src/blocks/pages.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { Chains } from "../../../src/worker/read/chains.ts";

describe("chains of workers", () => {
  let nowMs = 0;
  let chains: Chains;
  const owner = undefined;
  const join = (worker: number, from = 0, to = 32) =>
    chains.join("stripe", worker as WorkerId, {
      offset: stripeBytes + from * pageBytes,
      length: (to - from) * pageBytes,
    });

  beforeEach(() => (chains = new Chains({ monotonicMs: () => nowMs })));

  it("become a tree in which none of 100 workers has more than three followers", () => {
    const sources = Array.from({ length: 100 }, (_, i) => join(i + 1));
    assert.deepEqual(sources.slice(0, 4), [owner, 1, 2, 3]);
    for (const followers of Map.groupBy(sources, (each) => each).values())
      assert.ok(followers.length <= 3);
  });

  it("follow only a worker that has asked for all the pages, in any number of requests", () => {
    assert.deepEqual([join(1, 0, 16), join(2, 8, 24), join(1, 16, 32)], [owner, owner, owner]);
    assert.equal(join(3), 1);
  });

  it("do not send a worker that asks again to its own follower", () => {
    assert.deepEqual([join(1), join(2), join(1)], [owner, 1, owner]);
  });

  it("cost no redirect for a few pages, or long after the last copy", () => {
    assert.deepEqual([join(1, 0, 1), join(2, 0, 1), join(3)], [owner, owner, owner]);
    nowMs += 60_000;
    assert.equal(join(4), owner);
  });
});
