/**
 * Which files describe a block file, and reading those of very many: one small file after the other, with calls that wait for the
 * disk. That costs a tenth of having each of them made by another thread, and is for a thread alone.
 */
import { closeSync, openSync, readSync, statSync } from "node:fs";
import { join } from "node:path";

/** The sidecar, and the one beside it that was written later and not synced. */
export function sidecarsOf(path: string): readonly [string, string] {
  return [`${path}.meta`, `${path}.unsynced`];
}

export interface FilesRequest {
  /** The directory of the block files. */
  readonly path: string;
  readonly keys: readonly string[];
  /** Those of them with a sidecar that was not synced. */
  readonly withTwo: ReadonlySet<string>;
}

/** What was read of the first of them, at least of one: see `filesOf`. */
export interface FilesReply {
  /** The sidecars, one after the other. */
  readonly sidecars: Uint8Array;
  /**
   * Of each block file `valuesEach`: bytes of the sidecar, and of the one beside it, 0 where there is none; bytes of the data, and
   * when that was last written. What could not be read, or is too much for this, is `notRead`.
   */
  readonly values: Float64Array;
}

const valuesEach = 4;
const notRead = -1;

/** The files of one block file. */
export interface ReadFiles {
  readonly sidecars: readonly Buffer[];
  /** Bytes of the data. */
  readonly size: number;
  /** Wall time at which its data was last written. */
  readonly writtenMs: number;
}

/** An answer ends when so much was read, or it took so long: nobody waits for many files of a slow disk. */
const enoughBytes = 512 * 1024;
const enoughMs = 100;

export function readFiles({ path, keys, withTwo }: FilesRequest): FilesReply {
  const endMs = performance.now() + enoughMs;
  // Of what is not used the system gives nothing.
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

/** What an answer says of each block file; `undefined` where not all could be read. */
export function filesOf({ sidecars, values }: FilesReply): readonly (ReadFiles | undefined)[] {
  const found: (ReadFiles | undefined)[] = [];
  let at = 0;
  const next = (length: number): Buffer => {
    at += length;
    return Buffer.from(sidecars.buffer, sidecars.byteOffset + at - length, length);
  };
  for (let i = 0; i < values.length; i += valuesEach) {
    const of = values.subarray(i, i + valuesEach);
    const [main = notRead, beside = notRead, size = notRead, writtenMs = 0] = of;
    const read = [main, beside].filter((length) => length > 0).map(next);
    const isAll = main > 0 && beside !== notRead && size !== notRead;
    found.push(isAll ? { sidecars: read, size, writtenMs } : undefined);
  }
  return found;
}

/** Reads a whole file; returns its length. */
function readTo(space: Buffer, path: string): number {
  let file: number | undefined;
  try {
    file = openSync(path, "r");
    const length = readSync(file, space, 0, space.length, 0);
    return length < space.length ? length : notRead;
  } catch {
    // Who looks at the block file by itself hears what is wrong.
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
