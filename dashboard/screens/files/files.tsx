/**
 * The file browser. Its route has the directory as `path`, the page as `after`, and the selected
 * entry as `name`. A `path` that names a file opens its directory with the file selected.
 */
import "./files.css";
import { ChevronRight, FolderOpen, House } from "lucide-preact";
import { useLayoutEffect, useState } from "preact/hooks";
import type { FileInfo, FileList } from "../../../src/api/schemas/files.ts";
import { Search } from "../../components/inputs.tsx";
import { Card, Page } from "../../components/layout.tsx";
import { Name } from "../../components/names.tsx";
import { Pager } from "../../components/pager.tsx";
import { Empty, Loaded, Notice } from "../../components/status.tsx";
import { api } from "../../lib/api.ts";
import { useHealth } from "../../lib/health.ts";
import { baseName, cursorBefore, namesOf, parentOf, pathOf } from "../../lib/names.ts";
import { useApi, usePoll } from "../../lib/poll.ts";
import { href, navigate, useRoute } from "../../lib/router.ts";
import { useAllowed } from "./allowed-actions.ts";
import { Details } from "./details.tsx";
import { Entries } from "./entries.tsx";
import { DropZone, UploadButtons, Uploads } from "./uploads.tsx";

const pageSize = 100;

export function Files() {
  const { query } = useRoute();
  const path = pathOf(namesOf(query.get("path") ?? ""));
  const allowed = useAllowed(path);
  const canUpload = allowed?.includes("create");
  return (
    <Page
      title="Files"
      description="Browse, preview and upload files, and choose which data stays cached."
      actions={
        allowed ? canUpload && <UploadButtons directory={path} /> : <span aria-busy="true" />
      }
    >
      {canUpload && <DropZone directory={path} />}
      <Uploads />
      <Directory
        key={path}
        path={path}
        after={query.get("after") ?? undefined}
        name={query.get("name") ?? undefined}
      />
    </Page>
  );
}

function Directory(place: { path: string; after: string | undefined; name: string | undefined }) {
  const { path, after, name } = place;
  const listing = useApi<FileList>("/files/list", {
    query: { path, after, limit: pageSize, cache: true },
    intervalMs: 3000,
  });
  const isFile = listing.error?.code === "NotDirectory";
  // The listing timed out, although the gateway answers other requests.
  const isSlow = !useHealth().cluster.error && listing.error?.status === 0 && !listing.data;
  const redirect = usePoll(isFile ? path : undefined, (signal) => linkInParent(path, signal), 0);
  useLayoutEffect(() => {
    if (redirect.data !== undefined) location.replace(redirect.data);
  }, [redirect.data]);
  const turnTo = (cursor: string | undefined) => {
    navigate("/files", { path, after: cursor });
    scrollTo(0, 0);
  };
  const selected = name === undefined ? path : pathOf([...namesOf(path), name]);
  return (
    <div class="split files">
      <Card flush>
        <div class="toolbar row between">
          <Breadcrumbs path={path} />
          <div class="row">
            <Jump onName={(text) => turnTo(cursorBefore(text))} />
            <Pager after={after} next={listing.data?.next} onChange={turnTo} />
          </div>
        </div>
        {isSlow && (
          <Notice tone="info" title="Still waiting for this page">
            The first visit to a large directory loads its names from the UFS.
          </Notice>
        )}
        <Loaded<FileList> resource={isFile || isSlow ? { error: redirect.error } : listing}>
          {({ entries }) =>
            entries.length > 0 ? (
              <Entries entries={entries} {...place} />
            ) : (
              <Empty
                icon={FolderOpen}
                title={after ? "No more entries" : "This directory is empty"}
              >
                {after
                  ? "Names are case-sensitive, and capitals sort first."
                  : "Files appear here as soon as they are written."}
              </Empty>
            )
          }
        </Loaded>
      </Card>
      {(listing.data || !listing.error) && (
        <Details
          key={selected}
          path={selected}
          onClose={name === undefined ? undefined : () => navigate("/files", { path, after })}
        />
      )}
    </div>
  );
}

/** Returns the link to the page of the parent directory that has this file. */
async function linkInParent(file: string, signal: AbortSignal): Promise<string> {
  const [path, name] = [parentOf(file), baseName(file)];
  await api<FileInfo>("/files/stat", { query: { path: file }, signal });
  const { entries } = await api<FileList>("/files/list", {
    query: { path, limit: pageSize, namesOnly: true },
    signal,
  });
  const after = entries.some((each) => each.name === name) ? undefined : cursorBefore(name);
  return href("/files", { path, after, name });
}

function Breadcrumbs({ path }: { path: string }) {
  const names = namesOf(path);
  return (
    <nav class="breadcrumbs" aria-label="Path">
      <a href={href("/files")}>
        <House /> Root
      </a>
      {names.map((name, i) => (
        <a href={href("/files", { path: pathOf(names.slice(0, i + 1)) })}>
          <ChevronRight />
          <Name text={name} />
        </a>
      ))}
    </nav>
  );
}

function Jump({ onName }: { onName: (name: string) => void }) {
  const [text, setText] = useState("");
  const submit = (event: Event) => {
    event.preventDefault();
    if (text.startsWith("/")) navigate("/files", { path: text });
    else onName(text);
  };
  return (
    <form onSubmit={submit}>
      <Search label="Jump to name or /path" value={text} onChange={setText} />
    </form>
  );
}
