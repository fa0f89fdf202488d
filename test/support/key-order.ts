/**
 * Keys in order, for reading ranges of them. New ones are brought into their places by the next reader, and those that were
 * taken away are left out whenever they are as many as the others.
 */
const fewAdded = 32;

export class KeyOrder {
  readonly #isThere: (key: string) => boolean;
  /** In order, each once; some are gone. */
  #sorted: string[] = [];
  #added: string[] = [];
  #gone = 0;

  constructor(keys: Iterable<string>, fitsBelowWatermark: (key: string) => boolean) {
    this.#added = [...keys];
    this.#isThere = fitsBelowWatermark;
  }

  add(key: string): void {
    this.#added.push(key);
  }

  /** Tells that a key is not there any more. */
  delete(): void {
    this.#gone++;
  }

  /** The keys in [from, to) that are there, in order. */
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

  /** Of the first key that is not below `key`. */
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
