import assert from "node:assert/strict";
import { hitRatesOf } from "../../../src/client/monitoring/stats.ts";
import { TrafficHistory } from "../../../src/master/monitoring/traffic-history.ts";
import { type Traffic, trafficOf } from "../../../src/rpc/protocol/traffic.ts";

const startMs = 1e12;

function historyOf(...reports: [atMs: number, spanMs: number, counts: Partial<Traffic>][]) {
  const history = new TrafficHistory();
  for (const [atMs, spanMs, counts] of reports) {
    history.add({ traffic: trafficOf((key) => counts[key] ?? 0), spanMs }, startMs + atMs, 0);
  }
  return history;
}

const readsOf = (history: TrafficHistory) =>
  history.read(0, Infinity).map(({ traffic }) => Math.round(traffic.readBytes));

describe("TrafficHistory", () => {
  it("puts punctual reports and a closing client's report into the same second", () => {
    const history = historyOf([600, 0, { readBytes: 5 }], [1030, 1001, { readBytes: 100 }]);
    assert.deepEqual(readsOf(history), [105]);
  });

  it("spreads a long report, even one longer than the history", () => {
    assert.deepEqual(readsOf(historyOf([3000, 3000, { readBytes: 30 }])), [10, 10, 10]);
    assert.deepEqual(readsOf(historyOf([0, 1e9, { readBytes: 1e7 }])), Array(300).fill(10));
  });

  it("forgets old samples, and future ones after the clock was set back", () => {
    const history = historyOf([0, 1, {}], [400_000, 1, { readBytes: 1 }], [900_000, 1, {}]);
    history.prune(startMs + 400_000);
    assert.deepEqual(readsOf(history), [1]);
  });

  it("charges prefetched bytes to the next reads, but not to much later ones", () => {
    const history = historyOf(
      [1000, 1000, { missBytes: 100 }],
      [2000, 1000, { readBytes: 60 }],
      [3000, 1000, { readBytes: 80 }],
      [4000, 1000, { readBytes: 1, missBytes: 100 }],
      [9000, 1000, { readBytes: 10 }],
    );
    assert.deepEqual(hitRatesOf(history.read(0, Infinity)), [null, 0, 0.5, 0, 1]);
  });
});
