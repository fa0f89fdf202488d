/**
 * Summarizes the journal of a stopped master and extracts the log entries that are readable, even
 * if the journal is corrupt.
 */
import { WeirError } from "../lib/errors.ts";
import type { Entry, HardState, Index, Term } from "../raft/types.ts";
import type { ReadableFiles } from "./files.ts";
import type { JournalRecord } from "./format.ts";
import { inspectJournal, verifyJournal } from "./inspect.ts";
import type { JournalIdentity } from "../raft/journal.ts";

/** An inclusive range, or undefined if empty. */
export type Span = { readonly first: number; readonly last: number } | undefined;

export interface SegmentSummary {
  readonly name: string;
  /** The format version, or undefined if the header is unreadable. */
  readonly version: number | undefined;
  readonly sizeBytes: number;
  recordCount: number;
  /** Index range of the segment's entries, including superseded ones. */
  indexes: Span;
  terms: Span;
}

export interface JournalProblem {
  readonly segment: string;
  /** Byte offset in the segment file. */
  readonly offset: number;
  readonly problem: string;
}

export interface JournalSummary {
  readonly directory: string;
  readonly identity: JournalIdentity | undefined;
  readonly hardState: HardState | undefined;
  readonly baseIndex: number;
  readonly baseTerm: number;
  /** Index range of the log, excluding superseded and compacted entries. */
  readonly indexes: Span;
  readonly sizeBytes: number;
  readonly segments: readonly SegmentSummary[];
  /** Unreadable regions, including any torn tail. */
  readonly problems: readonly JournalProblem[];
  /** The error message that opening the journal would fail with, if any. */
  readonly refusal: string | undefined;
}

export interface ReadableLog {
  readonly summary: JournalSummary;
  /** Entries in index order, with gaps where frames are unreadable. */
  readonly entries: readonly Entry[];
}

/** Reads all readable entries. For an intact journal, the result matches normal recovery. */
export async function readLog(files: ReadableFiles): Promise<ReadableLog> {
  const log = new Log();
  const segments: SegmentSummary[] = [];
  const problems: JournalProblem[] = [];
  for await (const found of inspectJournal(files)) {
    const { segment: name } = found;
    switch (found.kind) {
      case "segment":
        segments.push({
          name,
          version: found.header?.version,
          sizeBytes: found.sizeBytes,
          recordCount: 0,
          indexes: undefined,
          terms: undefined,
        });
        break;
      case "record":
        countRecord(segments.at(-1)!, found.record);
        log.add(found.record);
        break;
      case "problem":
        problems.push({ segment: name, offset: found.offset, problem: found.problem });
        break;
    }
  }
  const entries = log.entries.filter(({ index }) => index > log.base.index);
  const first = entries[0];
  return {
    summary: {
      directory: files.directory,
      identity: log.identity,
      hardState: log.hardState,
      baseIndex: log.base.index,
      baseTerm: log.base.term,
      indexes: first && { first: first.index, last: entries[entries.length - 1]!.index },
      sizeBytes: segments.reduce((total, { sizeBytes }) => total + sizeBytes, 0),
      segments,
      problems,
      refusal: await openErrorOf(files),
    },
    entries,
  };
}

async function openErrorOf(files: ReadableFiles): Promise<string | undefined> {
  try {
    await verifyJournal(files);
    return undefined;
  } catch (thrown) {
    if (thrown instanceof WeirError) return thrown.message;
    throw thrown;
  }
}

/** Rebuilds the log from records, tolerating missing ones. */
class Log {
  identity: JournalIdentity | undefined;
  hardState: HardState | undefined;
  base = { index: 0 as Index, term: 0 as Term };
  entries: Entry[] = [];

  add(record: JournalRecord): void {
    switch (record.type) {
      case "identity":
        this.identity = record.identity;
        return;
      case "hardState":
        this.hardState = { term: record.term, vote: record.vote };
        return;
      case "entry":
        while ((this.entries[this.entries.length - 1]?.index ?? 0) >= record.entry.index) {
          this.entries.pop();
        }
        this.entries.push(record.entry);
        return;
      case "base":
      case "reset":
        this.base = { index: record.index, term: record.term };
        if (record.type === "reset") this.entries = [];
        return;
      case "link":
      case "next":
        return;
    }
  }
}

function countRecord(segment: SegmentSummary, record: JournalRecord): void {
  segment.recordCount++;
  if (record.type !== "entry") return;
  segment.indexes = widened(segment.indexes, record.entry.index);
  segment.terms = widened(segment.terms, record.entry.term);
}

function widened(span: Span, value: number): Span {
  if (span === undefined) return { first: value, last: value };
  return { first: Math.min(span.first, value), last: Math.max(span.last, value) };
}
