/** Records the latency and errors of RPC calls and HTTP requests. */
import { WeirError } from "../lib/errors.ts";
import { Overloaded } from "../lib/fair-queue.ts";
import type { Metrics } from "./registry.ts";

interface Call {
  readonly method: string;
  /**
   * When the call arrived, on the `performance.now` clock. Undefined if its latency is not
   * recorded.
   */
  readonly receivedMs?: number | undefined;
  readonly result: unknown;
}

/**
 * Returns a function for the `onOutcome` hook of an RPC server. `otherRefusals` counts the requests
 * that the process has pushed back elsewhere.
 */
export function rpcObserver(metrics: Metrics, otherRefusals = () => 0): (call: Call) => void {
  let refusals = 0;
  metrics.collect("weir_refused_requests_total", () => refusals + otherRefusals());
  const durations = metrics.histogram("weir_rpc_duration_seconds");
  // Export these counters as 0 from the start, or Prometheus's rate() would miss the first error.
  const errors: Record<string, number> = { Internal: 0, Unauthenticated: 0 };
  metrics.collect("weir_rpc_errors_total", () => errors);
  return ({ method, receivedMs, result }) => {
    if (receivedMs !== undefined) durations.observe(performance.now() - receivedMs, method);
    if (result instanceof Overloaded) refusals++;
    if (result instanceof WeirError) errors[result.code] = (errors[result.code] ?? 0) + 1;
  };
}

export interface HttpExchange {
  readonly method: string;
  /** The pattern of the matching route, never the URL. Undefined if no route matched. */
  readonly route: string | undefined;
  readonly status: number;
  readonly durationMs: number;
}

/** Returns a function to call after each HTTP response. */
export function httpObserver(metrics: Metrics): (exchange: HttpExchange) => void {
  const durations = metrics.histogram("weir_http_request_duration_seconds");
  const responses: Record<string, number> = { 200: 0, 500: 0 };
  metrics.collect("weir_http_responses_total", () => responses);
  return ({ method, route, status, durationMs }) => {
    durations.observe(durationMs, route === undefined ? "other" : method, route ?? "other");
    responses[status] = (responses[status] ?? 0) + 1;
  };
}
