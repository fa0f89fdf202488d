/** One job: its command, its files, and the log of each attempt. */
import { Focus, Play, RotateCw } from "lucide-preact";
import type { JobLogs, LineageJob, RunResult } from "../../../src/gateway/http/schemas/lineage.ts";
import { Action } from "../../components/actions.tsx";
import { Group, Inspector } from "../../components/inspector.tsx";
import { Facts } from "../../components/layout.tsx";
import { Badge, Loaded } from "../../components/status.tsx";
import { api } from "../../lib/api.ts";
import { formatDuration } from "../../lib/format.ts";
import { useApi } from "../../lib/poll.ts";
import { href } from "../../lib/router.ts";
import { useUser } from "../../lib/session.ts";
import { FileGroup } from "./file-group.tsx";
import { type JobState, StateBadge, states } from "./states.tsx";

const attemptStates = {
  running: { tone: "info", children: "Running" },
  done: { tone: "good", children: "Succeeded" },
  failed: { tone: "bad", children: "Failed" },
} as const;

export function JobDetails({
  id,
  state,
  onClose,
}: {
  id: number;
  state: JobState | undefined;
  onClose: () => void;
}) {
  const job = useApi<LineageJob>(`/lineage/jobs/${id}`);
  const canRun = useUser().role !== "read-only";
  return (
    <Inspector
      title={
        <span class="row">
          Job {id} {state && <StateBadge state={state} />}
        </span>
      }
      onClose={onClose}
    >
      <Loaded resource={job}>
        {({ argv, shell, inputs, outputs, labels, uid, timeoutMs, deterministic }) => (
          <>
            {state && <p class="muted">{states[state].meaning}</p>}
            <pre>{(shell ? argv : argv.map(quoted)).join(" ")}</pre>
            <div class="row">
              {canRun && state === "lost" && (
                <Action
                  label="Recover"
                  icon={RotateCw}
                  variant="primary"
                  run={() => runToEnd(id)}
                />
              )}
              {canRun && (state === "recorded" || state === "failed") && (
                <Action label="Run" icon={Play} variant="primary" run={() => runToEnd(id)} />
              )}
              <a class="button" href={href("/lineage", { job: id, around: id })}>
                <Focus /> Only related jobs
              </a>
            </div>
            <Facts
              facts={{
                Owner: uid === undefined ? "admin" : `uid ${uid}`,
                Timeout: formatDuration(timeoutMs),
                Recomputable: deterministic ? undefined : "No, it is nondeterministic",
                Labels:
                  Object.entries(labels)
                    .map((pair) => pair.join("="))
                    .join(", ") || undefined,
              }}
            />
            <FileGroup title="Inputs" files={inputs} />
            <FileGroup title="Outputs" files={outputs} />
            <Attempts job={id} />
          </>
        )}
      </Loaded>
    </Inspector>
  );
}

function Attempts({ job }: { job: number }) {
  const logs = useApi<JobLogs>(`/lineage/jobs/${job}/logs`);
  if (logs.data?.attempts.length === 0) return null;
  return (
    <Group title="Attempts and logs, newest first">
      <Loaded resource={logs}>
        {({ attempts }) =>
          attempts.toReversed().map(({ id, state, worker, durationMs, exitCode, log }) => (
            <div key={id} class="stack tight">
              <div class="row between">
                <Badge {...attemptStates[state]} />
                <span class="muted small">
                  Worker {worker}
                  {durationMs !== undefined && ` · ${formatDuration(durationMs)}`}
                  {Boolean(exitCode) && ` · exit ${exitCode}`}
                </span>
              </div>
              {log !== "" && <pre>{log}</pre>}
            </div>
          ))
        }
      </Loaded>
    </Group>
  );
}

/** Runs the job and its prerequisites. This also recomputes its lost outputs. */
async function runToEnd(id: number): Promise<void> {
  for (let finished = false; !finished; ) {
    ({ finished } = await api<RunResult>(`/lineage/jobs/${id}/run`, { method: "POST" }));
  }
}

function quoted(word: string): string {
  return /^[\w@%+=:,./{}-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}
