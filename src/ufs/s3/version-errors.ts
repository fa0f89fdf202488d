/** Explains why one version of an object cannot be read. */
import { WeirError } from "../../lib/errors.ts";
import { httpStatusOf, isNoSuchObject, s3Error } from "../errors.ts";

/** Converts the failure of a request with a version id. Other failures are returned as they are. */
export function versionError(thrown: unknown, key: string, versionId: string): unknown {
  const operation = `Cannot read version ${versionId} of "${key}"`;
  const status = httpStatusOf(thrown);
  if (status === 403) {
    const hint = "old versions need the permission s3:GetObjectVersion";
    const { code, message } = s3Error(thrown, operation);
    return new WeirError(code, `${message}; ${hint}`, { cause: thrown });
  }
  // A write while versioning is suspended replaces the version "null", which then fails If-Match.
  if (status !== 405 && status !== 412 && !isNoSuchObject(thrown)) return thrown;
  const reason = "it has expired, or was deleted from the bucket";
  return new WeirError("Stale", `${operation}: ${reason}`, { cause: thrown });
}
