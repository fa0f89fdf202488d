/**
 * Selects the operation for a request. Refuses every parameter that the operation would ignore:
 * `PUT /bucket/key?acl`, for example, must not overwrite the object. Refuses an unsupported header
 * only where S3 would act on it.
 */
import { S3Error } from "../errors.ts";
import type { S3Operation } from "../request.ts";
import { isHeaderParameter, type ParsedRequest } from "./parse.ts";
import { signatureV2Parameters } from "../auth/signature-v2.ts";

/** Headers with which S3 configures a new object or bucket, and that it ignores elsewhere. */
const creationHeaders =
  /^x-amz-(acl|grant-|storage-class|website-redirect-|object-(lock-|ownership|annotation-)|bucket-)/;
const creations = ["PutObject", "CopyObject", "CreateMultipartUpload", "CreateBucket"];
/** Headers that restrict a change, or make it a different operation. */
const changeHeaders = /^(if-|content-range$|x-amz-(if-|write-offset-|rename-))/;
/** Headers that ask for protection, on any request. */
const protectionHeaders = /^x-amz-.*(server-side-encryption|expected-bucket-owner)/;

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
  for (const name in headers) {
    if (!isSignificant(operation, name)) continue;
    const value = String(headers[name]).toLowerCase();
    if (value === "" || defaultValues[name]?.includes(value)) continue;
    if (!declares(operation, "headers", name)) throw notImplemented(`the header "${name}"`);
  }
  return operation;
}

function isSignificant({ name, method }: S3Operation, header: string): boolean {
  if (creationHeaders.test(header)) return creations.includes(name);
  // HTTP defines these two conditions for reads only (RFC 9110, 13.1.3 and 13.1.5).
  if (header === "if-modified-since" || header === "if-range") return false;
  // A read may ignore a condition, since a full response is always correct.
  const isRead = method === "GET" || method === "HEAD";
  return protectionHeaders.test(header) || (!isRead && changeHeaders.test(header));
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
