/**
 * S3's size limits, and the encodings of file names and symlink targets in S3. Masters and workers
 * share this module so that they agree on which names fit the limits.
 */
import { isUtf8 } from "node:buffer";

export const maxKeyBytes = 1024;
/** 10,000 parts of 5 GiB, which AWS calls 50 TB. */
export const maxObjectBytes = 10_000 * 5 * 2 ** 30;
/** The largest object that Weir writes to other object stores, and to S3 before format 18. */
export const maxPortableObjectBytes = 5 * 2 ** 40;
/** Only the last part of a multipart upload may be smaller. */
export const minPartBytes = 5 * 1024 ** 2;
/** Weir uploads a larger object in parts, unless a client has sent it whole. */
export const maxSingleUploadBytes = 16 * 1024 ** 2;
/** Limit for an encoded symlink target, which must fit in S3's 2 KiB of user metadata. */
export const maxTargetBytes = 1600;

/** Prefix of a key component that encodes a non-UTF-8 name; see ufs/object-store/names.ts. */
export const bytesPrefix = "%B%";

/** Converts an unescaped name (latin1) to a component of a key. Encodes `unsafe` names too. */
export function partOf(name: string, unsafe?: RegExp): string {
  const bytes = Buffer.from(name, "latin1");
  if (!name.startsWith(bytesPrefix) && isUtf8(bytes) && !unsafe?.test(name))
    return bytes.toString("utf8");
  const encoded = unsafe === undefined ? /[^!-$&-~]/g : /[^!-$&-~]|\\|\.$/g;
  return bytesPrefix + name.replace(encoded, (byte) => percent(byte).toUpperCase());
}

/** Encodes a link target (latin1) as printable ASCII. */
export function encodeTarget(target: string): string {
  return target.replace(/[^A-Za-z0-9/._~-]/g, percent);
}

function percent(byte: string): string {
  return `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`;
}

/** The option of an S3 mount that names the SQS queue with its bucket notifications. */
export const queueOption = "sqsQueueUrl";

/** Compares store times. The `Date` of a write's response can fall into the following second. */
export function isRecordedSecond(knownSec: number | undefined, writtenSec: number): boolean {
  return knownSec === writtenSec || knownSec === writtenSec + 1;
}
