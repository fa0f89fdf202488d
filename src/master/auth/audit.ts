/**
 * Turns the outcomes of a master's calls into audit records, one per call, command or opened file.
 *
 * Invariant: only the request fields that are listed here are recorded, so a new field that holds
 * a secret stays out of the log.
 */
import type { Infer } from "../../lib/codec/schema.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { redactUri } from "../../lib/redact-uri.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import type { masterApi } from "../../rpc/protocol/master-api.ts";
import { type Actor, type FileStatus, uidOf } from "../../rpc/protocol/namespace.ts";
import type { CallOutcome } from "../../rpc/tcp/calls.ts";
import { type AuditCategory, type AuditLog, isDenial } from "../../security/audit-log.ts";
import type { PointReader } from "../metastore/types.ts";
import { entryOfConflictId } from "../state/core/keys.ts";
import { pathOf } from "../state/core/queries.ts";
import type { Roles } from "../state/access/roles.ts";
import { rolesOfMethod } from "./roles.ts";
import { hasRole, ordinaryUserOf } from "../../security/principal.ts";
import { rolesOfCommand } from "../state/command-table.ts";
import { publicApi } from "../../rpc/protocol/master/logins.ts";

type Fields = Readonly<Record<string, unknown>>;
type ResolveFiles = typeof masterApi.resolveFiles;

/**
 * Calls that are not logged as administrative actions, because they change nothing and monitoring
 * tools repeat them often.
 */
const routine = new Set([
  "authenticate",
  ...Object.keys(publicApi),
  "writeback",
  "conflicts",
  "dataPolicies",
  "policies",
  "users",
  "hosts",
  "joinTokens",
  "processInfo",
  "processCredentials",
  "revokedCertificates",
  "processConfig",
  "processLogs",
  "processMetrics",
  "auditTail",
]);
/** A request with one of these fields is a file operation. */
const fileFields = ["path", "inode", "parent", "directory", "sourceParent", "outputs", "items"];
const plainFields = [
  ...["inode", "name", "fileKind", "mode", "uid", "gid", "size", "change", "policy", "keys"],
  ...["mount", "readOnly", "shared", "unset", "worker", "end", "op", "ids", "treeOp", "lineage"],
  ...["user", "ttlMs", "host", "to", "process", "level", "immutable", "tag", "checkout"],
  ...["certificateId", "step", "version", "force", "roles", "asOfMs", "isDryRun"],
];

export function auditCall(log: AuditLog, reader: PointReader, call: CallOutcome): void {
  const { method, principal, peer, result: response } = call;
  const error = response instanceof WeirError ? response : undefined;
  // Do not record a redirect: the client repeats the call on the leader, which records it.
  if (error?.code === "NotLeader" && error.outcome !== "unknown") return;
  const request = (call.request ?? {}) as { caller?: Actor; commands?: ClientCommand[] };
  const isAdmin = principal !== undefined && hasRole(principal, "admin");
  const record = (operation: string, fields: Fields, roles: Roles, result: string) => {
    let category: AuditCategory;
    // Only calls by admins go to admin.log, so that other users cannot flood that log until
    // rotation deletes its older records.
    if (isAdmin && isAdministration(operation, roles)) category = "admin";
    else if (isDenial(result)) category = "denied";
    else if (log.hasFileOperations && isFileOperation(operation, fields)) category = "files";
    else return;
    const user = principal && ordinaryUserOf(principal);
    const details = () => ({
      uid: user?.uid ?? (request.caller && uidOf(request.caller)),
      target: {
        ...targetOf(reader, fields),
        ...((fields["forReading"] === true || fields["withLayout"] === true) &&
          openedFileOf(reader, response)),
        id: tokenIdOf(operation, fields, response, result),
      },
      uncertain: error?.outcome === "unknown" || undefined,
    });
    log.record(category, { principal, peer, operation, result, details });
  };
  if (method === "resolveFiles" && error === undefined) {
    const { paths, parent } = request as Infer<ResolveFiles["request"]>;
    for (const [index, own] of (response as Infer<ResolveFiles["response"]>).outcomes.entries()) {
      const asked = parent === undefined ? paths[index] : { parent, name: paths[index]!.path };
      const [target, result] = own.kind === "failed" ? [asked, own.code] : [own, "ok"];
      record(method, { ...target, forReading: true }, rolesOfMethod(method), result);
    }
    return;
  }
  if (request.commands === undefined) {
    record(method, request, rolesOfMethod(method), error?.code ?? "ok");
    return;
  }
  const { results } = response as { results?: readonly CommandResult[] };
  for (const [index, command] of request.commands.entries()) {
    const own = results?.[index];
    const result = own === undefined ? (error?.code ?? "Cancelled") : own.ok ? "ok" : own.code;
    record(command.kind, command, rolesOfCommand(command), result);
  }
}

function isFileOperation(operation: string, fields: Fields): boolean {
  return operation === "startRestore" || fileFields.some((key) => key in fields);
}

/**
 * Returns whether an operation counts as administrative when an admin runs it. This includes
 * operations that ordinary users may also run in a limited form, such as policy changes and jobs.
 */
function isAdministration(operation: string, roles: Roles): boolean {
  return roles.every((role) => role === "admin" || role === "user") && !routine.has(operation);
}

/**
 * Returns the token id to record for a successful token creation or revocation. The argument of a
 * failed revocation is not recorded, because the admin may have passed the secret token instead of
 * its id.
 */
function tokenIdOf(operation: string, fields: Fields, response: unknown, result: string): unknown {
  if (result !== "ok") return undefined;
  if (operation === "createToken" || operation === "createJoinToken")
    return (response as Fields)["id"];
  if (operation === "createS3Key") return (response as Fields)["accessKeyId"];
  return operation === "revokeToken" || operation === "revokeJoinToken" ? fields["id"] : undefined;
}

/**
 * Returns the audit fields for a path lookup that opens a file. They distinguish the open from a
 * stat, and name the file that any symbolic links lead to.
 */
function openedFileOf(reader: PointReader, response: unknown): Fields {
  const { status } = response as { status?: FileStatus };
  return { ...(status && targetOf(reader, { inode: status.inode })), forReading: true };
}

function targetOf(reader: PointReader, fields: Fields): Fields {
  const { inode, directory, parent, name, path, uri, options, set, layers, outputs } = fields;
  const textOf = (latin1: string) => Buffer.from(latin1, "latin1").toString();
  const pathAt = (id: unknown, child?: unknown) => {
    if (typeof id !== "number") return undefined;
    const own = pathOf(reader, id as InodeId) ?? `inode ${id}`;
    return textOf(typeof child === "string" ? `${own === "/" ? "" : own}/${child}` : own);
  };
  const each = (list: unknown) =>
    (list as (Fields | number)[] | undefined)
      ?.slice(0, 32)
      .map((item) => (typeof item === "number" ? pathAt(item) : targetOf(reader, item)));
  const below = ["publish", "putMarker", "putMarkerConditionally"].includes(
    fields["kind"] as string,
  )
    ? (fields["below"] as string[] | undefined)
    : undefined;
  const entry = pathAt(parent, below ? [name as string, ...below].join("/") : name);
  const source = pathAt(inode ?? directory) ?? pathAt(fields["sourceParent"], fields["sourceName"]);
  const given = (options ?? set) as Fields | undefined;
  const conflicts = fields["kind"] === "dismissConflicts" ? (fields["ids"] as string[]) : undefined;
  const restore =
    fields["kind"] === "startRestore" ? (fields as CommandOf<"startRestore">) : undefined;
  const items = fields["item"] === undefined ? fields["items"] : [fields["item"]];
  return {
    ...Object.fromEntries(plainFields.map((key) => [key, fields[key]])),
    // Beside an inode, a name is that of an extended attribute, in bytes. Other names are text.
    ...(inode !== undefined && typeof name === "string" && { name: textOf(name) }),
    ...(entry === undefined ? {} : { name: undefined }),
    ...(conflicts && { ids: undefined }),
    path: source ?? entry ?? (typeof path === "string" ? textOf(path) : undefined),
    newPath: source && (entry ?? pathAt(fields["targetParent"], fields["targetName"])),
    uri: typeof uri === "string" ? redactUri(uri) : undefined,
    optionNames: given && Object.keys(given),
    layers: each(layers),
    outputs: each(outputs),
    items: each(conflicts?.map(entryOfConflictId) ?? items),
    ...(restore && {
      path: pathAt(restore.from, restore.below || undefined),
      newPath: pathAt(restore.to?.parent, restore.to?.name),
      to: undefined,
    }),
  };
}
