/** Publishes an object's content and record in one step. */
import type { Content, ReplaceOptions } from "../../../client/by-path/whole-files.ts";
import { undefinedOn } from "../../../lib/errors.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { bucketPath, objectPath } from "../paths.ts";
import type { S3Request } from "../request.ts";
import { checkWrite, isConditionalWrite, type Version } from "./conditions.ts";
import { type ObjectMetadata, requireStorable } from "./metadata.ts";
import { digestXattr } from "../../../rpc/inode-rules/xattr.ts";
import { encodeRecord, etagOf, type ObjectDigest } from "./record.ts";
import { storeMarker } from "./store-marker.ts";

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
