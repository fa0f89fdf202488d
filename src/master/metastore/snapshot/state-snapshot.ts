/** The rows of a checkpoint on their way out: checked, summed up, and in chunks (chunk-codec.ts). */
import { setImmediate as nextTurn } from "node:timers/promises";
import { WeirError } from "../../../lib/errors.ts";
import { latestIn, type Run, runsOf } from "./checkpoint-entries.ts";
import type { HeldFile } from "./checkpoint.ts";
import { ChunkWriter, decodeChunk } from "./chunk-codec.ts";
import { type RowHash, StateHash } from "../state-hash.ts";
import { damage, isOwnKey, notWritten } from "../stored-rows.ts";
import { everything, type KeyRange, type KeyValue } from "../types.ts";
import { checkedValue } from "../row-checksum.ts";

/** A row that is larger is a chunk of its own. */
const chunkBytes = 512 * 1024;
/**
 * Bytes that a chunk of the whole state has at least, but for the last one. Each costs its sender some turns of an event loop that has
 * other things to do: with small ones it was these that a new member waited for.
 */
const gatheredBytes = 256 * 1024;
/** Of a chunk of a range, whose reader takes it apart in one turn. */
const pageBytes = 32 * 1024;

/** A state as of one moment, as it is told to another thread. */
export interface SnapshotSource {
  /** Of the database. */
  readonly path: string;
  readonly files: readonly HeldFile[];
  /** What its rows must sum up to. */
  readonly hash: string;
}

/** Somebody who reads a snapshot. */
export interface SnapshotReader {
  /** The rows of a range in order, as `SnapshotRows.chunks` gives them. */
  chunks(range: KeyRange): AsyncIterable<Uint8Array>;
  /** The files are not read any more when it resolves. */
  close(): Promise<void>;
}

export class SnapshotRows {
  readonly #source: SnapshotSource;
  readonly #onDamage: ((error: WeirError) => void) | undefined;
  #runs: readonly Run[] | undefined;

  /** `onDamage` is told when what is read is not what was written. */
  constructor(source: SnapshotSource, onDamage?: (error: WeirError) => void) {
    this.#source = source;
    this.#onDamage = onDamage;
  }

  /**
   * The rows of a range in order.
   * @throws WeirError `Corrupt` at what is damaged; of `everything`, also in the place of the end where the rows do not sum up
   */
  *rows(range: KeyRange): Generator<KeyValue, void> {
    const { path, files } = this.#source;
    this.#runs ??= runsOf(files, (reason) => this.#damaged(reason));
    const sum = new StateHash();
    const hash: RowHash = { low: 0, high: 0 };
    for (const { key, value: row } of latestIn(this.#runs, range)) {
      if (row === undefined || isOwnKey(key)) continue;
      const value = checkedValue(key, row, hash);
      if (value === undefined) throw this.#damaged(notWritten(key));
      sum.addRow(hash);
      yield [key, value];
    }
    if (isWhole(range)) assertChecksum(path, sum.digest(), this.#source.hash);
  }

  /** The same in chunks, each in memory of its own. */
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
    const error = damage(this.#source.path, reason);
    this.#onDamage?.(error);
    return error;
  }
}

/** Reads in this thread, a chunk in each turn of its event loop. */
export function readHere(rows: SnapshotRows): SnapshotReader {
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

/** The rows of chunks, a page for each. */
export async function* rowsOf(
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<readonly KeyValue[], void, undefined> {
  for await (const chunk of chunks) yield decodeChunk(chunk);
}

function isWhole({ from, to }: KeyRange): boolean {
  return from === everything.from && to === everything.to;
}

function assertChecksum(path: string, sum: string, wanted: string): void {
  if (sum === wanted) return;
  throw new WeirError(
    "Corrupt",
    `Cannot hand out the state in "${path}": its rows sum to ${sum}, wanted ${wanted}; what the disk holds is not ` +
      "what was written. Replace this master: weir cluster replace NAME",
  );
}
