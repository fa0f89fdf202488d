import assert from "node:assert/strict";
import fc from "fast-check";
import { IndexedHeap } from "../../../src/lib/collections/indexed-heap.ts";
import { evictionScoreOfUse } from "../../../src/worker/eviction/eviction-order.ts";
import { byFuture, byOrder, hitRate, readTrace } from "../../support/access-trace.ts";

const lru = { halfLifeMs: 0 };
const steps = fc.array(fc.record({ file: fc.nat(8), afterMs: fc.nat(5000) }), { maxLength: 60 });

describe("eviction order", () => {
  it("LRU evicts the most recently used entry last", () => {
    fc.assert(
      fc.property(steps, (uses) => {
        const ranking = new IndexedHeap<number>();
        let model: number[] = [];
        let nowMs = 0;
        for (const { file, afterMs } of uses) {
          nowMs += afterMs;
          ranking.set(file, evictionScoreOfUse(lru, nowMs, ranking.rankOf(file)));
          model = [...model.filter((each) => each !== file), file];
          assert.deepEqual([...ranking], model);
        }
      }),
    );
  });

  it("LRFU evicts the lowest score first, halving the weight of an access every half-life", () => {
    const halfLifeMs = 10_000;
    fc.assert(
      fc.property(steps, (uses) => {
        const evictionScore = new Map<number, number>();
        const history = new Map<number, number[]>();
        let nowMs = 0;
        for (const { file, afterMs } of uses) {
          nowMs += afterMs;
          evictionScore.set(
            file,
            evictionScoreOfUse({ halfLifeMs }, nowMs, evictionScore.get(file)),
          );
          history.set(file, [...(history.get(file) ?? []), nowMs]);
        }
        for (const [file, usedMs] of history) {
          const weight = usedMs.reduce((sum, at) => sum + 2 ** ((at - nowMs) / halfLifeMs), 0);
          const shown = 2 ** (evictionScore.get(file)! - nowMs / halfLifeMs);
          assert.ok(Math.abs(shown - weight) < 1e-6 * weight, `${shown} instead of ${weight}`);
        }
      }),
    );
  });

  it("LRFU keeps frequently used data through a long scan, unlike LRU", () => {
    const working = Array.from({ length: 50 }, (_, file) => file);
    const others = Array.from({ length: 200 }, (_, i) => 50 + i);
    const all = [...working, ...working, ...working, ...others, ...working];
    const trace = {
      sizesKiB: Array.from({ length: 250 }, () => 1),
      uses: all.map((file, i) => ({ file, atMs: i * 1000 })),
    };
    const found = (halfLifeMs: number) =>
      Math.round(hitRate(trace, 0.4, byOrder({ halfLifeMs })) * all.length);
    assert.deepEqual([found(0), found(3_600_000)], [100, 150]);
  });

  it("LRFU matches or beats the hit rate of LRU on a build workload at any tier size [slow]", () => {
    const trace = readTrace("build");
    const parts = [0.1, 0.2, 0.35, 0.5, 0.7];
    const gains = parts.map((part) => {
      const found = (halfLifeMs: number) => hitRate(trace, part, byOrder({ halfLifeMs }));
      const [recent, frequent] = [found(0), found(3_600_000)];
      assert.ok(frequent <= hitRate(trace, part, byFuture(trace)));
      return frequent / recent;
    });
    assert.ok(
      gains.every((gain) => gain >= 1),
      gains.join(),
    );
    assert.ok(gains.reduce((sum, gain) => sum + gain, 0) / gains.length > 1.1, gains.join());
  });
});
