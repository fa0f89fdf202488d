import assert from "node:assert/strict";
import * as fc from "fast-check";
import { stripeBytes } from "../../src/blocks/pages.ts";
import type { InodeId, WorkerId } from "../../src/lib/ids.ts";
import { type PlacedWorker, Placement } from "../../src/rpc/placement.ts";

const MiB = 1024 * 1024;

function workersOf(uuids: readonly string[]): PlacedWorker[] {
  const tiers = [{ quotaBytes: 1024 * MiB }];
  return uuids.map((uuid, i) => ({ id: (i + 1) as WorkerId, uuid, state: "live", tiers }));
}

function sharesOf(owners: readonly WorkerId[]): Map<WorkerId, number> {
  const shares = new Map<WorkerId, number>();
  for (const id of owners) shares.set(id, (shares.get(id) ?? 0) + 1);
  return shares;
}

/** Nine equal workers, and 1,000 stripes of one object. */
const cluster = fc
  .tuple(
    fc.uniqueArray(fc.noBias(fc.uuid()), { minLength: 9, maxLength: 9 }),
    fc.maxSafeNat(),
    fc.constantFrom(MiB / 16, MiB, 64 * MiB),
  )
  .map(([uuids, inode, blockSizeBytes]) => ({
    workers: workersOf(uuids),
    stripes: Array.from({ length: 1000 }, (_, i) => {
      const offset = i * Math.min(stripeBytes, blockSizeBytes);
      return { inode: inode as InodeId, offset, blockSizeBytes };
    }),
  }));

async function check(
  claim: (value: ReturnType<typeof cluster.generate>["value"]) => void,
  numRuns = 20,
) {
  await fc.assert(fc.property(fc.noShrink(cluster), claim), { numRuns });
}

describe("Placement", () => {
  it("gives the fullest of 8 workers at most 1.3 times the mean of 1,000 stripes", async () => {
    await check(({ workers, stripes }) => {
      const placement = new Placement(workers.slice(0, 8));
      const shares = sharesOf(stripes.map((each) => placement.owner(each)!));
      for (const count of shares.values()) assert.ok(count <= 1.3 * 125, `${count}`);
    }, 200);
  });

  it("moves at most 15 % of the stripes when a ninth worker joins, all to that worker", async () => {
    await check(({ workers, stripes }) => {
      const [before, after] = [new Placement(workers.slice(0, 8)), new Placement(workers)];
      const moved = stripes.filter((each) => before.owner(each) !== after.owner(each));
      assert.ok(moved.length <= 150, `${moved.length}`);
      for (const each of moved) assert.deepEqual(after.rank(each), [9, ...before.rank(each)]);
    }, 100);
  });

  it("spreads small files in proportion to capacity", () => {
    const sized = workersOf(["a", "b", "c"]).map((each) => {
      return { ...each, tiers: [{ quotaBytes: MiB }, { quotaBytes: (each.id ** 2 - 1) * MiB }] };
    });
    const placement = new Placement(sized);
    const inodes = Array.from({ length: 140_000 }, (_, i) => i as InodeId);
    const ownerOf = (inode: InodeId) => placement.owner({ inode, offset: 0, blockSizeBytes: MiB })!;
    for (const [id, count] of sharesOf(inodes.map(ownerOf))) {
      assert.ok(Math.abs(count / (10_000 * id ** 2) - 1) < 0.04, `${count} on worker ${id}`);
    }
  });

  it("moves nothing while a worker restarts, and lets the next in rank stand in", async () => {
    await check(({ workers, stripes }) => {
      const [first, ...others] = workers;
      const before = new Placement(workers);
      const during = new Placement([...others, { ...first!, state: "lost", mayReturn: true }]);
      const without = new Placement([...others, { ...first!, state: "lost" }]);
      assert.equal(during.signature, before.signature);
      for (const each of stripes.slice(0, 100)) {
        assert.deepEqual(during.rank(each), before.rank(each));
        assert.deepEqual(during.rankLive(each), without.rank(each));
        assert.ok(!without.rank(each).includes(first!.id));
      }
    });
  });

  it("gives a draining worker no stripes, but knows where it ranked", async () => {
    await check(({ workers, stripes }) => {
      const before = new Placement(workers);
      const draining = new Placement(workers.map((each) => ({ ...each, draining: each.id === 1 })));
      for (const each of stripes.slice(0, 100)) {
        assert.deepEqual(draining.rankAll(each), before.rank(each));
        assert.ok(!draining.rank(each).includes(1 as WorkerId));
      }
    });
  });

  it("ranks only the members of a zone that caches for itself", async () => {
    await check(({ workers, stripes }) => {
      const zoned = workers.map((each) => ({ ...each, cacheZone: each.id <= 3 ? "a" : "b" }));
      const placement = new Placement(zoned);
      for (const each of stripes.slice(0, 100)) {
        const all = placement.rank(each);
        const inZone = all.filter((id) => id <= 3);
        assert.deepEqual(placement.rank(each, "a"), inZone);
        assert.equal(placement.owner(each, "a"), inZone[0]);
        assert.deepEqual(placement.rank(each, "empty"), all);
      }
    });
  });

  it("treats all bytes of a stripe alike, also if blocks end within a stripe", () => {
    const placement = new Placement(workersOf(["a", "b", "c", "d", "e", "f"]));
    const rank = (offset: number) =>
      placement.rank({ inode: 5 as InodeId, offset, blockSizeBytes: 12 * MiB });
    assert.deepEqual(rank(12 * MiB), rank(20 * MiB - 1));
    assert.notDeepEqual(rank(20 * MiB), rank(20 * MiB - 1));
  });

  it("gives a host's stripes of an immutable object to one of its workers, if it fits", async () => {
    await check(({ workers, stripes }) => {
      const hostOf = (id: WorkerId) => `${id % 3}`;
      const placement = new Placement(workers.map((each) => ({ ...each, host: hostOf(each.id) })));
      const owners = new Set<WorkerId>();
      for (const stripe of stripes.slice(0, 100)) {
        const [whole, huge] = [512 * MiB, 513 * MiB].map((wholeBytes) => ({
          ...stripe,
          wholeBytes,
        }));
        const rank = placement.rank(whole!);
        assert.deepEqual(rank.map(hostOf), placement.rank(stripe).map(hostOf));
        assert.deepEqual([placement.owner(whole!), new Set(rank).size], [rank[0], 9]);
        assert.deepEqual(placement.rank(huge!), placement.rank(stripe));
        owners.add(rank[0]!);
      }
      assert.equal(owners.size, 3);
      assert.ok(owners.has(placement.owner(stripes[0]!)!));
      const object = { ...stripes[0]!, wholeBytes: MiB };
      assert.equal(placement.soleOwner(object), undefined);
      const alone = new Placement(workers.map((each) => ({ ...each, host: "a" })));
      assert.equal(alone.soleOwner(object), alone.owner({ ...stripes[77]!, wholeBytes: MiB }));
    }, 5);
  });
});
