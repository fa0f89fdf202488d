/** The limits of S3, and the encodings that count against them. Masters and workers share these. */
import { isUtf8 } from "node:buffer";

export const maxKeyBytes = 1024;
export const maxObjectBytes = 5 * 2 ** 40;
/** Of an encoded link target. It is stored in user metadata, of which S3 allows 2 KiB. */
export const maxTargetBytes = 1600;

/** Begins the part of a key that stands for a name which is not UTF-8; see ufs/s3/names.ts. */
export const bytesPrefix = "%B%";

/** Returns the part of a key (text) that stores a name (latin1) which is not escaped. */
export function partOf(name: string): string {
  const bytes = Buffer.from(name, "latin1");
  if (!name.startsWith(bytesPrefix) && isUtf8(bytes)) return bytes.toString("utf8");
  return bytesPrefix + name.replace(/[^!-$&-~]/g, (byte) => percent(byte).toUpperCase());
}

/** Encodes a link target (latin1) as printable ASCII. */
export function encodeTarget(target: string): string {
  return target.replace(/[^A-Za-z0-9/._~-]/g, percent);
}

function percent(byte: string): string {
  return `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`;
}
