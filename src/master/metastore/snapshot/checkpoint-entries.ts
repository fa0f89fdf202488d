/**
 * Reads a LevelDB checkpoint by parsing and merging its table and log files directly. This is
 * faster than the LevelDB binding and verifies block checksums. The I/O is synchronous, so a server
 * must call it from a worker thread.
 */
import { readSync } from "node:fs";
import type { HeldFile } from "./checkpoint.ts";
import type { Entry } from "../leveldb/encoding.ts";
import { at, unreadable } from "../leveldb/check.ts";
import { entriesOfBatch, readLog } from "../leveldb/log.ts";
import { type KeySpan, liveIn } from "../leveldb/manifest.ts";
import { entriesOfTable, type TableFile } from "../leveldb/table.ts";
import type { KeyRange } from "../types.ts";

/** Page size for entries from the write-ahead logs. */
const pageEntries = 256;

/** A run of entries sorted by key, newest first within a key. */
export interface Run extends KeySpan {
  /** Yields pages of entries starting at a key. */
  pages(from: string): Iterator<readonly Entry[], void>;
}

/**
 * Returns a sorted run of entries for each LevelDB table file, and one for all write-ahead logs,
 * ordered by smallest key. `damaged` creates the error that is thrown for a corrupt file.
 */
export function runsOf(files: readonly HeldFile[], damaged: (reason: string) => Error): Run[] {
  const named = new Map(files.map((file) => [file.name, readerOf(file, damaged)]));
  const fileOf = (...names: string[]): TableFile => {
    const file = names.map((name) => named.get(name)).find((each) => each !== undefined);
    if (file === undefined) throw damaged(`"${names[0]!}" is missing`);
    return file;
  };
  const manifest = fileOf(whole(fileOf("CURRENT")).toString("latin1").trimEnd());
  const live = liveIn(appendsOf(manifest));
  if (live === undefined) throw manifest.damaged(0);
  const runs = Array.from(live.tables, ([number, span]): Run => {
    const stem = String(number).padStart(6, "0");
    const table = fileOf(`${stem}.ldb`, `${stem}.sst`);
    return { ...span, pages: (from) => entriesOfTable(table, from) };
  });
  const logged = files
    .filter(({ name }) => name.endsWith(".log") && Number.parseInt(name, 10) >= live.firstLog)
    .flatMap(({ name }) => appendsOf(fileOf(name)).flatMap(entriesOfBatch));
  if (logged.length > 0) runs.push(runOf(logged));
  return runs.sort((a, b) => compare(a.min, b.min));
}

/** The current read position in a run. */
interface Head {
  readonly pages: Iterator<readonly Entry[], void>;
  page: readonly Entry[];
  index: number;
}

/** Yields the newest entry of each key in a range, in order. Runs are opened lazily. */
export function* latestIn(runs: readonly Run[], { from, to }: KeyRange): Generator<Entry, void> {
  const waiting = runs.filter(({ min, greatest }) => greatest >= from && min < to).reverse();
  let heads: Head[] = [];
  let lastKey: string | undefined;
  for (;;) {
    let first: Head | undefined;
    let entry: Entry | undefined;
    for (const head of heads) {
      const its = head.page[head.index]!;
      if (entry !== undefined && order(its, entry) >= 0) continue;
      first = head;
      entry = its;
    }
    const next = waiting.at(-1);
    if (next !== undefined && (entry === undefined || next.min <= entry.key)) {
      const head = { pages: waiting.pop()!.pages(from), page: [], index: 0 };
      if (advance(head)) heads.push(head);
      continue;
    }
    if (first === undefined || entry === undefined || entry.key >= to) return;
    if (entry.key !== lastKey) yield entry;
    lastKey = entry.key;
    if (!advance(first)) heads = without(heads, first);
  }
}

/** Moves to the next entry. Returns false at the end of the run. */
function advance(head: Head): boolean {
  for (head.index++; head.index >= head.page.length; head.index = 0) {
    const next = head.pages.next();
    if (next.done === true) return false;
    head.page = next.value;
  }
  return true;
}

function without(heads: readonly Head[], gone: Head): Head[] {
  return heads.filter((head) => head !== gone);
}

function order(a: Entry, b: Entry): number {
  return compare(a.key, b.key) || b.sequence - a.sequence;
}

function compare(a: string, b: string): number {
  return a < b ? -1 : a === b ? 0 : 1;
}

/** Builds a run from a non-empty, unsorted list of entries. */
function runOf(entries: Entry[]): Run {
  entries.sort(order);
  return {
    min: entries[0]!.key,
    greatest: entries.at(-1)!.key,
    *pages(from) {
      for (let index = 0; index < entries.length; index += pageEntries) {
        const end = Math.min(index + pageEntries, entries.length);
        if (entries[end - 1]!.key < from) continue;
        yield entries.slice(index, end).filter(({ key }) => key >= from);
      }
    },
  };
}

/** Returns a log's records, tolerating a partly written last one. */
function appendsOf(log: TableFile): readonly Buffer[] {
  const { appends, broken } = readLog(whole(log));
  if (broken?.isDamage === true) throw log.damaged(broken.offset);
  return appends;
}

function whole(file: TableFile): Buffer {
  return file.read(0, file.size);
}

function readerOf({ name, fd, size }: HeldFile, damaged: (reason: string) => Error): TableFile {
  return {
    size,
    read: (offset, length) => {
      const bytes = Buffer.allocUnsafe(length);
      let found: number;
      try {
        found = readSync(fd, bytes, 0, length, offset);
      } catch (thrown) {
        throw damaged(unreadable(name, thrown));
      }
      if (found < length) throw damaged(at(name, offset + found));
      return bytes;
    },
    damaged: (offset) => damaged(at(name, offset)),
  };
}
