/** Conditional requests on objects. */
import type { IncomingHttpHeaders } from "node:http";
import { versionEtag } from "../../../rpc/inode-rules/version-etag.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { isExcluded, isExpected, type Validators } from "../../http/conditions.ts";
import { S3Error } from "../errors.ts";
import type { S3Request } from "../request.ts";
import { noSuchKey } from "./describe.ts";

export const writeConditions = ["if-match", "if-none-match"];
export const readConditions = [...writeConditions, "if-modified-since", "if-unmodified-since"];

export interface Version {
  readonly status: FileStatus;
  readonly etag: string;
}

/** Returns the other ETags of a version. Users who may not read it see the first in listings. */
function aliasesOf(status: FileStatus): string[] {
  return [versionEtag(status), status.ufsEtag ?? []].flat();
}

export function validatorsOf({ status, etag }: Version): Validators {
  const aliases = aliasesOf(status).map((alias) => `"${alias}"`);
  return { etag: `"${etag}"`, aliases, mtime: status.listedMtime ?? status.mtime };
}

/**
 * Returns the version under the ETag that the request's conditions name. A client that has the
 * bucket's ETag would take any other in the response for a change.
 */
export function asMatched<T extends Version>(version: T, headers: IncomingHttpHeaders): T {
  const named = String(
    headers["if-match"] ?? headers["if-range"] ?? headers["if-none-match"] ?? "",
  );
  const etag = [version.etag, ...aliasesOf(version.status)].find((each) => named.includes(each));
  return etag === undefined ? version : { ...version, etag };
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
  const validators = current && validatorsOf(current);
  if (!isExpected(headers, validators) || isExcluded(headers, validators)) {
    throw preconditionFailed();
  }
}
