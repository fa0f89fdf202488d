import type { CacheShare } from "../../../src/api/schemas/policies.ts";
import { Card } from "../../components/layout.tsx";
import { PathLink } from "../../components/names.tsx";
import { Meter } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { dash, formatBytes } from "../../lib/format.ts";
import { useApi } from "../../lib/poll.ts";

const bytesColumn = (title: string, bytesOf: (share: CacheShare) => number | undefined) =>
  ({
    title,
    kind: "number",
    cell: (share) => formatBytes(bytesOf(share)),
  }) satisfies Column<CacheShare>;

const columns: readonly Column<CacheShare>[] = [
  {
    title: "Directory",
    kind: "text",
    cell: ({ path }) => (path === undefined ? "Deleted" : <PathLink path={path} />),
  },
  {
    title: "Minimum",
    kind: "number",
    cell: ({ minBytes, reservedBytes, overcommitted }) =>
      formatBytes(minBytes) + (overcommitted ? ` (reduced to ${formatBytes(reservedBytes)})` : ""),
  },
  bytesColumn("Maximum", ({ maxBytes }) => maxBytes),
  bytesColumn("Used", ({ usedBytes }) => usedBytes),
  {
    title: "Of maximum",
    cell: ({ usedBytes, maxBytes = 0 }) =>
      maxBytes === 0 ? dash : <Meter share={usedBytes / maxBytes} label="Maximum used" />,
  },
  bytesColumn("Pinned", ({ pinnedBytes }) => pinnedBytes),
  bytesColumn("Unpersisted", ({ dirtyBytes }) => dirtyBytes),
  bytesColumn("Evicted", ({ evictedBytes }) => evictedBytes),
];

/** Lists the shares of the cache that the user may see. Most clusters have none, and show nothing. */
export function CacheShares() {
  const { shares = [] } =
    useApi<{ shares: CacheShare[] }>("/cache-shares", { intervalMs: 2000 }).data ?? {};
  if (shares.length === 0) return null;
  return (
    <Card flush title="Shares of the cache">
      <Table label="Shares of the cache" columns={columns} rows={shares} rowKey={({ id }) => id} />
    </Card>
  );
}
