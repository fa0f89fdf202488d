import { LRUCache } from "lru-cache";

type Key = string | number;
type Value = object | string | number | boolean | bigint;

export type Lru<K extends Key, V extends Value> = LRUCache<K, V>;

/** Returns an LRU cache of `capacity` entries. `onEvict` is not called for deletes or updates. */
export function lru<K extends Key, V extends Value>(
  capacity: number,
  onEvict?: (value: V, key: K) => void,
): Lru<K, V> {
  // Limit the cache with `maxSize`, because lru-cache's `max` option would allocate the whole
  // capacity in advance.
  const limit = { maxSize: capacity, sizeCalculation: () => 1 };
  const disposeAfter = (value: V, key: K, reason: LRUCache.DisposeReason) => {
    if (reason === "evict") onEvict?.(value, key);
  };
  return new LRUCache<K, V>(onEvict === undefined ? limit : { ...limit, disposeAfter });
}
