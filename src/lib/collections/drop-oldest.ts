/**
 * Keeps a map within its capacity by taking out what was set longest ago, an eighth of it at once. One at a time would cost
 * more with each: a `Map` goes through the places of all that were taken out before it finds the first entry.
 *
 * `onDrop` is told of each entry.
 */
export function dropOldest<K, V>(
  map: Map<K, V>,
  capacity: number,
  onDrop: (key: K, value: V) => void = () => undefined,
): void {
  if (map.size <= capacity) return;
  const wanted = capacity - Math.floor(capacity / 8);
  for (const [key, value] of map) {
    if (map.size <= wanted) return;
    map.delete(key);
    onDrop(key, value);
  }
}
