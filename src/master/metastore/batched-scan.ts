/**
 * Reads many nearby key ranges with one scan. A LevelDB seek steps over all tombstones up to the
 * next live key, regardless of the range bounds. After a mass deletion, separate scans would each
 * traverse the same tombstones and stall the state machine.
 */
import type { KeyValue, ReachingRange, ScanRange } from "./types.ts";

/** Minimum number of ranges per combined scan. Fewer ranges are read individually. */
const stride = 16;
/**
 * Maximum number of rows in a combined scan. It is low because combining only saves time in regions
 * that consist mostly of deleted rows.
 */
const maxRows = 64;

/** Reads the row that precedes a range, followed by the range's first `limit` rows. */
type Read = (range: ReachingRange, limit: number) => Promise<readonly KeyValue[]>;

/**
 * Reads nearby ranges with shared scans. The caller must read any range that is missing from the
 * result. The state must not change during the call.
 */
export async function scanNearbyRanges(
  ranges: readonly ScanRange[],
  read: Read,
): Promise<ReadonlyMap<ScanRange, readonly KeyValue[]>> {
  const found = new Map<ScanRange, readonly KeyValue[]>();
  const sorted = ranges
    .filter(({ since }) => since !== undefined)
    .sort((a, b) => (a.from < b.from ? -1 : Number(a.from > b.from)));
  const to = sorted.reduce((last, each) => (each.to > last ? each.to : last), "");
  for (let first = 0; first + stride <= sorted.length;) {
    const { since, from } = sorted[first]!;
    const rows = await read({ since, from, to }, maxRows);
    const end = rows.length < maxRows ? to : rows.at(-1)![0];
    let next = first;
    for (; next < sorted.length; next++) {
      const range = sorted[next]!;
      if (range.to > end || range.since! < since!) break;
      found.set(range, rowsIn(rows, range));
    }
    first = Math.max(next, first + stride);
  }
  return found;
}

function rowsIn(rows: readonly KeyValue[], { since, from, to, limit }: ScanRange): KeyValue[] {
  const before = rows.filter(([key]) => key >= since! && key < from).slice(-1);
  return [...before, ...rows.filter(([key]) => key >= from && key < to).slice(0, limit)];
}
