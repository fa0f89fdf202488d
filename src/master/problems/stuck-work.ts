/**
 * Finds work that is attempted again and again without progress: write-back, jobs, tree operations
 * and replica copies. Work that advances is not reported, however long it takes.
 */
import type { InodeId, LineageId, WritebackOpId } from "../../lib/ids.ts";
import { withoutJobOutput } from "../../lib/job-output.ts";
import { ageText } from "../../lib/units.ts";
import {
  maxExamples,
  newProblem,
  type Problem,
  type RetriedOp,
} from "../../rpc/protocol/problems.ts";
import type { StateReader } from "../metastore/types.ts";
import type { Mount } from "../state/core/model.ts";
import type { Lineage } from "../state/core/records/lineage.ts";
import { whyPolicyCannotRun } from "../state/tree-ops/data-policies.ts";
import { dataPoliciesOf, pathOf } from "../state/core/queries.ts";
import { lineageOf } from "../state/core/lineage-queries.ts";
import { writebackOpOf } from "../state/core/op-queries.ts";
import { pathsOf } from "../writeback/mount-queue/op-paths.ts";
import { type StuckOps, stuckAttempts } from "../writeback/mount-queue/stuck.ts";
import type { WritebackQueue } from "../writeback/queue.ts";
import type { Repetition } from "../runtime/repetition.ts";

/** Work counts as advancing for this long after it has gone further than before. */
const advancingMs = 60_000;
/** Quick retries are normal until the failure of a worker has been noticed. */
const minStuckMs = 10_000;

type Described = Pick<Repetition, "attempts" | "forMs" | "error">;

/** Combines what the leader knows of a mount's failing operations with the workers' reports. */
export function stuckWriteback(
  mount: Mount,
  reports: readonly RetriedOp[],
  sources: {
    readonly reader: StateReader;
    readonly writeback: Pick<WritebackQueue, "stuck" | "progressOf">;
    readonly clusterTimeMs: number;
  },
): Pick<Problem, "count" | "examples"> {
  const { reader, writeback, clusterTimeMs } = sources;
  const known = writeback.stuck(mount.id);
  let { count } = known;
  const examples = new Map<WritebackOpId, StuckOps["examples"][number]>(
    known.examples.map((each) => [each.op.id, each]),
  );
  const byOp = new Map<WritebackOpId, RetriedOp[]>();
  for (const each of reports) {
    if (each.mount === mount.id) byOp.set(each.op, [...(byOp.get(each.op) ?? []), each]);
  }
  for (const [id, own] of byOp) {
    const op = writebackOpOf(reader, id);
    if (op === undefined || op.failed !== undefined) continue;
    const { attempts, error, hasAdvanced } = merged(own);
    const leaders = writeback.progressOf(mount.id, id)?.attempts ?? 0;
    const isCounted = leaders >= stuckAttempts;
    if (attempts >= stuckAttempts && attempts > leaders) {
      examples.set(id, { op, attempts, error });
      if (!isCounted) count++;
    } else if (attempts < stuckAttempts && hasAdvanced && isCounted) {
      examples.delete(id);
      count--;
    }
  }
  const root = (pathOf(reader, mount.root) ?? "").replace(/\/$/, "");
  return {
    count: Math.max(0, count),
    examples: [...examples.values()].slice(0, maxExamples).map(({ op, ...failure }) => ({
      path: `${root}/${pathsOf(op)[0]!}`,
      detail: detailOf({ ...failure, forMs: clusterTimeMs - (op.queuedMs ?? clusterTimeMs) }),
    })),
  };
}

/** Adds up the attempts that workers have made since any of them last advanced an operation. */
function merged(reports: readonly RetriedOp[]) {
  const advancedAgoMs = Math.min(...reports.map((each) => each.advancedAgoMs ?? Infinity));
  const since = reports.filter(({ idleMs }) => idleMs <= advancedAgoMs);
  return {
    attempts: since.reduce((sum, { attempts }) => sum + attempts, 0),
    error: reports.toSorted((a, b) => a.idleMs - b.idleMs)[0]!.error,
    // Retries are up to a minute apart.
    hasAdvanced: advancedAgoMs < 2 * advancingMs,
  };
}

/** Returns those of the active jobs whose latest attempts have all failed. */
export function stuckJobs(
  reader: StateReader,
  active: Iterable<LineageId>,
  clusterTimeMs: number,
): Problem[] {
  const found = [...active].flatMap((id) => {
    const record = lineageOf(reader, id);
    const failures = record && failuresOfJob(record, clusterTimeMs);
    return failures ? { ...failures, path: record.outputs[0]!.path } : [];
  });
  return report(found, ["job", "jobs"], "weir lineage show lists the attempts");
}

/** Reads a job's replicated history, which holds only its last few attempts. */
export function failuresOfJob(
  { attempts }: Pick<Lineage, "attempts">,
  clusterTimeMs: number,
): Described | undefined {
  const failed = attempts.slice(attempts.findLastIndex(({ error }) => error === undefined) + 1);
  const last = failed.at(-1);
  if (last === undefined) return undefined;
  // A job shows no progress, except by running for longer than any failed attempt did.
  const longestMs = Math.max(...failed.map(({ durationMs = 0 }) => durationMs));
  const endedMs = last.startedMs + (last.durationMs ?? 0);
  if (clusterTimeMs - endedMs > longestMs + advancingMs) return undefined;
  const forMs = clusterTimeMs - failed[0]!.startedMs;
  return { attempts: failed.length, forMs, error: withoutJobOutput(last.error!) };
}

export function stuckTreeOps(reader: StateReader, failing: readonly Repetition[]): Problem[] {
  const nouns = ["load or data job", "loads or data jobs"] as const;
  return report(withPaths(reader, failing), nouns, "The leader's log has each error");
}

/** Reports the scheduled migration policies whose directory or layer has gone. */
export function stuckPolicies(reader: StateReader): Problem[] {
  const examples = dataPoliciesOf(reader).flatMap(({ id, name, path = "(removed)", everyMs }) => {
    const reason = everyMs === undefined ? undefined : whyPolicyCannotRun(reader, id);
    return reason === undefined ? [] : { path, detail: `policy "${name}": ${reason}` };
  });
  const count = examples.length;
  if (count === 0) return [];
  return [
    newProblem({
      kind: "stuckWork",
      count,
      message: `${count} scheduled migration ${count === 1 ? "policy" : "policies"} cannot run`,
      hint: "Set each again, or delete it: see weir policy migration --help",
      examples: examples.slice(0, maxExamples),
    }),
  ];
}

/** Reports the failing copies of those files that still lack replicas. */
export function stuckCopies(
  reader: StateReader,
  failing: readonly Repetition[],
  underReplicated: readonly { readonly inode: InodeId }[],
): Problem[] {
  const short = new Set(underReplicated.map(({ inode }) => inode));
  const needed = failing.filter(({ inode }) => short.has(inode));
  const nouns = ["replica copy", "replica copies"] as const;
  return report(
    withPaths(reader, needed),
    nouns,
    "weir policy ls --under-replicated lists the files",
  );
}

function withPaths(reader: StateReader, failing: readonly Repetition[]) {
  // Look up only the paths that are shown.
  return failing.filter(isStuck).map((each, i) => ({
    ...each,
    path: (i < maxExamples && pathOf(reader, each.inode)) || "(removed)",
  }));
}

function isStuck({ attempts, forMs }: Described): boolean {
  return attempts >= stuckAttempts && forMs >= minStuckMs;
}

function report(
  failing: readonly (Described & { readonly path: string })[],
  [one, many]: readonly [string, string],
  where: string,
): Problem[] {
  const stuck = failing.filter(isStuck);
  const count = stuck.length;
  if (count === 0) return [];
  return [
    newProblem({
      kind: "stuckWork",
      count,
      message: `${count} ${count === 1 ? `${one} is` : `${many} are`} retried without progress`,
      hint: `Remove the cause of the last error; retries continue. ${where}`,
      examples: stuck
        .slice(0, maxExamples)
        .map((each) => ({ path: each.path, detail: detailOf(each) })),
    }),
  ];
}

function detailOf({ attempts, forMs, error }: Described): string {
  const age = ageText(forMs);
  return `${error} (${attempts} failed ${attempts === 1 ? "attempt" : "attempts"} in ${age})`;
}
