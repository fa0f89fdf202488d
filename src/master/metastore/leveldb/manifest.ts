/** LevelDB's manifest: a log of the changes to which of its files count (`VersionEdit` of its sources). Pure. */
import { Bytes, keyTrailerBytes } from "./encoding.ts";

/** The tags of its records. */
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

/** The keys of a table, both included. */
export interface KeySpan {
  readonly min: string;
  readonly greatest: string;
}

/** Which files count, by their numbers: others are being written or were left by a crash, and LevelDB removes them. */
export interface Live {
  readonly tables: ReadonlyMap<number, KeySpan>;
  /** Logs before this one are in tables. */
  readonly firstLog: number;
}

/** Undefined: what was appended to the manifest is none of what LevelDB writes. */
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
        // Its level, its number, its size.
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
