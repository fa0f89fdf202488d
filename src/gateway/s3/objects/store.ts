/** Publishes an object's content and record in one step. */
import { withDeepestAncestor } from "../../../client/by-path/deepest-ancestor.ts";
import type { Content, ReplaceOptions } from "../../../client/by-path/whole-files.ts";
import { undefinedOn } from "../../../lib/errors.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { S3Error } from "../errors.ts";
import { isMarker } from "../markers.ts";
import { bucketPath, objectPath } from "../paths.ts";
import type { S3Request } from "../request.ts";
import { checkWrite, isConditionalWrite, type Version } from "./conditions.ts";
import { findObject } from "./describe.ts";
import { type ObjectMetadata, requireStorable } from "./metadata.ts";
import { digestXattr } from "../../../rpc/inode-rules/xattr.ts";
import { encodeRecord, etagOf, type ObjectDigest } from "./record.ts";

const ifTaken = undefinedOn("AlreadyExists");

export interface StoreOptions extends Omit<ReplaceOptions, "xattrs"> {
  readonly metadata: ObjectMetadata;
  /** Called after the source has ended, possibly more than once. */
  readonly digest: () => ObjectDigest;
}

/**
 * Creates or replaces the request's object and its parent directories, if the request's `If-Match`
 * and `If-None-Match` hold at that moment. Nothing changes if `source` throws.
 * @throws S3Error as `checkWrite`; WeirError as `replaceFile`
 */
export async function storeObject(
  request: S3Request,
  source: Content,
  { metadata, digest, precondition, ...options }: StoreOptions,
): Promise<FileStatus> {
  await requireStorable(request, metadata);
  if (request.key.endsWith("/") && !("upload" in source))
    return storeMarker(request, source, metadata, options.mode);
  const path = objectPath(request);
  const check = async (status: FileStatus | undefined) => {
    checkWrite(request, status?.kind === "file" ? await withEtags(request, status) : undefined);
    return precondition?.(status) ?? true;
  };
  const { status } = await request.client.replaceFile(path, source, {
    ...options,
    beneath: bucketPath(request.bucket),
    precondition: isConditionalWrite(request.headers) ? check : precondition,
    xattrs: (file) => encodeRecord(file, digest()),
    properties: metadata,
  });
  if (Object.keys(metadata.tags).length > 0) await request.client.inodes.waitTagged(status);
  return status;
}

async function storeMarker(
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
  const beneath = bucketPath(bucket);
  if (isConditionalWrite(headers)) {
    await client.removals.observe([path], { beneath, mode: "settled" });
    checkWrite(request, await findObject(client, path));
  }
  const isPrivate = (copiedMode & 0o044) !== 0o044;
  const isMade = isPrivate && (await makePrivateDirectory(request, copiedMode));
  const exclusive = headers["if-none-match"] === "*" && !isMade;
  const status = await withDeepestAncestor(client, { path, beneath }, (link) =>
    client.inodes.putMarker(link, { uid: client.owner.uid, exclusive, properties: metadata }),
  );
  const mustWait =
    isConditionalWrite(headers) ||
    (await client.inodes.writesThrough(status.inode).catch(undefinedOn("NotFound")));
  if (mustWait !== true || status.writeType === "MUST_CACHE") return status;
  await client.removals.observe([path], { beneath, mode: "settled" });
  // Unlike `findObject`, this needs no read permission.
  const found = await client
    .resolve(path, { noSymlinks: true, asObject: true, xattrs: [digestXattr] })
    .catch(undefinedOn("NotFound", "NotDirectory"));
  const stored = found?.status;
  const hasFailed = status.persistence === "pending" && stored?.persistence === "none";
  if (stored?.inode !== status.inode || hasFailed || !isMarker(stored)) {
    const reason = "the UFS refused it, or it was changed meanwhile; see `weir writeback ls`";
    throw new S3Error("SlowDown", `Cannot store "${key}": ${reason}`);
  }
  await client.inodes.waitTagged(status);
  return status;
}

/**
 * Prepares the copy of a private directory's marker, which would otherwise get the rights of its new
 * parent. Returns whether it has created the directory. As with cp(1), an existing one keeps its
 * rights, unless it is only the prefix of the caller's objects that were copied before the marker.
 */
async function makePrivateDirectory(request: S3Request, copiedMode: number): Promise<boolean> {
  const { client, bucket } = request;
  const { inodes, owner } = client;
  // The source may be an empty file. Whoever may read it may search the directory.
  const mode = 0o700 | copiedMode | ((copiedMode & 0o044) >> 2);
  const path = objectPath(request);
  const target = { path, beneath: bucketPath(bucket) };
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
  if (made !== undefined) return true;
  const {
    inode,
    prefix,
    uid,
    mode: former,
  } = (await client.resolve(path, { noSymlinks: true })).status;
  if (prefix === "implicit" && (uid === owner.uid || inodes.identity === "superuser"))
    await inodes.setAttributes(inode, { mode: former & (0o7000 | mode) });
  return false;
}

/**
 * Fetches the ETags of `file`. If the file was replaced meanwhile, returns its replacement.
 * That is safe, because publishing detects the replacement and checks the conditions again.
 */
async function withEtags(request: S3Request, file: FileStatus): Promise<Version> {
  const found = await request.client
    .resolve(objectPath(request), { noSymlinks: true, asObject: true, xattrs: [digestXattr] })
    .catch(undefinedOn("NotFound", "NotDirectory"));
  const status = found?.status ?? file;
  return { status, etag: etagOf(status, found?.xattrs?.[0]?.value) };
}
