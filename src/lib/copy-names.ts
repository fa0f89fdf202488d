/**
 * Names the files in which Weir saves data that has lost its own name, such as `.NAME.conflict-N`.
 *
 * A query reads every file of a table's directory, so a copy of a part would duplicate its rows. Spark,
 * Hive and pyarrow skip names that begin with "." or "_". Only the dot always works, because Spark
 * takes `_day=1.conflict-7` for a partition.
 */

const maxNameBytes = 255;
/**
 * A path longer than this may be near the UFS's length limit, so the suffix replaces the end of the
 * file name instead of being appended.
 */
const longPathBytes = 700;

export type CopyLabel = "conflict" | "partial" | "hidden";

/** Returns the name for a copy of the last component of a latin1 path. `serial` makes it unique. */
export function copyName(path: string, label: CopyLabel, serial: number, prefix = "."): string {
  const original = path.slice(path.lastIndexOf("/") + 1);
  // A leading "%" may mark the name as an escaped S3 key, and an escaped name cannot take a suffix.
  // Names that begin with ".weir-" are reserved, and sweeps delete some of them.
  const isReserved = prefix !== "" && original.startsWith("weir-");
  const name = prefix + (isReserved ? "_" : "") + original.replace(/^%/, "_");
  const suffix = `.${label}-${serial}`;
  const maxBytes = path.length > longPathBytes ? original.length : maxNameBytes;
  let end = Math.max(1, maxBytes - suffix.length);
  // Do not cut a UTF-8 sequence.
  while (end > 0 && (name.charCodeAt(end) & 0xc0) === 0x80) end--;
  return name.slice(0, end) + suffix;
}
