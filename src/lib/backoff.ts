/** Returns an exponential backoff delay: `firstMs`, doubled `retries` times, at most `maxMs`. */
export function backoffMs(retries: number, firstMs: number, maxMs: number): number {
  return Math.min(firstMs * 2 ** retries, maxMs);
}
