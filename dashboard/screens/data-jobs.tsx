/** Running and recent data jobs, with their progress and failures. */
import { ListChecks, Play } from "lucide-preact";
import { useState } from "preact/hooks";
import type { DataJob, DataJobList } from "../../src/api/schemas/data-jobs.ts";
import { Action } from "../components/actions.tsx";
import { Card, Page } from "../components/layout.tsx";
import { Badge, Empty, Loaded, Meter, type Tone } from "../components/status.tsx";
import { type Column, Table } from "../components/table.tsx";
import { api } from "../lib/api.ts";
import { formatAgo, formatBytes, formatCount, formatDuration, plural } from "../lib/format.ts";
import { useApi } from "../lib/poll.ts";
import { useUser } from "../lib/session.ts";
import { Name } from "../components/names.tsx";

const stateTones = {
  running: "info",
  done: "good",
  failed: "bad",
  cancelled: "neutral",
} satisfies Record<string, Tone>;
const stateOf = ({ state, failed }: DataJob) => (state === "done" && failed > 0 ? "failed" : state);

const columns: Column<DataJob>[] = [
  {
    title: "Job",
    cell: ({ id, kind, dryRun }) => (
      <>
        <strong>{kind}</strong>{" "}
        <span class="muted">
          #{id}
          {dryRun && ", dry run"}
        </span>
      </>
    ),
  },
  { title: "Path", kind: "text", cell: (job) => <Target {...job} /> },
  { title: "State", cell: (job) => <Badge tone={stateTones[stateOf(job)]}>{stateOf(job)}</Badge> },
  { title: "Progress", kind: "text", cell: (job) => <Progress {...job} /> },
  { title: "Moved", kind: "number", cell: ({ movedBytes }) => formatBytes(movedBytes) },
  { title: "Started", kind: "number", cell: ({ startedAtMs }) => formatAgo(startedAtMs) },
  {
    title: "Actions",
    kind: "actions",
    cell: ({ id, state }) =>
      state === "running" && (
        <Action
          label="Cancel"
          run={() => api(`/data-jobs/${id}/cancel`, { method: "POST" })}
          done={`Cancelled job ${id}`}
        />
      ),
  },
];

export function DataJobs() {
  const list = useApi<DataJobList>("/data-jobs", { intervalMs: 1000 });
  const start = useUser().role !== "read-only" && (
    <Action
      label="Start job"
      icon={Play}
      variant="primary"
      confirm={{ title: "Start a data job", body: <JobFields /> }}
      run={startJob}
      done="Started the job"
    />
  );
  const empty = (
    <Empty icon={ListChecks} title="No data jobs yet">
      Start one to load a directory into the cache before programs need it.
    </Empty>
  );
  return (
    <Page title="Data jobs" description="Background work on a file or a whole tree" actions={start}>
      <Loaded resource={list}>
        {({ jobs }) => (
          <Card>
            <Table
              label="Data jobs"
              columns={columns}
              rows={jobs.toReversed()}
              rowKey={({ id }) => id}
              empty={empty}
            />
          </Card>
        )}
      </Loaded>
    </Page>
  );
}

function Target({ path, pattern, failed, failures }: DataJob) {
  return (
    <>
      <code>
        <Name text={path ?? "(deleted)"} />
      </code>{" "}
      <code class="muted">{pattern}</code>
      {failed > 0 && (
        <details class="small">
          <summary>{plural(failed, "failure")}</summary>
          {failures.map((failure) => (
            <p>
              <code>
                <Name text={failure.path} />
              </code>{" "}
              <span class="muted">{failure.detail || failure.code}</span>
            </p>
          ))}
        </details>
      )}
    </>
  );
}

function Progress(job: DataJob) {
  const { state, done, failed, matched, processedBytes, totalBytes, remainingMs } = job;
  // `matched` grows while the tree is scanned, so scale by the share that has been scanned.
  const scanned = totalBytes ? processedBytes / totalBytes : 1;
  const share = state === "done" ? 1 : (scanned * (done + failed)) / matched;
  return (
    <div class="stack tight">
      <span class="muted small">
        {formatCount(done)} of {plural(matched, "file")}
        {state === "running" &&
          remainingMs !== undefined &&
          `, ${formatDuration(remainingMs)} left`}
      </span>
      <Meter share={share} tone={stateTones[stateOf(job)]} label={`Progress of job ${job.id}`} />
    </div>
  );
}

function JobFields() {
  const [kind, setKind] = useState("load");
  return (
    <div class="stack">
      <label class="stack tight">
        Operation
        <select name="kind" onChange={(event) => setKind(event.currentTarget.value)}>
          <option value="load">Load into the cache</option>
          <option value="free">Free from the cache</option>
          <option value="persist">Persist to the UFS</option>
          <option value="replicate">Replicate</option>
        </select>
      </label>
      <label class="stack tight">
        Path
        <input name="path" required pattern="/.*" title="An absolute path" placeholder="/data" />
      </label>
      <label class="stack tight">
        Only files that match (optional)
        <input name="pattern" placeholder="**/*.parquet" />
      </label>
      {kind === "replicate" && (
        <label class="stack tight">
          Replicas
          <input name="replicas" type="number" required min={1} defaultValue={2} />
        </label>
      )}
    </div>
  );
}

function startJob({ kind, path, pattern, replicas }: Record<string, string>) {
  const body = {
    kind,
    path,
    pattern: pattern || undefined,
    replicas: replicas && Number(replicas),
  };
  return api("/data-jobs", { method: "POST", body });
}
