/**
 * Stores the workers' records of their changes to local files with hard links (lib/own-ctimes.ts).
 *
 * A record is needed while any base version has an older ctime of its file, and nothing indexes those. So it
 * stays until the file's last name is removed, or until newer records displace it. The rows form a hash table
 * of a fixed size, which has room for about two million files.
 */
import { crc32 } from "../../../lib/codec/crc32.ts";
import { list } from "../../../lib/codec/schema.ts";
import {
  type CtimeRecord,
  ctimeRecord,
  isWellFormed,
  mergeRecords,
} from "../../../lib/own-ctimes.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Context } from "../context/context.ts";
import { ctimesKey } from "../core/keys.ts";

const rowCount = 2 ** 18;
const recordsPerRow = 24;

/** `ctimes/<hash>`: the records of the files with that hash, oldest first. */
export const ctimeRow = list(ctimeRecord);

const keyOf = (file: string) => ctimesKey(crc32(Buffer.from(file)) % rowCount);

export function ctimeRecordOf(reader: PointReader, file: string): CtimeRecord | undefined {
  return reader.read(ctimeRow, keyOf(file))?.find((each) => each.file === file);
}

export function recordCtimes({ state }: Context, { records }: CommandOf<"recordCtimes">): void {
  // Records come from workers. Merging a malformed one would throw on every master, and dropping one is safe.
  for (const record of records.filter(isWellFormed)) {
    const key = keyOf(record.file);
    const row = state.read(ctimeRow, key) ?? [];
    const earlier = row.find(({ file }) => file === record.file);
    const kept = row.filter((each) => each !== earlier);
    if (!record.isGone) kept.push(mergeRecords(earlier, record));
    if (kept.length > 0) state.write(ctimeRow, key, kept.slice(-recordsPerRow));
    else if (row.length > 0) state.delete(key);
  }
}
