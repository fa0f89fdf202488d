/** The extended attributes that pass between Weir and a local UFS. */

export interface XattrChange {
  readonly name: string;
  /** Undefined removes the attribute. In a listing, it means that the value could not be read. */
  readonly value: Uint8Array | undefined;
}

/** The size of the names and values of one file's attributes that pass at most. */
export const maxMirroredBytes = 16 * 1024;

/**
 * Other namespaces may grant privileges. `user.weir.` holds a worker's records, such as a file's intended
 * owner, which no user may forge. `user.s3.` describes a version in Weir.
 */
export function isMirroredXattr(name: string): boolean {
  return /^user\.(?!weir\.|s3\.)./s.test(name);
}

/** Returns the changes that the attributes `present` already reflect. */
export function appliedChanges(
  changes: readonly XattrChange[] = [],
  present: readonly XattrChange[] = [],
): XattrChange[] {
  return changes.filter(({ name, value }) => {
    const found = present.find((each) => each.name === name);
    if (value === undefined) return found === undefined;
    return found?.value !== undefined && Buffer.compare(found.value, value) === 0;
  });
}
