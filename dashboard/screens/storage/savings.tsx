/** The UFS traffic that the cache has saved, by mount. */
import type { CacheSavings } from "../../../src/api/schemas/mounts.ts";
import { Card } from "../../components/layout.tsx";
import { Name } from "../../components/names.tsx";
import { Loaded } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { formatBytes, formatCount, formatTime } from "../../lib/format.ts";
import { useApi } from "../../lib/poll.ts";

type Row = CacheSavings["mounts"][number];

const columns: Column<Row>[] = [
  { title: "Mount", kind: "text", cell: ({ path }) => <Name text={path} /> },
  { title: "Read", kind: "number", cell: (row) => formatBytes(row.readBytes) },
  { title: "Fetched", kind: "number", cell: (row) => formatBytes(row.fetchedBytes) },
  { title: "Bytes saved", kind: "number", cell: (row) => formatBytes(row.savedBytes) },
  { title: "Reads", kind: "number", cell: (row) => formatCount(row.readRequests) },
  { title: "UFS requests", kind: "number", cell: requestsOf },
  { title: "Requests saved", kind: "number", cell: (row) => formatCount(row.savedRequests) },
];
const passthrough: Column<Row> = {
  title: "Passthrough, not included",
  kind: "number",
  cell: (row) => formatBytes(row.passthroughBytes),
};

function requestsOf({ requests }: Row) {
  const kinds = Object.entries(requests);
  const details = kinds.map(([kind, count]) => `${formatCount(count)} ${kind.toUpperCase()}`);
  const all = kinds.reduce((sum, [, count]) => sum + count, 0);
  return <span title={details.join(", ")}>{formatCount(all)}</span>;
}

export function Savings() {
  const savings = useApi<CacheSavings>("/mounts/savings");
  return (
    <Loaded resource={savings}>
      {({ sinceMs, mounts }) => (
        <Card
          title="Cache savings"
          description={`Reads of persisted data minus fetches from the UFS, since ${formatTime(sinceMs)}.`}
        >
          <Table
            label="Cache savings"
            columns={
              mounts.some((row) => row.passthroughBytes > 0) ? [...columns, passthrough] : columns
            }
            rows={mounts}
            rowKey={({ id }) => id}
          />
        </Card>
      )}
    </Loaded>
  );
}
