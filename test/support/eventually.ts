/** Waiting in tests: for a condition, never for luck. */
import { sleep } from "../../src/lib/clock.ts";

/**
 * Polls until `probe` returns something other than `undefined` or `false`, and returns that. What takes long is asked for less
 * often, which leaves the processor to what is waited for.
 * @throws Error naming `what` after `timeoutMs`, with the last thing that `probe` threw as its cause
 */
export async function eventually<T>(
  what: string,
  probe: () => T | Promise<T>,
  timeoutMs = 20_000,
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
    await sleep(Math.min(25 + (performance.now() - since) / 20, 200));
  }
  throw new Error(`After ${timeoutMs} ms still waiting for: ${what}`, { cause });
}
