/** The access patterns whose cost the tests limit and `bench reads` measures. */
import { createHash } from "node:crypto";
import type { DataSet } from "../servers/synthetic-bucket.ts";

const kib = 1024;
const gib = 1024 ** 3;
const imageBytes = 100_000;

export interface Read {
  readonly file: number;
  readonly offset: number;
  readonly length: number;
}

export interface ReadCase {
  readonly summary: string;
  readonly set: DataSet;
  readonly reads: readonly Read[];
}

export const readCases = {
  /** Readers of Parquet, HDF5 and video start this way. */
  headers: {
    summary: "the first and last 64 KiB of 30 files of 1 GiB",
    set: { files: 30, perDirectory: 30, fileBytes: gib },
    reads: upTo(30).flatMap((file) =>
      [0, gib - 64 * kib].map((offset) => ({ file, offset, length: 64 * kib })),
    ),
  },
  /** A sharded zarr array. */
  ranges: {
    summary: "400 scattered ranges of 256 KiB in an object of 1 TiB",
    set: { files: 1, perDirectory: 1, fileBytes: 1024 * gib },
    reads: distinctBelow((1023 * gib) / 4096, 400).map((unit) => {
      return { file: 0, offset: unit * 4096, length: 256 * kib };
    }),
  },
  sample: wholeFiles({ files: 100_000_000, perDirectory: 10_000, fileBytes: imageBytes }, 2000),
  flat: wholeFiles({ files: 300_000, perDirectory: 300_000, fileBytes: imageBytes }, 500),
  epoch: wholeFiles({ files: 5000, perDirectory: 100, fileBytes: imageBytes }),
  scan: wholeFiles({ files: 1, perDirectory: 1, fileBytes: gib }),
  /** Twice as large as `oversizedCacheBytes`. */
  oversized: wholeFiles({ files: 2000, perDirectory: 100, fileBytes: 256 * kib }),
} satisfies Record<string, ReadCase>;

/** The capacity of all workers together for the case `oversized`. */
export const oversizedCacheBytes = 250 * 1024 * kib;

/** Returns a case that reads `count` random files from start to end. */
export function wholeFiles(set: DataSet, count = set.files): ReadCase {
  const { files, perDirectory, fileBytes: length } = set;
  const chosen = count === files ? upTo(files) : distinctBelow(files, count);
  return {
    summary: `${count} of ${files} files of ${length} bytes, ${perDirectory} per directory`,
    set,
    reads: chosen.map((file) => ({ file, offset: 0, length })),
  };
}

/** Returns the reads in a random order that depends only on `seed`. */
export function shuffled<T>(reads: readonly T[], seed: number): T[] {
  const result = [...reads];
  for (let last = result.length - 1; last > 0; last--) {
    const other = hashOf(`${seed} ${last}`) % (last + 1);
    [result[last], result[other]] = [result[other]!, result[last]!];
  }
  return result;
}

export function bytesOf(reads: readonly Read[]): number {
  return reads.reduce((sum, { length }) => sum + length, 0);
}

function distinctBelow(limit: number, count: number): number[] {
  const chosen = new Set<number>();
  for (let draw = 0; chosen.size < count; draw++) chosen.add(hashOf(String(draw)) % limit);
  return [...chosen];
}

function hashOf(text: string): number {
  return createHash("sha256").update(text).digest().readUIntBE(0, 6);
}

function upTo(length: number): number[] {
  return Array.from({ length }, (_, index) => index);
}
