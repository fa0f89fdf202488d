import assert from "node:assert/strict";
import * as fc from "fast-check";
import { Histogram, Registry } from "prom-client";
import { silentLogger } from "../../src/lib/logger.ts";
import { catalog } from "../../src/metrics/catalog.ts";
import { bucketBoundsMs } from "../../src/metrics/histogram.ts";
import { Metrics } from "../../src/metrics/registry.ts";

function samplesIn(text: string): Map<string, number> {
  const lines = [...text.matchAll(/^(weir_.*) (\S+)$/gm)];
  return new Map(lines.map(([, series, value]) => [series!, Number(value)]));
}

describe("metrics registry", () => {
  it("exports the CPU time of the process", async () => {
    const metrics = new Metrics(silentLogger);
    metrics.addRuntimeMetrics();
    const before = process.cpuUsage();
    while (process.cpuUsage(before).user === 0);
    assert.ok(Number(/^process_cpu_seconds_total (\S+)$/m.exec(await metrics.render())![1]) > 0);
  });

  it("exports the same histogram as prom-client's own", async () => {
    const name = "weir_ufs_duration_seconds";
    const label = fc.constantFrom("a", "b", 'q"\\\n');
    const duration = fc.oneof(fc.constantFrom(...bucketBoundsMs), fc.nat(100_000));
    const property = fc.property(fc.array(fc.tuple(duration, label, label)), async (all) => {
      const [metrics, registry] = [new Metrics(silentLogger), new Registry()];
      const buckets = bucketBoundsMs.map((ms) => ms / 1000);
      const reference = new Histogram({ name, ...catalog[name], buckets, registers: [registry] });
      const histogram = metrics.histogram(name);
      for (const [ms, scheme, operation] of all) {
        histogram.observe(ms, scheme, operation);
        reference.observe({ scheme, operation }, ms / 1000);
      }
      const actual = samplesIn(await metrics.render());
      const expected = samplesIn(await registry.metrics());
      assert.equal(actual.size, expected.size);
      for (const [key, value] of expected) assert(Math.abs(actual.get(key)! - value) < 1e-9, key);
    });
    await fc.assert(property);
  });

  it("omits a reading that fails or hangs, and does not repeat a hung one [slow]", async () => {
    const metrics = new Metrics(silentLogger);
    let calls = 0;
    metrics.collect("weir_ready", () => true);
    metrics.collect("weir_raft_term", () => assert.fail("broken"));
    metrics.collect("weir_master_disk_available_bytes", () => new Promise(() => calls++));
    for (let i = 0; i < 2; i++) {
      assert.deepEqual([...samplesIn(await metrics.render())], [["weir_ready", 1]]);
    }
    assert.equal(calls, 1);
  });

  it("serves the previous value while a reading is slow [slow]", async () => {
    const metrics = new Metrics(silentLogger);
    const readings = [{ fullDisk: 1 }, new Promise<never>(() => undefined)];
    metrics.collect("weir_cluster_problems", () => readings.shift());
    for (let i = 0; i < 2; i++) assert.match(await metrics.render(), /\{kind="fullDisk"\} 1/);
  });
});
