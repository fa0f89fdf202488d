/**
 * Converts the small files of a tier directory of format 15 or 16. Block files, sidecars and packs are
 * the same in format 17. Pure.
 */
import { unrecordedTerm } from "./from-16.ts";

/** Returns the new content of the file `cluster`, which had only the cluster's id. */
export function convertClusterFile(text: string): string {
  const bookmark = {
    clusterId: text.trim(),
    restoredAt: 0,
    termIndex: unrecordedTerm.index,
    termStartedMs: unrecordedTerm.startedMs,
    index: 0,
    hasUnclaimed: false,
  };
  // Workers overwrite the record in place, which needs this length.
  return `${JSON.stringify(bookmark).padEnd(255)}\n`;
}
