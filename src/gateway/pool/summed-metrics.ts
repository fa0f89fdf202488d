/** Combines the metrics of a gateway's processes. */
import { AggregatorRegistry } from "prom-client";
import type { MetricSamples } from "../../metrics/registry.ts";

type Samples = readonly MetricSamples[];

/** Sums counters, histograms and memory. All other gauges are those of the primary. */
export function renderSum(primary: Samples, children: readonly Samples[]): Promise<string> {
  const isSummed = ({ type, name }: MetricSamples) => type !== "gauge" || name.endsWith("_bytes");
  return sumByName([...primary, ...children.flat().filter(isSummed)]).metrics();
}

/** Adds the counters and histograms of a process that has ended to `totals`. */
export function withCountersOf(totals: Samples, ended: Samples): Samples {
  const sums = sumByName([...totals, ...ended.filter(({ type }) => type !== "gauge")]);
  return sums.getMetricsAsArray() as unknown as Samples;
}

function sumByName(samples: Samples) {
  return AggregatorRegistry.aggregate([samples.map((each) => ({ ...each, aggregator: "sum" }))]);
}
