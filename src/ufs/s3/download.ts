/**
 * Reads and describes an object as it is stored.
 *
 * R2 and Google's S3 endpoint decompress an object with a `Content-Encoding` unless the client
 * accepts that. They then ignore the range, and omit the length or send another. Always accepting it
 * is no remedy, because R2 would compress plain objects. Only a request that has met such a response
 * is therefore repeated with `Accept-Encoding`.
 */
import type { GetObjectCommandOutput, HeadObjectCommandInput } from "@aws-sdk/client-s3";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { pinFingerprint, unpinFingerprint } from "../../lib/pinned-fingerprints.ts";
import { httpStatusOf } from "../errors.ts";
import {
  conditionOf,
  type Head,
  isUsableEtag,
  objectFingerprint,
  objectMatchesFingerprint,
} from "../object-store/responses.ts";
import type { Download } from "../object-store/store.ts";
import { checkedRange } from "../ranged-reads.ts";
import type { ReadOptions } from "../types.ts";
import { type Connection, controlled, type ResponseBody } from "./requests.ts";
import { versionError } from "./version-errors.ts";

/** @throws the SDK's errors; WeirError `ProtocolError` if the server does not tell the size */
export async function headObject(
  { sdk, client, bucket: Bucket }: Connection,
  object: Pick<HeadObjectCommandInput, "Key" | "VersionId" | "ChecksumMode">,
  operation: string,
  abortSignal?: AbortSignal,
): Promise<Head> {
  for (const acceptsEncodings of [false, true]) {
    const control = { abortSignal, isShortRead: true, acceptsEncodings };
    const input = controlled({ Bucket, ...object }, control);
    const head = await client.send(new sdk.HeadObjectCommand(input));
    if (isOtherId(head.VersionId, object.VersionId))
      throw new WeirError("ProtocolError", `${operation}: the server described another version`);
    if (head.ContentLength !== undefined || object.Key!.endsWith("/")) return head;
  }
  throw new WeirError("ProtocolError", `${operation}: the server does not report the file size`);
}

/** Implements `ObjectStore.get`. */
export async function getObject(
  connection: Connection,
  key: string,
  wanted: ReadOptions,
  acceptsEncodings = false,
): Promise<(Download & { readonly head: Head }) | undefined> {
  const { sdk, client, bucket: Bucket } = connection;
  const { offset, length, signal: abortSignal, buffered = false } = wanted;
  const operation = `Cannot read "${key}"`;
  const { fingerprint, versionId: VersionId } =
    wanted.fingerprint === undefined ? {} : unpinFingerprint(wanted.fingerprint);
  const etag = conditionOf(fingerprint);
  const IfMatch = etag === undefined ? undefined : `"${etag}"`;
  const Range = `bytes=${offset}-${offset + length - 1}`;
  const directBytes = etag !== undefined && !acceptsEncodings ? length : undefined;
  const control = {
    abortSignal,
    isShortRead: buffered,
    isBulk: !buffered,
    directBytes,
    acceptsEncodings,
  };
  const input = controlled({ Bucket, Key: key, VersionId, Range, IfMatch }, control);
  const head = await client.send(new sdk.GetObjectCommand(input)).catch((thrown: unknown) => {
    if (httpStatusOf(thrown) === 416) return unsatisfiable(thrown);
    throw VersionId === undefined ? thrown : versionError(thrown, key, VersionId);
  });
  const { ETag, LastModified, Metadata } = head;
  const status = head.$metadata.httpStatusCode!;
  const body = head.Body as ResponseBody;
  const printOf = (ContentLength: number) =>
    objectFingerprint({ ETag, LastModified, Metadata, ContentLength });
  // A server or a proxy may ignore the condition. Others return the same dummy ETag for every
  // object, so there was none, and versions must be told apart by size and mtime.
  const canCompare = fingerprint !== undefined && (etag === undefined || isUsableEtag(ETag));
  const response = {
    status,
    contentRange: head.ContentRange,
    contentLength: head.ContentLength,
    // A server that converts the content must weaken its ETag (RFC 9110, section 8.8.1).
    isConverted: status === 200 && ETag?.startsWith("W/") === true,
    isOtherVersion: (size: number) =>
      isOtherId(head.VersionId, VersionId) ||
      (canCompare && !objectMatchesFingerprint(printOf(size), fingerprint)),
    body,
    discard: () => head.Body && body.destroy?.(),
  };
  try {
    const range = checkedRange(wanted, response, operation);
    if (range === undefined) return undefined;
    const print = printOf(range.size);
    const pinned = VersionId === undefined ? print : pinFingerprint(print, VersionId);
    return { chunks: range.chunks, length: range.length, fingerprint: pinned, head };
  } catch (thrown) {
    const mayBeDecompressed = status === 200 && hasCode(thrown, "ProtocolError", "Stale");
    if (acceptsEncodings || !mayBeDecompressed) throw thrown;
    return getObject(connection, key, wanted, true);
  }
}

/** Some servers do not name the version that they send. */
function isOtherId(sent: string | undefined, wanted: string | undefined): boolean {
  return sent !== undefined && wanted !== undefined && wanted !== "null" && sent !== wanted;
}

/** Converts the SDK's error for a range past the end back to a response. */
function unsatisfiable(thrown: unknown): GetObjectCommandOutput {
  const { $metadata, $response } = thrown as Pick<GetObjectCommandOutput, "$metadata"> & {
    readonly $response?: { readonly headers: Readonly<Record<string, string>> };
  };
  return { $metadata, ContentRange: $response?.headers["content-range"] };
}
