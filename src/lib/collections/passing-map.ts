/**
 * A map of values that come and go by the thousand, such as calls that are in flight: one that was deleted dies young.
 *
 * V8 gives a Map a new table whenever enough was deleted from it, and leaves the old one as it is. A Map that has lived for a while has its
 * tables in the old generation, where even a dead one counts as alive until the next full collection, and with it all that was in it. Here
 * the tables hold boxes, which are emptied.
 */
export class PassingMap<K, V> {
  readonly #boxes = new Map<K, { value: V | undefined }>();

  get size(): number {
    return this.#boxes.size;
  }

  has(key: K): boolean {
    return this.#boxes.has(key);
  }

  get(key: K): V | undefined {
    return this.#boxes.get(key)?.value;
  }

  set(key: K, value: V): void {
    const box = this.#boxes.get(key);
    if (box === undefined) this.#boxes.set(key, { value });
    else box.value = value;
  }

  delete(key: K): void {
    const box = this.#boxes.get(key);
    if (box === undefined) return;
    box.value = undefined;
    this.#boxes.delete(key);
  }

  clear(): void {
    for (const key of this.#boxes.keys()) this.delete(key);
  }

  /** In the order in which they were set first; as with a Map, any may be deleted meanwhile. */
  *entries(): Generator<[K, V], void, undefined> {
    for (const [key, { value }] of this.#boxes) yield [key, value as V];
  }

  *values(): Generator<V, void, undefined> {
    for (const { value } of this.#boxes.values()) yield value as V;
  }
}
