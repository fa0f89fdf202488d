/** Bounded concurrency for work on a job's files. */

/** Number of files processed concurrently, to hide the round-trip latency of small files. */
const laneCount = 8;

/**
 * Calls `action` for every item taken from `items`, several at a time. After a failure it takes no
 * more. Unlike p-map, it rejects only when all calls have ended, so that the caller can clean up.
 */
export async function inLanes<T>(
  items: Iterator<T> | AsyncIterator<T>,
  action: (item: T) => Promise<unknown>,
): Promise<void> {
  const errors: unknown[] = [];
  const lane = async () => {
    try {
      while (errors.length === 0) {
        const next = await items.next();
        if (next.done === true) return;
        await action(next.value);
      }
    } catch (error) {
      errors.push(error);
    }
  };
  await Promise.all(Array.from({ length: laneCount }, lane));
  if (errors.length > 0) throw errors[0];
}
