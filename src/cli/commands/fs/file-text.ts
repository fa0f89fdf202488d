/** Formats the output of `weir fs ls`, `stat` and `locations`. */
import { epochMsOf } from "../../../api/fields.ts";
import { fileInfoOf } from "../../../api/files.ts";
import { toApiPath } from "../../../api/paths.ts";
import type { FileInfo, FileLocations } from "../../../api/schemas/files.ts";
import type { DirectoryEntry } from "../../../client/file-system.ts";
import type { WeirClient } from "../../../client/client.ts";
import { isSealed } from "../../../lib/encrypted-text.ts";
import { undefinedOn } from "../../../lib/errors.ts";
import type { FileReplicas, FileStatus, Timestamp } from "../../../rpc/protocol/namespace.ts";
import type { WorkerInfo } from "../../../rpc/protocol/types/workers.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { type Output, sheet, table, joinParts, jsonText } from "../../format/output.ts";
import { joinPath, lastPart, showPath } from "../../paths.ts";
import { quoteName } from "../../../lib/printable.ts";
import { jsonArray, listedName, printLines, printParts } from "../../format/listing.ts";

/** Converts a file's status for `--json`. `path` is a namespace path. */
export function fileJson(path: string, status: FileStatus): FileInfo {
  return fileInfoOf(toApiPath(path), status);
}

/** Details that `stat` shows in addition to the file's status. */
export interface StateOfFile {
  readonly replicas?: FileReplicas | undefined;
  /** The error with which the UFS rejected the attempt to persist the file. */
  readonly refusal?: string | undefined;
}

export function statusSheet(
  path: string,
  status: FileStatus,
  { replicas, refusal }: StateOfFile,
): string {
  return sheet([
    ["path", path],
    ["inode", status.inode],
    [
      "kind",
      status.target === undefined
        ? status.kind
        : `${status.kind} to ${quoteName(showPath(status.target))}`,
    ],
    ["mode", `${modeText(status)} (${status.mode.toString(8).padStart(4, "0")})`],
    ["device", status.rdev === undefined ? undefined : deviceText(status.rdev)],
    ["access list", status.hasAcl === true ? "see getfacl" : undefined],
    ["owner", `${status.uid}:${status.gid}`],
    ["size", status.kind === "file" ? `${status.size} (${bytesText(status.size)})` : status.size],
    ["links", status.nlink],
    ["modified", isoTime(status.mtime)],
    ["changed", isoTime(status.ctime)],
    ["accessed", isoTime(status.atime)],
    ["version", status.version],
    ["persistence", status.kind === "file" ? status.persistence : undefined],
    ["rejected by the UFS", refusal],
    ["replicas", replicas && replicasText(replicas)],
    ["write type", status.writeType],
    ["created by", status.lineageId === undefined ? undefined : `lineage ${status.lineageId}`],
    ["mount", `${status.mountId}${status.mountPoint ? " (its root)" : ""}`],
  ]);
}

/** Formats the current and the required replica count: `1, expected at least 2`. */
export function replicasText({ present, min, max }: FileReplicas): string {
  if (min === max) return `${present}, expected ${min}`;
  const bounds = joinParts(
    [min > 0 && `at least ${min}`, max !== undefined && `at most ${max}`],
    " and ",
  );
  return bounds === "" ? String(present) : `${present}, expected ${bounds}`;
}

/** Formats a device number as `major:minor`. */
function deviceText(rdev: number): string {
  return `${Math.floor(rdev / 2 ** 32)}:${rdev % 2 ** 32}`;
}

export interface ListFlags {
  readonly recursive?: boolean;
  readonly long?: boolean;
}

/** `at` is the path of a file that is listed by itself. */
type Listed = DirectoryEntry & { readonly at?: string };

/** Prints one file, or streams a directory's entries as they arrive. */
export function listTo(
  output: Output,
  client: WeirClient,
  path: string,
  flags: ListFlags,
): Promise<void> {
  const entries = entriesOf(client, path, flags);
  if (!output.json) return printLines(output, entries, (entry) => listLine(output, entry));
  const jsonOf = ({ name, status, at = joinPath(path, name) }: Listed) => [
    jsonText(fileJson(at, status)),
  ];
  return printParts(output, jsonArray(entries, jsonOf, "\n"));
}

/** Returns whether `path` is a symlink to a directory; false for a dangling link. */
async function leadsToDirectory(
  client: WeirClient,
  path: string,
  { kind }: FileStatus,
): Promise<boolean> {
  if (kind !== "symlink") return false;
  const target = await client
    .stat(path, { follow: true })
    .catch(undefinedOn("NotFound", "NotDirectory", "InvalidArgument"));
  return target?.kind === "directory";
}

async function* entriesOf(
  client: WeirClient,
  path: string,
  { recursive = false, long = false }: ListFlags,
): AsyncGenerator<Listed> {
  const status = await client.stat(path);
  const isDirectory = status.kind === "directory" || (await leadsToDirectory(client, path, status));
  if (!isDirectory) {
    yield { name: lastPart(path), status, at: path };
    return;
  }
  if (!recursive) {
    yield* client.list(path, { namesOnly: !long });
    return;
  }
  const above = path === "/" ? 1 : path.length + 1;
  for await (const each of client.walk(path, { follow: true, namesOnly: !long })) {
    if (each.path !== path) yield { name: each.path.slice(above), status: each.status };
  }
}

function listLine(output: Output, { name, status }: Listed): string {
  const shown = (bytes: string) => listedName(output, showPath(bytes));
  const size = status.kind === "file" ? bytesText(status.size) : "-";
  const state = status.kind === "file" ? status.persistence : status.mountPoint ? "mount" : "";
  const target = status.target === undefined ? "" : ` -> ${shown(status.target)}`;
  const [mode, owner, time] =
    status.attributesPending === true
      ? [kindLetters[status.kind].padEnd(10, "?"), "?", "?"]
      : [modeText(status), `${status.uid}:${status.gid}`, isoTime(status.mtime)];
  const more = status.hasAcl === true ? "+" : " ";
  return `${mode}${more} ${owner.padEnd(9)}  ${size.padStart(8)}  ${time.slice(0, 19).padEnd(19)}  ${state.padEnd(9)}  ${shown(name)}${target}`;
}

const kindLetters = {
  file: "-",
  directory: "d",
  symlink: "l",
  fifo: "p",
  socket: "s",
  charDevice: "c",
  blockDevice: "b",
} as const;

/** Formats a mode like ls(1): `drwxr-xr-x`. */
export function modeText({ kind, mode }: Pick<FileStatus, "kind" | "mode">): string {
  const bits = [6, 3, 0].map((shift, index) => {
    const three = (mode >> shift) & 7;
    const special = (mode >> (11 - index)) & 1;
    const execute = (three & 1) === 1;
    const letter = index === 2 ? "t" : "s";
    const last = special === 1 ? (execute ? letter : letter.toUpperCase()) : execute ? "x" : "-";
    return `${three & 4 ? "r" : "-"}${three & 2 ? "w" : "-"}${last}`;
  });
  return kindLetters[kind] + bits.join("");
}

function isoTime(time: Timestamp): string {
  const milliseconds = epochMsOf(time);
  // A valid file timestamp can exceed the range of Date, so print such a value in seconds.
  if (Math.abs(milliseconds) > 8.64e15) return `${time.sec} s since 1970`;
  return new Date(milliseconds).toISOString();
}

export function locationsText(value: FileLocations, all: readonly WorkerInfo[]): string {
  const rows = value.workers.map(({ id, address, bytes }) => [
    String(id),
    address,
    all.find((worker) => worker.id === id)!.state,
    `${bytesText(bytes)} of ${bytesText(value.size)}`,
  ]);
  const ufsLine =
    value.ufs === undefined
      ? `in the UFS: not yet (${value.persistence})`
      : `in the UFS: mount ${value.ufs.mountId}, ${isSealed(value.ufs.path) ? "under another name" : quoteName(value.ufs.path)}`;
  return `${table(["WORKER", "ADDRESS", "STATE", "BYTES"], rows)}${ufsLine}\n`;
}
