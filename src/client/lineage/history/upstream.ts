/** Finds the runs that led to a run, and the order in which to restore them. */
import pMap from "p-map";
import { batchesOf } from "../../../lib/collections/batches.ts";
import type { LineageId } from "../../../lib/ids.ts";
import { pageRuns, type RunInfo, type RunLink } from "../../../rpc/protocol/lineage/history.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { toText } from "../../path-names.ts";
import type { Paths } from "../../paths.ts";
import { inDependencyOrder } from "../incremental-runs/producers.ts";

/** A run together with the runs of its owner's jobs that led to it. */
export interface TracedRun extends RunInfo {
  /** One run of each upstream job, in dependency order. */
  readonly ancestors: readonly RunInfo[];
  /** Runs of those jobs with other results. They led to the run too, on a longer path. */
  readonly shadowed: readonly RunInfo[];
  /** Upstream runs that have left the history. Their own upstream runs are unknown. */
  readonly dropped: readonly LineageId[];
}

const concurrency = 8;

/** Returns a job's name, or else the path of its first output, as Unicode text. */
export function labelOf({ name, path }: RunInfo): string {
  return name ?? toText(path);
}

/** Adds their upstream runs to runs. Fetches each upstream run once. */
export async function trace(paths: Paths, runs: readonly RunInfo[]): Promise<TracedRun[]> {
  const known = new Map<LineageId, RunInfo | undefined>();
  const fetch = async (links: readonly RunLink[]) => {
    const { found } = await paths.read(masterApi.findRuns, { links });
    for (const [i, { run }] of links.entries()) known.set(run, found[i]!.run);
    return found.flatMap(({ run }) => run ?? []);
  };
  for (let level = runs; level.length > 0;) {
    const links = new Map(level.flatMap(({ upstream }) => upstream).map((to) => [to.run, to]));
    // The master reads a job's history once for each request that names the job.
    const wanted = [...links.values()].filter(({ run }) => !known.has(run));
    wanted.sort((a, b) => a.job - b.job);
    level = (await pMap(batchesOf(wanted, pageRuns), fetch, { concurrency })).flat();
  }
  return runs.map((run) => traced(run, known));
}

function traced(run: RunInfo, known: ReadonlyMap<LineageId, RunInfo | undefined>): TracedRun {
  const reached = new Map([[run.id, run]]);
  const dropped = new Set<LineageId>();
  // Only one run of a job can be in place. The search is breadth first, so the nearest one wins.
  const nearest = new Map<LineageId, RunInfo>();
  for (const each of reached.values()) {
    if (!nearest.has(each.job)) nearest.set(each.job, each);
    for (const link of each.upstream) {
      const parent = known.get(link.run);
      if (parent === undefined) dropped.add(link.run);
      else reached.set(parent.id, parent);
    }
  }
  const shadowed = [...reached.values()].filter((each) => {
    const winner = nearest.get(each.job)!;
    return winner !== each && !winner.twins.includes(each.id);
  });
  nearest.delete(run.job);
  const parentsOf = ({ upstream }: RunInfo) =>
    upstream.flatMap(({ job }) => nearest.get(job) ?? []);
  const oldestFirst = [...nearest.values()].sort((a, b) => a.id - b.id);
  const order = inDependencyOrder(new Map(oldestFirst.map((each) => [each, parentsOf(each)])));
  return {
    ...run,
    ancestors: [...order.ordered, ...order.blocked],
    shadowed,
    dropped: [...dropped],
  };
}
