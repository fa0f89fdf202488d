/**
 * CompleteMultipartUpload joins the parts into the upload's file without moving data. One command
 * publishes that file and ends the upload, so a repeated or concurrent request never writes the
 * object a second time, and a failed one leaves the upload open.
 */
import { z } from "zod";
import { hasCode } from "../../../lib/errors.ts";
import { maxObjectBytes, minPartBytes } from "../../../lib/s3-limits.ts";
import { maxPartNumber } from "../../../rpc/protocol/multipart.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { checksumAlgorithms } from "../../../lib/object-properties.ts";
import { type Checksum, checksumHeader } from "../checksums.ts";
import { S3Error } from "../errors.ts";
import { checksumElements } from "../objects/attributes.ts";
import { checksumTypeOf } from "../objects/record.ts";
import { storeObject } from "../objects/store.ts";
import type { S3Reply, S3Request } from "../request.ts";
import { readXml } from "../xml.ts";
import { multipartChecksum, multipartEtag, schemeOf } from "./digests.ts";
import {
  type Digest,
  noSuchUpload,
  type OpenUpload,
  type Part,
  requireOpenUpload,
  resultOf,
} from "./upload.ts";
import { toApiMessage } from "../../../api/paths.ts";

const listedPart = z.looseObject({
  PartNumber: z.coerce.number().int(),
  ETag: z.string().transform((etag) => etag.trim().replaceAll('"', "")),
});
type ListedPart = z.infer<typeof listedPart>;
const document = z.object({
  CompleteMultipartUpload: z.object({ Part: z.array(listedPart).min(1) }),
});

export async function completeUpload(request: S3Request): Promise<S3Reply> {
  const listed = inOrder((await readXml(request, document, ["Part"])).CompleteMultipartUpload.Part);
  const etag = multipartEtag(listed.map(({ ETag }) => ETag));
  const completed = assemble(request, listed, etag).catch(async (error: unknown) => {
    // This attempt may have failed because an earlier one already completed the upload. If that one
    // had the same parts, return its result.
    const result = await resultOf(request);
    if (result === undefined) throw error;
    if (result.etag !== etag) throw noSuchUpload();
    await request.client.multipart.untilDurable(result.inode);
    return result;
  });
  const xml = completed.then(({ checksum }) => ({
    CompleteMultipartUploadResult: {
      Location: locationOf(request),
      Bucket: request.bucket,
      Key: request.key,
      ETag: `"${etag}"`,
      ...checksumElements(checksum),
    },
  }));
  return { xml };
}

/** If a part was sent again and is listed twice, its last entry counts. */
function inOrder(listed: readonly ListedPart[]): ListedPart[] {
  return listed.filter(({ PartNumber }, index) => {
    const next = listed[index + 1]?.PartNumber ?? Infinity;
    if (next >= PartNumber) return next > PartNumber;
    const reason = `part ${next} is listed after part ${PartNumber}`;
    throw new S3Error("InvalidPartOrder", `Cannot complete the upload: ${reason}`);
  });
}

async function assemble(request: S3Request, listed: ListedPart[], etag: string): Promise<Digest> {
  const upload = await requireOpenUpload(request, { limit: maxPartNumber });
  const stored = new Map(upload.parts.map((part) => [part.number, part]));
  const parts = listed.map((entry) => matchingPart(entry, stored.get(entry.PartNumber)));
  checkSizes(parts, request.headers["x-amz-mp-object-size"]);
  const checksum = await verifiedChecksum(request, upload, parts);
  const objectParts = parts.map((part) => ({
    size: part.size,
    checksum: checksum && part.checksum?.value,
  }));
  const result = ({ inode }: FileStatus) => JSON.stringify({ etag, checksum, inode });
  const digest = () => ({ etag, checksum, parts: objectParts });
  try {
    const content = { upload: upload.id, parts, result };
    // The object is as private as the most private source of its parts.
    const mode = parts.reduce((all, part) => all & (part.mode ?? 0o644), 0o777);
    await storeObject(request, content, { metadata: upload.metadata, digest, mode });
  } catch (error) {
    if (!hasCode(error, "Lost")) throw error;
    throw new S3Error("InvalidPart", `${toApiMessage(error.message)}. Hint: upload it again`);
  }
  return { etag, checksum };
}

function matchingPart(entry: ListedPart, part: Part | undefined): Part {
  if (part === undefined) throw invalidPart(entry.PartNumber, "was not uploaded");
  if (part.etag !== entry.ETag) throw invalidPart(part.number, "has another ETag");
  for (const algorithm of checksumAlgorithms) {
    const given = entry[`Checksum${algorithm}`];
    const actual = part.checksum?.algorithm === algorithm ? part.checksum.value : undefined;
    if (given && given !== actual) throw invalidPart(part.number, `has another ${algorithm}`);
  }
  return part;
}

function checkSizes(parts: readonly Part[], expected: string | undefined): void {
  const small = parts.slice(0, -1).find(({ size }) => size < minPartBytes);
  if (small !== undefined) {
    const reason = `part ${small.number} has ${small.size} bytes, expected at least 5 MiB`;
    throw new S3Error("EntityTooSmall", `Cannot complete the upload: ${reason}`);
  }
  const total = parts.reduce((sum, { size }) => sum + size, 0);
  const problem = `Cannot complete the upload: its parts have ${total} bytes`;
  if (total > maxObjectBytes) {
    throw new S3Error("EntityTooLarge", `${problem}, expected at most ${maxObjectBytes}`);
  }
  if (expected !== undefined && Number(expected) !== total) {
    throw new S3Error("InvalidRequest", `${problem}, expected ${expected}`);
  }
}

/** Computes the object's checksum, if one is wanted, and compares it with the request's. */
async function verifiedChecksum(
  { headers }: S3Request,
  upload: OpenUpload,
  parts: readonly Part[],
) {
  const given = checksumAlgorithms.flatMap((algorithm): Checksum[] => {
    const value = headers[checksumHeader(algorithm)];
    return value === undefined ? [] : [{ algorithm, value }];
  });
  const type = headers["x-amz-checksum-type"];
  const [first] = given;
  const scheme =
    upload.scheme ?? (first && schemeOf(first.algorithm, type ?? checksumTypeOf(first)));
  if (scheme === undefined) return undefined;
  const actual = await multipartChecksum(scheme, parts);
  // The part count of a composite checksum is optional.
  const matches = ({ algorithm, value }: Checksum) =>
    algorithm === actual.algorithm && [value, `${value}-${parts.length}`].includes(actual.value);
  if (given.every(matches) && (type ?? scheme.type) === scheme.type) return actual;
  const reason = `its ${scheme.type} ${actual.algorithm} checksum is ${actual.value}`;
  throw new S3Error("BadDigest", `Cannot complete the upload: ${reason}`);
}

function invalidPart(number: number, reason: string): S3Error {
  return new S3Error("InvalidPart", `Cannot complete the upload: part ${number} ${reason}`);
}

function locationOf({ headers, response: { req } }: S3Request): string {
  const protocol = "encrypted" in req.socket ? "https" : "http";
  return `${protocol}://${headers.host ?? ""}${req.url!.split("?")[0]!}`;
}
