/** Reads key ranges from a backup file, using an in-memory index of its chunks. */
import { bisect } from "../../lib/collections/sorted-ids.ts";
import type { BackupHeader } from "../../rpc/protocol/backup-items.ts";
import type { KeyRange, KeyValue } from "../metastore/types.ts";
import { BackupReader, openBackup, requireSupportedBackup } from "./read.ts";

export interface IndexedBackup {
  readonly header: BackupHeader;
  /** Log index at which the backup was taken. */
  readonly index: number;
  rows(range: KeyRange): AsyncIterable<readonly KeyValue[]>;
  close(): Promise<void>;
}

/** The file offset and first key of a chunk. */
interface Chunk {
  readonly offset: number;
  readonly first: string;
}

/**
 * Verifies and indexes a whole backup. Uses about 100 bytes of heap per 64 KiB of the file.
 * @throws WeirError `Corrupt` if the file is damaged; `NotSupported` for its cluster version
 */
export async function indexBackup(path: string): Promise<IndexedBackup> {
  const file = await openBackup(path);
  try {
    const reader = new BackupReader(path, file);
    const header = await reader.header();
    requireSupportedBackup(path, header);
    const chunks: Chunk[] = [];
    let { offset } = reader;
    for await (const rows of reader.rows()) {
      if (rows.length > 0) chunks.push({ offset, first: rows[0]![0] });
      ({ offset } = reader);
    }
    return {
      header,
      index: header.index,
      rows: (range) => rowsOf(reader, chunks, range),
      close: () => file.close(),
    };
  } catch (thrown) {
    await file.close();
    throw thrown;
  }
}

async function* rowsOf(
  reader: BackupReader,
  chunks: readonly Chunk[],
  { from, to }: KeyRange,
): AsyncGenerator<readonly KeyValue[]> {
  const start = bisect(chunks.length, (at) => chunks[at]!.first <= from) - 1;
  for (let index = Math.max(0, start); index < chunks.length; index++) {
    const { offset, first } = chunks[index]!;
    if (first >= to) return;
    const rows = (await reader.rowsAt(offset)).filter(([key]) => key >= from && key < to);
    if (rows.length > 0) yield rows;
  }
}
