/** Which entries of a data set everyone may read. Pure. */

/** The bits of the owner and the group apply to them instead of the others', so they can deny too. */
export function isPublic(entry: {
  readonly kind?: string;
  readonly mode: number;
  readonly acls?: { readonly access?: Uint8Array | undefined } | undefined;
}): boolean {
  const everyone = entry.kind === "directory" ? 0o555 : 0o444;
  return (entry.mode & everyone) === everyone && entry.acls?.access === undefined;
}
