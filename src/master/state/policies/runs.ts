/** The history of data policies: what each run came to. */
import type { TreeOpId } from "../../../lib/ids.ts";
import type { Migration, Timestamp } from "../../../rpc/protocol/namespace.ts";
import { isLater } from "../../../rpc/posix/relatime.ts";
import type { Context } from "../core/context.ts";
import { dataPolicyKey } from "../core/keys.ts";
import { type DataPolicy, dataPolicy, type TreeOp } from "../core/model.ts";
import { dataPolicyOf } from "../core/queries.ts";
import { earliestSeen } from "../namespace/times.ts";

/** Runs that a policy remembers. */
export const rememberedRuns = 20;

/** An operation on a tree is over; if it was a run of a policy that is still there, that one remembers it. */
export function noteRunEnd(context: Context, id: TreeOpId, treeOp: TreeOp): void {
  const { work } = treeOp;
  if (work.kind !== "migrate") return;
  const policy = dataPolicyOf(context.state, work.policy);
  if (policy === undefined) return;
  const { startedAt, state, done, failed, failures, scanned, matched, matchedBytes, samples } =
    treeOp;
  const { movedBytes } = treeOp;
  const run = {
    ...{ treeOp: id, isTrial: work.isTrial, startedAt, endedAt: context.wallTime, state },
    ...{ done, failed, failures, scanned, matched, matchedBytes, samples, movedBytes },
  };
  // What failed is looked at again by the next run, and all when the rule was changed meanwhile.
  const isWhole = state === "done" && failed === 0 && !work.isTrial;
  // What is written from its start on may get a time of before that.
  const begunAt = work.before ?? startedAt;
  const whole = earliestSeen(begunAt);
  const isCopied = isWhole && work.migration.keep && isSameRule(policy, treeOp, work.migration);
  context.state.write(dataPolicy, dataPolicyKey(work.policy), {
    ...policy,
    running: policy.running === id ? undefined : policy.running,
    ...(isCopied && {
      copiedUpTo: copiedUpTo(whole, treeOp),
      madeFrom: work.nextMadeFrom,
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

/** The next run begins with the first file that this one had to leave. */
function copiedUpTo(whole: Timestamp, { leftSince }: TreeOp): Timestamp {
  if (leftSince === undefined || isLater(leftSince, whole)) return whole;
  const { sec, nsec } = leftSince;
  return nsec > 0 ? { sec, nsec: nsec - 1 } : { sec: sec - 1, nsec: 999_999_999 };
}
