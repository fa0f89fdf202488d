import assert from "node:assert/strict";
import type { InflictedFault } from "../../../jepsen-like/nemesis.ts";
import { unavailabilityOf } from "../../../jepsen-like/report/availability.ts";
import { latencyPlot, ratePlot } from "../../../jepsen-like/report/plots.ts";
import type { ShownOperation } from "../../../jepsen-like/report/shown.ts";
import { tableOf } from "../../../jepsen-like/report/table.ts";
import { barsOf, timelinePage } from "../../../jepsen-like/report/timeline.ts";
import { operation } from "../checkers/operations.ts";

const ms = 1_000_000;
const at = (client: number, from: number, to: number, output: object | string = {}, name = "a") =>
  operation<object, object>(client, [from * ms, to * ms], { kind: "write", name }, output);
const fault = (kind: string, from: number, to: number): InflictedFault => ({
  kind,
  victim: "master-1",
  afterMs: 0,
  lastsMs: to - from,
  beganNs: BigInt(from * ms),
  endedNs: BigInt(to * ms),
});

const isWrite = () => true;

describe("the report of a fault run", () => {
  it("shows the write downtime for each kind of fault", () => {
    const history = [0, 10, 110, 120, 150, 160, 460, 470].map((end) => at(0, end, end));
    // The late final read does not count.
    history.push(at(-1, 9000, 9000));
    const faults = [fault("kill", 15, 100), fault("kill", 155, 200), fault("stop", 125, 130)];
    faults.push(fault("kill", 480, 490));
    assert.deepEqual(unavailabilityOf({ history, faults, isWrite }), [
      { kind: "kill", faults: 2, p50Ms: 100, p99Ms: 300, longestMs: 300 },
      { kind: "stop", faults: 1, p50Ms: 30, p99Ms: 30, longestMs: 30 },
    ]);
    // Failures are not acknowledgements, and the time after the last write may simply be idle.
    const failed = [at(0, 0, 1), at(0, 20, 21, "Unavailable"), at(0, 50, 51)];
    assert.equal(unavailabilityOf({ history: failed, faults, isWrite })[0]!.longestMs, 50);
    assert.deepEqual(unavailabilityOf({ history: failed.slice(0, 1), faults, isWrite }), []);
  });

  it("escapes malicious names", () => {
    const hostile = `</script><img src=x onerror="alert(1)"><!--<script>{{data}}$&`;
    const history = [at(0, 0, 5, {}, hostile)];
    const run = {
      workload: hostile,
      seed: 1,
      summary: hostile,
      isGood: false,
      history,
      isWrite,
      faults: [{ ...fault("kill", 1, 2), victim: hostile }],
      violations: [{ explanation: hostile, operations: history }],
    };
    const page = timelinePage(run);
    assert(!page.includes("<img") && !page.includes("<!--"));
    assert.equal(page.match(/<script/g)!.length, 2);
    const [, data] = /<script type="application\/json" id="data">(.*?)<\/script>/s.exec(page)!;
    const read = JSON.parse(data!) as { violations: { explanation: string; bars: number[] }[] };
    assert.deepEqual(read.violations, [{ explanation: hostile, bars: [0] }]);
    for (const plot of [latencyPlot(run), ratePlot(run)]) assert(!plot.includes("<img"));
  });

  it("samples a long history but keeps violations and unanswered operations", () => {
    const history: ShownOperation[] = Array.from({ length: 5000 }, (_, i) =>
      at(i % 5, i, i + 3, i % 1000 === 7 ? "?" : {}),
    );
    const wrong = new Set([history[3]!, history[4000]!]);
    const bars = barsOf(history, wrong, 1000);
    assert(bars.length <= 1000 && bars.length > 900, String(bars.length));
    assert.equal(bars.filter(({ isWrong }) => isWrong).length, 2);
    assert.equal(bars.filter(({ operation: { result } }) => result.kind === "unknown").length, 5);
    assert.equal(barsOf(history, wrong, 5000).length, 5000);
  });

  it("puts a client's concurrent operations in separate rows", () => {
    const bars = barsOf([at(0, 0, 9), at(0, 1, 3), at(0, 4, 5), at(1, 1, 2)], new Set());
    assert.deepEqual(
      bars.map(({ client, row }) => [client, row]),
      [
        [0, 0],
        [0, 1],
        [1, 0],
        [0, 1],
      ],
    );
  });

  it("draws runs that are empty, instantaneous or have gaps", () => {
    for (const history of [[], [at(0, 0, 0)], [at(0, 0, 1), at(0, 9000, 9001, "?")]]) {
      for (const plot of [latencyPlot, ratePlot]) {
        const svg = plot({ history, faults: [fault("kill", 0, 1)] });
        assert.doesNotMatch(svg, /NaN|Infinity|undefined/);
      }
    }
  });

  it("has a row of Markdown for each run", () => {
    const unavailability = [{ kind: "kill", faults: 2, p50Ms: 100, p99Ms: 1300, longestMs: 1300 }];
    const operations = { ok: 12_000, failed: 3, unknown: 4 };
    const summary = {
      workload: "bank",
      seed: 1,
      isGood: true,
      operations,
      faults: 2,
      violations: 0,
      unavailability,
      pooled: { kind: "all", faults: 2, p50Ms: 100, p99Ms: 1300, longestMs: 1300 },
    };
    const [, , row] = tableOf([{ workload: "bank", nemesis: "kill", summary }]).split("\n");
    assert.equal(row, "| bank | kill | 12,000 | 4 | 2 | 100 / 1,300 / 1,300 | 0 |");
  });
});
