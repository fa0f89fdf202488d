/** The settings that a process is running with. */
import { SearchX } from "lucide-preact";
import { useState } from "preact/hooks";
import type { ProcessConfig, ProcessInfo } from "../../../src/api/schemas/processes.ts";
import { matches, Search, Segmented } from "../../components/inputs.tsx";
import { Card, Stat } from "../../components/layout.tsx";
import { Badge, Empty, Loaded } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { formatBytes, formatDuration, formatTime, formatValue } from "../../lib/format.ts";
import { useApi } from "../../lib/poll.ts";
import { ProcessPage } from "./process-page.tsx";

const columns: Column<ProcessConfig["settings"][number]>[] = [
  { title: "Setting", cell: ({ key }) => <code>{key}</code> },
  {
    title: "Value",
    kind: "text",
    cell: ({ key, value }) => (
      <>
        <code>{formatValue(value)}</code> <span class="muted small">{readable(key, value)}</span>
      </>
    ),
  },
  {
    title: "Source",
    cell: ({ isDefault }) =>
      isDefault ? <span class="muted small">default</span> : <Badge tone="info">changed</Badge>,
  },
];

/** Restates a large size or duration. Settings carry their unit in their name. */
function readable(key: string, value: unknown): string {
  if (typeof value !== "number" || value < 10_000) return "";
  if (key.endsWith("Bytes")) return `(${formatBytes(value)})`;
  return key.endsWith("Ms") ? `(${formatDuration(value)})` : "";
}

export function Configuration() {
  return (
    <ProcessPage
      title="Configuration"
      description="The effective settings of each process. Secrets are redacted."
      view={Settings}
    />
  );
}

function Settings({ path }: { path: string }) {
  const info = useApi<ProcessInfo>(path, { intervalMs: 5000 }).data;
  const config = useApi<ProcessConfig>(`${path}/config`, { intervalMs: 10_000 });
  const [search, setSearch] = useState("");
  const [scope, setScope] = useState("all");
  return (
    <Loaded resource={config}>
      {({ settings }) => (
        <>
          {info && <Summary {...info} />}
          <Card flush>
            <div class="toolbar row between">
              <Search label="Filter settings" value={search} onChange={setSearch} />
              <Segmented
                label="Settings to show"
                options={{ all: "All", changed: "Changed" }}
                value={scope}
                onChange={setScope}
              />
            </div>
            <Table
              label="Settings"
              columns={columns}
              rows={settings
                .filter(({ isDefault }) => scope === "all" || !isDefault)
                .filter(({ key, value }) => matches(`${key} ${formatValue(value)}`, search))}
              empty={<Empty icon={SearchX} title="No setting matches" />}
            />
          </Card>
        </>
      )}
    </Loaded>
  );
}

function Summary(info: ProcessInfo) {
  const { certificateExpiresAtMs: expiresAtMs, wallClockMs } = info;
  return (
    <div class="stats">
      <Stat label="Version" value={info.version} note={`Node.js ${info.nodeVersion}`} />
      <Stat label="Uptime" value={formatDuration(info.uptimeMs)} note={`PID ${info.pid}`} />
      <Stat label="Memory" value={formatBytes(info.residentBytes)} note="Resident" />
      {expiresAtMs !== undefined && (
        <Stat
          label="Certificate"
          value={expiresAtMs > wallClockMs ? formatDuration(expiresAtMs - wallClockMs) : "Expired"}
          note={`Valid until ${formatTime(expiresAtMs).slice(0, 10)}`}
        />
      )}
    </div>
  );
}
