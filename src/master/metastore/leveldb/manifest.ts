/** Parses LevelDB's manifest, a log of `VersionEdit` records that defines the live files. Pure. */
import { Bytes, keyTrailerBytes } from "./encoding.ts";

/** `VersionEdit` field tags. */
const edit = {
  comparator: 1,
  logNumber: 2,
  nextFile: 3,
  lastSequence: 4,
  compactPointer: 5,
  deletedFile: 6,
  newFile: 7,
  previousLog: 9,
} as const;

/** A table's inclusive key range. */
export interface KeySpan {
  readonly min: string;
  readonly greatest: string;
}

/** The live files, by number. Any other file is still being written or is left from a crash. */
export interface Live {
  readonly tables: ReadonlyMap<number, KeySpan>;
  /** Number of the oldest write-ahead log still needed. Older ones were compacted into tables. */
  readonly firstLog: number;
}

/** Replays the manifest. Returns undefined if it contains an unknown tag. */
export function liveIn(appends: readonly Buffer[]): Live | undefined {
  const tables = new Map<number, KeySpan>();
  let [logNumber, previousLog] = [0, 0];
  for (const append of appends) {
    const bytes = new Bytes(append);
    while (!bytes.isAtEnd) {
      const tag = bytes.number();
      if (tag === edit.comparator) bytes.counted();
      else if (tag === edit.logNumber) logNumber = bytes.number();
      else if (tag === edit.previousLog) previousLog = bytes.number();
      else if (tag === edit.nextFile || tag === edit.lastSequence) bytes.number();
      else if (tag === edit.compactPointer) {
        bytes.number();
        bytes.counted();
      } else if (tag === edit.deletedFile) {
        bytes.number();
        tables.delete(bytes.number());
      } else if (tag === edit.newFile) {
        // The record starts with the level, file number and file size. Only the number is needed.
        const [, number] = [bytes.number(), bytes.number(), bytes.number()];
        tables.set(number, { min: keyOf(bytes.counted()), greatest: keyOf(bytes.counted()) });
      } else return undefined;
    }
  }
  return { tables, firstLog: previousLog === 0 ? logNumber : Math.min(previousLog, logNumber) };
}

function keyOf(bytes: Buffer): string {
  return bytes.toString("latin1", 0, bytes.length - keyTrailerBytes);
}
