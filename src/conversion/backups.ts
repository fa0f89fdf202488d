/** Converts the items of a backup file. Their rows are left to steps.ts. Pure. */
import { recordIn, valueOf } from "./records.ts";

/** Returns an encoded item as later formats have it. A header of format 15 lacks the cluster version. */
export function convertBackupItem(encoded: Uint8Array, format: number): Uint8Array {
  if (format !== 15) return encoded;
  const [kind, fields] = recordIn(encoded) as [string, unknown[]];
  return kind === "header" ? valueOf([kind, [...fields, format]]) : encoded;
}
