/** Cross-checks multipart uploads with their parts, indexes and quota charges. Pure. */
import { uploadPart } from "../../rpc/protocol/multipart.ts";
import { firstIdOf, uploadIdleKey } from "../state/core/keys.ts";
import { listingKeysOf, upload, type UploadUsage, uploadUsage } from "../state/multipart/rows.ts";
import { type CheckContext, facts, formatKey, recordOf } from "./check-context.ts";
import type { Found } from "./finding.ts";

export const multipartTables = [
  "upload/",
  "uploadIdle/",
  "uploadName/",
  "uploadPart/",
  "uploadUsage/",
] as const;

/** Records a row of `multipartTables[table]` for cross-checking. */
export function checkMultipartRow(
  context: CheckContext,
  table: number,
  key: string,
  value: Uint8Array,
): void {
  const id = firstIdOf(key);
  const add = (subject: string, count: number) => {
    if (count !== 0) context.relation.add(facts.multipart(subject), count);
  };
  const addUsage = (directory: number, { bytes, inodes }: UploadUsage) => {
    add(`the bytes charged to directory ${directory}`, bytes);
    add(`the uploads charged to directory ${directory}`, inodes);
  };
  switch (multipartTables[table]!) {
    case "upload/": {
      const record = recordOf(context, upload, key, value);
      if (record === undefined) break;
      add(`the parts of upload ${id}`, -record.partCount);
      add(`row ${formatKey(uploadIdleKey(record.idleSinceMs, id))}`, -1);
      if (!record.isOpen) break;
      for (const each of listingKeysOf(record)) add(`row ${formatKey(each)}`, -1);
      for (const each of record.quotas) addUsage(each, { bytes: -record.bytes, inodes: -1 });
      break;
    }
    case "uploadPart/": {
      const part = recordOf(context, uploadPart, key, value);
      if (part !== undefined) context.relation.add(facts.hold(part.inode), 1);
      add(`the parts of upload ${id}`, 1);
      break;
    }
    case "uploadUsage/":
      addUsage(id, recordOf(context, uploadUsage, key, value) ?? { bytes: 0, inodes: 0 });
      break;
    case "uploadIdle/":
    case "uploadName/":
      add(`row ${formatKey(key)}`, 1);
  }
}

export function describeMultipartDifference(subject: string, excess: number): Found {
  return {
    check: "operations",
    inode: undefined,
    subject: `the count of ${subject}`,
    is: `is ${Math.abs(excess)} too ${excess > 0 ? "high" : "low"}`,
    wanted: "agreement with the records of the multipart uploads",
  };
}
