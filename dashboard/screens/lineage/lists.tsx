/** The tables below the graph. */
import { useState } from "preact/hooks";
import type { RecoveryList } from "../../../src/api/schemas/lineage.ts";
import { Card } from "../../components/layout.tsx";
import { Name } from "../../components/names.tsx";
import { Pager } from "../../components/pager.tsx";
import { Badge, Empty, Loaded } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { dash, formatAgo, formatCount, formatDuration, plural } from "../../lib/format.ts";
import { printable } from "../../lib/names.ts";
import { useApi } from "../../lib/poll.ts";
import type { Query } from "../../lib/router.ts";
import { type Job, StateBadge, stateNames } from "./states.tsx";

export type LinkTo = (changes: Query) => string;

const recoveryStates = {
  queued: { tone: "neutral", children: "Queued" },
  running: { tone: "warn", children: "Recovering" },
  done: { tone: "good", children: "Done" },
  failed: { tone: "bad", children: "Failed" },
  interrupted: { tone: "neutral", children: "Interrupted" },
} as const;

export function usePages<Row>(all: readonly Row[], size: number) {
  const [after, setAfter] = useState<string>();
  const from = Number(after ?? 0);
  const next = from + size < all.length ? String(from + size) : undefined;
  return {
    rows: all.slice(from, from + size),
    pager: <Pager after={after} next={next} onChange={setAfter} />,
  };
}

/** Lists active and recent recoveries, if there are any. */
export function Recoveries({ nodes, linkTo }: { nodes: readonly Job[]; linkTo: LinkTo }) {
  const list = useApi<RecoveryList>("/lineage/recoveries");
  const recoveries = list.data?.recoveries ?? [];
  const { rows, pager } = usePages(recoveries, 5);
  if (recoveries.length === 0 && !list.error) return null;
  const active = recoveries.filter(({ state }) => state === "queued" || state === "running").length;
  const description =
    active > 0
      ? `Recomputing lost files: ${plural(active, "job")} to go`
      : "Jobs that ran again under the current leader";
  return (
    <Card title="Recoveries" description={<span role="status">{description}</span>} actions={pager}>
      <Loaded resource={list}>
        {() => (
          <Table
            label="Recoveries"
            rows={rows}
            columns={[
              {
                title: "Job",
                kind: "text",
                cell: ({ job }) => (
                  <a class="plain-link" href={linkTo({ job })}>
                    <Name text={nodes.find(({ id }) => id === job)?.name ?? `#${job}`} />
                  </a>
                ),
              },
              { title: "Output", kind: "text", cell: ({ path }) => <Name text={path} /> },
              { title: "State", cell: ({ state }) => <Badge {...recoveryStates[state]} /> },
              { title: "Worker", cell: ({ worker }) => worker ?? dash },
              { title: "Started", cell: ({ startedAtMs }) => formatAgo(startedAtMs) },
              {
                title: "Took",
                kind: "number",
                cell: ({ startedAtMs, endedAtMs }) =>
                  formatDuration(endedAtMs && endedAtMs - startedAtMs),
              },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

/** Lists the highlighted jobs, the most urgent first. */
export function JobList(props: {
  nodes: readonly Job[];
  total: number;
  selected: number | undefined;
  linkTo: LinkTo;
}) {
  const { nodes, total, selected, linkTo } = props;
  const sorted = stateNames.flatMap((state) => nodes.filter((node) => node.state === state));
  const { rows, pager } = usePages(sorted, 20);
  const part = nodes.length < total ? `${formatCount(nodes.length)} of ` : "";
  return (
    <Card title="Jobs" description={part + plural(total, "job")} actions={pager}>
      <Table
        label="Jobs"
        rows={rows}
        rowKey={({ id }) => id}
        empty={<Empty title="No jobs match" />}
        columns={[
          {
            title: "Job",
            kind: "text",
            cell: ({ id, name }) => (
              <a class="plain-link" href={linkTo({ job: id })} aria-current={id === selected}>
                <Name text={name ?? `#${id}`} />
              </a>
            ),
          },
          { title: "Output", kind: "text", cell: ({ path }) => <Name text={path} /> },
          {
            title: "State",
            kind: "text",
            cell: ({ state, waitsFor }) => (
              <>
                <StateBadge state={state} />
                {waitsFor && <p class="muted small">Waits for {printable(waitsFor)}</p>}
              </>
            ),
          },
          {
            title: "Command",
            kind: "text",
            cell: ({ command }) => <code class="muted">{printable(command)}</code>,
          },
          { title: "Took", kind: "number", cell: ({ durationMs }) => formatDuration(durationMs) },
        ]}
      />
    </Card>
  );
}
