/** Generates the metrics reference from the catalog. */
import { metricGroups, runtimeMetrics } from "../../src/metrics/catalog.ts";
import { bucketBoundsMs } from "../../src/metrics/histogram.ts";

const code = (text: string) => `\`${text}\``;

export function metricsReference(): string {
  const sections = Object.entries(metricGroups).map(([title, metrics]) => {
    const rows = Object.entries(metrics).map(
      ([name, { type, labelNames, help }]) =>
        `| ${code(labelNames.length > 0 ? `${name}{${labelNames.join(",")}}` : name)} | ${type} | ${help} |`,
    );
    const head = ["| Name and labels | Type | Meaning |", "|---|---|---|"];
    return [`## ${title}`, "", ...head, ...rows].join("\n");
  });
  return `# Metrics

Every process serves these metrics at \`/metrics\`; see [Monitoring](../operations/monitoring.md).
Counters start at zero when their process starts. Histogram buckets end at
${bucketBoundsMs.map((ms) => ms / 1000).join(", ")} seconds.

${sections.join("\n\n")}

## Runtime

All processes also export these standard metrics of prom-client:

${runtimeMetrics.map(code).join(", ")}
`;
}
