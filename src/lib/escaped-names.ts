/**
 * Prefix of names that represent S3 keys which are not valid paths (see ufs/s3/names.ts). A UFS
 * lists them in key order, which differs from name order.
 */
export const escapePrefix = "%S3%";

export function isEscaped(name: string): boolean {
  return name.startsWith(escapePrefix);
}

const utf8 = new TextDecoder("utf-8", { fatal: true });

/**
 * Returns whether a UFS may list a name out of order. That applies to escaped names, and to names
 * stored encoded because they are not UTF-8 (S3, HDFS) or contain ":" (HDFS).
 */
export function mayListOutOfOrder(name: string): boolean {
  if (isEscaped(name) || name.includes(":")) return true;
  if (!/[\x80-\xff]/.test(name)) return false;
  try {
    utf8.decode(Buffer.from(name, "latin1"));
    return false;
  } catch {
    return true;
  }
}
