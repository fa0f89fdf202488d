/** Reference counts in a map. */

/** Adds `delta` to the count of `key`, and removes the key when its count is zero. */
export function addCount<Key>(counts: Map<Key, number>, key: Key, delta: number): void {
  const count = (counts.get(key) ?? 0) + delta;
  if (count === 0) counts.delete(key);
  else counts.set(key, count);
}
