import assert from "node:assert/strict";
import * as fc from "fast-check";
import { SortedIds } from "../../../src/lib/collections/sorted-ids.ts";

describe("SortedIds", () => {
  it("agrees with a sorted array across many chunks", async () => {
    const run = fc.record({ adds: fc.boolean(), from: fc.nat(5000), count: fc.nat(2000) });
    await fc.assert(
      fc.property(fc.array(run, { maxLength: 10 }), (runs) => {
        const [ids, model] = [new SortedIds<number>(), new Set<number>()];
        for (const { adds, from, count } of runs) {
          for (let id = from; id < from + count; id++) {
            for (const set of [ids, model]) set[adds ? "add" : "delete"](id);
          }
        }
        const sorted = [...model].sort((a, b) => a - b);
        assert.deepEqual([ids.size, ...ids], [model.size, ...sorted]);
        const predecessors = [...sorted, Infinity].map((id) => ids.before(id));
        assert.deepEqual(predecessors, [undefined, ...sorted]);
      }),
      { numRuns: 30 },
    );
  });
});
