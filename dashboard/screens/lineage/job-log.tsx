/** A job's attempts, and the live log of the selected one. The log is only ever shown as text. */
import type { JSX } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { FailedRunInfo } from "../../../src/api/schemas/failed-runs.ts";
import type { JobLogEntry, JobLogPage } from "../../../src/api/schemas/job-logs.ts";
import type { JobAttempts } from "../../../src/api/schemas/lineage.ts";
import { ioPartsText } from "../../../src/lib/job-io-text.ts";
import { Group } from "../../components/inspector.tsx";
import { Badge, Loaded } from "../../components/status.tsx";
import { api } from "../../lib/api.ts";
import { formatBytes, formatDuration, formatTime } from "../../lib/format.ts";
import { useApi, usePoll } from "../../lib/poll.ts";
import { KeptFiles } from "./kept-files.tsx";
import "./job-log.css";

const attemptStates = {
  running: { tone: "info", children: "Running" },
  done: { tone: "good", children: "Succeeded" },
  failed: { tone: "bad", children: "Failed" },
} as const;

/** The view keeps only the end of a log, so that the page stays responsive. */
const maxEntries = 500;
const maxCharacters = 200_000;
/** Enough for a whole log. */
const maxPagesInRow = 40;

interface Shown extends Pick<JobLogPage, "entries" | "finished"> {
  readonly next?: string;
  readonly isCut: boolean;
}

export function Attempts(props: { job: number; name: string | undefined; empty?: JSX.Element }) {
  const { job, name, empty = null } = props;
  const resource = useApi<JobAttempts>(`/lineage/jobs/${job}/attempts`);
  const [chosen, setChosen] = useState<number>();
  if (resource.data?.attempts.length === 0) return empty;
  return (
    <Group title="Attempts and logs, newest first">
      <Loaded resource={resource}>
        {({ attempts }) => {
          const newest = attempts.at(-1)!;
          const open = attempts.find(({ id }) => id === chosen) ?? newest;
          return attempts.toReversed().map(({ id, state, worker, startedMs, error, ...end }) => (
            <div key={id} class="stack tight">
              <div class="row between">
                <Badge {...attemptStates[state]} />
                <span class="muted small">
                  {startedMs !== undefined && `${formatTime(startedMs)} · `}
                  Worker {worker}
                  {end.durationMs !== undefined && ` · ${formatDuration(end.durationMs)}`}
                  {Boolean(end.exitCode) && ` · exit ${end.exitCode}`}
                </span>
              </div>
              {end.io !== undefined && <p class="muted small">I/O: {ioPartsText(end.io)}</p>}
              {error !== undefined && <p class="small">{error}</p>}
              {id === open.id ? (
                <>
                  <Log job={job} attempt={id} name={name} />
                  {state === "failed" && <FilesOfAttempt job={job} attempt={id} />}
                </>
              ) : (
                <button
                  type="button"
                  class="button"
                  onClick={() => setChosen(id === newest.id ? undefined : id)}
                >
                  Show log
                </button>
              )}
            </div>
          ));
        }}
      </Loaded>
    </Group>
  );
}

/** Shows nothing once the files have expired. */
function FilesOfAttempt({ job, attempt }: { job: number; attempt: number }) {
  const run = useApi<FailedRunInfo>(`/lineage/jobs/${job}/failure`, {
    query: { attempt },
    intervalMs: 0,
  });
  if (run.error?.code === "NotFound") return null;
  return <Loaded resource={run}>{(found) => <KeptFiles {...found} />}</Loaded>;
}

export function Log({
  job,
  attempt,
  name,
}: {
  job: number;
  attempt: number;
  name: string | undefined;
}) {
  const path = `/lineage/jobs/${job}/logs`;
  const load = async (signal: AbortSignal, previous: Shown | undefined) => {
    let shown = previous ?? { entries: [], finished: false, isCut: false };
    for (let pages = 0, more = !shown.finished; more && pages < maxPagesInRow; pages++) {
      const page = await api<JobLogPage>(path, { query: { attempt, after: shown.next }, signal });
      [shown, more] = [extended(shown, page), page.more];
    }
    return shown;
  };
  const log = usePoll(`${path} ${attempt}`, load, 1000);
  const view = useRef<HTMLPreElement>(null);
  const isAtEnd = useRef(true);
  useLayoutEffect(() => {
    if (view.current && isAtEnd.current) view.current.scrollTop = view.current.scrollHeight;
  }, [log.data?.next]);
  const onScroll = () => {
    const { scrollTop, scrollHeight, clientHeight } = view.current!;
    isAtEnd.current = scrollHeight - scrollTop - clientHeight < 8;
  };
  return (
    <Loaded resource={log}>
      {({ entries, finished, isCut }) =>
        entries.length === 0 ? (
          <p class="muted small">{finished ? "No output" : "No output yet"}</p>
        ) : (
          <pre
            ref={view}
            class="job-log"
            role="log"
            aria-label={`Log of ${name ?? `job ${job}`}`}
            tabIndex={0}
            onScroll={onScroll}
          >
            {isCut && (
              <i>{`[for the start, run weir lineage logs ${job} --attempt ${attempt}]\n`}</i>
            )}
            {entries.map(({ stream, timeMs, text, skippedBytes }) => (
              <span class={stream} title={`${stream}, ${formatTime(timeMs)}`}>
                {skippedBytes !== undefined && <i>{`[${formatBytes(skippedBytes)} skipped]\n`}</i>}
                {text.replace(/\r\n?/g, "\n")}
              </span>
            ))}
          </pre>
        )
      }
    </Loaded>
  );
}

function extended(shown: Shown, { entries: added, next, finished }: JobLogPage): Shown {
  const all: JobLogEntry[] = [...shown.entries, ...added];
  let characters = 0;
  const entries = all
    .slice(-maxEntries)
    .toReversed()
    .filter(({ text }) => (characters += text.length) <= maxCharacters)
    .toReversed();
  return { entries, next, finished, isCut: shown.isCut || entries.length < all.length };
}
