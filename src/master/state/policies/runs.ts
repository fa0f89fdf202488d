/** The run history of data policies. */
import type { TreeOpId } from "../../../lib/ids.ts";
import type { Migration, Timestamp } from "../../../rpc/protocol/namespace.ts";
import { isLater } from "../../../rpc/posix/relatime.ts";
import type { Context } from "../core/context.ts";
import { dataPolicyKey } from "../core/keys.ts";
import { type DataPolicy, dataPolicy, type TreeOp } from "../core/model.ts";
import { dataPolicyOf } from "../core/queries.ts";
import { earliestSeen } from "../namespace/times.ts";

/** Number of runs retained per policy. */
export const rememberedRuns = 20;

/** Adds a finished tree operation to the history of its data policy, if it has one. */
export function noteRunEnd(context: Context, id: TreeOpId, treeOp: TreeOp): void {
  const { work } = treeOp;
  if (work.kind !== "migrate") return;
  const policy = dataPolicyOf(context.state, work.policy);
  if (policy === undefined) return;
  const { startedAt, state, done, failed, failures, scanned, matched, matchedBytes, samples } =
    treeOp;
  const { movedBytes } = treeOp;
  const run = {
    ...{ treeOp: id, isDryRun: work.isDryRun, startedAt, endedAt: context.wallTime, state },
    ...{ done, failed, failures, scanned, matched, matchedBytes, samples, movedBytes },
  };
  // Only a fully successful run with an unchanged rule advances `copiedUpTo`.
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

/** Keeps the watermark before the earliest deferred file, so that the next run includes it. */
function copiedUpTo(watermark: Timestamp, { skippedSince }: TreeOp): Timestamp {
  if (skippedSince === undefined || isLater(skippedSince, watermark)) return watermark;
  const { sec, nsec } = skippedSince;
  return nsec > 0 ? { sec, nsec: nsec - 1 } : { sec: sec - 1, nsec: 999_999_999 };
}
