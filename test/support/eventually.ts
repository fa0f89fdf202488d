/** Lets tests wait for a condition instead of a fixed time. */
import { sleep } from "../../src/lib/clock.ts";

/**
 * Polls with backoff until `probe` returns neither `undefined` nor `false`, and returns its value.
 * `intervalMs` replaces the backoff with a fixed interval.
 * @throws Error naming `what` after `timeoutMs`, with the last error of `probe` as its cause
 */
export async function eventually<T>(
  what: string,
  probe: () => T | Promise<T>,
  timeoutMs = 20_000,
  intervalMs?: number,
): Promise<Exclude<T, undefined | false>> {
  const since = performance.now();
  const until = since + timeoutMs;
  let cause: unknown;
  while (performance.now() < until) {
    try {
      const value = await probe();
      if (value !== undefined && value !== false) return value as Exclude<T, undefined | false>;
    } catch (error) {
      cause = error;
    }
    await sleep(intervalMs ?? Math.min(25 + (performance.now() - since) / 20, 200));
  }
  throw new Error(`After ${timeoutMs} ms still waiting for: ${what}`, { cause });
}
