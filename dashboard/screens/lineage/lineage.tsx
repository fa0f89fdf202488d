/**
 * The lineage screen. Its route has the selected `job`, the `worker` whose loss is previewed, and
 * `around`, a job to whose upstream and downstream jobs the graph is limited.
 */
import "./lineage.css";
import { Workflow } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import type { WorkerImpact } from "../../../src/api/schemas/lineage.ts";
import { matches, Search } from "../../components/inputs.tsx";
import { Card, Page } from "../../components/layout.tsx";
import { Empty, Loaded, Notice } from "../../components/status.tsx";
import { plural } from "../../lib/format.ts";
import { useApi } from "../../lib/poll.ts";
import { href, type Query, useRoute } from "../../lib/router.ts";
import { useUser } from "../../lib/session.ts";
import { FailedRuns } from "./failed-runs.tsx";
import { Graph } from "./graph.tsx";
import { History } from "./history.tsx";
import { Impact, WorkerChoice } from "./impact.tsx";
import { JobDetails } from "./job-details.tsx";
import { JobList, Recoveries } from "./lists.tsx";
import { StaleJobs, staleJobsOf, useStatus, withStaleness } from "./stale.tsx";
import { type JobState, Legend, nameOf } from "./states.tsx";
import { type Jobs, useJobs } from "./use-jobs.ts";

export function Lineage() {
  const around = useRoute().query.get("around") ?? undefined;
  const graph = useJobs(around);
  return (
    <Page
      title="Lineage"
      description="The jobs that produced your files, and that run again if a file is lost."
      actions={
        around && (
          <a class="button" href={href("/lineage")}>
            Show all jobs
          </a>
        )
      }
    >
      <Loaded resource={graph}>
        {(jobs) => (
          <>
            {jobs.truncated && (
              <Notice tone="info" title={`Showing the newest ${plural(jobs.nodes.length, "job")}`}>
                To see an older job, open one of its outputs in Files.
              </Notice>
            )}
            {jobs.nodes.length > 0 ? (
              <Explorer {...jobs} />
            ) : (
              <Card>
                <Empty icon={Workflow} title="No jobs are recorded">
                  Record one with{" "}
                  <code>{"weir run --in /words --out /sorted -- sort -o {out} {in}"}</code>
                </Empty>
              </Card>
            )}
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Explorer({ nodes: graph, failures, hasMoreFailures }: Jobs) {
  const { query } = useRoute();
  const isAdmin = useUser().role === "admin";
  const [chosen, worker] = ["job", "worker"].map((name) => Number(query.get(name)) || undefined);
  const linkTo = (changes: Query) => href("/lineage", { ...Object.fromEntries(query), ...changes });
  // Walking through the graph should not fill the browser's history.
  const change = (changes: Query) => location.replace(linkTo(changes));
  const select = (id: number | undefined) => change({ job: id });

  const [search, setSearch] = useState("");
  const [state, setState] = useState<JobState>();
  const impact = useApi<WorkerImpact>(worker ? `/workers/${worker}/impact` : undefined, {
    intervalMs: 5000,
  });
  const status = useStatus(graph);
  const stale = useMemo(() => staleJobsOf(status.data), [status.data]);
  const nodes = useMemo(() => withStaleness(graph, stale), [graph, stale]);
  // An update has an id of its own, and the selection follows whichever version is shown.
  const current = nodes.find(({ id, otherId }) => chosen === id || chosen === (otherId ?? id));
  const job = current?.id ?? chosen;
  const failure = failures.find((each) => each.job === job);
  const found = useMemo(() => {
    const affected = impact.data && new Set(impact.data.jobs.map(({ id }) => id));
    return nodes
      .filter((node) => (state ?? node.state) === node.state)
      .filter(({ id, otherId = id }) => !affected || affected.has(id) || affected.has(otherId))
      .filter((node) =>
        matches(`#${node.id} ${node.name ?? ""} ${node.path} ${node.command}`, search),
      );
  }, [nodes, search, state, impact.data]);
  const highlighted = useMemo(() => new Set(found.map(({ id }) => id)), [found]);
  const selectNextMatch = (event: Event) => {
    event.preventDefault();
    select(found[(found.findIndex(({ id }) => id === job) + 1) % found.length]?.id);
  };

  return (
    <div class="split lineage">
      <div class="stack">
        <Card flush>
          <div class="toolbar row between">
            <form onSubmit={selectNextMatch}>
              <Search label="Search jobs" value={search} onChange={setSearch} />
            </form>
            {isAdmin && (
              <WorkerChoice
                worker={worker}
                onChange={(id) => change({ worker: id, job: undefined })}
              />
            )}
          </div>
          <Graph nodes={nodes} highlighted={highlighted} selected={job} onSelect={select} />
          <Legend nodes={nodes} chosen={state} onChange={setState} />
        </Card>
        {current && !failure && (
          <History key={current.id} job={current.id} name={nameOf(current)} />
        )}
        <Recoveries nodes={nodes} linkTo={linkTo} />
        <FailedRuns
          key={search}
          failures={failures.filter(({ job: id, name = "", path }) =>
            matches(`#${id} ${name} ${path}`, search),
          )}
          hasMore={hasMoreFailures}
          linkTo={linkTo}
        />
        <StaleJobs status={status} linkTo={linkTo} />
        <JobList
          key={`${search} ${state} ${worker}`}
          nodes={found}
          total={nodes.length}
          selected={job}
          linkTo={linkTo}
        />
      </div>
      {job ? (
        <JobDetails
          key={job}
          id={job}
          node={current}
          stale={stale.find(({ id, updates }) => job === id || job === updates)}
          laterFailure={failures.find(({ remainingJob }) => remainingJob === job)}
          onSelect={select}
          onClose={() => select(undefined)}
        />
      ) : (
        worker && (
          <Impact worker={worker} impact={impact} onClose={() => change({ worker: undefined })} />
        )
      )}
    </div>
  );
}
