/**
 * Counts the RPCs that some work causes. Calls that follow the clock are left out, so that a slow
 * machine has the same counts as a fast one.
 */
import type { ControlledProcess } from "./local-cluster.ts";

/** Only timers and long polls make these calls. cluster/idle.test.ts limits them. */
const periodic = /heartbeat|pinned|keepSession|confirmFeed|pollRelay|pollLookups|traffic/i;
/** How long a client caches these results. More frequent calls are counted. */
const cachedForMs: Record<string, number> = { workerChanges: 2000, mounts: 60_000 };

export interface Scrape {
  readonly text: string;
  /** The metrics were taken between these times. */
  readonly askedMs: number;
  readonly answeredMs: number;
}

/** Reads a server's metrics. */
export async function scrape(server: ControlledProcess): Promise<Scrape> {
  const { metricsUrl } = await server.ready();
  const askedMs = performance.now();
  const text = await (await fetch(new URL("/metrics", metricsUrl as string))).text();
  return { text, askedMs, answeredMs: performance.now() };
}

/** Returns all calls that a server has answered, by method. */
export function callsIn({ text }: Pick<Scrape, "text">): Map<string, number> {
  const rows = text.matchAll(/^weir_rpc_duration_seconds_count\{.*method="(\w+)".*\} (\d+)$/gm);
  return new Map([...rows].map(([, method, count]) => [method!, Number(count)]));
}

/** Returns the calls between two scrapes that time does not explain, by method. */
export function callsBetween(before: Scrape, after: Scrape): Map<string, number> {
  const earlier = callsIn(before);
  const elapsedMs = after.answeredMs - before.askedMs;
  const calls = [...callsIn(after)].map(([method, total]) => {
    const refreshes = Math.ceil(elapsedMs / (cachedForMs[method] ?? Infinity));
    return [method, total - (earlier.get(method) ?? 0) - refreshes] as const;
  });
  return new Map(calls.filter(([method, count]) => count > 0 && !periodic.test(method)));
}
