/** Reads the object that `x-amz-copy-source` names. */
import type { ReadRange } from "../../../client/file-system.ts";
import { bytesOf } from "../../../client/by-path/file-streams.ts";
import { modeOfCopy } from "../../../client/by-path/acls.ts";
import { toText } from "../../../client/path-names.ts";
import { hasCode } from "../../../lib/errors.ts";
import { isExpected, isUnmodified } from "../../http/conditions.ts";
import { S3Error } from "../errors.ts";
import type { S3Request } from "../request.ts";
import { preconditionFailed, readConditions, validatorsOf } from "./conditions.ts";
import { type ObjectAddress, openObject, requireObject, type S3Object } from "./describe.ts";

/** The headers that an operation must declare if it calls `withCopySource`. */
export const copySourceHeaders = readConditions.map((name) => `x-amz-copy-source-${name}`);

/** Yields a range of the source, by default all of it. The caller may keep the chunks. */
export type SourceReader = (range?: ReadRange) => AsyncIterable<Uint8Array>;

/**
 * Checks the source's conditions, and runs `work` on that version.
 * @throws S3Error `NoSuchBucket`, `NoSuchKey`, `PreconditionFailed`
 */
export async function withCopySource<T>(
  request: S3Request,
  work: (object: S3Object, read: SourceReader) => Promise<T>,
): Promise<T> {
  const object = await requireObject(copySourceOf(request), {
    withLayout: true,
    withProperties: true,
  });
  const conditions = Object.fromEntries(
    readConditions.map((name) => [name, request.headers[`x-amz-copy-source-${name}`]]),
  );
  const validators = validatorsOf(object);
  if (!isExpected(conditions, validators) || isUnmodified(conditions, validators)) {
    throw preconditionFailed();
  }
  return work(object, async function* (range = { offset: 0, length: object.size }) {
    try {
      if (range.length > 0) yield* bytesOf(await openObject(request.client, object), range);
    } catch (error) {
      if (!hasCode(error, "NotFound")) throw error;
      throw new S3Error("SlowDown", "Cannot copy the object: it was replaced or deleted meanwhile");
    }
  });
}

/** Returns the mode of a new object that is copied from `source`, as cp(1) with umask 022 would. */
export async function copiedMode({ client }: S3Request, source: S3Object): Promise<number> {
  return (await modeOfCopy(client.inodes, source.status)) & 0o755;
}

/** @throws S3Error `InvalidArgument`; `NotImplemented` for a version */
export function copySourceOf({ client, headers }: S3Request): ObjectAddress {
  const source = toText(headers["x-amz-copy-source"] ?? "");
  const [path = "", version = "null"] = source.split("?versionId=");
  if (version !== "null") {
    throw new S3Error("NotImplemented", "Cannot copy a version: buckets are not versioned");
  }
  const [, bucket, key] = /^\/?([^/]+)\/(.+)$/s.exec(tryDecode(path)) ?? [];
  if (bucket !== undefined && key !== undefined) return { client, bucket, key };
  throw new S3Error(
    "InvalidArgument",
    `Cannot copy "${source}": expected a URL-encoded bucket/key`,
  );
}

function tryDecode(encoded: string): string {
  try {
    return decodeURIComponent(encoded);
  } catch {
    return "";
  }
}
