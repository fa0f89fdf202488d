/** Runs fsck on rows in memory. */
import type { Found } from "../../src/master/fsck/finding.ts";
import { groupOf, StateCheck, type StateCheckOptions } from "../../src/master/fsck/state-check.ts";
import type { KeyValue } from "../../src/master/metastore/types.ts";
import { bisect } from "../../src/lib/collections/sorted-ids.ts";

/** Checks in-memory rows synchronously, without resolving paths. */
export function checkRows(
  rows: readonly KeyValue[],
  options: Omit<StateCheckOptions, "report">,
): Found[] {
  const found: Found[] = [];
  const check = new StateCheck({ ...options, report: (each) => found.push(each) });
  const sorted = rows.toSorted(([a], [b]) => (a < b ? -1 : a > b ? 1 : 0));
  for (const pass of check.passes()) {
    if (pass === undefined) continue;
    const own = pass.ranges.flatMap(({ from, to }, range) =>
      sorted
        .slice(lowerBound(sorted, from), lowerBound(sorted, to))
        .map(([key, value]) => ({ range, key, value, group: groupOf(key) })),
    );
    own.sort((a, b) => (a.group < b.group ? -1 : a.group > b.group ? 1 : a.range - b.range));
    for (const { range, key, value } of own) pass.row(range, key, value);
  }
  return found;
}

/** Returns the index of the first row whose key is at least `key`. */
function lowerBound(sorted: readonly KeyValue[], key: string): number {
  return bisect(sorted.length, (at) => sorted[at]![0] < key);
}
