/** Draws samples with probabilities proportional to size, which preserve the total size. Pure. */

const goldenRatio = (Math.sqrt(5) - 1) / 2;

/** An item, and the factor by which it must be scaled to stand for those that were left out. */
export type Drawn<T> = [item: T, factor: number];

/**
 * Reduces `items` to at most `limit`, in their order. The largest are kept as they are. The others are
 * divided into strata of equal size, and one is drawn from each. The scaled size of any run of
 * consecutive items is therefore right to within two strata.
 * @param sizeOf Must be positive.
 * @param seed In [0, 1). The sample is unbiased if this is random.
 */
export function sample<T>(
  items: readonly T[],
  limit: number,
  sizeOf: (item: T) => number,
  seed: number,
): Drawn<T>[] {
  if (items.length <= limit) return items.map((item) => [item, 1]);
  const sizes = Float64Array.from(items, sizeOf);
  const { stratum, count } = strataOf(sizes, limit);
  // With the same offset in each stratum, every tenth file could be all that a sample sees.
  const pointIn = (index: number) => (index + ((seed + index * goldenRatio) % 1)) * stratum;
  const drawn: Drawn<T>[] = [];
  let [end, next] = [0, 0];
  for (const [index, item] of items.entries()) {
    const size = sizes[index]!;
    if (size > stratum) drawn.push([item, 1]);
    else {
      const first = next;
      for (end += size; next < count && pointIn(next) < end;) next++;
      if (next > first) drawn.push([item, ((next - first) * stratum) / size]);
    }
  }
  return drawn;
}

/** Returns the size and number of the strata, which share what the larger items leave of `limit`. */
function strataOf(sizes: Float64Array, limit: number): { stratum: number; count: number } {
  const ascending = sizes.toSorted();
  // Subtracting from the total instead would lose small files beside a huge sparse one.
  let total = 0;
  const upTo = ascending.map((size) => (total += size));
  for (let [count, last] = [limit, sizes.length - 1]; ; count--, last--) {
    const stratum = upTo[last]! / count;
    if (ascending[last]! <= stratum) return { stratum, count };
  }
}
