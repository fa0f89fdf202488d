/**
 * Evicts the oldest eighth of a map that exceeds `capacity`, calling `onDrop` for each entry.
 * Single evictions would be slow, because a `Map` scans deleted slots to find its first entry.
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
