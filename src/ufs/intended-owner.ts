/**
 * A worker that may not change owners stores all files under its own account. It records the user
 * whom a file was written for in an extended attribute, as `rsync --fake-super` does.
 *
 * Invariants
 * 1. The attribute is set only on a new file, before the file gets its name. It is never copied.
 * 2. A failure to set it does not fail the write. Its absence only makes write-back more cautious.
 */

/** The attribute's name. Its value is a uid in decimal. */
export const intendedOwnerName = "user.weir.owner";

export function parseIntendedOwner(value: string | undefined): number | undefined {
  return value !== undefined && /^\d{1,10}$/.test(value) ? Number(value) : undefined;
}
