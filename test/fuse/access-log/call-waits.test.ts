import assert from "node:assert/strict";
import * as fc from "fast-check";
import { CallWaits } from "../../../src/fuse/access-log/call-waits.ts";
import { noWaits } from "../../../src/lib/access-log.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { asWait, endWait, type Wait, waitChannel } from "../../../src/lib/waits.ts";

describe("the waits of a call", () => {
  const [mine, other] = [[7 as InodeId], [8 as InodeId]];
  const range = { cause: "worker", isPrivate: true } as const;

  /** Returns the parts of a call that ends at 100. `waits` are in the order of their ends. */
  async function partsOf(
    waits: (Wait & { endMs: number })[],
    { isRead = false, startMs = 0 } = {},
  ) {
    let nowMs = 0;
    const all = new CallWaits(() => nowMs);
    nowMs = startMs;
    const call = all.watch(mine[0]!, { isRead });
    await call.run(async () => {
      for (const { endMs, ...wait } of waits) {
        nowMs = endMs;
        waitChannel.publish(wait);
      }
    });
    all.close();
    nowMs = 100;
    return Object.fromEntries(Object.entries({ ...call.times() }).filter(([, ms]) => ms !== 0));
  }

  it("count parallel requests once, and leave out the gaps between requests", async () => {
    const parts = await partsOf([
      { cause: "worker", files: mine, startMs: 10, endMs: 14 },
      { cause: "worker", files: mine, startMs: 11, endMs: 15 },
      { cause: "master", files: mine, startMs: 20, ufsMs: 20, workerMs: 10, endMs: 60 },
    ]);
    assert.deepEqual(parts, { masterMs: 10, workerMs: 15, ufsMs: 20 });
  });

  it("include only the rest of a request that began before the call", async () => {
    const ahead = { ...range, files: mine, startMs: 0, ufsMs: 50, endMs: 100 };
    const parts = await partsOf([ahead], { isRead: true, startMs: 80 });
    assert.deepEqual(parts, { workerMs: 10, ufsMs: 10 });
  });

  it("exclude a long poll that happens to end during the call", async () => {
    const poll = { cause: "master", method: "pollRelay", startMs: 0, endMs: 100 } as const;
    assert.deepEqual(await partsOf([poll]), {});
  });

  for (const isRead of [true, false]) {
    it(`of a cached ${isRead ? "read" : "lookup"} exclude other files' misses`, async () => {
      const waits = [
        { ...range, files: mine, startMs: 0, endMs: 40 },
        { ...range, files: other, startMs: 0, ufsMs: 80, endMs: 80 },
        { cause: "worker", method: "locatePages", files: other, startMs: 0, ufsMs: 90, endMs: 90 },
        { cause: "ufs", isPrivate: true, files: other, startMs: 0, endMs: 95 },
      ] as const;
      assert.deepEqual(await partsOf([...waits], { isRead }), { workerMs: 40 });
    });
  }

  it("include another call's batch where it has no wait of its own, unless it is a read", async () => {
    const waits = [
      { cause: "master", method: "mutate", files: other, startMs: 0, endMs: 60 },
      { cause: "worker", files: mine, startMs: 60, endMs: 80 },
      { cause: "worker", files: other, startMs: 50, endMs: 90 },
    ] as const;
    assert.deepEqual(await partsOf([...waits]), { masterMs: 60, workerMs: 30 });
    assert.deepEqual(await partsOf([...waits], { isRead: true }), { workerMs: 20 });
  });

  it("of a read exclude the loads that it has started for later reads", async () => {
    const load = { ...range, isAhead: true, files: mine, startMs: 0, ufsMs: 90, endMs: 90 };
    assert.deepEqual(await partsOf([load], { isRead: true }), {});
  });

  it("give a request that a worker has put off the cause of the one that ends it", async () => {
    const waits = [
      { ...range, files: mine, startMs: 0, isContinued: true, endMs: 80 },
      { ...range, files: mine, startMs: 80, ufsMs: 15, endMs: 100 },
    ];
    assert.deepEqual(await partsOf(waits, { isRead: true }), { workerMs: 25, ufsMs: 75 });
  });

  it("include read-ahead that began before the profile", async () => {
    const waits = [{ ...range, ufsMs: 500, endMs: 100 }];
    assert.deepEqual(await partsOf(waits, { isRead: true }), { ufsMs: 100 });
  });

  it("follow a call into the work that it starts, and into no other call's", async () => {
    const all = new CallWaits();
    const [first, second] = [mine, other].map(([inode]) => all.watch(inode!, { isRead: true }));
    const pause = () => new Promise((resolve) => setTimeout(resolve, 1));
    const waiting = first!.run(() => pause().then(() => asWait(range, pause())));
    await second!.run(() => waiting);
    all.close();
    endWait(undefined, range);
    assert.ok(first!.times().workerMs > 0);
    assert.deepEqual(second!.times(), noWaits);
  });

  it("never add up to more than the call", async () => {
    const time = fc.integer({ min: 0, max: 100 });
    const wait = fc.record({
      cause: fc.constantFrom("master", "worker", "ufs", "lock"),
      files: fc.constantFrom(mine, other, undefined),
      span: fc.tuple(time, time),
      ufsMs: time,
      workerMs: time,
      isPrivate: fc.boolean(),
      isContinued: fc.boolean(),
    });
    await fc.assert(
      fc.property(fc.array(wait), async (drawn) => {
        const waits = drawn
          .map(({ span, ...rest }) => ({
            ...rest,
            startMs: Math.min(...span),
            endMs: Math.max(...span),
          }))
          .sort((a, b) => a.endMs - b.endMs);
        const parts = Object.values(await partsOf(waits));
        assert.ok(parts.every((ms) => ms > -1e-9));
        assert.ok(parts.reduce((sum, ms) => sum + ms, 0) <= 100 + 1e-9);
      }),
    );
  });
});
