/** Previews the loss of a worker. Nothing in the cluster changes. */
import type { WorkerImpact } from "../../../src/api/schemas/lineage.ts";
import { Inspector } from "../../components/inspector.tsx";
import { Facts } from "../../components/layout.tsx";
import { Loaded, Notice } from "../../components/status.tsx";
import { formatBytes, formatDuration, plural } from "../../lib/format.ts";
import { useHealth } from "../../lib/health.ts";
import type { Resource } from "../../lib/poll.ts";
import { FileGroup } from "./file-group.tsx";

export function WorkerChoice(props: {
  worker: number | undefined;
  onChange: (worker: number | undefined) => void;
}) {
  const workers = (useHealth().cluster.data?.workers ?? []).filter(
    ({ id, state }) => state === "live" || state === "draining" || id === props.worker,
  );
  return (
    <select
      aria-label="What if a worker died?"
      value={props.worker ?? ""}
      onChange={(event) => props.onChange(Number(event.currentTarget.value) || undefined)}
    >
      <option value="">What if a worker died?</option>
      {workers.map(({ id, host }) => (
        <option key={id} value={id}>
          Worker {id} on {host}
        </option>
      ))}
    </select>
  );
}

export function Impact(props: {
  worker: number;
  impact: Resource<WorkerImpact>;
  onClose: () => void;
}) {
  return (
    <Inspector title={`If worker ${props.worker} died now`} onClose={props.onClose}>
      <Loaded resource={props.impact}>
        {({ recomputed, lost, jobs, computeMs, truncated }) => (
          <>
            {lost.files > 0 && (
              <Notice tone="bad" title={`${plural(lost.files, "file")} would be lost`}>
                Drain the worker before you stop it.
              </Notice>
            )}
            {truncated && (
              <Notice tone="warn" title="These numbers are lower bounds">
                The worker holds more files than were examined.
              </Notice>
            )}
            {lost.files === 0 && !truncated && <Notice tone="good" title="No data would be lost" />}
            <Facts
              facts={{
                "Would run again": plural(jobs.length, "job"),
                "Compute time": formatDuration(computeMs),
                "Data to recompute": formatBytes(recomputed.bytes),
              }}
            />
            <FileGroup title="Would be lost" files={lost.examples} total={lost.files} />
            <FileGroup
              title="Would be recomputed"
              files={recomputed.examples}
              total={recomputed.files}
            />
          </>
        )}
      </Loaded>
    </Inspector>
  );
}
