/** PutObject and CopyObject. */
import { createHash } from "node:crypto";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import {
  type ChecksumAlgorithm,
  checksumHeader,
  createHasher,
  digestText,
  parseChecksumAlgorithm,
} from "../checksums.ts";
import { S3Error } from "../errors.ts";
import type { S3Operation, S3Reply, S3Request } from "../request.ts";
import type { XmlDocument } from "../xml.ts";
import { checksumElements } from "./attributes.ts";
import { writeConditions } from "./conditions.ts";
import { metadataHeaders, metadataOf } from "./metadata.ts";
import type { ObjectDigest } from "./record.ts";
import { copiedMode, copySourceHeaders, copySourceOf, withCopySource } from "./source.ts";
import { storeObject } from "./store.ts";

export const putOperations: readonly S3Operation[] = [
  {
    name: "PutObject",
    method: "PUT",
    target: "object",
    headers: [...writeConditions, ...metadataHeaders],
    handle: putObject,
  },
  {
    name: "CopyObject",
    method: "PUT",
    target: "object",
    selectors: ["x-amz-copy-source"],
    headers: [
      ...writeConditions,
      ...metadataHeaders,
      ...copySourceHeaders,
      "x-amz-checksum-algorithm",
      "x-amz-metadata-directive",
      "x-amz-tagging-directive",
    ],
    handle: async (request) => ({ xml: copyObject(request) }),
  },
];

async function putObject(request: S3Request): Promise<S3Reply> {
  // Ignoring Content-Range would replace the object with a fragment (RFC 9110, 14.5).
  if (request.headers["content-range"] !== undefined) {
    throw new S3Error("NotImplemented", "Cannot write a range: send the whole object");
  }
  const metadata = metadataOf(request.headers);
  const body = request.body();
  const digest = () => ({ etag: body.digests().md5, checksum: body.digests().checksum });
  await storeObject(request, body, { metadata, digest });
  const { etag, checksum } = digest();
  const checksumHeaders = checksum && {
    [checksumHeader(checksum.algorithm)]: checksum.value,
    "x-amz-checksum-type": "FULL_OBJECT",
  };
  return { headers: { etag: `"${etag}"`, ...checksumHeaders } };
}

function copyObject(request: S3Request): Promise<XmlDocument> {
  const given = metadataOf(request.headers);
  const replacesHeaders = isReplace(request, "x-amz-metadata-directive");
  const replacesTags = isReplace(request, "x-amz-tagging-directive");
  const name = request.headers["x-amz-checksum-algorithm"];
  const algorithm = name === undefined ? undefined : parseChecksumAlgorithm(name);
  const { bucket, key } = copySourceOf(request);
  const isInPlace = bucket === request.bucket && key === request.key;
  return withCopySource(request, async (source, read) => {
    const setsClass = request.headers["x-amz-storage-class"] !== undefined;
    if (isInPlace && !replacesHeaders && !replacesTags && !setsClass && algorithm === undefined) {
      const message = "Cannot copy an object to itself without replacing its metadata";
      throw new S3Error("InvalidRequest", message);
    }
    const { chunks, digest } = hashed(read(), algorithm ?? source.checksum?.algorithm);
    const { mtime } = await storeObject(request, chunks, {
      metadata: {
        // As in S3, a copy never inherits the storage class.
        ...given,
        headers: (replacesHeaders ? given : source).headers,
        tags: (replacesTags ? given : source).tags,
      },
      digest,
      mode: await copiedMode(request, source),
      precondition: isInPlace ? (current) => requireSame(source.status, current) : undefined,
    });
    return {
      CopyObjectResult: {
        ETag: `"${digest().etag}"`,
        LastModified: new Date(mtime.sec * 1000),
        ...checksumElements(digest().checksum),
      },
    };
  });
}

function isReplace({ headers }: S3Request, name: `x-amz-${string}`): boolean {
  const directive = headers[name] ?? "COPY";
  if (directive === "COPY" || directive === "REPLACE") return directive === "REPLACE";
  const message = `Cannot use "${directive}" as ${name}: expected COPY or REPLACE`;
  throw new S3Error("InvalidArgument", message);
}

/**
 * Checks that an object that is copied onto itself, to change its metadata, is still the version
 * that was read. Otherwise the copy would undo a concurrent write.
 */
function requireSame(source: FileStatus, current: FileStatus | undefined): true {
  if (current?.inode === source.inode && current.version === source.version) return true;
  throw new S3Error("SlowDown", "Cannot copy the object to itself: it has changed meanwhile");
}

/**
 * Wraps `source` so that its chunks are hashed as they are read. Call `digest` after the last one.
 */
export function hashed(
  source: AsyncIterable<Uint8Array>,
  algorithm: ChecksumAlgorithm | undefined,
) {
  let digest: ObjectDigest;
  async function* chunks() {
    const md5 = createHash("md5");
    const hasher = algorithm && createHasher(algorithm);
    for await (const chunk of source) {
      md5.update(chunk);
      hasher?.update(chunk);
      yield chunk;
    }
    const checksum = algorithm && { algorithm, value: await digestText(hasher!) };
    digest = { etag: md5.digest("hex"), checksum };
  }
  return { chunks: chunks(), digest: () => digest };
}
