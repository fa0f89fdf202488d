import assert from "node:assert/strict";
import { lru } from "../../../src/lib/collections/lru.ts";

describe("lru", () => {
  it("reports evictions, but not updates or deletes", () => {
    const evicted: number[] = [];
    const cache = lru<number, object>(2, (_, key) => evicted.push(key));
    for (const key of [1, 2, 1, 3]) cache.set(key, {});
    cache.delete(1);
    cache.clear();
    for (const key of [4, 5, 6]) cache.set(key, {});
    assert.deepEqual(evicted, [2, 4]);
    assert.deepEqual([...cache.keys()], [6, 5]);
  });
});
