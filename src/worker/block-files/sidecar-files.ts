/**
 * Names sidecars (the metadata files next to each block file) and reads them in bulk. The reads are
 * synchronous, which is much cheaper than using the thread pool, so they need their own thread.
 */
import { closeSync, openSync, readSync, statSync } from "node:fs";
import { join } from "node:path";

/**
 * Returns the paths of a block file's two metadata files: the main one, and an optional newer
 * version that has not been fsynced.
 */
export function sidecarsOf(path: string): readonly [string, string] {
  return [`${path}.meta`, `${path}.unsynced`];
}

export interface FilesRequest {
  /** The directory of the block files. */
  readonly path: string;
  readonly keys: readonly string[];
  /** The block files in `keys` that have an `.unsynced` metadata file besides the main one. */
  readonly withTwo: ReadonlySet<string>;
}

/**
 * Results for as many of the requested block files as fit in one batch: at least one, in request
 * order. Decode with `filesOf`.
 */
export interface FilesReply {
  /** The contents of the block files' metadata files, concatenated. */
  readonly sidecars: Uint8Array;
  /**
   * Four values per block file: main sidecar size, unsynced sidecar size (0 if none), data size and
   * data mtime. A size is `notRead` if the file was unreadable or too large.
   */
  readonly values: Float64Array;
}

const valuesEach = 4;
const notRead = -1;

/** What was read for one block file: its metadata files, and the size and mtime of its data. */
export interface ReadFiles {
  readonly sidecars: readonly Buffer[];
  /** Size of the data file in bytes. */
  readonly size: number;
  /** Wall-clock time at which the block file's data was last written. */
  readonly writtenMs: number;
}

/** Size and time limits per batch, so that a slow disk still responds promptly. */
const enoughBytes = 512 * 1024;
const enoughMs = 100;

export function readFiles({ path, keys, withTwo }: FilesRequest): FilesReply {
  const endMs = performance.now() + enoughMs;
  // Over-allocating is cheap, because untouched pages use no physical memory.
  const memory = Buffer.allocUnsafeSlow(2 * enoughBytes);
  const values = new Float64Array(valuesEach * keys.length);
  let used = 0;
  let count = 0;
  const read = (file: string): number => {
    const length = readTo(memory.subarray(used), file);
    used += Math.max(0, length);
    return length;
  };
  for (const key of keys) {
    const data = join(path, key);
    const [main, beside] = sidecarsOf(data);
    const lengths = [read(main), withTwo.has(key) ? read(beside) : 0];
    values.set([...lengths, ...written(data)], valuesEach * count++);
    if (used > enoughBytes || performance.now() > endMs) break;
  }
  const sidecars = Uint8Array.from(memory.subarray(0, used));
  return { sidecars, values: values.slice(0, valuesEach * count) };
}

/** Decodes a reply. An entry is undefined if any of its files could not be read. */
export function filesOf({ sidecars, values }: FilesReply): readonly (ReadFiles | undefined)[] {
  const found: (ReadFiles | undefined)[] = [];
  let at = 0;
  const next = (length: number): Buffer => {
    at += length;
    return Buffer.from(sidecars.buffer, sidecars.byteOffset + at - length, length);
  };
  for (let i = 0; i < values.length; i += valuesEach) {
    const row = values.subarray(i, i + valuesEach);
    const [main = notRead, beside = notRead, size = notRead, writtenMs = 0] = row;
    const read = [main, beside].filter((length) => length > 0).map(next);
    const isAll = main > 0 && beside !== notRead && size !== notRead;
    found.push(isAll ? { sidecars: read, size, writtenMs } : undefined);
  }
  return found;
}

/** Reads a whole file; returns its length. */
function readTo(buffer: Buffer, path: string): number {
  let file: number | undefined;
  try {
    file = openSync(path, "r");
    const length = readSync(file, buffer, 0, buffer.length, 0);
    return length < buffer.length ? length : notRead;
  } catch {
    // Ignore the error here. The startup scan retries this block file individually and handles it
    // then.
    return notRead;
  } finally {
    if (file !== undefined) closeSync(file);
  }
}

function written(path: string): readonly [bytes: number, atMs: number] {
  try {
    const { size, mtimeMs } = statSync(path);
    return [size, mtimeMs];
  } catch {
    return [notRead, 0];
  }
}
