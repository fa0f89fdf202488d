/**
 * Names sidecars (the metadata files next to each block file) and reads them in bulk. The reads are
 * synchronous, which is much cheaper than using the thread pool, so they need their own thread.
 */
import { readFileSync, statSync } from "node:fs";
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

/** What was read for one block file: its metadata files, and the size and mtime of its data. */
export interface ReadFiles {
  readonly sidecars: readonly Uint8Array[];
  /** Size of the data file in bytes. */
  readonly size: number;
  /** Wall-clock time at which the block file's data was last written. */
  readonly writtenMs: number;
}

/** Size and time limits per batch, so that a slow disk still responds promptly. */
const enoughBytes = 512 * 1024;
const enoughMs = 100;

/**
 * Returns results for as many of the requested block files as fit in one batch: at least one, in
 * request order. A result is undefined if any of its files could not be read.
 */
export function readFiles({ path, keys, withTwo }: FilesRequest): (ReadFiles | undefined)[] {
  const endMs = performance.now() + enoughMs;
  const found: (ReadFiles | undefined)[] = [];
  // The sidecars share one buffer, because each buffer of a message costs its receiver an allocation.
  const memory = Buffer.alloc(2 * enoughBytes);
  let used = 0;
  const read = (file: string) => {
    const bytes = readFileSync(file);
    memory.set(bytes, used);
    return memory.subarray(used, (used += bytes.length));
  };
  for (const key of keys) {
    const data = join(path, key);
    try {
      const { size, mtimeMs: writtenMs } = statSync(data);
      const files = sidecarsOf(data).slice(0, withTwo.has(key) ? 2 : 1);
      found.push({ sidecars: files.map(read), size, writtenMs });
    } catch {
      // The file is unreadable or too large. The startup scan retries it individually.
      found.push(undefined);
    }
    if (used > enoughBytes || performance.now() > endMs) break;
  }
  return found;
}
