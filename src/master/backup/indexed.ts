/** Reads key ranges from a backup file, using an in-memory index of its chunks. */
import { open } from "node:fs/promises";
import { bisect } from "../../lib/collections/sorted-ids.ts";
import { toWeirError } from "../../lib/errors.ts";
import type { BackupHeader } from "../../rpc/protocol/backup-items.ts";
import type { KeyRange, KeyValue } from "../metastore/types.ts";
import { BackupReader } from "./read.ts";

export interface IndexedBackup {
  readonly header: BackupHeader;
  /** Log index at which the backup was taken. */
  readonly index: number;
  rows(range: KeyRange): AsyncIterable<readonly KeyValue[]>;
  close(): Promise<void>;
}

/** The file offset and first key of a chunk. */
interface Part {
  readonly offset: number;
  readonly first: string;
}

/**
 * Verifies and indexes a whole backup. Uses about 100 bytes of heap per 64 KiB of the file.
 * @throws WeirError `Corrupt` if the file is damaged
 */
export async function indexBackup(path: string): Promise<IndexedBackup> {
  const file = await open(path, "r").catch((thrown: unknown) => {
    throw toWeirError(thrown, `Cannot open the backup "${path}"`);
  });
  try {
    const reader = new BackupReader(path, file);
    const header = await reader.header();
    const parts: Part[] = [];
    let { offset } = reader;
    for await (const rows of reader.rows()) {
      if (rows.length > 0) parts.push({ offset, first: rows[0]![0] });
      ({ offset } = reader);
    }
    return {
      header,
      index: header.index,
      rows: (range) => rowsOf(reader, parts, range),
      close: () => file.close(),
    };
  } catch (thrown) {
    await file.close();
    throw thrown;
  }
}

async function* rowsOf(
  reader: BackupReader,
  parts: readonly Part[],
  { from, to }: KeyRange,
): AsyncGenerator<readonly KeyValue[]> {
  for (let index = Math.max(0, lastUpTo(parts, from)); index < parts.length; index++) {
    const { offset, first } = parts[index]!;
    if (first >= to) return;
    const rows = (await reader.rowsAt(offset)).filter(([key]) => key >= from && key < to);
    if (rows.length > 0) yield rows;
  }
}

/** Returns the index of the last chunk whose first key is at most `key`, or -1. */
function lastUpTo(parts: readonly Part[], key: string): number {
  return bisect(parts.length, (at) => parts[at]!.first <= key) - 1;
}
