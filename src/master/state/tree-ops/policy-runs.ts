/** Records the past runs of data policies, the rules that copy or move files between UFS layers. */
import type { TreeOpId } from "../../../lib/ids.ts";
import type { Migration } from "../../../rpc/protocol/types/tree-ops.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import { isLater } from "../../../rpc/inode-rules/relatime.ts";
import type { Context } from "../context/context.ts";
import { dataPolicyKey } from "../core/keys.ts";
import { type DataPolicy, dataPolicy, type TreeOp } from "../core/records/tree-ops.ts";
import { dataPolicyOf } from "../core/queries.ts";
import { earliestSeen } from "../namespace/times.ts";

/** Number of runs retained per policy. */
export const rememberedRuns = 20;

/** If a data policy started this tree operation, adds the outcome to that policy's run history. */
export function noteRunEnd(context: Context, id: TreeOpId, treeOp: TreeOp): void {
  const { work } = treeOp;
  if (work.kind !== "migrate") return;
  const policy = dataPolicyOf(context.state, work.policy);
  if (policy === undefined) return;
  const { startedAt, state, done, failed, failures, scanned, matched, matchedBytes, samples } =
    treeOp;
  const { movedBytes } = treeOp;
  const run = {
    treeOp: id,
    isDryRun: work.isDryRun,
    startedAt,
    endedAt: context.wallTime,
    state,
    done,
    failed,
    failures,
    scanned,
    matched,
    matchedBytes,
    samples,
    movedBytes,
  };
  // Later runs skip files older than the `copiedUpTo` watermark. Advance it only if this run had no
  // failures and the policy was not edited in the meantime.
  const isWhole = state === "done" && failed === 0 && !work.isDryRun;
  // Set the watermark slightly before the start of the run. A write committed after the start may
  // carry an earlier timestamp, and the next run must not skip it.
  const begunAt = work.before ?? startedAt;
  const watermark = earliestSeen(begunAt);
  const isCopied = isWhole && work.migration.keep && isSameRule(policy, treeOp, work.migration);
  context.state.write(dataPolicy, dataPolicyKey(work.policy), {
    ...policy,
    running: policy.running === id ? undefined : policy.running,
    ...(isCopied && {
      copiedUpTo: copiedUpTo(watermark, treeOp),
      newInodesFrom: work.nextMadeFrom,
    }),
    runs: [...policy.runs, run].slice(-rememberedRuns),
  });
}

function isSameRule(
  policy: DataPolicy,
  { root }: Pick<TreeOp, "root">,
  migration: Migration,
): boolean {
  const keys = (Object.keys(migration) as (keyof Migration)[]).filter(
    (key) => key !== "bytesPerSecond",
  );
  return policy.root === root && keys.every((key) => policy.migration[key] === migration[key]);
}

/**
 * Returns the time up to which all files have been copied. If the run postponed some files, that is
 * just before the oldest of them, so that the next run includes them.
 */
function copiedUpTo(watermark: Timestamp, { skippedSince }: TreeOp): Timestamp {
  if (skippedSince === undefined || isLater(skippedSince, watermark)) return watermark;
  const { sec, nsec } = skippedSince;
  return nsec > 0 ? { sec, nsec: nsec - 1 } : { sec: sec - 1, nsec: 999_999_999 };
}
