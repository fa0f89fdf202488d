/** One job: its command, its files, and the log of each attempt. */
import { Focus, Play, RotateCw } from "lucide-preact";
import { useEffect } from "preact/hooks";
import type { LineageJob, RunResult } from "../../../src/api/schemas/lineage.ts";
import { Action } from "../../components/actions.tsx";
import { Group, Inspector } from "../../components/inspector.tsx";
import { Facts } from "../../components/layout.tsx";
import { Name } from "../../components/names.tsx";
import { Loaded, Notice } from "../../components/status.tsx";
import { api } from "../../lib/api.ts";
import { formatBytes, formatDuration, plural } from "../../lib/format.ts";
import { printable } from "../../lib/names.ts";
import { useApi } from "../../lib/poll.ts";
import { href } from "../../lib/router.ts";
import { useUser } from "../../lib/session.ts";
import { Attempts } from "./job-log.tsx";
import { FailedRunDetails } from "./failed-runs.tsx";
import { FileGroup, maxShown } from "./file-group.tsx";
import { reasonsOf, Reproduce, type StaleJob } from "./stale.tsx";
import { type Job, StateBadge, states } from "./states.tsx";
import type { Failure } from "./use-jobs.ts";

export function JobDetails({
  id,
  node,
  stale,
  laterFailure,
  onSelect,
  onClose,
}: {
  id: number;
  node: Job | undefined;
  stale: StaleJob | undefined;
  laterFailure: Failure | undefined;
  onSelect: (id: number) => void;
  onClose: () => void;
}) {
  const job = useApi<LineageJob>(`/lineage/jobs/${id}`);
  const canRun = useUser().role !== "read-only";
  // The graph shows only a job's current version, so the selection follows it.
  const successor = job.data?.superseded ? job.data.replacedBy : undefined;
  useEffect(() => {
    if (successor !== undefined) onSelect(successor);
  }, [successor]);
  // A failed `weir run` removes its job, possibly while the user is watching it.
  if (job.error?.code === "NotFound")
    return <FailedRunDetails id={id} missing={job.error} onClose={onClose} />;
  const { state, waitsFor } = node ?? {};
  return (
    <Inspector
      title={
        <span class="row">
          <Name text={job.data?.name ?? `Job ${id}`} /> {state && <StateBadge state={state} />}
        </span>
      }
      onClose={onClose}
    >
      <Loaded resource={job}>
        {({ argv, shell, inputs, outputs, labels, uid, timeoutMs, deterministic, ...rest }) => (
          <>
            {waitsFor ? (
              <Notice tone="info" title={`The job waits for ${printable(waitsFor)}`} />
            ) : (
              state && state !== "stale" && <p class="muted">{states[state].meaning}</p>
            )}
            {laterFailure && (
              <Notice tone="bad" title="A later run has failed">
                The outputs are those of this run.{" "}
                <a href={href("/lineage", { job: laterFailure.job })}>See the failure</a>
              </Notice>
            )}
            {stale && (
              <Notice tone="warn" title="Stale">
                {reasonsOf(stale)}
              </Notice>
            )}
            {rest.warnings.map((warning) => (
              <Notice tone="warn" title="Changes may go unnoticed">
                {printable(warning)}
              </Notice>
            ))}
            {rest.diverged && (
              <Notice tone="warn" title="A rerun gave a different result">
                The result is kept for review, and the lost outputs stay unreadable until you accept
                it.
              </Notice>
            )}
            <pre>{(shell ? argv : argv.map(quoted)).join(" ")}</pre>
            <div class="row">
              {canRun && rest.diverged && <Accept job={id} onAccepted={onSelect} />}
              {stale && <Reproduce job={stale} />}
              {canRun && state === "lost" && (
                <Action
                  label="Recover"
                  icon={RotateCw}
                  variant="primary"
                  run={() => runToEnd(id)}
                />
              )}
              {canRun && (state === "recorded" || state === "failed") && !stale?.own && (
                <Action label="Run" icon={Play} variant="primary" run={() => runToEnd(id)} />
              )}
              <a class="button" href={href("/lineage", { job: id, around: id })}>
                <Focus /> Only related jobs
              </a>
            </div>
            <Facts
              facts={{
                Id: id,
                "Copy of run": rest.restoredFrom,
                Checkpoints: rest.checkpoint,
                "Working directory": rest.workingDirectory && <Name text={rest.workingDirectory} />,
                Owner: uid === undefined ? "admin" : `uid ${uid}`,
                Timeout: timeoutMs === undefined ? "None" : formatDuration(timeoutMs),
                CPUs: rest.cpuMillis && rest.cpuMillis / 1000,
                Memory: rest.memoryBytes && formatBytes(rest.memoryBytes),
                GPUs: rest.gpus || undefined,
                Partition: rest.partition,
                Image: rest.image ?? rest.ranInImage,
                Recomputable: deterministic ? undefined : "No, it is nondeterministic",
                Labels:
                  Object.entries(labels)
                    .map((pair) => pair.join("="))
                    .join(", ") || undefined,
              }}
            />
            <FileGroup title="Inputs" files={inputs} />
            <FileGroup title="Outputs" files={outputs} />
            <Code files={rest.code} />
            <Packages versions={rest.packages} />
            <Attempts key={id} job={id} name={rest.name} />
          </>
        )}
      </Loaded>
    </Inspector>
  );
}

function Accept({ job, onAccepted }: { job: number; onAccepted: (id: number) => void }) {
  const run = async () => {
    const { id } = await api<LineageJob>(`/lineage/jobs/${job}/accept`, { method: "POST" });
    onAccepted(id);
  };
  const body = "It replaces the job's outputs, and the jobs that read them become stale.";
  return (
    <Action
      label="Accept"
      variant="primary"
      confirm={{ title: "Accept the new result?", body }}
      run={run}
    />
  );
}

function Code({ files }: { files: LineageJob["code"] }) {
  if (files.length === 0) return null;
  return (
    <Group title={`Recorded code, ${plural(files.length, "file")}`}>
      {files.slice(0, maxShown).map(({ path, sha256 }) => (
        <div key={path} class="row between small">
          <Name text={path} />
          <code class="muted">{sha256.slice(0, 8)}</code>
        </div>
      ))}
    </Group>
  );
}

function Packages({ versions = {} }: { versions: LineageJob["packages"] }) {
  const all = Object.entries(versions).map((pair) => pair.join(" "));
  if (all.length === 0) return null;
  return (
    <details>
      <summary>Ran with {plural(all.length, "package")}</summary>
      <pre>{all.join("\n")}</pre>
    </details>
  );
}

/** Runs the job and its prerequisites. This also recomputes its lost outputs. */
async function runToEnd(id: number): Promise<void> {
  for (let finished = false; !finished;) {
    ({ finished } = await api<RunResult>(`/lineage/jobs/${id}/run`, { method: "POST" }));
  }
}

function quoted(word: string): string {
  return /^[\w@%+=:,./{}-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}
