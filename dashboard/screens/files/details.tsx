/** The attributes, locations and actions of one file or directory. */
import type { FileInfo, FileLocations } from "../../../src/api/schemas/files.ts";
import type { PathPolicy } from "../../../src/api/schemas/policies.ts";
import type { LineageJob } from "../../../src/api/schemas/lineage.ts";
import { Group, Inspector } from "../../components/inspector.tsx";
import { Facts } from "../../components/layout.tsx";
import { Name, PathLink } from "../../components/names.tsx";
import { Loaded } from "../../components/status.tsx";
import { formatBytes, formatCount, formatTime } from "../../lib/format.ts";
import { baseName, parentOf } from "../../lib/names.ts";
import { useApi } from "../../lib/poll.ts";
import { href } from "../../lib/router.ts";
import { useAllowed } from "./allowed-actions.ts";
import { Cached } from "./cached.tsx";
import { cachedShare, persistenceBadge } from "./entries.tsx";
import { FileActions } from "./file-actions.tsx";
import { Preview } from "./preview.tsx";

export function Details({ path, onClose }: { path: string; onClose: (() => void) | undefined }) {
  const status = useApi<FileInfo>("/files/stat", { query: { path, cache: true } });
  const hasData = status.data?.kind === "file" || status.data?.kind === "directory";
  const policy = useApi<PathPolicy>(hasData ? "/policy" : undefined, { query: { path } }).data;
  const allowed = useAllowed(path);
  const hasContent = status.data?.kind === "file" && status.data.size > 0;
  const isReadable = allowed?.includes("read");
  return (
    <Inspector title={path === "/" ? "Root" : <Name text={baseName(path)} />} onClose={onClose}>
      <Loaded<FileInfo> resource={allowed ? status : {}}>
        {(file) => (
          <>
            {hasData && <FileActions file={file} policy={policy} allowed={allowed!} />}
            {hasData && !isReadable && <p class="muted">You may not read this {file.kind}.</p>}
            {hasContent && isReadable && <Preview file={file} />}
            <Facts
              facts={{
                ...(file.kind === "directory" ? usageFacts(policy?.usage) : fileFacts(file)),
                "Pinned at": policy?.sources["pin"] && <PathLink path={policy.sources["pin"]} />,
                "Write type": file.writeType ?? policy?.effective.writeType,
                Modified: formatTime(file.mtimeMs),
                "Owner and mode": `${file.uid}:${file.gid} · ${file.mode}`,
              }}
            />
            {hasContent && isReadable && <Locations path={path} />}
            {file.kind === "directory" && isReadable && <Cached path={path} />}
          </>
        )}
      </Loaded>
    </Inspector>
  );
}

function usageFacts(usage: PathPolicy["usage"] | undefined) {
  const bound = usage?.complete === false ? "at least " : "";
  return {
    "Total size": bound + formatBytes(usage?.bytes),
    Files: bound + formatCount(usage?.files),
    Directories: bound + formatCount(usage?.directories),
    Unpersisted: formatBytes(usage?.unpersistedBytes),
  };
}

function fileFacts(file: FileInfo) {
  const { target, lineageId: job } = file;
  const path = target?.startsWith("/") ? target : `${parentOf(file.path)}/${target}`;
  return {
    ...(file.kind === "file" ? { Size: formatBytes(file.size) } : { Type: file.kind }),
    Cached: cachedShare(file),
    Persistence: persistenceBadge(file),
    Target: target && (
      <a href={href("/files", { path })}>
        <Name text={target} />
      </a>
    ),
    "Produced by": job && <Producer job={job} />,
  };
}

/** Links to a job by its name. Another user's job has only a number. */
function Producer({ job }: { job: number }) {
  const name = useApi<LineageJob>(`/lineage/jobs/${job}`, { intervalMs: 0 }).data?.name;
  return (
    <a href={href("/lineage", { job, around: job })}>
      <Name text={name ?? `Job ${job}`} />
    </a>
  );
}

/** Draws, for each worker, the ranges of the file that it has. */
function Locations({ path }: { path: string }) {
  const locations = useApi<FileLocations>("/files/locations", {
    query: { path },
    intervalMs: 3000,
  });
  return (
    <Group title="Locations">
      <Loaded resource={locations}>
        {(file) =>
          file.workers.length === 0 ? (
            <p class="muted">No worker has this file's data.</p>
          ) : (
            file.workers.map(({ id, host, bytes }) => (
              <div key={id} class="stack tight">
                <div class="row between">
                  <span>
                    Worker {id} <span class="muted small">{host}</span>
                  </span>
                  <span class="small">{formatBytes(bytes)}</span>
                </div>
                <svg
                  class="block-map"
                  viewBox="0 0 1 1"
                  preserveAspectRatio="none"
                  aria-hidden="true"
                >
                  <path d={rangesOn(id, file)} />
                </svg>
              </div>
            ))
          )
        }
      </Loaded>
    </Group>
  );
}

function rangesOn(worker: number, { blocks, size }: FileLocations): string {
  return blocks
    .filter(({ workers }) => workers.includes(worker))
    .map(({ offset, length }) => `M${offset / size} 0v1h${length / size}V0z`)
    .join("");
}
