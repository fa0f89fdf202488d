/**
 * Decides how an object is cut into requests. S3 derives the ETag and the checksum from that, so an
 * object that came through the S3 API is sent as its client has sent it. Readers of the bucket, and
 * listings after it is mounted again, then see what the client was told.
 *
 * For the same reason, an object that came from one PUT is copied by one request, up to S3's limit
 * of 5 GiB (bucket.ts).
 */
import type { UploadDigest } from "../../lib/object-properties.ts";
import { minPartBytes } from "../../lib/s3-limits.ts";
import { partBytesOf, smallestPartBytes } from "../object-store/parts.ts";
import type { ServerKind } from "./server-kind.ts";

/** A request's body is in memory. This much fits in a bucket's budget at the lowest default limit. */
const maxClientsRequestBytes = 64 * 1024 ** 2;
/** From this size on, concurrent parts outweigh their additional requests in a copy. */
const minConcurrentCopyBytes = 128 * 1024 ** 2;

export interface UploadPlan extends Pick<UploadDigest, "checksum" | "parts"> {
  /** Whether the requests are the client's. Otherwise the size alone determines them. */
  readonly isClients: boolean;
}

export function planUpload(
  size: number,
  digest: UploadDigest | undefined,
  server: ServerKind | undefined,
): UploadPlan {
  // Ceph enforces a condition on a PUT, but ignores it when it completes a multipart upload.
  const mayIgnore = digest?.isConditional === true && server !== "aws" && server !== "minio";
  const needsPut = mayIgnore && digest.parts !== undefined && size <= smallestPartBytes;
  if (digest !== undefined && !needsPut && isRepeatable(size, digest)) {
    const { checksum, parts } = digest;
    return {
      checksum: parts?.checksums.length === 0 ? undefined : checksum,
      parts,
      isClients: true,
    };
  }
  const partBytes = partBytesOf(size);
  const sizes = Array.from({ length: Math.ceil(size / partBytes) }, (_, index) =>
    Math.min(partBytes, size - index * partBytes),
  );
  const parts = size > smallestPartBytes ? { sizes, checksums: [] } : undefined;
  return { checksum: undefined, parts, isClients: false };
}

/** Decides how the server copies an object, given its ETag. */
export function planCopy(
  size: number,
  etag: string,
  isInPlace: boolean,
  server: ServerKind | undefined,
): { readonly partBytes: number; readonly prefersParts: boolean } {
  const partBytes = partBytesOf(size);
  const partCount = Number(/-(\d+)$/.exec(etag)?.[1] ?? 0);
  // The same parts give the copy the same ETag. For an object from one PUT, only CopyObject does.
  const keepsEtag = size > smallestPartBytes && partCount === Math.ceil(size / partBytes);
  // MinIO and Ceph change an object's metadata without moving its data.
  const isSlow = size >= minConcurrentCopyBytes && (!isInPlace || server === "aws");
  return { partBytes, prefersParts: keepsEtag || (partCount > 0 && isSlow) };
}

function isRepeatable(size: number, { etag, parts }: UploadDigest): boolean {
  if (parts === undefined) return !etag.includes("-") && size <= maxClientsRequestBytes;
  const { sizes } = parts;
  const minBytesAt = (index: number) => (index < sizes.length - 1 ? minPartBytes : 1);
  return sizes.every((each, index) => each >= minBytesAt(index) && each <= maxClientsRequestBytes);
}

/** Returns the field of a request that carries a checksum: the object's, or `value` for a part. */
export function checksumField(checksum: UploadPlan["checksum"], value = checksum?.value) {
  return checksum && { [`Checksum${checksum.algorithm}`]: value };
}

/** Returns the fields with which CreateMultipartUpload announces a checksum. */
export function checksumScheme(checksum: UploadPlan["checksum"]) {
  if (checksum === undefined) return undefined;
  const ChecksumType = checksum.value.includes("-") ? "COMPOSITE" : "FULL_OBJECT";
  return { ChecksumAlgorithm: checksum.algorithm, ChecksumType } as const;
}
