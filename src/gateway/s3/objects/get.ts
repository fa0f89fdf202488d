/**
 * GetObject and HeadObject. All bytes of a response belong to the version that its ETag names. If
 * that version becomes unreadable, the connection ends short of `Content-Length`.
 */
import type { OutgoingHttpHeaders } from "node:http";
import type { ReadRange } from "../../../client/file-system.ts";
import { fromText } from "../../../client/path-names.ts";
import { hasCode } from "../../../lib/errors.ts";
import {
  isExpected,
  isUnmodified,
  lastModifiedOf,
  rangeOf,
  willReadOf,
} from "../../http/conditions.ts";
import { sendRange } from "../../send-range.ts";
import { checksumHeader } from "../checksums.ts";
import { S3Error } from "../errors.ts";
import type { S3Operation, S3Reply, S3Request } from "../request.ts";
import { asMatched, preconditionFailed, readConditions, validatorsOf } from "./conditions.ts";
import { openObject, requireObject, type S3Object } from "./describe.ts";
import { contentHeaders, isStoredHeader, storageClasses } from "../../../lib/object-properties.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { Retry } from "../../../lib/retry/retry.ts";
import { checksumTypeOf } from "./record.ts";
import { isCached, maxSmallBytes, readSmall } from "./small-objects.ts";

const common = {
  target: "object",
  query: ["partNumber", ...contentHeaders.map((name) => `response-${name}`)],
  headers: [...readConditions, "if-range", "x-amz-checksum-mode"],
  handle: getObject,
} as const;

export const getOperations: readonly S3Operation[] = [
  { name: "GetObject", method: "GET", ...common },
  { name: "HeadObject", method: "HEAD", ...common },
];

/** The bytes that a request asks for. */
interface Selection extends ReadRange {
  readonly isPartial: boolean;
  /** The checksum of exactly these bytes, if it is known. */
  readonly checksum?: string | undefined;
}

async function getObject(request: S3Request): Promise<S3Reply | undefined> {
  const { method, query, response } = request;
  const withLayout = method === "GET" && !isCached(nameOf(request));
  const withParts = query.has("partNumber");
  const willRead = withParts ? undefined : willReadOf(request);
  const options = { withLayout, withProperties: true, withParts, willRead };
  for (let retry: Retry | undefined; ;) {
    try {
      const object = await requireObject(request, options);
      return await respond(request, asMatched(object, request.headers));
    } catch (error) {
      if (response.headersSent || !hasCode(error, "Stale", "Lost", "NotFound")) throw error;
      // The object was replaced before its first byte was read.
      if (await (retry ??= new Retry(policies.costlyRace)).again()) continue;
      if (hasCode(error, "Lost")) throw error;
      throw new S3Error("SlowDown", "Cannot read the object: it keeps changing");
    }
  }
}

async function respond(request: S3Request, object: S3Object): Promise<S3Reply | undefined> {
  const { client, response } = request;
  const validators = validatorsOf(object);
  if (!isExpected(request.headers, validators)) throw preconditionFailed();
  const version = { etag: validators.etag, "last-modified": lastModifiedOf(object.status) };
  if (isUnmodified(request.headers, validators)) {
    const { "cache-control": cacheControl, expires } = object.headers;
    return { status: 304, headers: { ...version, "cache-control": cacheControl, expires } };
  }
  const selection = (request.query.has("partNumber") ? selectPart : selectRange)(request, object);
  const headers = Object.assign(version, headersOf(request, object, selection));
  const writeHead = () => {
    // An error response may already have been sent, if the masters lost their quorum meanwhile.
    if (response.headersSent) return false;
    response.writeHead(selection.isPartial ? 206 : 200, headers);
    return true;
  };
  const { offset, length } = selection;
  if (request.method === "HEAD" || length === 0) {
    if (writeHead()) response.end();
  } else if (object.size <= maxSmallBytes) {
    const bytes = await readSmall(client, nameOf(request), object);
    if (writeHead()) response.end(bytes.subarray(offset, offset + length));
  } else {
    const file = await openObject(client, object);
    await sendRange(response, file, selection, writeHead).finally(() => file.close());
  }
  return undefined;
}

function nameOf({ bucket, key }: S3Request): string {
  return `${bucket}/${key}`;
}

function selectRange({ headers }: S3Request, { size, etag, checksum }: S3Object): Selection {
  const range = rangeOf(headers, { size, etag: `"${etag}"` });
  if (range === "unsatisfiable") {
    const message = `Cannot read the range: the object has ${size} bytes`;
    throw new S3Error("InvalidRange", message, { "content-range": `bytes */${size}` });
  }
  if (range !== undefined) return { ...range, isPartial: true };
  return { offset: 0, length: size, isPartial: false, checksum: checksum?.value };
}

function selectPart({ headers, query }: S3Request, object: S3Object): Selection {
  if (headers.range !== undefined) {
    throw new S3Error("InvalidRequest", "Cannot read both a range and a part: give only one");
  }
  const number = query.get("partNumber")!;
  const { parts = [{ size: object.size, checksum: object.checksum?.value }] } = object;
  const index = /^\d+$/.test(number) ? Number(number) - 1 : -1;
  const part = parts[index];
  if (part === undefined) {
    const message = `Cannot read part "${number}": expected a number from 1 to ${parts.length}`;
    throw new S3Error(index < 0 ? "InvalidArgument" : "InvalidPart", message);
  }
  const offset = parts.slice(0, index).reduce((sum, { size }) => sum + size, 0);
  return { offset, length: part.size, isPartial: part.size > 0, checksum: part.checksum };
}

function headersOf(request: S3Request, object: S3Object, selected: Selection): OutgoingHttpHeaders {
  const { status, size, checksum, parts, tags } = object;
  const { offset, length, isPartial } = selected;
  const headers: OutgoingHttpHeaders = {
    "accept-ranges": "bytes",
    "content-type": status.kind === "file" ? "application/octet-stream" : "application/x-directory",
    ...object.headers,
    ...overridesOf(request),
    // Node re-encodes a Content-Disposition that follows Content-Length, so this comes last.
    "content-length": length,
  };
  if (isPartial) headers["content-range"] = `bytes ${offset}-${offset + length - 1}/${size}`;
  if (parts !== undefined) headers["x-amz-mp-parts-count"] = parts.length;
  // Clients repeat this class in their copies, and refuse to read an archived object although it was restored.
  if (storageClasses.includes(object.storageClass))
    headers["x-amz-storage-class"] = object.storageClass;
  const tagCount = Object.keys(tags).length;
  if (tagCount > 0) headers["x-amz-tagging-count"] = tagCount;
  const wantsChecksum = request.headers["x-amz-checksum-mode"]?.toUpperCase() === "ENABLED";
  if (wantsChecksum && checksum !== undefined && selected.checksum !== undefined) {
    headers[checksumHeader(checksum.algorithm)] = selected.checksum;
    headers["x-amz-checksum-type"] = checksumTypeOf(checksum);
  }
  return headers;
}

/** Returns the headers that `response-` parameters ask for. */
function overridesOf({ query }: S3Request): OutgoingHttpHeaders {
  const headers: OutgoingHttpHeaders = {};
  for (const [parameter, text] of query) {
    if (!parameter.startsWith("response-")) continue;
    const name = parameter.slice("response-".length);
    const value = fromText(text);
    if (!isStoredHeader(name, value)) {
      throw new S3Error("InvalidArgument", `Cannot use "${parameter}": it is not a valid header`);
    }
    headers[name] = value;
  }
  return headers;
}
