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
  incomplete: "warn",
  cancelled: "neutral",
} satisfies Record<string, Tone>;

function stateOf({ state, failed, restore }: DataJob) {
  if (state !== "done") return state;
  return failed > 0 ? "failed" : restore?.skipped ? "incomplete" : state;
}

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
    cell: (job) => <Cancel {...job} />,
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

function Cancel({ id, kind, state }: DataJob) {
  // A change of a mount's defaults can only be reverted.
  if (useUser().role === "read-only" || state !== "running" || kind === "defaults") return null;
  const run = () => api(`/data-jobs/${id}/cancel`, { method: "POST" });
  return <Action label="Cancel" run={run} done={`Cancelled job ${id}`} />;
}

function Target({ path, pattern, failed, failures, restore }: DataJob) {
  return (
    <>
      <code>
        <Name text={path ?? "(deleted)"} />
      </code>{" "}
      <code class="muted">{pattern}</code>
      {restore && <Restore {...restore} isElsewhere={restore.from !== path} />}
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

function Restore(restore: NonNullable<DataJob["restore"]> & { isElsewhere: boolean }) {
  const { from, isElsewhere, asOfMs, unchanged, skipped, skips } = restore;
  return (
    <>
      <div class="muted small">
        {isElsewhere && (
          <>
            <Name text={from} />{" "}
          </>
        )}
        as of {new Date(asOfMs).toLocaleString()}, {formatCount(unchanged)} unchanged
      </div>
      {skipped > 0 && (
        <details class="small">
          <summary>{formatCount(skipped)} skipped</summary>
          {skips.map(({ path, reason }) => (
            <p>
              <code>
                <Name text={path} />
              </code>{" "}
              <span class="muted">{reason}</span>
            </p>
          ))}
        </details>
      )}
    </>
  );
}

function Progress(job: DataJob) {
  if (job.restore && job.dryRun)
    return <span class="muted small">{plural(job.matched, "file")} would be restored</span>;
  const { state, done, totalFiles, remainingMs } = job;
  const share = shareOf(job);
  return (
    <div class="stack tight">
      <span class="muted small">
        {totalFiles === undefined
          ? `${plural(done, "file")} ${state === "running" ? "so far" : "until it stopped"}`
          : `${formatCount(done)} of ${plural(totalFiles, "file")}`}
        {state === "running" &&
          remainingMs !== undefined &&
          `, ${formatDuration(remainingMs)} left`}
      </span>
      {share !== undefined && (
        <Meter share={share} tone={stateTones[stateOf(job)]} label={`Progress of job ${job.id}`} />
      )}
    </div>
  );
}

/** Returns the finished share of the work, unless the size of the whole is unknown. */
function shareOf(job: DataJob): number | undefined {
  const { kind, state, done, failed, processedBytes, movedBytes, totalBytes, totalFiles } = job;
  if (state === "done") return 1;
  // A migration selects its files long before it has moved them.
  if (totalBytes) return (kind === "migrate" ? movedBytes : processedBytes) / totalBytes;
  return totalFiles && (done + failed) / totalFiles;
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
          <option value="restore">Restore from a versioned bucket</option>
        </select>
      </label>
      <label class="stack tight">
        Path
        <input name="path" required pattern="/.*" title="An absolute path" placeholder="/data" />
      </label>
      {kind === "restore" ? (
        <RestoreFields />
      ) : (
        <label class="stack tight">
          Only files that match (optional)
          <input name="pattern" placeholder="**/*.parquet" />
        </label>
      )}
      {kind === "replicate" && (
        <label class="stack tight">
          Replicas
          <input name="replicas" type="number" required min={1} defaultValue={2} />
        </label>
      )}
    </div>
  );
}

function RestoreFields() {
  return (
    <>
      <label class="stack tight">
        As it was at (your local time)
        <input name="asOf" type="datetime-local" step={1} required />
      </label>
      <label class="stack tight">
        To another path (optional)
        <input name="to" pattern="/.*" title="An absolute path" placeholder="/data-old" />
      </label>
      <label>
        <input name="dryRun" type="checkbox" /> Only report what would be restored
      </label>
    </>
  );
}

function startJob({ kind, path, pattern, replicas, asOf, to, dryRun }: Record<string, string>) {
  const body = {
    kind,
    path,
    pattern: pattern || undefined,
    replicas: replicas && Number(replicas),
    asOfMs: asOf && new Date(asOf).getTime(),
    to: to || undefined,
    dryRun: dryRun === undefined ? undefined : true,
  };
  return api("/data-jobs", { method: "POST", body });
}
