/** The cached percentage of a directory or data set. */
import { useState } from "preact/hooks";
import type { CachedData } from "../../../src/api/schemas/cache.ts";
import { Group } from "../../components/inspector.tsx";
import { Loaded, Meter, Notice } from "../../components/status.tsx";
import { formatBytes, formatCount } from "../../lib/format.ts";
import { useApi } from "../../lib/poll.ts";

/** A survey costs the masters up to a few seconds. */
const intervalMs = 15_000;

export function Cached({ path }: { path: string }) {
  // Requests to a bucket cost money, so merely opening a directory must not list the tree below it.
  const [lists, setLists] = useState(false);
  const cached = useApi<CachedData>("/files/cached", {
    query: { path, knownOnly: !lists },
    intervalMs,
  });
  return (
    <Group title="Cached percentage">
      <Loaded resource={cached}>
        {(data) => (
          <>
            <Meter share={data.percent / 100} label="Cached percentage" />
            <p>{summaryOf(data)}</p>
            {data.estimated && <p class="muted small">Estimated from a sample.</p>}
            {data.unlistedDirectories > 0 && (
              <p class="muted small">
                Not cached: the files of {directories(data.unlistedDirectories)} that Weir has yet
                to list.
              </p>
            )}
            {data.unlistedDirectories > 0 && !lists && (
              <button onClick={() => setLists(true)}>List them</button>
            )}
            {data.uncomputedOutputs > 0 && (
              <p class="muted small">Not cached: the outputs of jobs that have yet to succeed.</p>
            )}
            {data.unreadableDirectories > 0 && (
              <p class="muted small">
                Not counted: {directories(data.unreadableDirectories)} that you may not list.
              </p>
            )}
            {data.unresponsiveWorkers.map((id) => (
              <Notice key={id} tone="warn" title={`Worker ${id} does not respond`}>
                Its data counts as not cached.
              </Notice>
            ))}
          </>
        )}
      </Loaded>
    </Group>
  );
}

function summaryOf(data: CachedData): string {
  const { percent, bytes, cachedBytes, estimated, complete, unlistedDirectories } = data;
  const bound = unlistedDirectories + data.uncomputedOutputs > 0 && percent > 0 ? "at most " : "";
  const total = `${complete ? "" : "at least "}${formatBytes(bytes)}`;
  return `${bound}${estimated ? "about " : ""}${percent}%: ${formatBytes(cachedBytes)} of ${total}`;
}

function directories(count: number): string {
  return `${formatCount(count)} ${count === 1 ? "directory" : "directories"}`;
}
