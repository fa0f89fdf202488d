/** ListParts and ListMultipartUploads. */
import { fromText, toText } from "../../../client/path-names.ts";
import { maxPartNumber, type UploadSummary } from "../../../rpc/protocol/multipart.ts";
import { S3Error } from "../errors.ts";
import { keyEncoderOf, pageSizeOf } from "../listing/parameters.ts";
import { requireBucket } from "../paths.ts";
import type { S3Reply, S3Request } from "../request.ts";
import type { XmlDocument } from "../xml.ts";
import { digestElements } from "./parts.ts";
import { formatUploadId, parseUploadId, requireOpenUpload } from "./upload.ts";

export async function listParts(request: S3Request): Promise<S3Reply> {
  const limit = pageSizeOf(request, "max-parts");
  const marker = "part-number-marker";
  const after = request.query.get(marker) ? pageSizeOf(request, marker, maxPartNumber) : 0;
  const upload = await requireOpenUpload(request, { after, limit: limit + 1 });
  const parts = upload.parts.slice(0, limit);
  const isTruncated = limit > 0 && upload.parts.length > limit;
  const ListPartsResult = {
    Bucket: request.bucket,
    Key: request.key,
    ...uploadElements(upload),
    ChecksumAlgorithm: upload.scheme?.algorithm,
    ChecksumType: upload.scheme?.type,
    PartNumberMarker: after,
    NextPartNumberMarker: isTruncated ? parts.at(-1)!.number : undefined,
    MaxParts: limit,
    IsTruncated: isTruncated,
    Part: parts.map((part) => ({
      PartNumber: part.number,
      LastModified: new Date(part.mtime.sec * 1000),
      Size: part.size,
      ...digestElements(part),
    })),
  };
  return { xml: { ListPartsResult } };
}

export async function listUploads(request: S3Request): Promise<S3Reply> {
  const { query } = request;
  const encode = keyEncoderOf(request);
  const limit = pageSizeOf(request, "max-uploads");
  const found: Entry[] = [];
  for await (const entry of entriesOf(request)) if (found.push(entry) > limit) break;
  const page = found.slice(0, limit).map((entry) => ({ ...entry, key: encode(toText(entry.key)) }));
  const last = page.at(-1);
  const ListMultipartUploadsResult = {
    Bucket: request.bucket,
    Prefix: encode(query.get("prefix") ?? ""),
    Delimiter: encode(query.get("delimiter") ?? "") || undefined,
    EncodingType: query.get("encoding-type"),
    KeyMarker: encode(query.get("key-marker") ?? ""),
    UploadIdMarker: query.get("upload-id-marker") ?? "",
    NextKeyMarker: last?.key ?? "",
    NextUploadIdMarker: last?.upload ? formatUploadId(last.upload.id) : "",
    MaxUploads: limit,
    IsTruncated: limit > 0 && found.length > limit,
    Upload: page.flatMap(({ key, upload }) => {
      if (upload === undefined) return [];
      const Initiated = new Date(upload.startedAt.sec * 1000);
      return { Key: key, ...uploadElements(upload), Initiated };
    }),
    CommonPrefixes: page.flatMap(({ key, upload }) => (upload ? [] : { Prefix: key })),
  };
  return { xml: { ListMultipartUploadsResult } };
}

/**
 * An entry of the listing: an upload or, if it has no `upload`, a common prefix. `key` is latin1.
 */
interface Entry {
  readonly key: string;
  readonly upload?: UploadSummary;
}

/** Yields the entries that follow the request's markers. */
async function* entriesOf(request: S3Request): AsyncGenerator<Entry> {
  const parameter = (name: string) => fromText(request.query.get(name) ?? "");
  const prefix = parameter("prefix");
  const delimiter = parameter("delimiter");
  const marker = parameter("key-marker");
  const { inode } = await requireBucket(request);
  let from =
    marker === "" || marker < prefix
      ? { key: prefix, id: 0 }
      : { key: marker, id: firstIdAfter(parameter("upload-id-marker")) };
  let lastCommon = marker;
  for (;;) {
    const uploads = await request.client.multipart.list(inode, from);
    for (const upload of uploads) {
      const { key } = upload;
      if (!key.startsWith(prefix)) return;
      const at = delimiter === "" ? -1 : key.indexOf(delimiter, prefix.length);
      const common = at < 0 ? undefined : key.slice(0, at + delimiter.length);
      if (common === undefined) yield { key, upload };
      else if (common > lastCommon) yield { key: (lastCommon = common) };
      // No UTF-8 text contains the byte 0xff, so this skips the rest of the common prefix.
      const skipped = common === undefined ? key : `${common}\xff`;
      from = { key: skipped > key ? skipped : key, id: upload.id + 1 };
    }
    if (uploads.length === 0) return;
  }
}

function firstIdAfter(marker: string): number {
  if (marker === "") return Number.MAX_SAFE_INTEGER;
  const id = parseUploadId(marker);
  if (id !== undefined) return Math.min(id + 1, Number.MAX_SAFE_INTEGER);
  const message = "Cannot use the upload-id-marker: expected one from an earlier response";
  throw new S3Error("InvalidArgument", message);
}

function uploadElements({ id, initiator }: UploadSummary): XmlDocument {
  const user = { ID: initiator.uid, DisplayName: initiator.name };
  return { UploadId: formatUploadId(id), Initiator: user, Owner: user, StorageClass: "STANDARD" };
}
