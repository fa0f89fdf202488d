/**
 * Encodes the ordinary forms of the frequent requests, and decodes their ordinary responses, for
 * direct.ts. Inputs and outputs have the SDK's shapes. Undefined leaves a case to the SDK.
 */
import type {
  DeleteObjectCommandInput,
  GetObjectCommandInput,
  ListObjectsV2CommandInput,
  ListObjectsV2Output,
  PutObjectCommandInput,
} from "@aws-sdk/client-s3";
import type { ObjectProperties } from "../object-store/properties.ts";
import type { Head } from "../object-store/responses.ts";
import { hashStepBytes, reportDate } from "./middleware.ts";

export type Headers = Readonly<Record<string, string>>;

export interface DirectRequest<Output> {
  readonly method: string;
  /** Undefined for a request to the bucket. */
  readonly key?: string | undefined;
  readonly query: Headers;
  readonly headers?: Headers;
  readonly body?: Buffer;
  /** The request changes nothing, and its response can be held in memory. */
  readonly isShortRead?: boolean;
  /** Throws to keep the request from being sent. */
  readonly beforeSend?: (() => void) | undefined;
  /** Returns an output that takes over the response's body. */
  readonly stream?: (status: number, headers: Headers, body: unknown) => Output | undefined;
  readonly decode?: (status: number, headers: Headers, text: string) => Output | undefined;
}

const metadataPrefix = "x-amz-meta-";
const propertyHeaders = {
  CacheControl: "cache-control",
  ContentDisposition: "content-disposition",
  ContentEncoding: "content-encoding",
  ContentLanguage: "content-language",
  ContentType: "content-type",
  ExpiresString: "expires",
  ServerSideEncryption: "x-amz-server-side-encryption",
  SSEKMSKeyId: "x-amz-server-side-encryption-aws-kms-key-id",
  StorageClass: "x-amz-storage-class",
  WebsiteRedirectLocation: "x-amz-website-redirect-location",
} satisfies Partial<Record<keyof ObjectProperties, string>>;
const putHeaders: Headers = {
  ...propertyHeaders,
  IfMatch: "if-match",
  IfNoneMatch: "if-none-match",
};
const textHeaders = Object.entries({
  ...propertyHeaders,
  ETag: "etag",
  ContentRange: "content-range",
  VersionId: "x-amz-version-id",
});

export function getRequest(
  input: GetObjectCommandInput,
  { buffered }: { readonly buffered: boolean },
): DirectRequest<Head & { readonly Body?: unknown }> {
  return {
    method: "GET",
    isShortRead: buffered,
    key: input.Key,
    query: defined({ "x-id": "GetObject", versionId: input.VersionId }),
    headers: defined({ range: input.Range, "if-match": input.IfMatch }),
    stream: (status, headers, Body) =>
      status < 300 ? Object.assign(headOf(headers), { Body }) : undefined,
  };
}

/** The output is null for a missing object. */
export function headRequest(key: string, versionId?: string): DirectRequest<Head | null> {
  return {
    method: "HEAD",
    isShortRead: true,
    key,
    query: defined({ versionId }),
    decode: (status, headers) =>
      status === 200 ? headOf(headers) : status === 404 ? null : undefined,
  };
}

export function deleteRequest({ Key, IfMatch }: DeleteObjectCommandInput): DirectRequest<object> {
  return {
    method: "DELETE",
    key: Key,
    query: { "x-id": "DeleteObject" },
    headers: defined({ "if-match": IfMatch }),
    decode: (status) => (status === 204 ? {} : undefined),
  };
}

export interface PutHooks {
  readonly beforeSend?: () => void;
  /** Receives the `Date` of a successful response, in seconds. */
  readonly onDate?: ((sec: number) => void) | undefined;
}

/** Returns undefined for a large body, tags, grants, or a header that is not plain ASCII. */
export function putRequest(
  input: PutObjectCommandInput & ObjectProperties,
  { beforeSend, onDate }: PutHooks,
): DirectRequest<Pick<Head, "ETag">> | undefined {
  const { Key: key, Body: body, Metadata = {}, ...fields } = input;
  if (!Buffer.isBuffer(body) || body.length > hashStepBytes) return undefined;
  const headers: Record<string, string> = {
    "content-type": "application/octet-stream",
    "content-length": String(body.length),
  };
  for (const [field, value] of Object.entries(fields)) {
    if (value === undefined || field === "Bucket" || field === "tagsUnknown") continue;
    const name = putHeaders[field];
    if (name === undefined || typeof value !== "string") return undefined;
    headers[name] = value;
  }
  for (const [name, value] of Object.entries(Metadata))
    headers[metadataPrefix + name.toLowerCase()] = value;
  if (!Object.values(headers).every((value) => /^[ -~]+$/.test(value))) return undefined;
  const decode = (status: number, received: Headers, text: string) => {
    // S3 can report an error in the body of a 200.
    if (status !== 200 || text !== "") return undefined;
    reportDate(received, onDate);
    return { ETag: received["etag"] };
  };
  return { method: "PUT", key, query: { "x-id": "PutObject" }, headers, body, beforeSend, decode };
}

export function listRequest(input: ListObjectsV2CommandInput): DirectRequest<ListObjectsV2Output> {
  const query = defined({
    "list-type": "2",
    prefix: input.Prefix,
    delimiter: input.Delimiter,
    "start-after": input.StartAfter,
    "continuation-token": input.ContinuationToken,
    "max-keys": input.MaxKeys?.toString(),
    "encoding-type": input.EncodingType,
  });
  return {
    method: "GET",
    isShortRead: true,
    query,
    decode: (status, _, text) => (status === 200 ? listingOf(text) : undefined),
  };
}

const listingDocument =
  /^(?:<\?xml[^>]*>)?\s*<ListBucketResult(?: [^>]*)?>(.*)<\/ListBucketResult>\s*$/s;
/** Matches comments, CDATA, attributes, namespace prefixes and entities other than a quote. */
const unusualXml = /<(?!\/?\w+\/?>)|&(?!quot;|#34;)/;

/**
 * Extracts the fields that Weir uses from a listing in plain XML, which is the rule because keys
 * are URL-encoded. A general parser takes several times as long.
 */
function listingOf(text: string): ListObjectsV2Output | undefined {
  const xml = listingDocument.exec(text)?.[1];
  if (xml === undefined || unusualXml.test(xml)) return undefined;
  const elements = (name: string) =>
    xml
      .split(`<${name}>`)
      .slice(1)
      .map((rest) => rest.slice(0, rest.indexOf(`</${name}>`)));
  const Contents = elements("Contents").map((each) => ({
    Key: textOf(each, "Key"),
    ETag: textOf(each, "ETag"),
    Size: Number(textOf(each, "Size")),
    LastModified: new Date(textOf(each, "LastModified")?.match(/^.*Z$/)?.[0] ?? NaN),
  }));
  const truncated = textOf(xml, "IsTruncated");
  if (truncated !== "true" && truncated !== "false") return undefined;
  if (Contents.some((each) => Number.isNaN(each.Size + each.LastModified.getTime())))
    return undefined;
  return {
    Contents,
    CommonPrefixes: elements("CommonPrefixes").map((each) => ({ Prefix: textOf(each, "Prefix") })),
    IsTruncated: truncated === "true",
    NextContinuationToken: textOf(xml, "NextContinuationToken"),
  };
}

function textOf(xml: string, name: string): string | undefined {
  const at = xml.indexOf(`<${name}>`);
  if (at < 0) return undefined;
  const from = at + name.length + 2;
  return xml.slice(from, xml.indexOf("<", from)).replace(/&quot;|&#34;/g, '"');
}

/** Extracts the fields that Weir uses from the headers of a HEAD or GET. */
function headOf(headers: Headers): Head {
  const Metadata = Object.fromEntries(
    Object.entries(headers)
      .filter(([name]) => name.startsWith(metadataPrefix))
      .map(([name, value]) => [name.slice(metadataPrefix.length), value]),
  );
  const head: Head & Record<string, unknown> = { Metadata };
  for (const [field, name] of textHeaders) if (name in headers) head[field] = headers[name];
  const { "content-length": size, "x-amz-tagging-count": tagCount } = headers;
  const bucketKey = headers["x-amz-server-side-encryption-bucket-key-enabled"];
  const modifiedMs = Date.parse(headers["last-modified"] ?? "");
  if (size !== undefined) head.ContentLength = Number(size);
  if (tagCount !== undefined) head.TagCount = Number(tagCount);
  if (bucketKey !== undefined) head.BucketKeyEnabled = bucketKey.toLowerCase() === "true";
  if (!Number.isNaN(modifiedMs)) head.LastModified = new Date(modifiedMs);
  return head;
}

function defined(values: Record<string, string | undefined>): Headers {
  return Object.fromEntries(
    Object.entries(values).filter((pair): pair is [string, string] => pair[1] !== undefined),
  );
}
