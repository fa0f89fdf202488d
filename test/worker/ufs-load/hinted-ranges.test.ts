import assert from "node:assert/strict";
import { type Clock, systemClock } from "../../../src/lib/clock.ts";
import { HintedRanges } from "../../../src/worker/ufs-load/hinted-ranges.ts";

describe("hinted ranges", () => {
  const range = { offset: 0, length: 10_000 };
  const bytes = Buffer.alloc(range.length, "abc");
  const steps = { enqueue: (work: () => Promise<void>) => work(), fetch: async () => bytes };
  let expire: () => void;
  const clock: Clock = { ...systemClock, after: (_, run) => ((expire = run), () => undefined) };

  it("keep their room until they are read, expire or fail", async () => {
    const hints = new HintedRanges(range.length, clock);
    assert.ok(await hints.add("a", range, steps));
    assert.deepEqual(await hints.take("a", { offset: 1, length: 9999 }), bytes.subarray(1));
    assert.equal(hints.take("a", { offset: 1, length: 10_000 }), undefined);
    assert.ok(!(await hints.add("b", range, steps)));
    await hints.take("a", { offset: 0, length: 1 });
    assert.ok(await hints.add("b", range, steps));
    expire();
    assert.ok(await hints.add("c", range, { ...steps, fetch: () => Promise.reject(new Error()) }));
    assert.ok(await hints.add("d", range, steps));
  });

  it("are cancelled by a reader that arrives while they are queued", async () => {
    const hints = new HintedRanges(range.length, clock);
    const enqueue = async (work: () => Promise<void>) => {
      assert.equal(hints.take("a", range), undefined);
      await work();
    };
    await hints.add("a", range, { enqueue, fetch: () => assert.fail("fetched") });
  });
});
