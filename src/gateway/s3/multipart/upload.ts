/** Finds the upload that a request names, and defines what the gateway stores with it. */
import { z } from "zod";
import type { UploadTarget } from "../../../client/by-path/multipart-uploads.ts";
import { fromText } from "../../../client/path-names.ts";
import { hasCode } from "../../../lib/errors.ts";
import type { UploadPart } from "../../../rpc/protocol/multipart.ts";
import { checksumAlgorithms } from "../../../lib/object-properties.ts";
import { S3Error } from "../errors.ts";
import { bucketPath, objectPath, requireBucket } from "../paths.ts";
import type { S3Request } from "../request.ts";
import type { InodeId } from "../../../lib/ids.ts";

const algorithm = z.enum(checksumAlgorithms);
const textMap = z.record(z.string(), z.string());

const checksumScheme = z.object({ algorithm, type: z.enum(["COMPOSITE", "FULL_OBJECT"]) });
export type ChecksumScheme = z.infer<typeof checksumScheme>;

/** Stored as JSON with an upload. */
const uploadSettings = z.object({
  metadata: z.object({ headers: textMap, tags: textMap, storageClass: z.string().optional() }),
  scheme: checksumScheme.optional(),
});
export type UploadSettings = z.infer<typeof uploadSettings>;

/** Stored as JSON with each part, and as the result of an upload. The ETag has no quotes. */
const digest = z.object({
  etag: z.string(),
  checksum: z.object({ algorithm, value: z.string() }).optional(),
});
export type Digest = z.infer<typeof digest>;
/** A part that was copied also has the mode that a copy of its source may have. */
const partAttributes = digest.extend({ mode: z.number().optional() });
export type PartAttributes = z.infer<typeof partAttributes>;
const completion = digest.extend({ inode: z.number().transform((id) => id as InodeId) });

export type Part = UploadPart & PartAttributes;
export type OpenUpload = Awaited<ReturnType<typeof requireOpenUpload>>;

interface PartPage {
  readonly after?: number;
  readonly limit?: number;
}

/** Formats an id so that the text sorts by the time at which the upload started. */
export function formatUploadId(id: number): string {
  return id.toString(16).padStart(16, "0");
}

export function parseUploadId(text: string): number | undefined {
  const id = /^[\da-f]{16}$/.test(text) ? Number.parseInt(text, 16) : undefined;
  return Number.isSafeInteger(id) ? id : undefined;
}

export function targetOf(request: S3Request): UploadTarget {
  return { path: objectPath(request), beneath: bucketPath(request.bucket) };
}

/** Returns the upload with a page of its parts. @throws S3Error `NoSuchBucket`, `NoSuchUpload` */
export async function requireOpenUpload(request: S3Request, page?: PartPage) {
  const { result, attributes, parts, ...upload } = await requireUpload(request, page);
  if (result !== undefined) throw noSuchUpload();
  return {
    ...upload,
    ...uploadSettings.parse(JSON.parse(attributes)),
    parts: parts.map(
      (part): Part => ({ ...part, ...partAttributes.parse(JSON.parse(part.attributes)) }),
    ),
  };
}

/**
 * Returns the result of a completed upload, or undefined if it is open. Throws like
 * `requireOpenUpload`.
 */
export async function resultOf(
  request: S3Request,
): Promise<z.infer<typeof completion> | undefined> {
  const { result } = await requireUpload(request);
  return result === undefined ? undefined : completion.parse(JSON.parse(result));
}

/**
 * Returns an open or completed upload without parsing its attributes. Throws like
 * `requireOpenUpload`.
 */
export async function requireUpload(request: S3Request, page?: PartPage) {
  const id = parseUploadId(request.query.get("uploadId")!);
  const [bucket, upload] = await Promise.all([
    requireBucket(request),
    id === undefined ? undefined : request.client.multipart.get(id, page),
  ]);
  if (upload?.directory === bucket.inode && upload.key === fromText(request.key)) return upload;
  throw noSuchUpload();
}

/** Rethrows an error, as `NoSuchUpload` if the upload ended during the request. */
export function rethrowEnded(error: unknown): never {
  throw hasCode(error, "Conflict") ? noSuchUpload() : error;
}

export function noSuchUpload(): S3Error {
  return new S3Error(
    "NoSuchUpload",
    "Cannot find the upload: it was completed, was aborted, has expired or is another user's",
  );
}
