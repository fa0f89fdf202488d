import { isUtf8 } from "node:buffer";

/**
 * An S3 key that is not a valid path is shown under an escaped name with this prefix (see
 * ufs/object-store/names.ts). Listings sort such names by their original key, so they can seem out
 * of order.
 */
export const escapePrefix = "%S3%";

export function isEscaped(name: string): boolean {
  return name.startsWith(escapePrefix);
}

/**
 * Matches the names (latin1) that Azure would reject or alter: those with a backslash, a control
 * character, U+FFFE, U+FFFF or a trailing dot.
 */
export const unsafeInAzure = /[^ -~\x80-\xff]|\xc2[\x80-\x9f]|\xef\xbf[\xbe\xbf]|\\|\.$/;

/**
 * Returns whether a UFS may list a name out of order. That applies to escaped names, and to names
 * stored encoded because they are not UTF-8, contain ":" (HDFS) or are unsafe in Azure.
 */
export function mayListOutOfOrder(name: string): boolean {
  if (isEscaped(name) || name.includes(":") || unsafeInAzure.test(name)) return true;
  return /[\x80-\xff]/.test(name) && !isUtf8(Buffer.from(name, "latin1"));
}
