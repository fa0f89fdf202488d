/** Maps from a key to a list or set of items. No key has an empty group. */

export function addToGroup<K, T>(groups: Map<K, T[]>, key: K, item: T): void {
  if (groups.get(key)?.push(item) === undefined) groups.set(key, [item]);
}

export function addToSet<K, T>(sets: Map<K, Set<T>>, key: K, item: T): void {
  if (sets.get(key)?.add(item) === undefined) sets.set(key, new Set([item]));
}

export function deleteFromSet<K, T>(sets: Map<K, Set<T>>, key: K, item: T): void {
  const set = sets.get(key);
  set?.delete(item);
  if (set?.size === 0) sets.delete(key);
}
