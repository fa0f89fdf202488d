/** Downloads, loads, frees, persists and pins a file or directory. */
import { CloudUpload, Download, Eraser, Pin, PinOff, Zap } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import type { DataJob, NewDataJob } from "../../../src/api/schemas/data-jobs.ts";
import type { FileInfo } from "../../../src/api/schemas/files.ts";
import type { PathPolicy } from "../../../src/api/schemas/policies.ts";
import { Action } from "../../components/actions.tsx";
import { Name } from "../../components/names.tsx";
import { Loaded, Meter, Notice } from "../../components/status.tsx";
import { api, ApiError, apiUrl, send } from "../../lib/api.ts";
import { formatBytes, plural } from "../../lib/format.ts";
import { printable } from "../../lib/names.ts";
import { refreshAll, usePoll } from "../../lib/poll.ts";
import { session } from "../../lib/session.ts";
import type { Allowed } from "./allowed-actions.ts";

const jobKinds = {
  load: {
    label: "Load",
    icon: Zap,
    running: "Loading",
    done: "Loaded",
    effect: "copied into the cache",
  },
  free: {
    label: "Free",
    icon: Eraser,
    running: "Freeing",
    done: "Freed",
    effect: "evicted from the cache, unless it is pinned or unpersisted",
  },
  persist: {
    label: "Persist",
    icon: CloudUpload,
    running: "Persisting",
    done: "Persisted",
    effect: "written to the UFS",
  },
};
type JobKind = keyof typeof jobKinds;

export function FileActions(props: {
  file: FileInfo;
  policy: PathPolicy | undefined;
  allowed: Allowed;
}) {
  const { file, policy, allowed } = props;
  const { path } = file;
  const [job, setJob] = useState<{ id: number; kind: JobKind }>();
  // One click on a directory could move terabytes.
  const askForTree = (label: string, effect: string) =>
    file.kind === "directory" && {
      confirm: {
        title: `${label} this directory?`,
        body: (
          <>
            Every file below{" "}
            <code>
              <Name text={path} />
            </code>{" "}
            will be {effect}.
          </>
        ),
      },
    };
  const jobButton = (kind: JobKind) => {
    if (!allowed.includes(kind)) return null;
    const { label, icon, effect } = jobKinds[kind];
    const body: NewDataJob = { kind, path };
    const run = async () => {
      const { id } = await api<DataJob>("/data-jobs", { method: "POST", body });
      setJob({ id, kind });
    };
    return <Action label={label} icon={icon} run={run} {...askForTree(label, effect)} />;
  };
  const setPin = (pin: object | null) =>
    api("/policy", { method: "PATCH", query: { path }, body: { pin } });
  return (
    <>
      <div class="file-actions">
        {file.kind === "file" && allowed.includes("read") && (
          <Action label="Download" icon={Download} variant="primary" run={() => download(path)} />
        )}
        {jobButton("load")}
        {jobButton("free")}
        {allowed.includes("unpin") && (
          <Action label="Unpin" icon={PinOff} run={() => setPin(null)} />
        )}
        {allowed.includes("pin") && (
          <Action
            label="Pin"
            icon={Pin}
            run={() => setPin({})}
            {...askForTree("Pin", "loaded, and never evicted")}
          />
        )}
        {Boolean(policy?.usage.unpersistedBytes) && jobButton("persist")}
      </div>
      {job && <JobProgress key={job.id} {...job} />}
    </>
  );
}

function JobProgress({ id, kind }: { id: number; kind: JobKind }) {
  const job = usePoll<DataJob>(
    String(id),
    async (signal, last) =>
      last && last.state !== "running" ? last : api(`/data-jobs/${id}`, { signal }),
    500,
  );
  const isDone = job.data?.state === "done";
  useEffect(() => (isDone ? refreshAll() : undefined), [isDone]);
  const { running, done } = jobKinds[kind];
  return (
    <Loaded resource={job}>
      {({ state, failed, failures, movedBytes, processedBytes, totalBytes }) => {
        if (state === "running") {
          return (
            <Notice tone="info" title={`${running}: ${formatBytes(movedBytes)} so far`}>
              {totalBytes !== undefined && (
                <Meter share={processedBytes / totalBytes} label={running} />
              )}
            </Notice>
          );
        }
        if (state === "cancelled") return <Notice tone="warn" title="The job was cancelled" />;
        if (failed > 0) {
          return (
            <Notice tone="bad" title={`Cannot ${kind} ${plural(failed, "file")}`}>
              {printable(failures[0]?.detail ?? "")}
            </Notice>
          );
        }
        if (movedBytes > 0)
          return <Notice tone="good" title={`${done} ${formatBytes(movedBytes)}`} />;
        return (
          <Notice tone="info" title={`Nothing to ${kind}`}>
            {kind === "free" && "Pinned and unpersisted data stays cached."}
          </Notice>
        );
      }}
    </Loaded>
  );
}

/** Submits a form, so that the browser streams the file to disk and no URL contains the token. */
async function download(path: string): Promise<void> {
  // A form that fails replaces the page with the error, so first check that the file is readable.
  await send("/files/content", { query: { path }, headers: { range: "bytes=0-0" } }).catch(
    (error: unknown) => {
      const isEmptyFile = ApiError.from(error).status === 416;
      if (!isEmptyFile) throw error;
    },
  );
  const form = Object.assign(document.createElement("form"), {
    method: "POST",
    action: apiUrl("/files/download", { path }),
  });
  const token = { type: "hidden", name: "token", value: session.value.token };
  form.append(Object.assign(document.createElement("input"), token));
  document.body.append(form);
  form.submit();
  form.remove();
}
