/**
 * Compares fingerprints, the strings that identify a version of a UFS object. A local file's
 * fingerprint consists of its union mount layer, size, mtime, inode number, birth time and ctime
 * (ufs/local/stat.ts). Other fingerprints are compared as opaque strings.
 */
import { layerCapabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import type { Mount } from "../core/model.ts";

/** Index of the mtime among a fingerprint's fields. */
const mtimePart = 2;
const localFile = /^((?:[a-z0-9-]+:)?)(\d+)-(-?\d+)-(\d+)(?:-(-?\d+))?(?:-(-?\d+))?$/;

/** Returns whether a fingerprint comes from a UFS, or a union's layer, with `hasCtimeFingerprint`. */
export function hasCtime(mount: Mount | undefined, fingerprint: string): boolean {
  return layerCapabilitiesOf(mount, layerOf(fingerprint)).hasCtimeFingerprint;
}

/** Splits a local file's fingerprint into its fields, leaving out the ctime. */
function partsOf(fingerprint: string): readonly string[] {
  const parts = localFile
    .exec(fingerprint)
    ?.slice(1, 6)
    .filter((part) => part !== undefined);
  return parts ?? [fingerprint];
}

/**
 * Returns whether two fingerprints could belong to the same file before and after an attribute
 * change. They may differ only in ctime and, with `hasNewTime`, in mtime.
 */
export function mayBeSameObject(
  before: string,
  after: string,
  { hasNewTime }: { readonly hasNewTime: boolean },
): boolean {
  const [known, now] = [partsOf(before), partsOf(after)];
  return known.every((part, i) => part === now[i] || (hasNewTime && i === mtimePart));
}

/** Returns whether two fingerprints belong to one local file, which was changed in place. */
export function isSameHostFile(before: string, after: string): boolean {
  const identityOf = (fingerprint: string) => partsOf(fingerprint).toSpliced(1, mtimePart).join();
  return localFile.test(before) && identityOf(before) === identityOf(after);
}

/** Returns a local file's fingerprint with the ctime 0, so that it is the same before and after a link. */
export function withUnknownCtime(fingerprint: string): string {
  return localFile.exec(fingerprint)?.[6] === undefined
    ? fingerprint
    : `${partsOf(fingerprint)[0]}${partsOf(fingerprint).slice(1).join("-")}-0`;
}

export function isLocalFingerprint(fingerprint: string): boolean {
  return localFile.exec(fingerprint)?.[6] !== undefined;
}

/** Returns whether both are fingerprints of local files, and the first has the later ctime. */
export function hasLaterCtime(one: string, other: string): boolean {
  const [a, b] = [one, other].map((each) => localFile.exec(each)?.[6]);
  return a !== undefined && b !== undefined && BigInt(a) > BigInt(b);
}

/**
 * Returns the union mount layer that an object is in. Its fingerprint starts with `<layer>:`
 * (ufs/union/union.ts).
 */
export function layerOf(fingerprint: string): string {
  return fingerprint.slice(0, Math.max(0, fingerprint.indexOf(":")));
}
