/** One version of a single-writer value, with bounds on when it took effect. */

interface Version<T> {
  readonly value: T;
  /** A read that returned before this time cannot have seen the version. */
  readonly sinceNs: bigint;
  /** Reads that start after this time cannot see an older version. Undefined while uncertain. */
  byNs: bigint | undefined;
}

export class Line<T> {
  readonly #versions: Version<T>[];
  /** Index of the last certain version, while later ones are uncertain. */
  #base: number | undefined;
  /** Index of the newest version that has been read. */
  #seen = 0;

  constructor(first: T) {
    this.#versions = [{ value: first, sinceNs: -1n, byNs: -1n }];
  }

  get last(): T {
    return this.#versions.at(-1)!.value;
  }

  get all(): T[] {
    return this.#versions.map(({ value }) => value);
  }

  get isInDoubt(): boolean {
    return this.#base !== undefined;
  }

  /** Index of the last certain version. */
  get certain(): number {
    return this.#base ?? this.#versions.length - 1;
  }

  /** Adds versions. Without `byNs` they are uncertain and must be settled before the next add. */
  add(values: readonly T[], when: Pick<Version<T>, "sinceNs" | "byNs">): void {
    if (this.isInDoubt) throw new Error("Cannot add a version while the previous one is uncertain");
    if (when.byNs === undefined) this.#base = this.#versions.length - 1;
    this.#versions.push(...values.map((value) => ({ value, ...when })));
  }

  /** Makes the version at index `place` current and discards later ones. */
  settle(place: number, byNs: bigint): void {
    this.#versions.length = place + 1;
    this.#versions[place]!.byNs ??= byNs;
    this.#base = undefined;
  }

  /** Returns the index of the newest matching version at or after `from`, or -1. */
  findLast(from: number, fits: (value: T, place: number) => boolean): number {
    return this.#versions.findLastIndex(({ value }, i) => i >= from && fits(value, i));
  }

  /** Returns the index of the oldest matching version visible in the interval, or -1. */
  find(calledNs: bigint, returnedNs: bigint, fits: (value: T) => boolean): number {
    const oldest = Math.max(this.#seen, this.#oldestAt(calledNs));
    return this.#versions.findIndex(
      ({ value, sinceNs }, i) => i >= oldest && sinceNs < returnedNs && fits(value),
    );
  }

  /** Returns every value that may have been current during the interval. */
  between(fromNs: bigint, toNs: bigint): T[] {
    return this.#versions
      .slice(this.#oldestAt(fromNs))
      .filter(({ sinceNs }) => sinceNs < toNs)
      .map(({ value }) => value);
  }

  /** Records that a completed read saw the version at index `place`. */
  saw(place: number): void {
    this.#seen = Math.max(this.#seen, place);
  }

  #oldestAt(ns: bigint): number {
    const last = this.#versions.findLastIndex(({ byNs }) => byNs !== undefined && byNs < ns);
    return Math.max(0, last);
  }
}
