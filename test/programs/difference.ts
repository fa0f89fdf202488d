/** Describes byte mismatches in detail, since a rare failure may be hard to reproduce. */

/** Compares two buffers of equal length. Returns undefined if they match. */
export function differenceOf(got: Buffer, wanted: Buffer): string | undefined {
  if (got.equals(wanted)) return undefined;
  const differs = (byte: number, at: number) => byte !== wanted[at];
  const [from, to] = [got.findIndex(differs), got.findLastIndex(differs) + 1];
  const what = got.subarray(from, to).every((byte) => byte === 0) ? "zeros" : "others";
  return `bytes ${from} to ${to} of ${got.length} are ${what}`;
}
