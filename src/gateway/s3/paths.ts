/**
 * Maps buckets and keys (Unicode) to Weir paths (latin1). Keys are never normalized, so two keys
 * never name the same file and no key leaves its bucket.
 */
import type { WeirClient } from "../../client/client.ts";
import { fromText } from "../../client/path-names.ts";
import { undefinedOn } from "../../lib/errors.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { maxKeyBytes } from "../../lib/s3-limits.ts";
import { S3Error } from "./errors.ts";

const maxNameBytes = 255;

/** Returns whether a file name (latin1) can be a bucket or a component of a key. */
export function isKeyComponent(name: string): boolean {
  if (name === "" || name === "." || name === "..") return false;
  return name.length <= maxNameBytes && !/[\0/]/.test(name) && !name.startsWith(temporaryPrefix);
}

/**
 * Returns the path of a bucket. Existing directories need not follow S3's naming rules.
 * @throws S3Error `InvalidBucketName`
 */
export function bucketPath(bucket: string): string {
  const name = fromText(bucket);
  if (isKeyComponent(name)) return `/${name}`;
  throw new S3Error(
    "InvalidBucketName",
    `Cannot use the bucket "${bucket}": expected the name of a top-level directory`,
  );
}

/**
 * Returns the path of an object. For a directory marker (`dir/`), returns the directory's path
 * without the final slash.
 * @throws S3Error `InvalidBucketName`; `KeyTooLongError`; `InvalidArgument`
 */
export function objectPath({ bucket, key }: { bucket: string; key: string }): string {
  const bytes = fromText(key);
  const relative = bytes.endsWith("/") ? bytes.slice(0, -1) : bytes;
  const names = relative.split("/");
  if (bytes.length > maxKeyBytes || names.some((name) => name.length > maxNameBytes)) {
    throw new S3Error(
      "KeyTooLongError",
      `Cannot use the key: expected at most ${maxKeyBytes} bytes, ` +
        `and at most ${maxNameBytes} between two slashes`,
    );
  }
  if (!names.every(isKeyComponent)) {
    throw new S3Error(
      "InvalidArgument",
      `Cannot use the key "${key}" as a file path: a part between slashes is empty, ` +
        `is "." or "..", contains NUL, or starts with "${temporaryPrefix}"`,
    );
  }
  return `${bucketPath(bucket)}/${relative}`;
}

/** Returns the status of a bucket's directory. @throws S3Error `NoSuchBucket` */
export async function requireBucket({ client, bucket }: { client: WeirClient; bucket: string }) {
  const status = await client.stat(bucketPath(bucket)).catch(undefinedOn("NotFound"));
  if (status?.kind === "directory") return status;
  throw new S3Error("NoSuchBucket", `Cannot find the bucket "${bucket}"`);
}
