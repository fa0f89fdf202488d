import assert from "node:assert/strict";
import * as fc from "fast-check";
import {
  chooseDemotions,
  chooseVictims,
  isEvictable,
  isMovable,
} from "../../../src/worker/eviction/eviction.ts";

const candidate = fc.record({
  bytes: fc.nat(100),
  dirty: fc.boolean(),
  leases: fc.nat(1),
  writers: fc.nat(1),
});

describe("eviction", () => {
  it("skips data that is dirty, leased or being written, and frees enough or nothing", async () => {
    await fc.assert(
      fc.property(fc.array(candidate), fc.nat(500), (candidates, needed) => {
        const victims = chooseVictims(candidates, needed);
        const evictable = candidates.filter(isEvictable);
        const possible = evictable.reduce((sum, { bytes }) => sum + bytes, 0);
        if (victims === undefined) {
          assert.ok(possible < needed);
          return;
        }
        assert.ok(victims.every(isEvictable));
        assert.ok(victims.reduce((sum, { bytes }) => sum + bytes, 0) >= needed);
        // The victims are the oldest entries, and no more than needed.
        assert.deepEqual(victims, evictable.slice(0, victims.length));
        const without = victims.slice(0, -1).reduce((sum, { bytes }) => sum + bytes, 0);
        assert.ok(victims.length === 0 || without < needed);
      }),
    );
  });

  it("evicts pinned data only as a last resort for required space", async () => {
    const pinnable = fc.record({ bytes: fc.nat(100), dirty: fc.boolean(), pinned: fc.boolean() });
    await fc.assert(
      fc.property(fc.array(pinnable), fc.nat(500), fc.boolean(), (all, needed, giveWay) => {
        const candidates = all.map((each) => ({ ...each, leases: 0, writers: 0 }));
        const isPinned = (each: (typeof candidates)[number]) => each.pinned;
        const victims = chooseVictims(candidates, needed, { isPinned, giveWay });
        const evictable = candidates.filter(isEvictable);
        const others = evictable.filter((each) => !each.pinned);
        const order = giveWay ? [...others, ...evictable.filter(isPinned)] : others;
        const possible = order.reduce((sum, { bytes }) => sum + bytes, 0);
        if (victims === undefined) assert.ok(possible < needed);
        else assert.deepEqual(victims, order.slice(0, victims.length));
      }),
    );
  });

  it("frees only eligible data, from the high watermark down to the low one and no further", async () => {
    await fc.assert(
      fc.property(
        fc.array(fc.record({ candidate, canLeave: fc.boolean() })),
        fc.nat(1000),
        fc.nat(1000),
        (all, one, other) => {
          const [lowBytes, highBytes] = [Math.min(one, other), Math.max(one, other)];
          const usedBytes = all.reduce((sum, each) => sum + each.candidate.bytes, 0);
          const allowed = new Map(all.map((each) => [each.candidate, each.canLeave]));
          const leavers = [
            ...chooseDemotions(
              ...[allowed.keys(), usedBytes, { highBytes, lowBytes }],
              (each) => allowed.get(each)!,
            ),
          ];
          const left = leavers.reduce((rest, each) => rest - each.bytes, usedBytes);
          assert.ok(leavers.every((each) => isMovable(each) && allowed.get(each)));
          if (usedBytes <= highBytes) assert.deepEqual(leavers, []);
          else assert.ok(left >= lowBytes);
          // The tier stays above the watermark only if nothing more can be evicted.
          const staying = all.filter(
            (each) =>
              each.canLeave && isMovable(each.candidate) && !leavers.includes(each.candidate),
          );
          if (left > highBytes) {
            assert.ok(staying.every((each) => left - each.candidate.bytes < lowBytes));
          }
        },
      ),
    );
  });
});
