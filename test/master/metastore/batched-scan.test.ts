import assert from "node:assert/strict";
import * as fc from "fast-check";
import { scanNearbyRanges } from "../../../src/master/metastore/batched-scan.ts";
import type { KeyValue, ScanRange } from "../../../src/master/metastore/types.ts";

describe("merged ranges", () => {
  it("return the same rows as separate reads", async () => {
    const keyOf = (i: number) => String(1000 + i);
    const place = fc.nat(400);
    const range = fc.tuple(place, fc.nat(100), fc.nat(9), fc.option(fc.nat(3), { nil: undefined }));
    const many = { minLength: 16, maxLength: 80 };
    let surveyed = 0;
    const property = fc.property(
      fc.uniqueArray(place, { size: "max", maxLength: 300 }),
      fc.array(range, { size: "max", ...many }),
      async (places, wanted) => {
        const rows = places
          .map(keyOf)
          .sort()
          .map((key): KeyValue => [key, new Uint8Array(0)]);
        const read = async ({ since, from, to }: ScanRange, limit?: number) => [
          ...rows.filter(([key]) => since! <= key && key < from).slice(-1),
          ...rows.filter(([key]) => from <= key && key < to).slice(0, limit),
        ];
        const ranges = wanted.map(([at, reach, length, limit]) => ({
          since: keyOf(at - reach),
          from: keyOf(at),
          to: keyOf(at + length),
          limit,
        }));
        for (const [each, found] of await scanNearbyRanges(ranges, read)) {
          assert.deepEqual(found, await read(each, each.limit));
          surveyed++;
        }
      },
    );
    await fc.assert(property);
    assert.ok(surveyed > 100);
  });
});
