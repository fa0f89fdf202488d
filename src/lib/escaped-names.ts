import { isUtf8 } from "node:buffer";

/**
 * An S3 key that is not a valid path is shown under an escaped name with this prefix (see
 * ufs/s3/names.ts). Listings sort such names by their original key, so they can seem out of order.
 */
export const escapePrefix = "%S3%";

export function isEscaped(name: string): boolean {
  return name.startsWith(escapePrefix);
}

/**
 * Returns whether a UFS may list a name out of order. That applies to escaped names, and to names
 * stored encoded because they are not UTF-8 (S3, HDFS) or contain ":" (HDFS).
 */
export function mayListOutOfOrder(name: string): boolean {
  if (isEscaped(name) || name.includes(":")) return true;
  return /[\x80-\xff]/.test(name) && !isUtf8(Buffer.from(name, "latin1"));
}
