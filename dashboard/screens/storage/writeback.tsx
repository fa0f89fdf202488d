/** The queue of changes that have not reached a UFS yet. */
import { CircleCheck } from "lucide-preact";
import { useState } from "preact/hooks";
import type { WritebackOperation, WritebackPage } from "../../../src/api/schemas/writeback.ts";
import { Action } from "../../components/actions.tsx";
import { Segmented } from "../../components/inputs.tsx";
import { Card, Page } from "../../components/layout.tsx";
import { Name, PathLink } from "../../components/names.tsx";
import { Pager } from "../../components/pager.tsx";
import { Badge, Empty, Loaded } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { api } from "../../lib/api.ts";
import { formatBytes, formatDuration, plural } from "../../lib/format.ts";
import { useHealth } from "../../lib/health.ts";
import { printable } from "../../lib/names.ts";
import { useApi } from "../../lib/poll.ts";
import { navigate, useRoute } from "../../lib/router.ts";
import { Conflicts } from "./conflicts.tsx";

const kinds: Record<WritebackOperation["kind"], string> = {
  persist: "Upload",
  delete: "Delete",
  rename: "Rename",
  mkdir: "Create directory",
  symlink: "Create link",
  migrate: "Migrate",
  setAttributes: "Set attributes",
};

const afterDiscard: Partial<typeof kinds> = {
  persist: "The data remains only on the workers.",
  delete: "The file reappears at the next sync.",
  rename: "The entry is renamed to weir-renamed-N instead.",
};

const columns: Column<WritebackOperation>[] = [
  { title: "Path", kind: "text", cell: subject },
  { title: "Operation", cell: ({ kind }) => kinds[kind] },
  { title: "State", cell: stateBadge },
  { title: "Age", kind: "number", cell: ({ ageMs }) => formatDuration(ageMs) },
  { title: "Actions", kind: "actions", cell: (row) => row.state === "failed" && remedies(row) },
];

export function Writeback() {
  return (
    <Page title="Write-back" description="Changes on their way to the under file systems (UFS).">
      <Queue />
      <Conflicts />
    </Page>
  );
}

function Queue() {
  const show = useRoute().query.get("show") ?? "all";
  const [after, setAfter] = useState<string>();
  const queue = useApi<WritebackPage>("/writeback", {
    query: { failed: show === "failed", after, limit: 25 },
  });
  const bytes = formatBytes(useHealth().cluster.data?.unpersistedBytes);
  const oldestMs = queue.data?.oldestMs;
  const oldest = oldestMs === undefined ? "" : ` · oldest change ${formatDuration(oldestMs)} ago`;
  const actions = (
    <>
      {queue.data?.operations.some(({ state }) => state === "failed") && (
        <Action label="Retry all" done="Queued again" run={() => retry({ all: true })} />
      )}
      <Segmented
        label="Show"
        options={{ all: "All", failed: "Failed" }}
        value={show}
        onChange={(value) => {
          setAfter(undefined);
          navigate("/writeback", { show: value });
        }}
      />
      <Pager key={show} after={after} next={queue.data?.next} onChange={setAfter} />
    </>
  );
  const allClear = show === "failed" ? "No operation has failed" : "The queue is empty";
  return (
    <Card
      title="Queue"
      description={
        queue.data && `${plural(queue.data.total, "operation")} · ${bytes} unpersisted${oldest}`
      }
      actions={actions}
    >
      <Loaded resource={queue}>
        {({ operations, next }) => (
          <Table
            label="Write-back queue"
            columns={columns}
            rows={operations}
            rowKey={({ id, path }) => id ?? path}
            empty={
              (after ?? next) ? (
                <Empty title="Nothing on this page" />
              ) : (
                <Empty icon={CircleCheck} title={allClear} />
              )
            }
          />
        )}
      </Loaded>
    </Card>
  );
}

function subject({ kind, path, to, error, attempts, state, detail }: WritebackOperation) {
  return (
    <>
      {kind === "delete" || kind === "rename" ? <Name text={path} /> : <PathLink path={path} />}
      {to && (
        <div>
          → <PathLink path={to} />
        </div>
      )}
      {state !== "failed" && <p class="muted small">It {detail}.</p>}
      {error && (
        <p class="muted small">
          {printable(error)} ({plural(attempts, "attempt")})
        </p>
      )}
    </>
  );
}

function stateBadge({ state, attempts }: WritebackOperation) {
  if (state === "failed") return <Badge tone="bad">Failed</Badge>;
  if (attempts > 0) return <Badge tone="warn">Retrying</Badge>;
  return state === "inFlight" ? <Badge tone="info">Running</Badge> : <Badge>Waiting</Badge>;
}

function remedies({ id, kind, path }: WritebackOperation) {
  const body = { ids: [id!] };
  const confirm = {
    title: "Discard this operation?",
    body: (
      <>
        The change to{" "}
        <code>
          <Name text={path} />
        </code>{" "}
        will not reach the UFS. {afterDiscard[kind]}
      </>
    ),
  };
  return (
    <>
      <Action label="Retry" done="Queued again" run={() => retry(body)} />
      <Action
        label="Discard"
        variant="danger"
        confirm={confirm}
        done="Discarded"
        run={() => api("/writeback/discard", { method: "POST", body })}
      />
    </>
  );
}

function retry(body: { ids: number[] } | { all: true }): Promise<void> {
  return api("/writeback/retry", { method: "POST", body });
}
