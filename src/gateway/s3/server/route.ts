/**
 * Selects the operation for a request. Refuses every parameter and header that the operation would
 * ignore: `PUT /bucket/key?acl`, for example, must not overwrite the object.
 */
import { checksumAlgorithms, checksumHeader } from "../checksums.ts";
import { S3Error } from "../errors.ts";
import type { S3Operation } from "../request.ts";
import { isHeaderParameter, type ParsedRequest } from "./parse.ts";
import { signatureV2Parameters } from "../auth/signature-v2.ts";

/** Headers that every operation accepts, because the server handles them or they have no effect. */
const commonHeaders = new Set([
  "x-amz-algorithm",
  "x-amz-credential",
  "x-amz-date",
  "x-amz-expires",
  "x-amz-signature",
  "x-amz-signedheaders",
  "x-amz-content-sha256",
  "x-amz-decoded-content-length",
  "x-amz-trailer",
  "x-amz-sdk-checksum-algorithm",
  ...checksumAlgorithms.map(checksumHeader),
  "x-amz-api-version",
  "x-amz-bypass-governance-retention",
  "x-amz-checksum-mode",
  "x-amz-optional-object-attributes",
  "x-amz-request-payer",
  "x-amz-security-token",
  "x-amz-te",
  "x-amz-user-agent",
]);

/** Values that clients send when the user has not asked for the feature. */
const defaultValues: Readonly<Record<string, readonly string[]>> = {
  "x-amz-acl": ["private", "bucket-owner-full-control"],
  "x-amz-bucket-object-lock-enabled": ["false"],
  // No object has annotations, so copying them and leaving them out are the same.
  "x-amz-object-annotation-directive": ["copy", "exclude"],
  "x-amz-storage-class": ["standard"],
};

/** @throws S3Error `NotImplemented` */
export function route(operations: readonly S3Operation[], request: ParsedRequest): S3Operation {
  const { method, bucket, key, query, headers } = request;
  const target = bucket === "" ? "service" : key === "" ? "bucket" : "object";
  const isPresent = (name: string) => (isHeaderParameter(name) ? name in headers : query.has(name));
  const [operation] = operations
    .filter((each) => each.method === method && each.target === target)
    .filter(({ selectors = [] }) => selectors.every(isPresent))
    .sort((a, b) => (b.selectors?.length ?? 0) - (a.selectors?.length ?? 0));
  if (operation === undefined) throw notImplemented(`this ${method} request`);

  for (const [name, value] of query) {
    if (isCommonParameter(name, value) || declares(operation, "query", name)) continue;
    throw notImplemented(`the parameter "${name}"`);
  }
  // A read may ignore a condition, since a full response is always correct.
  const isRead = method === "GET" || method === "HEAD";
  const significant = isRead ? /^x-amz-/ : /^(x-amz-|if-|content-range$)/;
  for (const name in headers) {
    if (!significant.test(name) || commonHeaders.has(name)) continue;
    const value = String(headers[name]).toLowerCase();
    if (value === "" || defaultValues[name]?.includes(value)) continue;
    if (!declares(operation, "headers", name)) throw notImplemented(`the header "${name}"`);
  }
  return operation;
}

function isCommonParameter(name: string, value: string): boolean {
  // S3 leaves the prefix "x-" to clients, which use it to label requests in logs.
  if (name.startsWith("x-") || isHeaderParameter(name)) return true;
  return signatureV2Parameters.includes(name) || (name === "versionId" && value === "null");
}

function declares(operation: S3Operation, kind: "query" | "headers", name: string): boolean {
  return [...(operation.selectors ?? []), ...(operation[kind] ?? [])].some((pattern) =>
    pattern.endsWith("*") ? name.startsWith(pattern.slice(0, -1)) : name === pattern,
  );
}

function notImplemented(feature: string): S3Error {
  const hint = "Hint: docs/guides/s3-api.md lists the supported features";
  return new S3Error("NotImplemented", `Cannot serve ${feature}: it is not supported. ${hint}`);
}
