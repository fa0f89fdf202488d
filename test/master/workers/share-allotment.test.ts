import assert from "node:assert/strict";
import { allot, reservationsOf } from "../../../src/master/workers/share-allotment.ts";
import type { ShareUse } from "../../../src/rpc/protocol/types/cache-shares.ts";
import { noUse } from "../../../src/rpc/share-tree.ts";

const GiB = 1024 ** 3;

describe("the allotments of a share", () => {
  const share = (id: number, minBytes?: number, maxBytes?: number, parent = 0) => ({
    id,
    parent,
    minBytes,
    maxBytes,
  });
  /** Divides a share of 64 GiB between equal workers, whose uses are in GiB. */
  function allotted(...uses: Partial<ShareUse>[]) {
    const holdings = uses.map((use) => ({
      fraction: 1 / uses.length,
      use: { ...noUse, ...Object.fromEntries(Object.entries(use).map(([k, n]) => [k, n * GiB])) },
    }));
    const all = allot(share(1, 64 * GiB, 64 * GiB), 64 * GiB, holdings);
    const limitsOf = (use: "bytes" | "pinnedBytes" | "copyBytes") =>
      all.map(({ max }) => Math.round(max![use] / GiB));
    const mins = all.map(({ minBytes }) => Math.round(minBytes / GiB));
    return { mins, limitsOf, exceeded: all[0]!.max!.exceeded };
  }

  it("protect data that is all on one worker", () => {
    const { mins, exceeded } = allotted({ bytes: 64 }, {});
    assert.deepEqual([mins, exceeded], [[64, 32], []]);
  });

  it("make room on a worker that has joined, at the cost of the fullest", () => {
    const { limitsOf, exceeded } = allotted({ bytes: 54 }, { bytes: 10 }, { bytes: 4 }, {});
    assert.deepEqual([limitsOf("bytes"), exceeded], [[50, 50, 50, 50], ["bytes"]]);
  });

  it("take clean data elsewhere for what one worker cannot evict", () => {
    const { limitsOf } = allotted({ bytes: 60, dirtyBytes: 60 }, { bytes: 30 });
    assert.deepEqual(limitsOf("bytes"), [60, 4]);
  });

  it("leave second copies only the rest of the maximum", () => {
    const { limitsOf, exceeded } = allotted({ bytes: 60 }, { copyBytes: 60 });
    assert.deepEqual([limitsOf("copyBytes")[1], exceeded], [4, ["copyBytes"]]);
  });

  it("never offer the same room for pins twice", () => {
    const pinned = (bytes: number) => ({ bytes, pinnedBytes: bytes });
    assert.deepEqual(allotted(pinned(40), {}).limitsOf("pinnedBytes"), [52, 12]);
    assert.deepEqual(allotted(pinned(90), {}).limitsOf("pinnedBytes"), [64, 0]);
  });

  it("reduce minimums that do not fit in proportion, at each level", () => {
    const shares = [share(1, 100), share(2, undefined, 200), share(3, 300, undefined, 2)];
    shares.push(share(4, 100, undefined, 2));
    const reserved = (capacity: number) =>
      shares.map(({ id }) => reservationsOf(shares, capacity).get(id));
    assert.deepEqual(reserved(1000), [100, 200, 150, 50]);
    assert.deepEqual(reserved(150), [50, 100, 75, 25]);
  });
});
