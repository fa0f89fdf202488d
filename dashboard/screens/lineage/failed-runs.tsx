/** The runs that have failed and left no recorded job, as those of `weir run` do. */
import type { FailedRunInfo } from "../../../src/api/schemas/failed-runs.ts";
import { ioPartsText } from "../../../src/lib/job-io-text.ts";
import { Group, Inspector } from "../../components/inspector.tsx";
import { Card, Facts } from "../../components/layout.tsx";
import { Name } from "../../components/names.tsx";
import { Loaded, Notice } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import type { ApiError } from "../../lib/api.ts";
import { dash, formatAgo, formatDuration, formatTime, plural } from "../../lib/format.ts";
import { useApi } from "../../lib/poll.ts";
import { Log } from "./job-log.tsx";
import { KeptFiles } from "./kept-files.tsx";
import { type LinkTo, usePages } from "./lists.tsx";
import { StateBadge } from "./states.tsx";
import type { Failure } from "./use-jobs.ts";

export function FailedRuns(props: {
  failures: readonly Failure[];
  hasMore: boolean;
  linkTo: LinkTo;
}) {
  const { failures, hasMore, linkTo } = props;
  const { rows, pager } = usePages(failures, 5);
  if (failures.length === 0) return null;
  const older = hasMore ? " Older failures are left out." : "";
  return (
    <Card
      title="Failed runs"
      description={`The last run of ${plural(failures.length, "job")} has failed, and changed no output.${older}`}
      actions={pager}
    >
      <Table
        label="Failed runs"
        rows={rows}
        rowKey={({ job }) => job}
        columns={[
          {
            title: "Job",
            kind: "text",
            cell: ({ job, name }) => (
              <a class="plain-link" href={linkTo({ job })}>
                <Name text={name ?? `#${job}`} />
              </a>
            ),
          },
          { title: "Output", kind: "text", cell: ({ path }) => <Name text={path} /> },
          { title: "Exit", kind: "number", cell: ({ exitCode }) => exitCode ?? dash },
          { title: "Started", kind: "number", cell: ({ startedMs }) => formatAgo(startedMs) },
          { title: "Took", kind: "number", cell: ({ durationMs }) => formatDuration(durationMs) },
        ]}
      />
    </Card>
  );
}

/** `missing` says that the job has no record. It is shown if it has no failed run either. */
export function FailedRunDetails(props: { id: number; missing: ApiError; onClose: () => void }) {
  const { id, missing, onClose } = props;
  // Each request has a worker read the list of files, which never changes.
  const run = useApi<FailedRunInfo>(`/lineage/jobs/${id}/failure`, { intervalMs: 0 });
  const title = (
    <span class="row">
      <Name text={run.data?.name ?? `Job ${id}`} /> {run.data && <StateBadge state="failed" />}
    </span>
  );
  return (
    <Inspector title={title} onClose={onClose}>
      <Loaded<FailedRunInfo> resource={run.error?.code === "NotFound" ? { error: missing } : run}>
        {(found) => (
          <>
            <Notice tone="bad" title="The run has failed">
              {found.error}
            </Notice>
            <Facts
              facts={{
                Id: id,
                Started: formatTime(found.startedMs),
                Took: formatDuration(found.durationMs),
                "I/O": found.io && ioPartsText(found.io),
                "Exit code": found.exitCode,
              }}
            />
            <Group title="Log">
              <Log job={id} attempt={found.attempt} name={found.name} />
            </Group>
            <Group title="Files">
              <KeptFiles {...found} />
            </Group>
          </>
        )}
      </Loaded>
    </Inspector>
  );
}
