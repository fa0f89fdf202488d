/** Where bytes are not what they should be: a run that fails once in an hour has to say as much as it can. Pure. */

/** Of two of the same length; undefined where they are equal. */
export function differenceOf(got: Buffer, wanted: Buffer): string | undefined {
  if (got.equals(wanted)) return undefined;
  const differs = (byte: number, at: number) => byte !== wanted[at];
  const [from, to] = [got.findIndex(differs), got.findLastIndex(differs) + 1];
  const what = got.subarray(from, to).every((byte) => byte === 0) ? "zeros" : "others";
  return `bytes ${from} to ${to} of ${got.length} are ${what}`;
}
