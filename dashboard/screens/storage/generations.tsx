/** The generations of a data set, what keeps each of them, and its running or failed build. */
import { useState } from "preact/hooks";
import type { DataSet } from "../../../src/api/schemas/data-sets.ts";
import { Dialog } from "../../components/actions.tsx";
import { Name } from "../../components/names.tsx";
import { Badge, Empty, Loaded, Notice } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { dash, formatBytes, formatCount, formatTime, plural } from "../../lib/format.ts";
import { printable } from "../../lib/names.ts";
import { useApi } from "../../lib/poll.ts";
import { useUser } from "../../lib/session.ts";

type Row = DataSet["generations"][number] & Pick<DataSet, "readers">;

const maxReaders = 10;

const columns: Column<Row>[] = [
  {
    title: "Generation",
    kind: "text",
    cell: ({ number, name, isCurrent, isClosed, damage }) => (
      <>
        <div class="row">
          <strong>{number}</strong>
          {name !== undefined && <Name text={name} />}
          {isCurrent && <Badge tone="good">Current</Badge>}
          {isClosed && <Badge>Closed</Badge>}
          {damage !== undefined && <Badge tone="bad">Damaged</Badge>}
        </div>
        {damage !== undefined && <p class="muted small">{printable(damage)}</p>}
      </>
    ),
  },
  { title: "Built", cell: ({ sealedAtMs }) => formatTime(sealedAtMs) },
  {
    title: "Files",
    kind: "number",
    cell: ({ files, skipped }) => (
      <>
        {formatCount(files)}
        {skipped > 0 && <p class="muted small">{formatCount(skipped)} skipped</p>}
      </>
    ),
  },
  { title: "Size", kind: "number", cell: ({ bytes }) => formatBytes(bytes) },
  { title: "Used by", kind: "text", cell: (row) => <Users {...row} /> },
];

export function GenerationsButton({ path }: { path: string }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button onClick={() => setOpen(true)}>Generations</button>
      {isOpen && (
        <Dialog wide title={`Generations of ${printable(path)}`} onClose={() => setOpen(false)}>
          <Generations path={path} />
        </Dialog>
      )}
    </>
  );
}

function Generations({ path }: { path: string }) {
  const dataSet = useApi<DataSet>("/data-sets", { query: { path, jobs: true }, intervalMs: 5000 });
  const isAdmin = useUser().role === "admin";
  return (
    <Loaded resource={dataSet}>
      {({ generations, readers, build, error }) => (
        <div class="stack">
          {build && (
            <Notice
              tone={build.error === undefined ? "info" : "warn"}
              title={`Building the next generation: ${plural(build.files, "file")} so far`}
            >
              {printable(build.error ?? "")}
            </Notice>
          )}
          {!build && error !== undefined && (
            <Notice tone="bad" title="The last build has failed">
              {printable(error)}
            </Notice>
          )}
          <Table
            label="Generations"
            columns={columns}
            rows={generations.toReversed().map((each) => ({
              ...each,
              readers: readers.filter(({ generation }) => generation === each.number),
            }))}
            rowKey={({ number }) => number}
            empty={<Empty title="No generation yet" />}
          />
          {!isAdmin && <p class="muted small">Only admins see which programs read a generation.</p>}
        </div>
      )}
    </Loaded>
  );
}

function Users({ readByJob, readers }: Row) {
  if (readByJob === undefined && readers.length === 0) return <span class="muted">{dash}</span>;
  return (
    <>
      {readByJob !== undefined && <p>Recorded job {readByJob}</p>}
      {readers.slice(0, maxReaders).map(({ program, host, user, uids }) => {
        const whom = [...(user === undefined ? [] : [user]), ...uids.map((uid) => `uid ${uid}`)];
        return (
          <p>
            {printable(`${program} on ${host}`)}{" "}
            <span class="muted small">{printable(whom.join(", "))}</span>
          </p>
        );
      })}
      {readers.length > maxReaders && (
        <p class="muted small">and {formatCount(readers.length - maxReaders)} more</p>
      )}
    </>
  );
}
