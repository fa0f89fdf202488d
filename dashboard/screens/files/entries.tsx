/** One page of a directory. */
import { Database, File, FileCog, FileSymlink, Folder, Pin } from "lucide-preact";
import type { FileInfo } from "../../../src/api/schemas/files.ts";
import { Name } from "../../components/names.tsx";
import { Badge, Meter } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { formatBytes, formatPercent, formatTime, plural } from "../../lib/format.ts";
import { href } from "../../lib/router.ts";

interface EntriesProps {
  readonly entries: readonly FileInfo[];
  readonly path: string;
  readonly after: string | undefined;
  /** The selected entry. */
  readonly name: string | undefined;
}

export function Entries({ entries, path, after, name }: EntriesProps) {
  const link = (file: FileInfo) => {
    const Icon = iconOf(file);
    const query =
      file.kind === "directory" ? { path: file.path } : { path, after, name: file.name };
    return (
      <a
        class={`entry ${file.kind}`}
        href={href("/files", query)}
        aria-current={file.name === name}
      >
        <Icon />
        <Name text={file.name} />
        {file.pinned && <Pin class="pin" role="img" aria-label="Pinned" />}
      </a>
    );
  };
  return (
    <Table
      label="Directory entries"
      rows={entries}
      rowKey={(file) => file.name}
      columns={[
        { title: "Name", kind: "text", cell: link },
        {
          title: "Size",
          kind: "number",
          cell: sizeOf,
        },
        { title: "Cached", cell: cachedShare },
        { title: "Persistence", cell: persistenceBadge },
        {
          title: "Modified",
          cell: ({ mtimeMs }) => <span class="muted small">{dayOrTime(mtimeMs)}</span>,
        },
      ]}
    />
  );
}

function iconOf({ kind, mountPoint, lineageId }: FileInfo) {
  if (kind === "directory") return mountPoint ? Database : Folder;
  if (kind === "symlink") return FileSymlink;
  return lineageId === undefined ? File : FileCog;
}

function sizeOf({ kind, size }: FileInfo) {
  if (kind === "file") return formatBytes(size);
  // A directory that was never listed also has size 0.
  return kind === "directory" && size > 0 && <span class="muted">{plural(size, "item")}</span>;
}

function dayOrTime(timeMs: number): string | undefined {
  const [day, time] = formatTime(timeMs).split(" ");
  return formatTime(Date.now()).startsWith(day!) ? time : day;
}

export function cachedShare({ kind, size, cachedBytes }: FileInfo) {
  if (kind !== "file" || size === 0 || cachedBytes === undefined) return undefined;
  return (
    <div class="cached-share">
      <Meter share={cachedBytes / size} label="Cached" />
      <span class="small">{formatPercent(cachedBytes / size)}</span>
    </div>
  );
}

export function persistenceBadge({ kind, persistence, mountPoint }: FileInfo) {
  if (mountPoint) return <Badge tone="info">Mount point</Badge>;
  // A directory's own state would be mistaken for that of the files in it.
  if (kind === "directory") return undefined;
  if (persistence === "persisted") return <Badge tone="good">Persisted</Badge>;
  return persistence === "pending" ? (
    <Badge tone="warn">Pending</Badge>
  ) : (
    <Badge tone="info">Cache only</Badge>
  );
}
