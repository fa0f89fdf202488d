/** The multipart operations. The masters keep all their state; see master/state/multipart/. */
import { parseChecksumAlgorithm } from "../checksums.ts";
import { S3Error } from "../errors.ts";
import { writeConditions } from "../objects/conditions.ts";
import { metadataHeaders, metadataOf, requireStorable } from "../objects/metadata.ts";
import { copySourceHeaders } from "../objects/source.ts";
import { requireBucket } from "../paths.ts";
import type { S3Operation, S3Reply, S3Request } from "../request.ts";
import { completeUpload } from "./complete.ts";
import { schemeOf } from "./digests.ts";
import { listParts, listUploads } from "./listings.ts";
import { uploadPart, uploadPartCopy } from "./parts.ts";
import {
  formatUploadId,
  requireUpload,
  rethrowEnded,
  targetOf,
  type UploadSettings,
} from "./upload.ts";

export const multipartOperations: readonly S3Operation[] = [
  {
    name: "CreateMultipartUpload",
    method: "POST",
    target: "object",
    selectors: ["uploads"],
    headers: [...metadataHeaders, "x-amz-checksum-algorithm", "x-amz-checksum-type"],
    handle: createUpload,
  },
  {
    name: "UploadPart",
    method: "PUT",
    target: "object",
    selectors: ["uploadId"],
    query: ["partNumber"],
    handle: uploadPart,
  },
  {
    name: "UploadPartCopy",
    method: "PUT",
    target: "object",
    selectors: ["uploadId", "x-amz-copy-source"],
    query: ["partNumber"],
    headers: [...copySourceHeaders, "x-amz-copy-source-range"],
    handle: uploadPartCopy,
  },
  {
    name: "CompleteMultipartUpload",
    method: "POST",
    target: "object",
    selectors: ["uploadId"],
    headers: [...writeConditions, "x-amz-checksum-type", "x-amz-mp-object-size"],
    checksumIsOfObject: true,
    handle: completeUpload,
  },
  {
    name: "AbortMultipartUpload",
    method: "DELETE",
    target: "object",
    selectors: ["uploadId"],
    handle: abortUpload,
  },
  {
    name: "ListParts",
    method: "GET",
    target: "object",
    selectors: ["uploadId"],
    query: ["max-parts", "part-number-marker"],
    handle: listParts,
  },
  {
    name: "ListMultipartUploads",
    method: "GET",
    target: "bucket",
    selectors: ["uploads"],
    query: [
      "prefix",
      "delimiter",
      "encoding-type",
      "key-marker",
      "upload-id-marker",
      "max-uploads",
    ],
    handle: listUploads,
  },
];

async function createUpload(request: S3Request): Promise<S3Reply> {
  const { headers, bucket, key } = request;
  if (key.endsWith("/")) {
    const message = `Cannot upload "${key}" in parts: a key that ends in "/" is a directory`;
    throw new S3Error("InvalidArgument", message);
  }
  const { "x-amz-checksum-algorithm": name, "x-amz-checksum-type": type } = headers;
  if (name === undefined && type !== undefined) {
    throw new S3Error("InvalidRequest", "Cannot use a checksum type without an algorithm");
  }
  const scheme = name === undefined ? undefined : schemeOf(parseChecksumAlgorithm(name), type);
  const settings: UploadSettings = { metadata: metadataOf(headers), scheme };
  await requireStorable(request, settings.metadata);
  const id = await request.client.multipart.start(targetOf(request), {
    directory: (await requireBucket(request)).inode,
    initiator: { uid: request.user.uid, name: request.user.name },
    attributes: JSON.stringify(settings),
  });
  return {
    headers: { "x-amz-checksum-algorithm": scheme?.algorithm, "x-amz-checksum-type": scheme?.type },
    xml: {
      InitiateMultipartUploadResult: { Bucket: bucket, Key: key, UploadId: formatUploadId(id) },
    },
  };
}

async function abortUpload(request: S3Request): Promise<S3Reply> {
  const { id } = await requireUpload(request);
  await request.client.multipart.abort(id).catch(rethrowEnded);
  return { status: 204 };
}
