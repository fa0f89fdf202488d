import assert from "node:assert/strict";
import fc from "fast-check";
import { IndexedHeap } from "../../../src/lib/collections/indexed-heap.ts";

describe("indexed heap", () => {
  it("orders items by rank, then by age, after any sets and deletes", () => {
    const item = fc.nat(20);
    const step = fc.oneof(
      fc.record({ item, rank: fc.integer({ min: -5, max: 5 }) }),
      fc.record({ item, rank: fc.constant(undefined) }),
    );
    fc.assert(
      fc.property(fc.array(step, { maxLength: 100 }), (steps) => {
        const ranking = new IndexedHeap<number>();
        let model: { item: number; rank: number }[] = [];
        for (const { item: each, rank } of steps) {
          model = model.filter((known) => known.item !== each);
          if (rank === undefined) {
            ranking.delete(each);
          } else {
            ranking.set(each, rank);
            model.push({ item: each, rank });
          }
          const sorted = model.toSorted((a, b) => a.rank - b.rank);
          assert.deepEqual(
            [...ranking],
            sorted.map((known) => known.item),
          );
          assert.equal(ranking.size, model.length);
          assert.equal(ranking.rankOf(each), rank);
        }
      }),
    );
  });

  it("visits only as many items as requested [slow]", () => {
    const ranking = new IndexedHeap<number>();
    for (let item = 0; item < 100_000; item++) ranking.set(item, (item * 7919) % 100_003);
    const first: number[] = [];
    for (const item of ranking) {
      first.push(item);
      if (first.length === 3) break;
    }
    assert.deepEqual(
      first.map((item) => ranking.rankOf(item)),
      [0, 1, 2],
    );
  });
});
