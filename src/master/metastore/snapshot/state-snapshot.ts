/**
 * Reads the rows of a checkpoint (a point-in-time view of the metastore's files), verifies their
 * checksums and encodes them as chunks (see chunk-codec.ts).
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { WeirError } from "../../../lib/errors.ts";
import { latestIn, type Run, runsOf } from "./checkpoint-entries.ts";
import type { HeldFile } from "./checkpoint.ts";
import { ChunkWriter, decodeChunk } from "./chunk-codec.ts";
import { type RowHash, StateHash } from "../state-hash.ts";
import { metastoreCorruptError, isInternalKey, corruptRowMessage } from "../stored-rows.ts";
import { everything, type KeyRange, type KeyValue } from "../types.ts";
import { checkedValue } from "../row-checksum.ts";

/** Maximum chunk size. A larger row gets its own chunk. */
const chunkBytes = 512 * 1024;
/**
 * Target chunk size for a full snapshot. Each chunk has to wait for the busy main thread, so fewer,
 * larger chunks transfer faster.
 */
const gatheredBytes = 256 * 1024;
/**
 * Target chunk size when reading only a key range. It is small, because decoding a chunk blocks the
 * event loop.
 */
const pageBytes = 32 * 1024;

/** A description of a checkpoint that can be passed to another thread. */
export interface SnapshotSource {
  /** The database directory. */
  readonly path: string;
  readonly files: readonly HeldFile[];
  /** The expected state hash. */
  readonly hash: string;
}

export interface SnapshotReader {
  /** Yields the rows of a range in order, encoded as by `SnapshotRows.chunks`. */
  chunks(range: KeyRange): AsyncIterable<Uint8Array>;
  /** Resolves when the files are no longer in use. */
  close(): Promise<void>;
}

export class SnapshotRows {
  readonly #source: SnapshotSource;
  readonly #onDamage: ((error: WeirError) => void) | undefined;
  #runs: readonly Run[] | undefined;

  /** `onDamage` is called when corruption is detected. */
  constructor(source: SnapshotSource, onDamage?: (error: WeirError) => void) {
    this.#source = source;
    this.#onDamage = onDamage;
  }

  /**
   * Yields the rows of a range in order.
   * @throws WeirError `Corrupt` on corruption, or after a full scan if the state hash differs
   */
  *rows(range: KeyRange): Generator<KeyValue, void> {
    const { path, files } = this.#source;
    this.#runs ??= runsOf(files, (reason) => this.#damaged(reason));
    const sum = new StateHash();
    const hash: RowHash = { low: 0, high: 0 };
    for (const { key, value: row } of latestIn(this.#runs, range)) {
      if (row === undefined || isInternalKey(key)) continue;
      const value = checkedValue(key, row, hash);
      if (value === undefined) throw this.#damaged(corruptRowMessage(key));
      sum.addRow(hash);
      yield [key, value];
    }
    if (isWhole(range)) assertChecksum(path, sum.digest(), this.#source.hash);
  }

  /** Like `rows`, but yields encoded chunks, each in its own buffer. */
  *chunks(range: KeyRange): Generator<Uint8Array, void> {
    const minBytes = isWhole(range) ? gatheredBytes : pageBytes;
    const writer = new ChunkWriter();
    for (const row of this.rows(range)) {
      const weight = writer.weight + row[0].length + row[1].length;
      if (writer.rows > 0 && weight > chunkBytes) yield writer.take();
      writer.add(row);
      if (writer.weight >= minBytes) yield writer.take();
    }
    if (writer.rows > 0) yield writer.take();
  }

  #damaged(reason: string): WeirError {
    const error = metastoreCorruptError(this.#source.path, reason);
    this.#onDamage?.(error);
    return error;
  }
}

/** Returns a reader that runs on the current thread, one chunk per event loop iteration. */
export function readOnCurrentThread(rows: SnapshotRows): SnapshotReader {
  let isClosed = false;
  return {
    async *chunks(range) {
      const chunks = rows.chunks(range);
      for (;;) {
        await nextTurn();
        if (isClosed) throw new WeirError("Unavailable", "Cannot read a snapshot: it is closed");
        const { done, value } = chunks.next();
        if (done === true) return;
        yield value;
      }
    },
    close: async () => {
      isClosed = true;
    },
  };
}

/** Decodes each chunk into a page of rows. */
export async function* rowsOf(
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<readonly KeyValue[], void, undefined> {
  for await (const chunk of chunks) yield decodeChunk(chunk);
}

function isWhole({ from, to }: KeyRange): boolean {
  return from === everything.from && to === everything.to;
}

function assertChecksum(path: string, sum: string, expected: string): void {
  if (sum === expected) return;
  throw new WeirError(
    "Corrupt",
    `Cannot export the state in "${path}": its state hash is ${sum}, expected ${expected}; ` +
      "the data on disk is corrupt. Replace this master: weir cluster replace NAME",
  );
}
