/**
 * Finds the kept runs that cannot be recomputed, and that exceed their job's limits. Such runs do not
 * expire by age or by the usual count, because a sweep would lose its best result.
 */
import type { LineageId } from "../../../lib/ids.ts";
import { maxIrreplaceableRuns } from "../../../rpc/protocol/lineage/history.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Lineage } from "../core/records/lineage.ts";
import { lineageOf } from "../core/lineage-queries.ts";
import { isIrreplaceable, runsOf, tagsOf } from "./runs.ts";

/**
 * Returns the untagged runs of a job that do not fit in `limitBytes` together with the newer ones, oldest
 * first. Each has the cluster time since which that is so, which the removal of older runs leaves as it is.
 */
export function surplusRunsOf(
  reader: PointReader,
  { id, record }: { id: LineageId; record: Lineage },
  limitBytes: number,
): Map<LineageId, number> {
  const surplus = new Map<LineageId, number>();
  const fitting: { run: LineageId; bytes: number }[] = [];
  let totalBytes = 0;
  for (const run of runsOf(reader, id, record)) {
    const each = lineageOf(reader, run)!;
    const { replacedAtMs } = each.history?.run ?? {};
    if (replacedAtMs === undefined || tagsOf(each).length > 0 || !isIrreplaceable(reader, each))
      continue;
    const bytes = each.outputs.reduce((sum, { size = 0 }) => sum + size, 0);
    fitting.push({ run, bytes });
    totalBytes += bytes;
    while (totalBytes > limitBytes || fitting.length > maxIrreplaceableRuns) {
      const oldest = fitting.shift()!;
      totalBytes -= oldest.bytes;
      surplus.set(oldest.run, replacedAtMs);
    }
  }
  return surplus;
}
