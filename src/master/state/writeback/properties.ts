/**
 * Tracks the headers and tags that S3 clients set, until they reach a bucket. From then on the
 * bucket is authoritative (master/ufs-sync/properties.ts). For any other UFS, the inode is.
 *
 * Invariants
 * 1. An inode accepts only properties that every writable bucket of its mount can store.
 * 2. Every upload and migration carries the unwritten properties, so it does not matter which
 *    operations are superseded.
 * 3. Properties count as written only when no later change of them is queued.
 */
import {
  type ClientProperties,
  propertyFault,
  storageClassField,
} from "../../../lib/object-properties.ts";
import type { WritebackOpId } from "../../../lib/ids.ts";
import type { CommandOf, StatusResult } from "../../../rpc/protocol/commands.ts";
import { xattrRefusal } from "../access/xattr-permissions.ts";
import {
  type Context,
  patchInode,
  patchInternal,
  refuse,
  requireInode,
  requireWritable,
} from "../context/context.ts";
import type { Inode } from "../core/model.ts";
import type { WritebackOp } from "../core/records/writeback.ts";
import { inodeOf, nextId, statusOf } from "../core/queries.ts";
import { persistOpOf, writebackOpOf } from "../core/op-queries.ts";
import { bucketWith, propertyLimitsOf } from "../mounts/buckets.ts";
import { queueAttributes } from "./queue.ts";
import { dequeueOp, ufsMayHave } from "./queue-rows.ts";
import type { BaseVersion } from "../../../rpc/protocol/conflicts.ts";
import { draftOf, isPersisted } from "../core/file-states.ts";

/** Returns the change that the inode's object still needs, if any. */
export function unwrittenProperties(inode: Inode | undefined): ClientProperties | undefined {
  if (inode?.properties?.unwritten === undefined) return undefined;
  const { values, unwritten } = inode.properties;
  return unwritten === "all" ? values : { headers: undefined, tags: values.tags };
}

/** Changes properties, with the permissions of a user attribute. Returns the status. */
export function setProperties(context: Context, command: CommandOf<"setProperties">): StatusResult {
  const { state, caller } = context;
  const inode = requireInode(context, command.inode);
  requireWritable(context, inode);
  const refusal = xattrRefusal(state, caller, inode, { name: "user.s3", isWrite: true });
  if (refusal !== undefined) refuse(refusal.code, refusal.detail);
  const setsHeaders = inode.kind === "file" && command.properties.headers !== undefined;
  if (setsHeaders && !awaitsFirstUpload(context, inode)) {
    refuse("InvalidArgument", "the headers of a file change only when it is replaced");
  }
  if (isPersisted(inode) && bucketWith(state, inode)?.readOnly === true) {
    refuse("ReadOnly", "the object is in a read-only layer; copy it onto itself first");
  }
  const changed = putProperties(context, inode, command.properties);
  if (!setsHeaders) queueProperties(context, changed);
  return { status: statusOf(patchInode(context, inode.id, { ctime: context.wallTime })) };
}

/** Returns whether a file is new and no upload of it can have started, so that one will carry a change. */
function awaitsFirstUpload({ state }: Context, file: Inode): boolean {
  const upload = persistOpOf(state, file);
  if (upload !== undefined) return upload.mergeable !== undefined;
  return draftOf(file)?.kind === "new" && !ufsMayHave(file);
}

/** Validates a change and records it in the inode. Queues nothing. */
export function putProperties(context: Context, inode: Inode, change: ClientProperties): Inode {
  const buckets = propertyLimitsOf(context.state, inode);
  const fault = propertyFault(change, buckets);
  if (fault !== undefined) refuse("InvalidArgument", fault.reason);
  const kept = change.headers === undefined ? inode.properties : undefined;
  const unwritten = change.headers === undefined ? (kept?.unwritten ?? "tags") : "all";
  const { storageClass } = (change.headers === undefined ? kept?.values : change) ?? {};
  return patchInode(context, inode.id, {
    properties: {
      values: {
        headers: change.headers ?? kept?.values.headers,
        tags: change.tags,
        ...storageClassField(storageClass),
      },
      version: kept?.version ?? inode.version,
      unwritten: buckets.length === 0 ? undefined : unwritten,
      op: inode.properties?.op,
      writtenAtMs: kept?.writtenAtMs,
    },
  });
}

/** Queues the unwritten properties. The headers of a file are left to its upload. */
export function queueProperties(context: Context, inode: Inode): void {
  const change = unwrittenProperties(inode);
  if (change === undefined) return;
  const earlier = inode.properties?.op && writebackOpOf(context.state, inode.properties.op);
  if (earlier?.failed !== undefined) dequeueOp(context, earlier);
  const op = nextId(context.state, "WritebackOp") as WritebackOpId;
  const properties = inode.kind === "file" ? { ...change, headers: undefined } : change;
  queueAttributes(context, inode, { properties });
  if (nextId(context.state, "WritebackOp") === op) return;
  patchInternal(context, inode.id, { properties: { ...inode.properties!, op } });
}

/**
 * Prepares for `file` to take the name of `old`. An edit inherits from the object in the bucket, but
 * that object is outdated if `old` has unwritten properties. Returns the properties that a UFS
 * rename must use in place of that object's. `offered` replaces those of `old`, if the caller could
 * have given them to `file` with `setProperties`.
 */
export function passOnProperties(
  context: Context,
  file: Inode,
  old: Inode | undefined,
  offered?: ClientProperties,
): ClientProperties | undefined {
  if (file.kind !== "file") return undefined;
  // An object that a client has uploaded inherits nothing.
  if (file.properties?.values.headers !== undefined) return { headers: {}, tags: {} };
  const isTaken = offered !== undefined && mayGive(context, file, offered);
  const change = isTaken ? offered : unwrittenProperties(old);
  if (change?.headers === undefined) return undefined;
  // A file that was loaded from the UFS has no write type, and has properties of its own.
  if (isTaken && !isPersisted(file)) putProperties(context, file, change);
  else if (file.writeType !== undefined && !isPersisted(file)) {
    const values = { ...change, tags: file.properties?.values.tags ?? change.tags };
    const { version, properties: own } = file;
    patchInternal(context, file.id, {
      properties: { ...old!.properties!, values, version, op: own?.op },
    });
  }
  return change;
}

function mayGive({ state, caller }: Context, file: Inode, properties: ClientProperties): boolean {
  const refusal = xattrRefusal(state, caller, file, { name: "user.s3", isWrite: true });
  return (refusal ?? propertyFault(properties, propertyLimitsOf(state, file))) === undefined;
}

/** Updates an inode's unwritten properties after one of its operations has ended. */
export function settleProperties(
  context: Context,
  { id, action }: WritebackOp,
  done: Pick<CommandOf<"ufsDone">, "fingerprint" | "error" | "lacksTags">,
): void {
  const inode = action.inode && inodeOf(context.state, action.inode);
  if (inode?.properties === undefined || (inode.properties.op ?? id) !== id) return;
  const { op, unwritten, writtenAtMs } = inode.properties;
  if (action.kind === "mkdir" && done.error === undefined) {
    queueProperties(context, inode);
    return;
  }
  const isUpload = action.kind === "migrate" || (action.kind === "persist" && action.primary);
  if (op !== id && !isUpload) return;
  const isWritten =
    done.error === undefined &&
    (isUpload ? done.fingerprint !== undefined : isPersisted(inode)) &&
    (inode.kind === "directory" || bucketWith(context.state, inode) !== undefined);
  const left = isWritten && done.lacksTags === true ? "tags" : undefined;
  patchInternal(context, inode.id, {
    properties: {
      ...inode.properties,
      op: undefined,
      unwritten: isWritten ? left : unwritten,
      writtenAtMs: isWritten && unwritten === "all" ? context.clusterTimeMs : writtenAtMs,
    },
  });
  if (left !== undefined) queueProperties(context, requireInode(context, inode.id));
}

/** Updates `plainVersion` after an operation. `before` and `base` are from before it ended. */
export function trackDefaultHeaders(
  context: Context,
  { action }: WritebackOp,
  before: Inode,
  base: BaseVersion,
): void {
  const file = inodeOf(context.state, before.id)!;
  // A renamed object may inherit from its target, or have the content type of its old name.
  if (action.kind === "rename" && file.plainVersion !== undefined) {
    patchInternal(context, file.id, { plainVersion: undefined });
  }
  if (action.kind !== "persist" || file.persistedVersion <= before.persistedVersion) return;
  if (before.properties?.values.headers !== undefined || base.observed !== undefined) return;
  const isPlain = base.object === undefined || before.plainVersion === before.persistedVersion;
  if (isPlain && bucketWith(context.state, file) !== undefined) {
    patchInternal(context, file.id, { plainVersion: file.persistedVersion });
  }
}

/** Returns the inode's properties for when its content is replaced by an object from the UFS. */
export function withoutHeaders({ properties }: Inode): Inode["properties"] {
  if (properties === undefined) return undefined;
  const values = { headers: undefined, tags: properties.values.tags };
  return { ...properties, values, op: undefined, unwritten: undefined, writtenAtMs: undefined };
}
