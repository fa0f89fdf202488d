/**
 * Keeps compacted log entries in temporary files while a follower still needs them. Sending a large
 * snapshot takes minutes. If the entries written meanwhile were gone by then, the follower would
 * need another snapshot and might never catch up.
 *
 * Invariants
 * 1. All entries are committed, so a leader may send them in any term. Each file (a "part")
 *    continues where the previous one ends.
 * 2. The files are optional. If they grow too large or the disk fills or fails, they are discarded
 *    and the follower gets another snapshot.
 */
import { rm, statfs } from "node:fs/promises";
import { join } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { decodeMessage, encodeMessage } from "../messages.ts";
import type { Entry, Index, Message, NodeId, Term } from "../types.ts";
import { SnapshotSpool } from "./snapshot-transfer/spool.ts";

type Append = Extract<Message, { kind: "append" }>;

/** Target payload size of one append message. */
const appendBytes = 512 * 1024;
/** Fraction of `maxBytes` that must remain free on disk for the journal and metastore. */
const minFreePart = 1 / 4;
/** Once the saved entries reach this fraction of `maxBytes`, snapshot transfers become urgent. */
const fillingPart = 1 / 2;
/** Maximum number of entry ranges waiting in memory to be written to disk. */
const maxUnwritten = 16;
const nobody = "" as NodeId;

export interface LogOverflowOptions {
  /** Directory for the overflow files. Created if missing. */
  readonly directory: string;
  /** Limit on the total size of the files. The last file written may exceed it. */
  readonly maxBytes: number;
  readonly isDiskFull: () => boolean;
  readonly logger: Logger;
}

/** A non-empty range of compacted entries that follows `prevIndex` and `prevTerm`. */
export interface EntryRange {
  readonly prevIndex: Index;
  readonly prevTerm: Term;
  readonly lastIndex: Index;
  readonly entries: Iterable<Entry>;
}

/** A range of entries that is on disk or queued for writing. */
interface Part {
  readonly prevIndex: number;
  readonly lastIndex: number;
  /** The file that holds these entries, or undefined if writing it failed or was skipped. */
  readonly spool: Promise<SnapshotSpool | undefined>;
}

export class LogOverflow {
  readonly #options: LogOverflowOptions;
  #parts: Part[] = [];
  /** Serializes file writes and deletions. */
  #work: Promise<unknown> = Promise.resolve();
  #unwritten = 0;
  /** Total size of the open files. */
  #bytes = 0;
  #isClosed = false;

  constructor(options: LogOverflowOptions) {
    this.#options = options;
  }

  /**
   * Whether the log entries spilled to disk are nearing their size limit. Snapshot transfers must
   * then finish soon, before the entries have to be discarded.
   */
  get isFilling(): boolean {
    return this.#bytes >= this.#options.maxBytes * fillingPart;
  }

  /** Returns whether the entry after `index` is among the compacted entries saved here. */
  follows(index: number): boolean {
    return this.#partAfter(index) !== undefined;
  }

  /**
   * Saves entries to disk before compaction drops them from the log. `needed` is the last index
   * that the slowest follower has.
   */
  keep(range: EntryRange, needed: number): void {
    const { prevIndex, lastIndex } = range;
    if (this.#parts.at(-1)?.lastIndex !== prevIndex) this.forget();
    // These entries are useless if earlier ones that the follower needs are already gone.
    if (needed < (this.#parts[0]?.prevIndex ?? prevIndex) || this.#isClosed) return;
    if (this.#unwritten >= maxUnwritten) {
      this.#discard("its disk is too slow");
      return;
    }
    this.#unwritten++;
    const spool = this.#work.then(() => this.#write(range));
    this.#work = spool.then(() => this.#unwritten--);
    this.#parts.push({ prevIndex, lastIndex, spool });
  }

  /** Deletes the files whose entries all have an index up to `upTo`, or all if the disk is full. */
  forget(upTo = Number.POSITIVE_INFINITY): void {
    const { isDiskFull } = this.#options;
    while (this.#parts.length > 0 && (this.#parts[0]!.lastIndex <= upTo || isDiskFull())) {
      const part = this.#parts.shift()!;
      this.#work = this.#work.then(() => this.#remove(part));
    }
  }

  /**
   * Yields append messages with the stored entries after index `match`. The caller must set their
   * sender, receiver and term.
   */
  async *appendsAfter(match: number): AsyncGenerator<Append, void, undefined> {
    for (let part = this.#partAfter(match); part !== undefined;) {
      try {
        for await (const chunk of (await part.spool)?.chunks() ?? []) {
          const bytes = Buffer.from(chunk.buffer, chunk.byteOffset, chunk.length);
          const append = decodeMessage(bytes, nobody, nobody) as Append;
          if (append.commit > match) yield append;
        }
      } catch (thrown) {
        if (this.#parts.includes(part)) this.#discard(String(thrown));
        return;
      }
      part = this.#partAfter(part.lastIndex);
    }
  }

  /** Discards all saved entries and closes their files. */
  async close(): Promise<void> {
    this.#isClosed = true;
    this.forget();
    await this.#work;
  }

  #partAfter(index: number): Part | undefined {
    return this.#parts.find(({ prevIndex, lastIndex }) => prevIndex <= index && index < lastIndex);
  }

  async #write(range: EntryRange): Promise<SnapshotSpool | undefined> {
    // Skip the write if these entries were discarded while it was queued.
    if (!this.follows(range.prevIndex)) return undefined;
    const path = join(this.#options.directory, "log.overflow");
    let spool: SnapshotSpool | undefined;
    try {
      spool = await SnapshotSpool.create(path);
      await rm(path);
      await this.#requireSpace();
      for (const append of appendsOf(range)) await spool.add(encodeMessage(append));
      await spool.sync();
      this.#bytes += spool.bytes;
      return spool;
    } catch (thrown) {
      await spool?.remove().catch(() => undefined);
      this.#discard(String(thrown));
      return undefined;
    }
  }

  async #requireSpace(): Promise<void> {
    const { directory, maxBytes } = this.#options;
    const operation = `Cannot keep more than ${this.#bytes} bytes of the log in "${directory}"`;
    if (this.#bytes >= maxBytes) {
      throw new WeirError("NoSpace", `${operation}: raise master.retainedBytes`);
    }
    const { bavail, bsize } = await statfs(directory);
    if (bavail * bsize < maxBytes * minFreePart) {
      throw new WeirError("NoSpace", `${operation}: its disk is nearly full`);
    }
  }

  async #remove({ spool }: Part): Promise<void> {
    const written = await spool;
    this.#bytes -= written?.bytes ?? 0;
    // Ignore errors. The file is already unlinked, so its space is freed at process exit at the
    // latest.
    await written?.remove().catch(() => undefined);
  }

  #discard(reason: string): void {
    const message = "discarding the log overflow; the follower will need another snapshot";
    this.#options.logger.warn({ reason }, message);
    this.forget();
  }
}

/** Splits a range into append messages, each marking its own entries as committed. */
function* appendsOf(range: EntryRange): Generator<Append, void, undefined> {
  let { prevIndex, prevTerm } = range;
  let entries: Entry[] = [];
  let bytes = 0;
  for (const entry of range.entries) {
    entries.push(entry);
    bytes += entry.payload.length;
    const { index: commit, term } = entry;
    if (bytes < appendBytes && commit < range.lastIndex) continue;
    yield { kind: "append", from: nobody, to: nobody, term, prevIndex, prevTerm, entries, commit };
    [prevIndex, prevTerm, entries, bytes] = [commit, term, [], 0];
  }
}
