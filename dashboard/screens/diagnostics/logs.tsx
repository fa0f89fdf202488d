/** Follows the log of a process, and changes its log level. */
import "./logs.css";
import { Pause, Play, ScrollText } from "lucide-preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { LogLevel, LogPage, LogRecord } from "../../../src/api/schemas/processes.ts";
import { toast } from "../../components/actions.tsx";
import { matches, Search, Segmented } from "../../components/inputs.tsx";
import { Card } from "../../components/layout.tsx";
import { Empty, Loaded, type Tone } from "../../components/status.tsx";
import { api, ApiError } from "../../lib/api.ts";
import { formatClock, formatTime, formatValue, plural } from "../../lib/format.ts";
import { printable } from "../../lib/names.ts";
import { refreshAll, usePoll } from "../../lib/poll.ts";
import { ProcessPage } from "./process-page.tsx";

const maxLines = 1000;
const levelLabels = { debug: "Debug", info: "Info", warn: "Warn", error: "Error" };
const levelTones: Record<LogLevel, Tone> = {
  debug: "neutral",
  info: "info",
  warn: "warn",
  error: "bad",
};

export function Logs() {
  return (
    <ProcessPage
      title="Logs"
      description="The recent log lines of each process"
      view={ProcessLog}
    />
  );
}

async function loadMore(path: string, signal: AbortSignal, previous?: LogPage): Promise<LogPage> {
  const query = { after: previous?.cursor, limit: maxLines };
  const page = await api<LogPage>(`${path}/logs`, { query, signal });
  const records = [...(previous?.records ?? [])];
  if (page.dropped > 0 && page.records[0] !== undefined) {
    const message = `… ${plural(page.dropped, "line")} no longer in memory`;
    records.push({ time: page.records[0].time, level: "warn", message, fields: {} });
  }
  return { ...page, records: records.concat(page.records).slice(-maxLines) };
}

async function setLevel(path: string, level: LogLevel): Promise<void> {
  await api(`${path}/log-level`, { method: "PUT", body: { level } }).then(
    () => toast(`The log level is ${level} until the process restarts`),
    (error: unknown) => toast(ApiError.from(error).message, "bad"),
  );
  refreshAll();
}

function ProcessLog({ path }: { path: string }) {
  const log = usePoll<LogPage>(path, (signal, previous) => loadMore(path, signal, previous), 1000);
  const [search, setSearch] = useState("");
  const [paused, setPaused] = useState<LogRecord[] | undefined>(undefined);
  const isWanted = (line: LogRecord) =>
    matches(`${line.level} ${line.message} ${fieldsOf(line)}`, search);
  return (
    <Loaded resource={log}>
      {({ records, level }) => (
        <Card flush>
          <div class="toolbar row between">
            <div class="row">
              <Search label="Filter lines" value={search} onChange={setSearch} />
              <button onClick={() => setPaused(paused ? undefined : records)}>
                {paused ? <Play /> : <Pause />}
                {paused ? "Resume" : "Pause"}
              </button>
            </div>
            <div class="row">
              <span class="muted small">Log level</span>
              <Segmented
                label="Log level"
                options={levelLabels}
                value={level}
                onChange={(next) => void setLevel(path, next)}
              />
            </div>
          </div>
          <Lines records={(paused ?? records).filter(isWanted)} />
        </Card>
      )}
    </Loaded>
  );
}

/** Stays scrolled to the newest line, unless the user has scrolled up. */
function Lines({ records }: { records: LogRecord[] }) {
  const pane = useRef<HTMLDivElement>(null);
  const isFollowing = useRef(true);
  useLayoutEffect(() => {
    if (isFollowing.current) pane.current!.scrollTop = pane.current!.scrollHeight;
  });
  const onScroll = () => {
    const { scrollHeight, scrollTop, clientHeight } = pane.current!;
    isFollowing.current = scrollHeight - scrollTop - clientHeight < 8;
  };
  return (
    <div
      ref={pane}
      class="process-log"
      role="log"
      aria-label="Log lines"
      aria-live="off"
      tabIndex={0}
      onScroll={onScroll}
    >
      {records.map((record) => (
        <div key={record} class={`process-log-line mono ${levelTones[record.level]}`}>
          <time class="muted" title={formatTime(record.time)}>
            {formatClock(record.time)}
          </time>
          <b>{record.level}</b>
          <span>
            {record.message} <span class="muted">{fieldsOf(record)}</span>
          </span>
        </div>
      ))}
      {records.length === 0 && <Empty icon={ScrollText} title="No lines to show" />}
    </div>
  );
}

function fieldsOf({ fields }: LogRecord): string {
  return Object.entries(fields)
    .map(([name, value]) => `${name}=${printable(formatValue(value))}`)
    .join(" ");
}
