/** How long a client waits for one worker, or for a disk that it shares, before it turns to another one. */

/** A worker from which something is due sends signs of life twice a second. */
const longestMs = 10_000;

/** Time is left for others to do what a silent one does not. */
export function attemptTimeoutMs(operationTimeoutMs: number): number {
  return Math.min(longestMs, operationTimeoutMs / 3);
}
