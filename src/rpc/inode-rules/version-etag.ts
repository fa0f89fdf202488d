/** The S3 API's ETag for a version of a file that has neither a digest nor an object's ETag. */
import type { FileStatus } from "../protocol/namespace.ts";

/**
 * Returns the ETag without quotes. The suffix tells clients that it is not an MD5. The mtime is left
 * out, because a listing may not know it yet. A restore changes the ETag, or a client's cached copy
 * of the lost version 5 would pass for the new version 5.
 */
export function versionEtag(
  file: Pick<FileStatus, "inode" | "version" | "size" | "restoredAt">,
): string {
  const { inode, version, size, restoredAt = 0 } = file;
  const hex = (value: number, digits: number) => value.toString(16).padStart(digits, "0");
  return `${hex(inode, 14)}${hex(version, 10)}${hex((size + restoredAt) % 2 ** 32, 8)}-1`;
}
