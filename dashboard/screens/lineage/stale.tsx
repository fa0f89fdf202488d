/** The jobs whose outputs are out of date, and the button that brings them up to date. */
import { RefreshCw } from "lucide-preact";
import { useRef } from "preact/hooks";
import type { GraphNode } from "../../../src/api/schemas/lineage.ts";
import type { LineageStatus, ReproResult } from "../../../src/api/schemas/repro.ts";
import { jobStateOf } from "../../../src/client/lineage/incremental-runs/job-state.ts";
import { Action } from "../../components/actions.tsx";
import { Card } from "../../components/layout.tsx";
import { Name } from "../../components/names.tsx";
import { Loaded } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { api } from "../../lib/api.ts";
import { plural } from "../../lib/format.ts";
import { printable } from "../../lib/names.ts";
import { refreshes, type Resource, usePoll } from "../../lib/poll.ts";
import { useUser } from "../../lib/session.ts";
import { type LinkTo, usePages } from "./lists.tsx";
import type { Job } from "./states.tsx";

export type StaleJob = LineageStatus["jobs"][number];

/**
 * Asks which jobs are stale after an action or a change of a job, and otherwise at an interval that grows with
 * the cost of the answer, for which the leader has to examine every input.
 */
export function useStatus(nodes: readonly GraphNode[]): Resource<LineageStatus> {
  const seen = useRef({ nodes, asked: "", costMs: 0, atMs: -Infinity }).current;
  seen.nodes = nodes;
  return usePoll<LineageStatus>("status", async (signal, last) => {
    const startMs = performance.now();
    const jobs = JSON.stringify([refreshes.value, seen.nodes], ["id", "state"]);
    const pauseMs = jobs === seen.asked ? Math.max(5000, 50 * seen.costMs) : 0;
    if (last && startMs < seen.atMs + Math.min(pauseMs, 60_000)) return last;
    const status = await api<LineageStatus>("/lineage/status", { signal });
    const atMs = performance.now();
    Object.assign(seen, { asked: jobs, costMs: atMs - startMs, atMs });
    return status;
  });
}

/** Gives each job the state that the command line shows for it. */
export function withStaleness(nodes: readonly GraphNode[], stale: readonly StaleJob[]): Job[] {
  // The graph may not know of an update yet, or no longer.
  const reasons = new Map(
    stale.flatMap(({ id, updates = id, reasons }) => [id, updates].map((each) => [each, reasons])),
  );
  return nodes.map((node) => ({
    ...node,
    state: jobStateOf(node.state, reasons.get(node.id) ?? []),
  }));
}

/** Omits jobs that have never run, because their state says so already. */
export function staleJobsOf(status: LineageStatus | undefined): StaleJob[] {
  // After a failed update, the outputs of the earlier version are still there, and still stale.
  const hasRun = ({ reasons, state, updates }: StaleJob) =>
    (state === "failed" && updates !== undefined) || reasons.every(({ kind }) => kind !== "new");
  return status?.jobs.filter((job) => job.stale && hasRun(job)) ?? [];
}

export function StaleJobs({ status, linkTo }: { status: Resource<LineageStatus>; linkTo: LinkTo }) {
  const jobs = staleJobsOf(status.data);
  const { rows, pager } = usePages(jobs, 5);
  if (jobs.length === 0 && !status.error) return null;
  return (
    <Card
      title="Stale jobs"
      description={
        <>
          {plural(jobs.length, "job")} out of date. To check for edited scripts too, run{" "}
          <code>weir repro --dry-run</code>.
        </>
      }
      actions={pager}
    >
      <Loaded resource={status}>
        {() => (
          <Table
            label="Stale jobs"
            rows={rows}
            rowKey={({ id }) => id}
            columns={[
              {
                title: "Job",
                kind: "text",
                cell: ({ id, name, path }) => (
                  <a class="plain-link" href={linkTo({ job: id })}>
                    <Name text={name ?? path} />
                  </a>
                ),
              },
              { title: "Reason", kind: "text", cell: reasonsOf },
              { title: "Action", cell: (job) => <Reproduce job={job} /> },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function reasonsOf({ reasons }: StaleJob): string {
  return printable(reasons.map(({ message }) => message).join("; "));
}

/** Runs the job again, after any stale jobs that it depends on. */
export function Reproduce({ job }: { job: StaleJob }) {
  if (useUser().role === "read-only" || !job.own) return null;
  // The job gets a new id when it runs again, so repeated requests name its output.
  const request = { method: "POST", body: { path: job.path } } as const;
  const run = async () => {
    for (let finished = false; !finished;) {
      ({ finished } = await api<ReproResult>("/lineage/repro", request));
    }
  };
  return <Action label="Reproduce" icon={RefreshCw} run={run} done="The job is up to date" />;
}
