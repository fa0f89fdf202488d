/** UploadPart and UploadPartCopy. */
import type { ReadRange } from "../../../client/file-system.ts";
import { maxPartBytes, maxPartNumber } from "../../../rpc/protocol/multipart.ts";
import { checksumHeader } from "../checksums.ts";
import { S3Error } from "../errors.ts";
import { hashed } from "../objects/put.ts";
import { copiedMode, withCopySource } from "../objects/source.ts";
import type { S3Reply, S3Request } from "../request.ts";
import type { XmlDocument } from "../xml.ts";
import {
  type Digest,
  type PartAttributes,
  requireOpenUpload,
  rethrowEnded,
  targetOf,
} from "./upload.ts";

export async function uploadPart(request: S3Request): Promise<S3Reply> {
  const part = await preparePart(request);
  part.requireRoom(request.contentLength ?? 0);
  const body = request.body(part.algorithm);
  const digest = () => ({ etag: body.digests().md5, checksum: body.digests().checksum });
  await part.store(body, digest);
  const { etag, checksum } = digest();
  const checksumHeaders = checksum && { [checksumHeader(checksum.algorithm)]: checksum.value };
  return { headers: { etag: `"${etag}"`, ...checksumHeaders } };
}

export async function uploadPartCopy(request: S3Request): Promise<S3Reply> {
  const part = await preparePart(request);
  const xml = withCopySource(request, async (source, read) => {
    const range = sourceRange(request.headers["x-amz-copy-source-range"], source.size);
    part.requireRoom(range.length);
    const { chunks, digest } = hashed(read(range), part.algorithm);
    const mode = await copiedMode(request, source);
    await part.store(chunks, () => ({ ...digest(), mode }));
    return { CopyPartResult: { LastModified: new Date(), ...digestElements(digest()) } };
  });
  return { xml };
}

export function digestElements({ etag, checksum }: Digest): XmlDocument {
  const checksumElement = checksum && { [`Checksum${checksum.algorithm}`]: checksum.value };
  return { ETag: `"${etag}"`, ...checksumElement };
}

/** Checks the request's upload and part number before any data is transferred. */
async function preparePart(request: S3Request) {
  const number = partNumberOf(request.query.get("partNumber") ?? "");
  const upload = await requireOpenUpload(request, { after: number - 1, limit: 1 });
  const replaced = upload.parts.find((part) => part.number === number);
  const freeBytes = (upload.freeBytes ?? Infinity) + (replaced?.size ?? 0);
  const requireRoom = (size: number) => {
    const operation = `Cannot store part ${number}`;
    if (size > maxPartBytes) {
      throw new S3Error("EntityTooLarge", `${operation}: expected at most ${maxPartBytes} bytes`);
    }
    if (size > freeBytes) {
      const reason = `a quota leaves ${freeBytes} bytes for unfinished uploads`;
      throw new S3Error("QuotaExceeded", `${operation}: ${reason}`);
    }
  };
  async function* limited(source: AsyncIterable<Uint8Array>) {
    let size = 0;
    for await (const chunk of source) {
      size += chunk.length;
      requireRoom(size);
      yield chunk;
    }
  }
  const store = (source: AsyncIterable<Uint8Array>, attributes: () => PartAttributes) => {
    const part = { upload: upload.id, number, attributes: () => JSON.stringify(attributes()) };
    const { multipart } = request.client;
    return multipart.putPart(targetOf(request), part, limited(source)).catch(rethrowEnded);
  };
  return { algorithm: upload.scheme?.algorithm, requireRoom, store };
}

function partNumberOf(text: string): number {
  const number = /^\d+$/.test(text) ? Number(text) : 0;
  if (number >= 1 && number <= maxPartNumber) return number;
  const message = `Cannot use "${text}" as a part number: expected 1 to ${maxPartNumber}`;
  throw new S3Error("InvalidArgument", message);
}

/** Unlike `Range`, this header needs both ends, and they must lie within the source. */
function sourceRange(header: string | undefined, size: number): ReadRange {
  if (header === undefined) return { offset: 0, length: size };
  const [first, last] = /^bytes=(\d+)-(\d+)$/.exec(header)?.slice(1).map(Number) ?? [];
  if (first === undefined || last === undefined || first > last) {
    throw new S3Error("InvalidArgument", `Cannot copy "${header}": expected bytes=FIRST-LAST`);
  }
  if (last >= size) {
    throw new S3Error("InvalidRange", `Cannot copy "${header}": the source has ${size} bytes`);
  }
  return { offset: first, length: last - first + 1 };
}
