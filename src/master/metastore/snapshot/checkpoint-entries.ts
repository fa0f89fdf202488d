/**
 * What a checkpoint holds, read from its tables and logs without LevelDB: all are in order or are put in order, and are merged.
 * That takes a fifth of the time that LevelDB's binding needs to hand out the same rows, and checks the sum of each block, which
 * LevelDB does not. It reads synchronously: for a thread of its own, or for a program that has nothing else to do.
 */
import { readSync } from "node:fs";
import type { HeldFile } from "./checkpoint.ts";
import type { Entry } from "../leveldb/encoding.ts";
import { at, unreadable } from "../leveldb/check.ts";
import { entriesOfBatch, readLog } from "../leveldb/log.ts";
import { type KeySpan, liveIn } from "../leveldb/manifest.ts";
import { entriesOfTable, type TableFile } from "../leveldb/table.ts";
import type { KeyRange } from "../types.ts";

/** Of a page of what is in the logs. */
const pageEntries = 256;

/** Entries by their keys, and of one key the latest first. */
export interface Run extends KeySpan {
  /** Those from a key on, in pages. */
  pages(from: string): Iterator<readonly Entry[], void>;
}

/**
 * The runs of a checkpoint, by their least keys: one for each table, and one with all that is in the logs.
 * `damaged` makes the error for files that are not as they were written, now or when a run is read.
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

/** Where the reading of a run stands: at an entry. */
interface Head {
  readonly pages: Iterator<readonly Entry[], void>;
  page: readonly Entry[];
  place: number;
}

/** The latest entry of each key of a range, in order. A run is begun when its least key is reached: few are read at once. */
export function* latestIn(runs: readonly Run[], { from, to }: KeyRange): Generator<Entry, void> {
  const waiting = runs.filter(({ min, greatest }) => greatest >= from && min < to).reverse();
  let heads: Head[] = [];
  let lastKey: string | undefined;
  for (;;) {
    let first: Head | undefined;
    let entry: Entry | undefined;
    for (const head of heads) {
      const its = head.page[head.place]!;
      if (entry !== undefined && order(its, entry) >= 0) continue;
      first = head;
      entry = its;
    }
    const next = waiting.at(-1);
    if (next !== undefined && (entry === undefined || next.min <= entry.key)) {
      const head = { pages: waiting.pop()!.pages(from), page: [], place: 0 };
      if (advance(head)) heads.push(head);
      continue;
    }
    if (first === undefined || entry === undefined || entry.key >= to) return;
    if (entry.key !== lastKey) yield entry;
    lastKey = entry.key;
    if (!advance(first)) heads = without(heads, first);
  }
}

/** Goes to the next entry; false at the end. */
function advance(head: Head): boolean {
  for (head.place++; head.place >= head.page.length; head.place = 0) {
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

/** Of entries in any order, at least one. */
function runOf(entries: Entry[]): Run {
  entries.sort(order);
  return {
    min: entries[0]!.key,
    greatest: entries.at(-1)!.key,
    *pages(from) {
      for (let place = 0; place < entries.length; place += pageEntries) {
        const end = Math.min(place + pageEntries, entries.length);
        if (entries[end - 1]!.key < from) continue;
        yield entries.slice(place, end).filter(({ key }) => key >= from);
      }
    },
  };
}

/** The end of a manifest may be an append that was in flight. */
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
