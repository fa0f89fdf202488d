/** The timeout after which a client fails over from one worker or shared disk to another. */

/** Upper limit of the attempt timeout. A healthy worker sends keep-alives twice a second. */
const longestMs = 10_000;

/** Returns the timeout of one attempt, leaving time to try other workers. */
export function attemptTimeoutMs(operationTimeoutMs: number): number {
  return Math.min(longestMs, operationTimeoutMs / 3);
}
