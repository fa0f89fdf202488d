/**
 * What the state can tell from fingerprints of stores' objects. Pure. That of a local file says layer, size, mtime, inode,
 * birth and time of the last change of status, see ufs/local/stat.ts; any other one is only equal or not.
 */

/** Parts that change with a file's attributes, and not with what file it is. */
const mtimePart = 2;
const localFile = /^((?:[a-z0-9-]+:)?)(\d+)-(-?\d+)-(\d+)(?:-(-?\d+))?(?:-(-?\d+))?$/;

export function isOfLocalFile(fingerprint: string | undefined): fingerprint is string {
  return fingerprint !== undefined && localFile.test(fingerprint);
}

/** All parts but the time of the last change of status. */
function partsOf(fingerprint: string): readonly string[] {
  const parts = localFile
    .exec(fingerprint)
    ?.slice(1, 6)
    .filter((part) => part !== undefined);
  return parts ?? [fingerprint];
}

/** Whether a change of attributes, with or without a new mtime, may be all that lies between two fingerprints. */
export function mayBeSameObject(
  before: string,
  after: string,
  { hasNewTime }: { readonly hasNewTime: boolean },
): boolean {
  const [known, now] = [partsOf(before), partsOf(after)];
  return known.every((part, i) => part === now[i] || (hasNewTime && i === mtimePart));
}
