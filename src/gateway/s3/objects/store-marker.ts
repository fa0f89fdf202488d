/** Writes a directory marker: an empty object whose key ends in a slash. */
import { randomUUID } from "node:crypto";
import { withDeepestAncestor } from "../../../client/by-path/deepest-ancestor.ts";
import { createUnnamed } from "../../../client/by-path/whole-files.ts";
import { hasCode, undefinedOn } from "../../../lib/errors.ts";
import { digestXattr } from "../../../rpc/inode-rules/xattr.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { S3Error } from "../errors.ts";
import { isMarker } from "../markers.ts";
import { bucketPath, objectPath } from "../paths.ts";
import type { S3Request } from "../request.ts";
import { checkWrite, isConditionalWrite } from "./conditions.ts";
import { findObject } from "./describe.ts";
import type { ObjectMetadata } from "./metadata.ts";

const ifTaken = undefinedOn("AlreadyExists");
const ifMissing = undefinedOn("NotFound", "NotDirectory");

/**
 * Creates the request's marker and its parent directories, or replaces the marker's properties.
 * `copiedMode` is the mode of a copy's source. Returns the directory's status.
 */
export async function storeMarker(
  request: S3Request,
  source: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
  metadata: ObjectMetadata,
  copiedMode = 0o755,
): Promise<FileStatus> {
  const { client, bucket, key, headers } = request;
  const path = objectPath(request);
  for await (const chunk of source) {
    if (chunk.length === 0) continue;
    const message = `Cannot store data in "${key}": a key that ends in "/" is a directory`;
    throw new S3Error("InvalidArgument", message);
  }
  // The source may be an empty file. Whoever may read it may search the directory.
  const isPrivate = (copiedMode & 0o044) !== 0o044;
  const maxMode = isPrivate ? 0o700 | copiedMode | ((copiedMode & 0o044) >> 2) : undefined;
  const put = isConditionalWrite(headers) ? putConditionally : putMarker;
  const status = await put(request, metadata, maxMode);
  const mustWait =
    isConditionalWrite(headers) ||
    (await client.inodes.writesThrough(status.inode).catch(undefinedOn("NotFound")));
  if (mustWait !== true || status.writeType === "MUST_CACHE") return status;
  await client.removals.observe([path], { beneath: bucketPath(bucket), mode: "settled" });
  // Unlike `findObject`, this needs no read permission.
  const found = await client
    .resolve(path, { noSymlinks: true, asObject: true, xattrs: [digestXattr] })
    .catch(ifMissing);
  const stored = found?.status;
  const hasFailed = status.persistence === "pending" && stored?.persistence === "none";
  if (stored?.inode !== status.inode || hasFailed || !isMarker(stored)) {
    const reason = "the UFS refused it, or it was changed meanwhile; see `weir writeback ls`";
    throw new S3Error("SlowDown", `Cannot store "${key}": ${reason}`);
  }
  await client.inodes.waitTagged(stored);
  return stored;
}

async function putMarker(request: S3Request, properties: ObjectMetadata, maxMode?: number) {
  const { client, bucket, headers } = request;
  const isMade = maxMode !== undefined && (await makePrivateDirectory(request, maxMode));
  if (maxMode !== undefined && !isMade) await restrictOwnPrefix(request, maxMode);
  const exclusive = headers["if-none-match"] === "*" && !isMade;
  const target = { path: objectPath(request), beneath: bucketPath(bucket) };
  return withDeepestAncestor(client, target, (link) =>
    client.inodes.putMarker(link, { uid: client.owner.uid, exclusive, properties }),
  );
}

/** All markers have the same ETag, so a condition can only require that there is one, or none. */
async function putConditionally(request: S3Request, properties: ObjectMetadata, maxMode?: number) {
  const { client, bucket, headers } = request;
  const [path, beneath] = [objectPath(request), bucketPath(bucket)];
  const check = async () => {
    await client.removals.observe([path], { beneath, mode: "settled" });
    checkWrite(request, await findObject(client, path));
  };
  await check();
  const exclusive = headers["if-none-match"] === "*";
  if (!exclusive && headers["if-match"] === undefined)
    return putMarker(request, properties, maxMode);
  // The caller may write to an existing directory, but perhaps not to its parent.
  const existing = (await client.resolve(path, { noSymlinks: true }).catch(ifMissing))?.status;
  const receipt = await withDeepestAncestor(client, { path, beneath }, ({ parent }) => {
    const directory = existing?.kind === "directory" ? existing.inode : parent;
    return createUnnamed(client, { parent: directory, name: randomUUID() }, {});
  });
  try {
    if (!client.inodes.putsMarkersConditionally)
      return await putMarker(request, properties, maxMode);
    await receipt.flush();
    const write = { inode: receipt.status.inode, uid: client.owner.uid, exclusive, properties };
    const status = await withDeepestAncestor(client, { path, beneath }, (link) =>
      client.inodes.putMarkerConditionally(link, { ...write, maxMode }),
    );
    if (maxMode !== undefined && existing?.inode === status.inode)
      await restrictOwnPrefix(request, maxMode, existing);
    return status;
  } catch (error) {
    // Prefer the precondition's own error, if the winner's marker fails it.
    if (hasCode(error, "Conflict", "VersionConflict")) await check();
    throw error;
  } finally {
    // The file is empty, and ends with the session at the latest.
    await receipt.close().catch(() => undefined);
  }
}

/**
 * Prepares the copy of a private directory's marker, which would otherwise get the rights of its new
 * parent. Returns whether it has created the directory.
 */
async function makePrivateDirectory(request: S3Request, mode: number): Promise<boolean> {
  const { client, bucket } = request;
  const { inodes, owner } = client;
  const target = { path: objectPath(request), beneath: bucketPath(bucket) };
  const made = await withDeepestAncestor(client, target, async ({ parent, name, below }) => {
    let link = { parent, name };
    for (const next of below) {
      const above =
        (await inodes.mkdir(link.parent, link.name, { ...owner, mode: 0o755 }).catch(ifTaken)) ??
        (await inodes.lookup(link.parent, link.name, { fresh: true }));
      link = { parent: above.inode, name: next };
    }
    return inodes.mkdir(link.parent, link.name, { ...owner, mode }).catch(ifTaken);
  });
  return made !== undefined;
}

/**
 * As with cp(1), an existing directory keeps its rights, unless it was only the prefix of the caller's
 * objects that were copied before the marker.
 */
async function restrictOwnPrefix(request: S3Request, maxMode: number, before?: FileStatus) {
  const { client } = request;
  const { inode, prefix, uid, mode } =
    before ?? (await client.resolve(objectPath(request), { noSymlinks: true })).status;
  if (prefix === "implicit" && (uid === client.owner.uid || client.inodes.identity === "superuser"))
    await client.inodes.setAttributes(inode, { mode: mode & (0o7000 | maxMode) });
}
