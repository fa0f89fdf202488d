/**
 * One field of a table with many rows. It grows in segments, so growth never copies and wastes at
 * most one segment.
 */
const segmentBits = 12;
const segmentRows = 1 << segmentBits;

export class Column<T = number> {
  readonly #Segment: new (
    length: number,
  ) => Record<number, T>;
  readonly #segments: Record<number, T>[] = [];

  /** @param Segment A typed array class, or `Array` */
  constructor(Segment: new (length: number) => Record<number, T>) {
    this.#Segment = Segment;
  }

  /** Returns the value of a row that has been set. */
  get(row: number): T {
    return this.#segments[row >>> segmentBits]![row & (segmentRows - 1)]!;
  }

  set(row: number, value: T): void {
    const segment = row >>> segmentBits;
    while (this.#segments.length <= segment) this.#segments.push(new this.#Segment(segmentRows));
    this.#segments[segment]![row & (segmentRows - 1)] = value;
  }
}
