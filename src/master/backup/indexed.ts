/**
 * Reads key ranges from a backup file, using an in-memory index of its chunks. The rows of an old
 * format are converted as they are read.
 */
import { convertRows } from "../../conversion/steps.ts";
import { bisect } from "../../lib/collections/sorted-ids.ts";
import type { KeyRange, KeyValue } from "../metastore/types.ts";
import {
  BackupReader,
  type OnRead,
  openBackup,
  requireSupportedBackup,
  type VerifiedBackup,
} from "./read.ts";

export interface IndexedBackup extends VerifiedBackup, AsyncDisposable {
  /** Log index at which the backup was taken. */
  readonly index: number;
  rows(range: KeyRange): AsyncIterable<readonly KeyValue[]>;
}

/** The location in the file and the first key of a chunk. */
interface Chunk {
  readonly offset: number;
  readonly bytes: number;
  readonly first: string;
}

/**
 * Verifies and indexes a whole backup. Uses about 100 bytes of heap per 64 KiB of the file.
 * `onRead` is called now, and again for each chunk that `rows` reads.
 * @throws WeirError `Corrupt` if the file is damaged; `NotSupported` for its cluster version
 */
export async function indexBackup(path: string, onRead?: OnRead): Promise<IndexedBackup> {
  const file = await openBackup(path);
  try {
    const reader = new BackupReader(path, file);
    const header = await reader.header();
    requireSupportedBackup(path, header);
    const chunks: Chunk[] = [];
    let { offset } = reader;
    for await (const rows of reader.rows(onRead)) {
      if (rows.length > 0)
        chunks.push({ offset, bytes: reader.offset - offset, first: rows[0]![0] });
      ({ offset } = reader);
    }
    return {
      path,
      bytes: reader.offset,
      header,
      end: reader.end!,
      index: header.index,
      rows: await convertRows(
        (range) => rowsOf(reader, chunks, range, onRead),
        header.clusterVersion,
      ),
      [Symbol.asyncDispose]: () => file.close(),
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
  onRead: OnRead | undefined,
): AsyncGenerator<readonly KeyValue[]> {
  const start = bisect(chunks.length, (at) => chunks[at]!.first <= from) - 1;
  for (let index = Math.max(0, start); index < chunks.length; index++) {
    const { offset, bytes, first } = chunks[index]!;
    if (first >= to) return;
    const rows = (await reader.rowsAt(offset)).filter(([key]) => key >= from && key < to);
    onRead?.(bytes);
    if (rows.length > 0) yield rows;
  }
}
