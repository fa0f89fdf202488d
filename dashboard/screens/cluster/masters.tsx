/** The Raft group: each master's role and progress, and the elections that they saw. */
import { Vote } from "lucide-preact";
import type { Election, Master } from "../../../src/api/schemas/cluster.ts";
import { Card, Facts, Page } from "../../components/layout.tsx";
import { Badge, Empty, Loaded, type Tone } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { dash, formatAgo, formatCount, formatTime, plural } from "../../lib/format.ts";
import { useHealth } from "../../lib/health.ts";

const roleTones: Record<Master["role"], Tone> = {
  leader: "good",
  follower: "info",
  candidate: "warn",
  learner: "neutral",
  down: "bad",
  unresponsive: "warn",
  unreachable: "bad",
  uninitialized: "bad",
};

const electionColumns: Column<Election>[] = [
  { title: "Term", cell: ({ term }) => term },
  { title: "Elected", cell: ({ leader }) => <strong>{leader}</strong> },
  { title: "Time", cell: ({ atMs }) => formatTime(atMs) },
  { title: "Age", kind: "number", cell: ({ atMs }) => formatAgo(atMs) },
];

export function Masters() {
  return (
    <Page title="Masters" description="Masters replicate all metadata. A majority must be up.">
      <Loaded resource={useHealth().cluster}>
        {({ masters, elections }) => (
          <>
            <div class="columns">
              {masters.map((master) => (
                <MasterCard {...master} />
              ))}
            </div>
            <Card title="Election history" description="As seen by the masters that are running">
              <Table
                label="Elections"
                columns={electionColumns}
                rows={elections}
                empty={<Empty icon={Vote} title="No running master has seen a leader" />}
              />
            </Card>
          </>
        )}
      </Loaded>
    </Page>
  );
}

function MasterCard(master: Master) {
  const { name, address, role, isSlow, lagEntries } = master;
  return (
    <Card
      title={name}
      description={<code>{address}</code>}
      actions={
        <Badge tone={isSlow ? "warn" : roleTones[role]}>{isSlow ? `${role} (slow)` : role}</Badge>
      }
    >
      <Facts
        facts={{
          Term: formatCount(master.term),
          Lag: lagEntries === undefined ? dash : plural(lagEntries, "entry", "entries"),
          "Commit index": formatCount(master.commitIndex),
          "Applied index": formatCount(master.appliedIndex),
          Version: master.version,
          Error: master.error,
        }}
      />
    </Card>
  );
}
