import assert from "node:assert/strict";
import * as fc from "fast-check";
import { Column } from "../../../src/lib/collections/column.ts";
import { RowHeap } from "../../../src/lib/collections/row-heap.ts";

describe("row heap", () => {
  it("orders the rows of several heaps by rank, after any additions and deletions", async () => {
    const step = fc.record({
      row: fc.nat(40).map((row) => 300 * row),
      rank: fc.option(fc.integer({ min: -20, max: 20 })),
      heap: fc.nat(1),
    });
    await fc.assert(
      fc.property(fc.array(step, { size: "large" }), (steps) => {
        const model = new Map<number, { rank: number; heap: number }>();
        const rankOf = (row: number) => model.get(row)!.rank;
        const positions = new Column(Int32Array);
        const heaps = [new RowHeap(rankOf, positions), new RowHeap(rankOf, positions)];
        for (const { row, rank, heap } of steps) {
          if (model.has(row)) heaps[model.get(row)!.heap]!.delete(row);
          model.delete(row);
          if (rank === null) continue;
          model.set(row, { rank, heap });
          heaps[heap]!.add(row);
        }
        const rows = [...RowHeap.ascending(heaps)];
        assert.deepEqual(new Set(rows), new Set(model.keys()));
        const ranks = [...model.keys()].map(rankOf).sort((a, b) => a - b);
        assert.deepEqual(rows.map(rankOf), ranks);
      }),
    );
  });
});
