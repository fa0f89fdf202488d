/**
 * Sorted keys for range scans. New keys are merged in by the next read. Deleted keys are purged
 * once they are as numerous as live ones.
 */
const fewAdded = 32;

export class KeyOrder {
  readonly #isThere: (key: string) => boolean;
  /** Sorted and unique. May include deleted keys. */
  #sorted: string[] = [];
  #added: string[] = [];
  #gone = 0;

  constructor(keys: Iterable<string>, isPresent: (key: string) => boolean) {
    this.#added = [...keys];
    this.#isThere = isPresent;
  }

  add(key: string): void {
    this.#added.push(key);
  }

  /** Records that a key was deleted. */
  delete(): void {
    this.#gone++;
  }

  /** Returns the live keys in [from, to), in order. */
  range(from: string, to: string): string[] {
    this.#takeAdded();
    if (this.#gone > this.#sorted.length / 2) {
      this.#sorted = this.#sorted.filter(this.#isThere);
      this.#gone = 0;
    }
    const found = this.#sorted.slice(this.#placeOf(from), this.#placeOf(to));
    return this.#gone === 0 ? found : found.filter(this.#isThere);
  }

  #takeAdded(): void {
    const added = this.#added;
    if (added.length === 0) return;
    this.#added = [];
    if (added.length > fewAdded) {
      this.#sorted = [...new Set([...this.#sorted, ...added])].sort();
      return;
    }
    for (const key of added) {
      const at = this.#placeOf(key);
      if (this.#sorted[at] !== key) this.#sorted.splice(at, 0, key);
    }
  }

  /** Returns the index of the first key that is not less than `key`. */
  #placeOf(key: string): number {
    let [low, high] = [0, this.#sorted.length];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (this.#sorted[middle]! < key) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}
