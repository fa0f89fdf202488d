/**
 * The metrics of one process. Most values are read from their components during a scrape, and so
 * cost nothing between scrapes.
 */
import { collectDefaultMetrics, Gauge, type Metric, Registry } from "prom-client";
import { waitAtMost } from "../lib/clock.ts";
import type { Logger } from "../lib/logger.ts";
import { FailureLog } from "../lib/retry/failure-log.ts";
import { catalog, type MetricDefinition, type MetricName, runtimeMetrics } from "./catalog.ts";
import { LatencyHistogram } from "./histogram.ts";

type Value = number | boolean;
/**
 * A metric's current value or, for a metric with labels, a map from label value to metric value. The
 * values of several labels are joined by commas. Undefined omits the metric from the scrape.
 */
export type Reading = Value | Readonly<Record<string, Value>> | undefined;

/**
 * How long a scrape waits for one metric's value, so that a hung disk does not block all others.
 */
const readingTimeoutMs = 900;
/**
 * If reading a metric times out, its previous value is reported, provided it is at most this old.
 * Timeouts are likely during a fault, when a gap in the metric would reset pending alerts.
 */
const maxReadingAgeMs = 120_000;

/** One metric and its values, in prom-client's JSON format. */
export interface MetricSamples {
  readonly name: string;
  readonly type: MetricDefinition["type"];
  readonly values: readonly object[];
}

export class Metrics {
  readonly #registry = new Registry();
  readonly #failures: FailureLog;
  #render = () => this.#registry.metrics();
  #rendering: Promise<string> | undefined;

  constructor(logger: Logger) {
    this.#failures = new FailureLog("the reading of a metric", { logger });
  }

  /** Adds the CPU, memory and garbage collection metrics of Node. */
  addRuntimeMetrics(): void {
    const register = new Registry();
    // Sample event loop lag rarely. The default would wake an idle process 100 times a second.
    collectDefaultMetrics({ register, eventLoopMonitoringPrecision: 60_000 });
    for (const name of runtimeMetrics) {
      const metric = register.getSingleMetric(name);
      if (metric !== undefined) this.#registry.registerMetric(metric);
    }
  }

  histogram(name: MetricName<"histogram">): LatencyHistogram {
    const histogram = new LatencyHistogram(name, catalog[name]);
    this.#put(name, histogram);
    return histogram;
  }

  gauge(name: MetricName<"gauge">): Gauge {
    const gauge = new Gauge({ name, ...catalog[name], registers: [] });
    this.#put(name, gauge);
    return gauge;
  }

  /** Adds a metric whose value `read` returns at each scrape. Calls of `read` never overlap. */
  collect(name: MetricName<"counter" | "gauge">, read: () => Reading | Promise<Reading>): void {
    const { type, help, labelNames } = catalog[name];
    let pending: Promise<void> | undefined;
    let latest: { reading: Reading; atMs: number } = { reading: undefined, atMs: 0 };
    const refresh = async () => {
      const reading = await Promise.resolve()
        .then(read)
        .catch((err: unknown): Reading => {
          this.#failures.failed(err, { name }, name);
          return undefined;
        });
      if (reading !== undefined) this.#failures.succeeded(name);
      latest = { reading, atMs: performance.now() };
      pending = undefined;
    };
    const get = async () => {
      await (pending ??= waitAtMost(readingTimeoutMs, refresh()));
      const isRecent = performance.now() - latest.atMs < maxReadingAgeMs;
      const reading = isRecent ? latest.reading : undefined;
      return { name, type, help, values: samplesOf(reading, labelNames) };
    };
    this.#put(name, { name, get });
  }

  /** Replaces a metric of the same name, because a worker can restart within its process. */
  #put(name: string, metric: object): void {
    this.#registry.removeSingleMetric(name);
    this.#registry.registerMetric(metric as Metric);
  }

  /** Returns the metrics of this process alone. */
  async samples(): Promise<MetricSamples[]> {
    return (await this.#registry.getMetricsAsJSON()) as unknown as MetricSamples[];
  }

  /** Replaces the source of `render`, in a server of several processes. Its calls never overlap. */
  renderWith(render: () => Promise<string>): void {
    this.#render = render;
  }

  /** Returns all metrics in the Prometheus text format. Concurrent scrapes share one result. */
  render(): Promise<string> {
    return (this.#rendering ??= this.#render().finally(() => {
      this.#rendering = undefined;
    }));
  }
}

function samplesOf(
  reading: Reading,
  names: readonly string[],
): { labels: object; value: number }[] {
  if (reading === undefined) return [];
  if (typeof reading !== "object") return [{ labels: {}, value: Number(reading) }];
  const labelsOf = (key: string) =>
    Object.fromEntries(
      (names.length > 1 ? key.split(",") : [key]).map((each, i) => [names[i]!, each]),
    );
  return Object.entries(reading).map(([key, value]) => ({
    labels: labelsOf(key),
    value: Number(value),
  }));
}
