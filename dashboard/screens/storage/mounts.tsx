/** The mounted under file systems, and their health. */
import type { ClusterProblem } from "../../../src/api/schemas/cluster.ts";
import type { Mount, MountList } from "../../../src/api/schemas/mounts.ts";
import { Card, Page } from "../../components/layout.tsx";
import { Name, PathLink } from "../../components/names.tsx";
import { Badge, Loaded, Notice } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { GenerationsButton } from "./generations.tsx";
import { Savings } from "./savings.tsx";
import { formatDuration, formatTime, plural } from "../../lib/format.ts";
import { useHealth } from "../../lib/health.ts";
import { printable } from "../../lib/names.ts";
import { useApi } from "../../lib/poll.ts";

/** `origin` is the id of the data set through which a mounted generation reads. */
type Row = Mount & { readonly origin: number | undefined };

const columns: Column<Row>[] = [
  { title: "Path", kind: "text", cell: ({ path }) => <PathLink path={path} /> },
  {
    title: "Storage",
    kind: "text",
    cell: (mount) => (mount.layers ? <Layers {...mount} /> : <Ufs {...mount} />),
  },
  {
    title: "Access",
    cell: (mount) => `${accessOf(mount)}${mount.shared ? "" : ", private"}`,
  },
  {
    title: "Write-back",
    cell: ({ pendingWriteback: count }) =>
      count > 0 ? plural(count, "operation") : <span class="muted">Idle</span>,
  },
  { title: "Health", kind: "text", cell: (mount) => <Health {...mount} /> },
  {
    title: "Actions",
    kind: "actions",
    cell: ({ immutable, path }) => immutable && <GenerationsButton path={path} />,
  },
];

/** A mount is healthy only if the leader reports no problem with it. Users get those without details. */
function Health({ id, origin, unhealthy }: Row) {
  const { data, error } = useHealth().problems;
  // A data set's failed sync does no harm to a mounted generation, but its unreachable UFS does.
  const isOwn = ({ mountId, kind }: ClusterProblem) =>
    mountId === id || (mountId === (origin ?? id) && kind !== "failingDataSet");
  const [problems = [], warnings = []] = [data?.problems, data?.warnings].map((all) =>
    all?.filter(isOwn),
  );
  const isFailing = unhealthy.length + problems.length > 0;
  if (!isFailing && (data === undefined || error)) return <Badge>Unknown</Badge>;
  if (!isFailing && warnings.length === 0) return <Badge tone="good">Healthy</Badge>;
  return (
    <>
      {isFailing ? <Badge tone="bad">Failing</Badge> : <Badge tone="warn">Degraded</Badge>}
      {[...problems, ...warnings].map(({ message, examples: [example] }) => (
        <p class="muted small">{printable(example ? `${message}: ${example.detail}` : message)}</p>
      ))}
    </>
  );
}

function accessOf({ asOf, immutable, readOnly, generationOf: of }: Mount): string {
  if (of !== undefined) return `Generation ${of.number} of ${printable(of.path)}`;
  if (asOf !== undefined) return `As of ${formatTime(asOf)}`;
  return immutable ? "Immutable" : readOnly ? "Read-only" : "Read-write";
}

export function Mounts() {
  const list = useApi<MountList>("/mounts");
  return (
    <Page title="Mounts" description="The under file systems (UFS) that store data permanently.">
      <Loaded resource={list}>
        {({ mounts }) => (
          <>
            {mounts.map(
              (mount) => mount.unhealthy.length > 0 && <Failures key={mount.id} {...mount} />,
            )}
            <Card>
              <Table
                label="Mounts"
                columns={columns}
                rows={mounts.map((mount) => ({
                  ...mount,
                  origin: mounts.find(({ path }) => path === mount.generationOf?.path)?.id,
                }))}
                rowKey={({ id }) => id}
              />
            </Card>
            <Savings />
            <p class="muted small">
              Attach more storage with <code>weir fs mount /data s3://bucket/prefix</code>
            </p>
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Failures({ path, unhealthy }: Mount) {
  const workers = new Set(unhealthy.map(({ worker }) => worker)).size;
  return (
    <Notice
      tone="bad"
      title={`${plural(workers, "worker")} cannot use the storage of ${printable(path)}`}
    >
      {unhealthy.slice(0, 5).map(({ worker, layer, forMs, reason }) => (
        <p>
          Worker {worker}
          {layer && `, layer ${layer}`}, for {formatDuration(forMs)}: {printable(reason)}
        </p>
      ))}
    </Notice>
  );
}

function Ufs({ uri, options }: Pick<Mount, "uri" | "options">) {
  return (
    <>
      <code>
        <Name text={uri} />
      </code>
      <p class="muted small">
        {Object.entries(options)
          .map((pair) => pair.join("="))
          .join(" · ")}
      </p>
    </>
  );
}

function Layers({ layers = [], writeLayer }: Mount) {
  return (
    <div class="stack tight">
      {layers.map((layer) => (
        <div key={layer.name}>
          <div class="row">
            <strong>{layer.name}</strong>
            {layer.name === writeLayer && <Badge tone="info">Receives writes</Badge>}
            {layer.readOnly && <Badge>Read-only</Badge>}
          </div>
          <Ufs {...layer} />
        </div>
      ))}
    </div>
  );
}
