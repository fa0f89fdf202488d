import { LRUCache } from "lru-cache";

export type Lru<
  K extends string | number,
  V extends object | string | number | boolean | bigint,
> = LRUCache<K, V>;

/** Returns an LRU cache of `capacity` entries. `onEvict` is not called for deletes or updates. */
export function lru<
  K extends string | number,
  V extends object | string | number | boolean | bigint,
>(capacity: number, onEvict?: (value: V, key: K) => void): Lru<K, V> {
  // Unlike `max`, `maxSize` does not allocate the whole capacity in advance.
  const limit = { maxSize: capacity, sizeCalculation: () => 1 };
  const disposeAfter = (value: V, key: K, reason: LRUCache.DisposeReason) => {
    if (reason === "evict") onEvict?.(value, key);
  };
  return new LRUCache<K, V>(onEvict === undefined ? limit : { ...limit, disposeAfter });
}
