/** The newest audit records of all masters and workers. */
import { ShieldCheck } from "lucide-preact";
import { useState } from "preact/hooks";
import type { AuditRecord, AuditTail } from "../../../src/api/schemas/processes.ts";
import { matches, Search, Segmented } from "../../components/inputs.tsx";
import { Card, Page } from "../../components/layout.tsx";
import { Badge, Empty, Loaded, Notice } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { formatTime, formatValue, plural } from "../../lib/format.ts";
import { printable } from "../../lib/names.ts";
import { useApi } from "../../lib/poll.ts";
import { navigate, useRoute } from "../../lib/router.ts";

const categories = { admin: "Administration", denied: "Denied", files: "File access" };

const columns: Column<AuditRecord>[] = [
  {
    title: "Time",
    cell: ({ time, process }) => (
      <>
        {formatTime(time)}
        <p class="muted small">{process}</p>
      </>
    ),
  },
  {
    title: "Caller",
    cell: ({ principal, peer }) => (
      <>
        {formatValue(principal)}
        <p class="muted small">{peer}</p>
      </>
    ),
  },
  {
    title: "Operation",
    cell: ({ operation, dropped }) =>
      dropped === undefined ? <strong>{operation}</strong> : `${plural(dropped, "record")} omitted`,
  },
  {
    title: "Target",
    kind: "text",
    cell: ({ target }) => <code>{printable(formatValue(target))}</code>,
  },
  {
    title: "Result",
    cell: ({ result }) => result && <Badge tone={result === "ok" ? "good" : "bad"}>{result}</Badge>,
  },
];

export function Audit() {
  const category = useRoute().query.get("category") ?? "admin";
  const tail = useApi<AuditTail>("/audit", { query: { category }, intervalMs: 3000 });
  const [search, setSearch] = useState("");
  const picker = (
    <Segmented
      label="Category"
      options={categories}
      value={category}
      onChange={(next) => navigate("/audit", { category: next })}
    />
  );
  const empty = (
    <Empty icon={ShieldCheck} title="No records to show">
      {category === "files" && "By default, file access is not audited."}
    </Empty>
  );
  return (
    <Page
      title="Audit"
      description="The newest records of all masters and workers"
      actions={picker}
    >
      <Loaded resource={tail}>
        {({ records, unreachable }) => (
          <>
            {unreachable.length > 0 && (
              <Notice tone="warn" title="Some records are missing">
                Cannot reach {unreachable.join(", ")}
              </Notice>
            )}
            <Card flush>
              <div class="toolbar">
                <Search label="Filter records" value={search} onChange={setSearch} />
              </div>
              <Table
                label="Audit records"
                columns={columns}
                rows={records.filter((record) => matches(JSON.stringify(record), search)).reverse()}
                empty={empty}
              />
            </Card>
          </>
        )}
      </Loaded>
    </Page>
  );
}
