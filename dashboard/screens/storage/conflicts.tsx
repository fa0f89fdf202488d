/** Conflicts between write-back and changes that were made directly in a UFS. */
import { CircleCheck } from "lucide-preact";
import { useState } from "preact/hooks";
import type { Conflict, ConflictPage } from "../../../src/api/schemas/writeback.ts";
import { Action } from "../../components/actions.tsx";
import { Card } from "../../components/layout.tsx";
import { PathLink } from "../../components/names.tsx";
import { Pager } from "../../components/pager.tsx";
import { Badge, Empty, Loaded } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { api } from "../../lib/api.ts";
import { formatAgo } from "../../lib/format.ts";
import { printable } from "../../lib/names.ts";
import { useApi } from "../../lib/poll.ts";

const outcomes: Record<Conflict["kind"], string> = {
  copy: "Both versions kept",
  partialCopy: "Partial copy kept",
  interrupted: "Write interrupted",
  notDeleted: "Not deleted",
  notRenamed: "Not renamed",
  notLinked: "Not linked",
  refused: "Name refused",
};

const columns: Column<Conflict>[] = [
  {
    title: "Path",
    kind: "text",
    cell: ({ path, detail }) => (
      <>
        <PathLink path={path} />
        <p class="muted small">{printable(detail)}</p>
      </>
    ),
  },
  { title: "Outcome", cell: ({ kind }) => <Badge tone="warn">{outcomes[kind]}</Badge> },
  { title: "When", cell: ({ atMs }) => formatAgo(atMs) },
  {
    title: "Actions",
    kind: "actions",
    cell: ({ id }) => <Action label="Dismiss" run={() => dismiss({ ids: [id] })} />,
  },
];

export function Conflicts() {
  const [after, setAfter] = useState<string>();
  const page = useApi<ConflictPage>("/conflicts", { query: { after } });
  const confirm = {
    title: "Dismiss all conflicts?",
    body: "They will no longer be reported. No file is changed or deleted.",
  };
  const actions = (
    <>
      {(page.data?.conflicts.length ?? 0) > 1 && (
        <Action label="Dismiss all" confirm={confirm} run={() => dismiss({ all: true })} />
      )}
      <Pager after={after} next={page.data?.next} onChange={setAfter} />
    </>
  );
  return (
    <Card
      title="Conflicts"
      description="Changes that the UFS could not take as they were. Dismissing one keeps its files."
      actions={actions}
    >
      <Loaded resource={page}>
        {({ conflicts, next }) => (
          <Table
            label="Conflicts"
            columns={columns}
            rows={conflicts}
            rowKey={({ id }) => id}
            empty={
              (after ?? next) ? (
                <Empty title="Nothing on this page" />
              ) : (
                <Empty icon={CircleCheck} title="No conflicts" />
              )
            }
          />
        )}
      </Loaded>
    </Card>
  );
}

function dismiss(body: { ids: string[] } | { all: true }): Promise<void> {
  return api("/conflicts/dismiss", { method: "POST", body });
}
