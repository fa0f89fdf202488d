import assert from "node:assert/strict";
import { GhostTable } from "../../../src/worker/eviction/eviction-history.ts";
import { keyOf, policyHitRate, readTrace, SimulatedCache } from "../../support/access-trace.ts";
import { shuffled } from "../tools.ts";

const fileCount = 2000;

describe("the eviction policy", () => {
  for (const epochMs of [1000, 3_600_000, 86_400_000]) {
    for (const part of [0.1, 0.25, 0.5, 0.75]) {
      it(`keeps ${part} of a shuffled scan with epochs of ${epochMs} ms, and adapts to new data`, () => {
        const cache = new SimulatedCache(part * fileCount);
        let nowMs = 0;
        const epoch = (first: number) => {
          const counts = { hit: 0, stored: 0, refused: 0 };
          for (const file of shuffled(fileCount, nowMs)) {
            counts[cache.read(first + file, 1, (nowMs += epochMs / fileCount))] += 1;
          }
          return counts;
        };
        // Returning to the first data set takes one pass more than a new one.
        for (const [first, warmUps] of [
          [0, 2],
          [fileCount, 2],
          [0, 3],
        ] as const) {
          for (let i = 0; i < warmUps; i++) epoch(first);
          for (let i = 0; i < 3; i++) {
            const { hit, stored } = epoch(first);
            assert.ok(hit >= 0.97 * part * fileCount, `${hit} hits`);
            assert.ok(stored <= 0.01 * fileCount, `${stored} writes`);
          }
        }
      });
    }
  }

  it("has at least the hit rate of LRFU on a build workload", () => {
    const trace = readTrace("build");
    // Measured with a half-life of one hour.
    const lrfu = { 0.1: 0.323, 0.2: 0.347, 0.35: 0.397, 0.5: 0.432, 0.7: 0.44 };
    for (const [part, rate] of Object.entries(lrfu)) {
      assert.ok(policyHitRate(trace, Number(part)) >= rate, part);
    }
  });

  it("remembers twelve times the cache, and forgets older misses", () => {
    const table = new GhostTable(10_000);
    const count = 500_000;
    for (let file = 0; file < count; file++) table.set(keyOf(file), file % 65_536, 1);
    const knownOf = (from: number, length: number) =>
      Array.from({ length }, (_, i) => from + i).filter(
        (file) => table.get(keyOf(file)) === file % 65_536,
      ).length;
    assert.ok(knownOf(count - 120_000, 120_000) > 119_500);
    assert.equal(knownOf(0, 100_000), 0);
  });
});
