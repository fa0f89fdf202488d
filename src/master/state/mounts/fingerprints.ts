/**
 * Compares UFS fingerprints. A local file's fingerprint encodes layer, size, mtime, inode number,
 * birth time and ctime (ufs/local/stat.ts). All others are opaque. Pure.
 */

/** Index of the mtime among a fingerprint's fields. */
const mtimePart = 2;
const localFile = /^((?:[a-z0-9-]+:)?)(\d+)-(-?\d+)-(\d+)(?:-(-?\d+))?(?:-(-?\d+))?$/;

export function isLocalFingerprint(fingerprint: string | undefined): fingerprint is string {
  return fingerprint !== undefined && localFile.test(fingerprint);
}

/** Returns all fields except the ctime. */
function partsOf(fingerprint: string): readonly string[] {
  const parts = localFile
    .exec(fingerprint)
    ?.slice(1, 6)
    .filter((part) => part !== undefined);
  return parts ?? [fingerprint];
}

/** Returns whether an attribute change alone could explain the difference between fingerprints. */
export function mayBeSameObject(
  before: string,
  after: string,
  { hasNewTime }: { readonly hasNewTime: boolean },
): boolean {
  const [known, now] = [partsOf(before), partsOf(after)];
  return known.every((part, i) => part === now[i] || (hasNewTime && i === mtimePart));
}

/** Returns the layer name that prefixes a union fingerprint (ufs/union/union.ts). */
export function layerOf(fingerprint: string): string {
  return fingerprint.slice(0, Math.max(0, fingerprint.indexOf(":")));
}
