/**
 * A map for short-lived values, such as calls in flight, that lets minor GCs free them.
 *
 * V8 rehashes a `Map` after deletions without clearing the old table. In the old generation, that
 * table keeps its values alive until a full GC. This map stores boxes and empties them on delete.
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

  /** Yields entries in insertion order. Deleting during iteration is safe. */
  *entries(): Generator<[K, V], void, undefined> {
    for (const [key, { value }] of this.#boxes) yield [key, value as V];
  }

  *values(): Generator<V, void, undefined> {
    for (const { value } of this.#boxes.values()) yield value as V;
  }
}
