/**
 * Names of the namespace that stand for keys of a bucket which are no paths; see ufs/s3/names.ts for what they say. A
 * store that is listed in the order of its keys gives them in another order than that of the names.
 */
export const escapePrefix = "%S3%";

export function isEscaped(name: string): boolean {
  return name.startsWith(escapePrefix);
}

const utf8 = new TextDecoder("utf-8", { fatal: true });

/**
 * Whether a store may list a name in another place than its own: an escaped one, or one that it keeps under another name, since it
 * is no text (buckets, HDFS) or has a ":" (HDFS).
 */
export function mayBeElsewhere(name: string): boolean {
  if (isEscaped(name) || name.includes(":")) return true;
  if (!/[\x80-\xff]/.test(name)) return false;
  try {
    utf8.decode(Buffer.from(name, "latin1"));
    return false;
  } catch {
    return true;
  }
}
