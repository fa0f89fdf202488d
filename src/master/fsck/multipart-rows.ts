/** Cross-checks multipart uploads with their parts, indexes and quota charges. Pure. */
import type { InodeId, WriteId } from "../../lib/ids.ts";
import { uploadPart } from "../../rpc/protocol/multipart.ts";
import { firstIdOf, uploadIdleKey, uploadKey, uploadLeaseKey } from "../state/core/keys.ts";
import type { Inode } from "../state/core/model.ts";
import { listingKeysOf, upload, type UploadUsage, uploadUsage } from "../state/multipart/rows.ts";
import { type CheckContext, facts, formatKey, recordOf } from "./check-context.ts";
import type { Found } from "./finding.ts";

export const multipartTables = [
  "upload/",
  "uploadIdle/",
  "uploadLease/",
  "uploadName/",
  "uploadPart/",
  "uploadUsage/",
] as const;

/** Remembers a row of `upload/` (table 0) or `uploadLease/` for the checks of inodes. */
export function noteUploadRow(
  context: CheckContext,
  table: number,
  key: string,
  value: Uint8Array,
): void {
  // `checkMultipartRow` reports a damaged row later.
  const isOpen = table !== 0 || recordOf({ ...context, report() {} }, upload, key, value)?.isOpen;
  if (isOpen === true) context.tables.uploadKeys.add(key);
}

/** Records the index row that the lease on a part needs. */
export function checkPartLease({ relation }: CheckContext, { multipart, lease }: Inode): void {
  if (multipart?.kind !== "part" || lease === undefined) return;
  const key = uploadLeaseKey(multipart.file, lease.writeId);
  relation.add(facts.multipart(`row ${formatKey(key)}`), -1);
}

/**
 * Records references from parts to a block file: positive for a part's extents, and negative for
 * the block file's count. Once the upload has ended, the block file may be deleted before them.
 */
export function addPartReferences(
  { relation, tables }: CheckContext,
  { upload: id, file }: { readonly upload: number; readonly file: InodeId },
  { writeId, count }: { readonly writeId: WriteId; readonly count: number },
): void {
  if (count === 0 || !tables.uploadKeys.has(uploadKey(id))) return;
  relation.add(facts.multipart(`the parts' extents in block file ${file}.${writeId}`), count);
}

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
      context.relation.add(facts.hold(record.file), 1);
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
    case "uploadLease/":
    case "uploadName/":
      add(`row ${formatKey(key)}`, 1);
  }
}

export function describeMultipartDifference(subject: string, excess: number): Found {
  return {
    check: "operations",
    subject: `the count of ${subject}`,
    is: `is ${Math.abs(excess)} too ${excess > 0 ? "high" : "low"}`,
    wanted: "agreement with the records of the multipart uploads",
  };
}
