/** Loads the recorded jobs, and the failed runs that have left no record. */
import type { FailureList } from "../../../src/api/schemas/failed-runs.ts";
import type { GraphNode, LineageGraph } from "../../../src/api/schemas/lineage.ts";
import { api, ApiError } from "../../lib/api.ts";
import { type Resource, usePoll } from "../../lib/poll.ts";

export type Failure = FailureList["failures"][number];

export interface Jobs extends LineageGraph {
  readonly failures: readonly Failure[];
  readonly hasMoreFailures: boolean;
}

/** A job that has only ever failed gets a node too. `around` selects a job and its relatives. */
export function useJobs(around: string | undefined): Resource<Jobs> {
  return usePoll(`jobs ${around}`, async (signal) => {
    // In this order, a job that is removed between the requests is in both answers, not in neither.
    const graph = await api<LineageGraph>("/lineage/graph", {
      query: { job: around },
      signal,
    }).catch(errorWith("NotFound"));
    // Masters of an older release cannot list failures.
    const list = await api<FailureList>("/lineage/failures", { signal }).catch(
      errorWith("NotSupported"),
    );
    const { nodes, truncated } =
      graph instanceof ApiError ? { nodes: [], truncated: false } : graph;
    const ids = new Set<number | undefined>(nodes.map(({ id }) => id));
    const isShown = ({ job, remainingJob }: Failure) =>
      !ids.has(job) && (around === undefined || job === Number(around) || ids.has(remainingJob));
    const failures = list instanceof ApiError ? [] : list.failures.filter(isShown);
    if (graph instanceof ApiError && failures.length === 0) throw graph;
    const unrecorded = failures.filter(({ remainingJob }) => !ids.has(remainingJob));
    const hasMoreFailures = !(list instanceof ApiError) && list.truncated;
    return { nodes: [...nodes, ...unrecorded.map(nodeOf)], truncated, failures, hasMoreFailures };
  });
}

function errorWith(code: string) {
  return (error: unknown): ApiError => {
    if (error instanceof ApiError && error.code === code) return error;
    throw error;
  };
}

function nodeOf({ job: id, name, path }: Failure): GraphNode {
  const unknown = { parents: [], outputs: 1, command: "", sources: [], sourceCount: 0 };
  return { id, name, path, state: "failed", ...unknown };
}
