/**
 * A pinned fingerprint names one version of an object in a versioned bucket. A read with it returns
 * that version, even after the object has been overwritten or deleted. Everything between the
 * masters and the bucket treats it like any other fingerprint, so block tokens cover the version id.
 * Pure.
 */

/** No fingerprint of a bucket contains this, because quotes are removed from ETags. */
const separator = '"';

export function pinFingerprint(fingerprint: string, versionId: string): string {
  return `${fingerprint}${separator}${versionId}`;
}

/** Reverses `pinFingerprint`. `versionId` is undefined for any other fingerprint. */
export function unpinFingerprint(pinned: string): { fingerprint: string; versionId?: string } {
  const at = pinned.indexOf(separator);
  if (at < 0) return { fingerprint: pinned };
  return { fingerprint: pinned.slice(0, at), versionId: pinned.slice(at + separator.length) };
}
