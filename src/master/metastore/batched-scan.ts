/**
 * Many ranges that lie close together, read as one. LevelDB goes through every removed row between a key and the next one that
 * lives, whatever the bounds of the question: the 500 ranges of a commit, in a file that had just lost all its extents, went through
 * the same hundred thousand each, and nothing was applied for a minute.
 */
import type { KeyValue, ReachingRange, ScanRange } from "./types.ts";

/** Of so many ranges in a row one at least is where a reading begins; fewer are read one by one. */
const stride = 16;
/** Of one reading: where rows are many, it is of no use. */
const maxRows = 64;

/** The first `limit` rows of a range, behind the one that reaches into it. */
type Read = (range: ReachingRange, limit: number) => Promise<readonly KeyValue[]>;

/** The rows of those ranges between which there are few. Nothing may change meanwhile. */
export async function survey(
  ranges: readonly ScanRange[],
  read: Read,
): Promise<ReadonlyMap<ScanRange, readonly KeyValue[]>> {
  const found = new Map<ScanRange, readonly KeyValue[]>();
  const wanted = ranges
    .filter(({ since }) => since !== undefined)
    .sort((a, b) => (a.from < b.from ? -1 : Number(a.from > b.from)));
  const to = wanted.reduce((last, each) => (each.to > last ? each.to : last), "");
  for (let first = 0; first + stride <= wanted.length; ) {
    const { since, from } = wanted[first]!;
    const rows = await read({ since, from, to }, maxRows);
    const end = rows.length < maxRows ? to : rows.at(-1)![0];
    let next = first;
    for (; next < wanted.length; next++) {
      const range = wanted[next]!;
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
