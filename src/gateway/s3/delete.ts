/** DeleteObject and DeleteObjects. Deleting a key that does not exist succeeds. */
import { posix } from "node:path";
import pMap from "p-map";
import { z } from "zod";
import { hasCode } from "../../lib/errors.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { isExpected } from "../http/conditions.ts";
import { S3Error, toS3Error } from "./errors.ts";
import { modifiedAt } from "./listing/parameters.ts";
import { findsMarker } from "./markers.ts";
import { preconditionFailed, validatorsOf } from "./objects/conditions.ts";
import { findObject } from "./objects/describe.ts";
import { digestXattr } from "../../rpc/inode-rules/xattr.ts";
import { etagOf } from "./objects/record.ts";
import { objectPath, requireBucket, bucketPath } from "./paths.ts";
import type { S3Operation, S3Reply, S3Request } from "./request.ts";
import { readXml, type XmlDocument } from "./xml.ts";
import type { Observation } from "../../rpc/protocol/conflicts.ts";

/** How many keys of a batch are deleted concurrently, which lets them share a Raft log entry. */
const concurrency = 64;
/** This header is accepted and ignored: Weir has no Object Lock, so there is nothing to bypass. */
const bypassHeader = "x-amz-bypass-governance-retention";

const optionalText = z.string().optional();
const deletion = z.object({
  Key: z.string(),
  VersionId: optionalText,
  ETag: optionalText,
  LastModifiedTime: optionalText,
  Size: optionalText,
});
type Deletion = z.infer<typeof deletion>;
const batch = z.object({
  Delete: z.object({ Object: z.array(deletion).max(1000), Quiet: optionalText }),
});

export const deleteOperations: readonly S3Operation[] = [
  {
    name: "DeleteObject",
    method: "DELETE",
    target: "object",
    headers: [bypassHeader, "if-match", "x-amz-if-match-last-modified-time", "x-amz-if-match-size"],
    handle: deleteObject,
  },
  {
    name: "DeleteObjects",
    method: "POST",
    target: "bucket",
    selectors: ["delete"],
    headers: [bypassHeader],
    handle: deleteObjects,
  },
];

async function deleteObject(request: S3Request): Promise<S3Reply> {
  const { key, headers } = request;
  const wasFound = await deleteKey(request, {
    Key: key,
    ETag: headers["if-match"],
    LastModifiedTime: headers["x-amz-if-match-last-modified-time"],
    Size: headers["x-amz-if-match-size"],
  });
  if (!wasFound) await requireBucket(request);
  return { status: 204 };
}

async function deleteObjects(request: S3Request): Promise<S3Reply> {
  await requireBucket(request);
  const { Object: objects, Quiet } = (await readXml(request, batch, ["Object"])).Delete;
  const errors = new Map<Deletion, XmlDocument>();
  const observe = batchObserver(request, objects);
  const tryDelete = (object: Deletion) =>
    deleteKey(request, object, observe).catch((thrown: unknown) => {
      const { code, message } = toS3Error(thrown, { bucket: request.bucket, key: object.Key });
      // Fail the whole request on a transient error. Clients retry a failed request, but not the
      // keys that a successful response lists as failed.
      if (code === "SlowDown" || code === "InternalError") throw thrown;
      errors.set(object, { ...identifierOf(object), Code: code, Message: message });
    });
  // Files first, then directories from the bottom up, so that a batch can remove a whole tree.
  const depths = objects.map(({ Key }) => (Key.endsWith("/") ? Key.split("/").length : Infinity));
  for (const depth of [...new Set(depths)].sort((a, b) => b - a)) {
    const level = objects.filter((_, index) => depths[index] === depth);
    await pMap(level, tryDelete, { concurrency });
  }
  const isQuiet = /^\s*(true|1)\s*$/i.test(Quiet ?? "");
  const deleted = isQuiet ? [] : objects.filter((object) => !errors.has(object));
  const failed = objects.flatMap((object) => errors.get(object) ?? []);
  return { xml: { DeleteResult: { Deleted: deleted.map(identifierOf), Error: failed } } };
}

function isConditional({ ETag, LastModifiedTime, Size }: Deletion): boolean {
  return (ETag ?? LastModifiedTime ?? Size) !== undefined;
}

/** Compares a key with the UFS; see `KeyRemovals.observe`. */
type Observer = (object: Deletion) => Promise<Observation | undefined>;

/** Returns an observer that asks once for all of the `objects` in a directory. */
function batchObserver({ client, bucket }: S3Request, objects: readonly Deletion[]): Observer {
  const mode = objects.some(isConditional) ? "settled" : "strict";
  const paths = objects.flatMap(({ Key: key }) => {
    try {
      return [objectPath({ bucket, key })];
    } catch {
      // The observer throws the same error for this key alone.
      return [];
    }
  });
  const answers = new Map<string, Promise<ReadonlyMap<string, Observation>>>();
  const parents = paths.map((path) => posix.dirname(path));
  const pathsIn = (directory: string) => paths.filter((_, index) => parents[index] === directory);
  return async ({ Key: key }) => {
    const path = objectPath({ bucket, key });
    const directory = posix.dirname(path);
    const answer =
      answers.get(directory) ??
      client.removals.observe(pathsIn(directory), { beneath: bucketPath(bucket), mode });
    answers.set(directory, answer);
    return (await answer).get(posix.basename(path));
  };
}

function identifierOf({ Key, VersionId }: Deletion): XmlDocument {
  return { Key, VersionId };
}

/**
 * Deletes an object and returns whether it existed. Any preconditions in `object` are checked
 * atomically with the deletion.
 */
async function deleteKey(
  request: S3Request,
  object: Deletion,
  shared?: Observer,
): Promise<boolean> {
  if ((object.VersionId || "null") !== "null") {
    throw new S3Error("NotImplemented", "Cannot delete a version: buckets are not versioned");
  }
  const retry = new Retry(policies.race);
  do {
    const isFirst = retry.failures === 0;
    let observed: Observation | undefined;
    try {
      const observe = (isFirst ? shared : undefined) ?? batchObserver(request, [object]);
      observed = await observe(object);
      return await deleteCurrent(request, object, observed);
    } catch (error) {
      // Check the preconditions against the version that the UFS turned out to hold.
      if (isFirst && hasCode(error, "Conflict")) continue;
      // Write-back has made Weir's file a conflict copy, and the observed object is not loaded yet.
      if (observed?.unloaded !== undefined && hasCode(error, "NotFound")) continue;
      // The key is gone, or something that is not an object is in its place.
      if (hasCode(error, "NotFound", "NotDirectory", "IsDirectory", "NotEmpty")) return false;
      // `PermissionDenied` can also mean that the parent directory has just been removed. Retry
      // once to tell the two cases apart.
      const mayBeRemoved = isFirst && hasCode(error, "PermissionDenied");
      if (!mayBeRemoved && !hasCode(error, "VersionConflict")) throw error;
    }
  } while (await retry.again());
  throw new S3Error("SlowDown", `Cannot delete "${object.Key}": it keeps changing`);
}

async function deleteCurrent(
  { client, bucket }: S3Request,
  object: Deletion,
  observed: Observation | undefined,
): Promise<boolean> {
  const { Key: key } = object;
  const path = objectPath({ bucket, key });
  const isDirectory = key.endsWith("/");
  const found = await client.resolve(path, {
    noSymlinks: true,
    asObject: isConditional(object),
    xattrs: [digestXattr],
  });
  const { status, xattrs = [] } = found;
  const digest = xattrs.find(({ name }) => name === digestXattr)?.value;
  if (status.kind !== (isDirectory ? "directory" : "file")) return false;
  const isMarker = isDirectory && (await findsMarker(client, status));
  // An empty prefix is no object, but S3 clients have no other way to free its name.
  if (isDirectory && !isMarker && (status.size > 0 || !status.loaded)) return false;
  if (!matches(object, status, etagOf(status, digest))) throw preconditionFailed();
  if (status.mountPoint) {
    throw new S3Error("InvalidRequest", `Cannot delete "${key}": it is a mount point`);
  }
  const link = { parent: found.parent!, name: posix.basename(path) };
  if (isConditional(object) && !isDirectory) {
    await client.removals.removeIfUnchanged(link, status);
    return true;
  }
  await client.inodes.prune(link, status, {
    observed,
    whenEmpty: isMarker,
  });
  if (isConditional(object) && isMarker) {
    await client.removals.observe([path], { beneath: bucketPath(bucket), mode: "settled" });
    if ((await findObject(client, path)) !== undefined) {
      const reason = "the UFS has kept it, or it was written again; see `weir writeback ls`";
      throw new S3Error("SlowDown", `Cannot delete "${key}": ${reason}`);
    }
  }
  return true;
}

function matches(
  { ETag, LastModifiedTime: time, Size }: Deletion,
  status: FileStatus,
  etag: string,
) {
  return (
    isExpected({ "if-match": ETag }, validatorsOf({ status, etag })) &&
    (time === undefined || Date.parse(time) === modifiedAt(status).getTime()) &&
    (Size === undefined || Size.trim() === String(status.kind === "file" ? status.size : 0))
  );
}
