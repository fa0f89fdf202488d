import assert from "node:assert/strict";
import * as fc from "fast-check";
import { sample } from "../../../src/lib/collections/sampling.ts";

describe("A sample by size", () => {
  const sum = (sizes: readonly number[]) => sizes.reduce((total, size) => total + size, 0);

  it("keeps its limit and the total size", () => {
    const sizes = fc.array(
      fc.oneof(
        fc.integer({ min: 1, max: 9 }),
        fc.nat().map((n) => n + 1),
      ),
    );
    const property = fc.property(sizes, fc.nat(8), fc.nat(98), (all, below, seed) => {
      const drawn = sample(all, below + 1, (size) => size, (seed + 1) / 100);
      assert.ok(drawn.length <= below + 1);
      const total = sum(drawn.map(([size, factor]) => size * factor));
      assert.ok(Math.abs(total - sum(all)) <= 1e-9 * sum(all));
    });
    return fc.assert(property, { seed: 1, numRuns: 500 });
  });

  it("keeps a large item as it is, and is not fooled by a periodic pattern", () => {
    const items = Array.from({ length: 10_001 }, (_, index) => index);
    const drawn = sample(items, 101, (index) => (index === 10_000 ? 2 ** 60 : 1), 0.5);
    assert.deepEqual(drawn.pop(), [10_000, 1]);
    const early = sum(drawn.map(([index, factor]) => (index % 100 < 30 ? factor : 0)));
    assert.ok(Math.abs(early - 3000) <= 300, `${early}`);
  });
});
