/** The state as of one moment, on its way out of LevelDB: in chunks, as masters ship them, and summed up. */
import { WeirError } from "../../lib/errors.ts";
import { ChunkWriter, decodeChunk } from "./chunk-codec.ts";
import { StateHash } from "./state-hash.ts";
import type { Cursor, Ldb, Place, StoredRows } from "./stored-rows.ts";
import { everything, type KeyRange, type KeyValue } from "./types.ts";

/** A row that is larger is a chunk of its own. */
const chunkBytes = 512 * 1024;
/**
 * Bytes that a chunk of the whole state has at least, but for the last one. Each costs its sender some turns of an event loop that has
 * other things to do: with small ones it was these that a new member waited for.
 */
const gatheredBytes = 256 * 1024;
/** Bytes of rows that are read with one cursor of LevelDB. */
const cursorBytes = 32 * 1024 * 1024;

/** The chunks of a range in order. */
export interface ChunkCursor {
  /** Undefined at the end. One call at a time. */
  next(): Promise<Uint8Array | undefined>;
  /** To be called exactly once. */
  close(): Promise<void>;
}

export interface DatabaseSnapshot extends Place {
  /** Of `everything`, it ends with `Corrupt` instead of the end where the rows do not sum up to `hash`. */
  open(range: KeyRange): ChunkCursor;
  /** To be called exactly once, after all cursors were closed. */
  close(): Promise<void>;
}

/** The state as it is now. `mostBytes`: see `renewed`. */
export function openSnapshot(
  rows: StoredRows,
  level: Ldb,
  mostBytes = cursorBytes,
): DatabaseSnapshot {
  const snapshot = level.snapshot();
  const place = rows.place(snapshot);
  const options = { snapshot, fillCache: false, highWaterMarkBytes: chunkBytes };
  return {
    ...place,
    open: (range) => {
      const isWhole = range.from === everything.from && range.to === everything.to;
      const sum = new StateHash();
      const cursor = renewed(range, mostBytes, (rest) => rows.open(rest, options, sum));
      const writer = new ChunkWriter();
      const chunks: Uint8Array[] = [];
      return {
        next: async () => {
          if (chunks.length === 0) {
            chunks.push(...(await gathered(cursor, writer, isWhole ? gatheredBytes : 0)));
            if (chunks.length === 0 && isWhole) assertSum(rows.path, sum.digest(), place.hash);
          }
          return chunks.shift();
        },
        close: () => cursor.close(),
      };
    },
    close: () => snapshot.close(),
  };
}

/**
 * Reads a range of a snapshot with one cursor after the other, each for so many bytes. As long as one is open, LevelDB keeps every
 * table of the time when it was opened; those that have piled up by then it removes in one go, while all who read and write wait.
 * The snapshot itself holds no table.
 */
function renewed(range: KeyRange, mostBytes: number, open: (range: KeyRange) => Cursor): Cursor {
  let cursor = open(range);
  let bytes = 0;
  let isClosed = false;
  return {
    next: async () => {
      const page = await cursor.next();
      for (const [key, value] of page) bytes += key.length + value.length;
      const last = page.at(-1);
      if (last !== undefined && bytes >= mostBytes && !isClosed) {
        const before = cursor;
        cursor = open({ from: `${last[0]}\0`, to: range.to });
        bytes = 0;
        await before.close();
      }
      return page;
    },
    close: () => {
      isClosed = true;
      return cursor.close();
    },
  };
}

/**
 * The next chunks, with so many bytes at least if there are as many; none at the end. Each page is copied as it comes, so that its
 * rows die young. Those that wait for the rest of a chunk get old, and a full collection frees them by the hundred thousand, under a
 * lock of the allocator that the event loop needs for every message of this thread.
 */
async function gathered(cursor: Cursor, writer: ChunkWriter, leastBytes: number) {
  const chunks: Uint8Array[] = [];
  do {
    const page = await cursor.next();
    if (page.length === 0) break;
    for (const row of page) {
      const weight = writer.weight + row[0].length + row[1].length;
      if (writer.rows > 0 && weight > chunkBytes) chunks.push(writer.take());
      writer.add(row);
    }
  } while (chunks.length === 0 && writer.weight < leastBytes);
  if (writer.rows > 0) chunks.push(writer.take());
  return chunks;
}

function assertSum(path: string, sum: string, wanted: string): void {
  if (sum === wanted) return;
  throw new WeirError(
    "Corrupt",
    `Cannot hand out the state in "${path}": its rows sum to ${sum}, wanted ${wanted}; what the disk holds is not ` +
      "what was written. Replace this master: weir cluster replace NAME",
  );
}

/** All chunks that a cursor gives; it is closed behind them. */
export async function* chunksOf(cursor: ChunkCursor): AsyncGenerator<Uint8Array> {
  try {
    for (;;) {
      const chunk = await cursor.next();
      if (chunk === undefined) return;
      yield chunk;
    }
  } finally {
    await cursor.close();
  }
}

/** Their rows, a page for each chunk. */
export async function* rowsOf(cursor: ChunkCursor): AsyncGenerator<readonly KeyValue[]> {
  for await (const chunk of chunksOf(cursor)) yield decodeChunk(chunk);
}
