/** Workers with their tiers and heartbeats. Admins can drain them and forget lost ones. */
import { HardDrive } from "lucide-preact";
import type { Worker, WorkerDetail } from "../../../src/api/schemas/cluster.ts";
import { Action } from "../../components/actions.tsx";
import { Card, Page } from "../../components/layout.tsx";
import { Badge, Empty, Loaded, Notice, type Tone } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { api } from "../../lib/api.ts";
import { formatBytes, formatDuration, plural } from "../../lib/format.ts";
import { useHealth } from "../../lib/health.ts";
import { useApi } from "../../lib/poll.ts";
import { useUser } from "../../lib/session.ts";
import { TierUsage } from "./tier-usage.tsx";

const stateTones: Record<Worker["state"], Tone> = {
  live: "good",
  suspect: "warn",
  draining: "warn",
  lost: "bad",
  gone: "neutral",
};

const columns: Column<Worker>[] = [
  {
    title: "Worker",
    cell: ({ id, address, zone }) => (
      <>
        <strong>Worker {id}</strong>
        <p class="mono muted">{address}</p>
        {zone !== undefined && <p class="muted">Zone {zone}</p>}
      </>
    ),
  },
  {
    title: "State",
    cell: ({ id, state }) => (
      <>
        <Badge tone={stateTones[state]}>{state}</Badge>
        {state === "draining" && <DrainProgress id={id} />}
      </>
    ),
  },
  {
    title: "Tiers",
    kind: "text",
    cell: ({ tiers }) => (
      <div class="stack tight">
        {tiers.map((tier) => (
          <TierUsage {...tier} />
        ))}
      </div>
    ),
  },
  {
    title: "Unpersisted or deleted",
    kind: "number",
    cell: (worker) => formatBytes(worker.unpersistedBytes),
  },
  {
    title: "Heartbeat",
    kind: "number",
    cell: ({ heartbeatAgeMs: ageMs }) =>
      ageMs === undefined ? "None seen" : `${formatDuration(ageMs)} ago`,
  },
  // The key closes an open confirmation when the state, and so the offered action, changes.
  {
    title: "Actions",
    kind: "actions",
    cell: (worker) => <WorkerAction key={worker.state} {...worker} />,
  },
];

export function Workers() {
  return (
    <Page title="Workers" description="Workers cache blocks, access the UFS and run jobs.">
      <Loaded resource={useHealth().cluster}>
        {({ workers, hasQuorum }) => (
          <>
            {workers.flatMap(({ id, failingDisks }) =>
              failingDisks.map(({ path, reason }) => (
                <Notice tone="warn" title={`Worker ${id} has a failing disk`}>
                  <code>{path}</code>: {reason}
                </Notice>
              )),
            )}
            <Card>
              <Table
                label="Workers"
                columns={columns}
                rows={workers}
                rowKey={({ id }) => id}
                empty={
                  <Empty icon={HardDrive} title="No known workers">
                    {hasQuorum && (
                      <>
                        Start one with <code>weir worker</code>.
                      </>
                    )}
                  </Empty>
                }
              />
            </Card>
          </>
        )}
      </Loaded>
    </Page>
  );
}

function DrainProgress({ id }: { id: number }) {
  const isAdmin = useUser().role === "admin";
  const { data, error } = useApi<WorkerDetail>(isAdmin ? `/workers/${id}` : undefined);
  if (data === undefined || error) return null;
  const { blockFiles, more } = data.unpersisted;
  const left = `${more ? "At least " : ""}${plural(blockFiles, "block file")} left`;
  return <p class="muted small">{blockFiles === 0 && !more ? "Safe to stop" : left}</p>;
}

function WorkerAction({ id, state }: Worker) {
  if (useUser().role !== "admin") return null;
  const path = `/workers/${id}`;
  switch (state) {
    case "live":
      return (
        <Action
          label="Drain"
          confirm={{
            title: `Drain worker ${id}?`,
            body: "It takes no new data, and its unpersisted data moves to other workers.",
          }}
          run={() => api(`${path}/drain`, { method: "PUT", body: {} })}
          done={`Draining worker ${id}`}
        />
      );
    case "draining":
      return (
        <Action
          label="Stop draining"
          run={() => api(`${path}/drain`, { method: "DELETE" })}
          done={`Worker ${id} takes new data again`}
        />
      );
    case "suspect":
    case "lost":
      return (
        <Action
          label="Forget"
          variant="danger"
          confirm={{
            title: `Forget worker ${id}?`,
            body: (
              <div class="stack">
                Do this only if the worker will never come back. It cannot be undone.
                <label>
                  <input type="checkbox" name="force" value="true" /> Accept the loss of data that
                  only this worker holds
                </label>
              </div>
            ),
          }}
          run={(query) => api(path, { method: "DELETE", query })}
          done={`Forgot worker ${id}`}
        />
      );
    case "gone":
      return null;
  }
}
