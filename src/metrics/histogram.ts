/**
 * A latency histogram for hot paths. The histogram in the prom-client library validates, sorts and
 * hashes the labels on every observation. This one needs only map lookups and allocates nothing;
 * prom-client just formats its output.
 */
import type { MetricDefinition } from "./catalog.ts";

/** Inclusive upper bounds of the buckets. */
export const bucketBoundsMs: readonly number[] = [
  0.1, 0.25, 0.5, 1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 10_000, 60_000,
];

class Series {
  /** Observations per bucket, not cumulative. The last bucket has no upper bound. */
  readonly counts = new Float64Array(bucketBoundsMs.length + 1);
  sumMs = 0;
}

export class LatencyHistogram {
  readonly name: string;
  readonly #definition: MetricDefinition;
  /** Keyed by the values of the first and the second label. */
  readonly #series = new Map<string, Map<string, Series>>();

  constructor(name: string, definition: MetricDefinition) {
    this.name = name;
    this.#definition = definition;
    if (definition.labelNames.length === 0) this.#add("", "");
  }

  /**
   * Records a duration. `first` and `second` are label values, in the order of the metric's
   * `labelNames`.
   */
  observe(durationMs: number, first = "", second = ""): void {
    const series = this.#series.get(first)?.get(second) ?? this.#add(first, second);
    let bucket = 0;
    while (bucket < bucketBoundsMs.length && durationMs > bucketBoundsMs[bucket]!) bucket++;
    series.counts[bucket]!++;
    series.sumMs += durationMs;
  }

  /** Returns the samples in seconds, in the shape that a prom-client registry expects. */
  get() {
    const { type, help, labelNames } = this.#definition;
    const values = [...this.#series].flatMap(([first, inner]) =>
      [...inner].flatMap(([second, series]) => {
        const labels = labelNames.map((label, i) => [label, i === 0 ? first : second] as const);
        return this.#samplesOf(series, Object.fromEntries(labels));
      }),
    );
    return { name: this.name, type, help, values };
  }

  #samplesOf({ counts, sumMs }: Series, labels: Readonly<Record<string, string>>) {
    let total = 0;
    const buckets = Array.from(counts, (count, i) => {
      const le = i < bucketBoundsMs.length ? bucketBoundsMs[i]! / 1000 : "+Inf";
      total += count;
      return { metricName: `${this.name}_bucket`, labels: { le, ...labels }, value: total };
    });
    return [
      ...buckets,
      { metricName: `${this.name}_sum`, labels, value: sumMs / 1000 },
      { metricName: `${this.name}_count`, labels, value: total },
    ];
  }

  #add(first: string, second: string): Series {
    const series = new Series();
    const inner = this.#series.get(first) ?? new Map<string, Series>();
    this.#series.set(first, inner.set(second, series));
    return series;
  }
}
