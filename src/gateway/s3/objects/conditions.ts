/** Conditional requests on objects. */
import type { IncomingHttpHeaders } from "node:http";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { isExcluded, isExpected, type Validators } from "../../http/conditions.ts";
import { S3Error } from "../errors.ts";
import type { S3Request } from "../request.ts";
import { noSuchKey } from "./describe.ts";
import { versionEtag } from "./record.ts";

export const writeConditions = ["if-match", "if-none-match"];
export const readConditions = [...writeConditions, "if-modified-since", "if-unmodified-since"];

interface Version {
  readonly status: FileStatus;
  readonly etag: string;
}

export function validatorsOf({ status, etag }: Version): Validators {
  return { etag: `"${etag}"`, mtime: status.listedMtime ?? status.mtime };
}

/**
 * Returns the version under the ETag by which the client knows it. A file from another interface
 * takes the bucket's ETag at write-back, which must not fail a download that began before.
 */
export function asMatched<T extends Version>(version: T, ifMatch: string | undefined): T {
  const etag = versionEtag(version.status);
  return ifMatch?.includes(etag) === true ? { ...version, etag } : version;
}

export function preconditionFailed(): S3Error {
  return new S3Error("PreconditionFailed", "Cannot serve the request: a precondition failed");
}

export function isConditionalWrite(headers: IncomingHttpHeaders): boolean {
  return writeConditions.some((name) => headers[name] !== undefined);
}

/**
 * Checks the conditions of a write against the object that it would replace.
 * @throws S3Error `PreconditionFailed`; `NoSuchKey` for `If-Match` without an object
 */
export function checkWrite(request: S3Request, current: Version | undefined): void {
  const { headers } = request;
  if (current === undefined && headers["if-match"] !== undefined) throw noSuchKey(request);
  const validators = current && validatorsOf(asMatched(current, headers["if-match"]));
  if (!isExpected(headers, validators) || isExcluded(headers, validators)) {
    throw preconditionFailed();
  }
}
