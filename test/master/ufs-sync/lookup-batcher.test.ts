import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { LookupBatcher } from "../../../src/master/ufs-sync/lookup-batcher.ts";
import { ManualClock } from "../../support/manual-clock.ts";

/** Starts lookups that take `tookMs`. `finish` ends some, and returns how many have been released. */
function start(count: number, tookMs = 30) {
  const clock = new ManualClock();
  const group = new LookupBatcher(clock);
  const ends: (() => void)[] = [];
  let released = 0;
  for (let i = 0; i < count; i++)
    void group.join(new Promise<void>((end) => ends.push(end))).then(() => released++);
  clock.advance(tookMs);
  const finish = async (more: number) => {
    for (const end of ends.splice(0, more)) end();
    await setImmediate();
    return released;
  };
  return { clock, group, finish };
}

describe("LookupBatcher", () => {
  it("releases half of a crowd at a time, and a lone lookup after it at once", async () => {
    const { group, finish } = start(64);
    assert.deepEqual([await finish(31), await finish(1), await finish(32)], [0, 32, 64]);
    assert.equal(await group.join(Promise.resolve("lone")), "lone");
  });

  for (const [commitMs, released] of [
    [2, 1],
    [20, 0],
  ] as const) {
    it(`releases ${released} of 8 lookups early if commits take ${commitMs} ms`, async () => {
      const { clock, group, finish } = start(8, 30 - commitMs);
      const commits = Array.from({ length: 20 }, () => group.timed(Promise.resolve()));
      clock.advance(commitMs);
      await Promise.all(commits);
      await finish(1);
      clock.advance(4);
      assert.equal(await finish(0), released);
      assert.equal(await finish(3 + released), 4 + released);
    });
  }

  it("stops waiting for slow lookups", async () => {
    const { clock, finish } = start(64);
    assert.equal(await finish(3), 0);
    clock.advance(60);
    assert.equal(await finish(0), 3);
  });
});
