/**
 * What has left the log in memory while a follower still needs it: the snapshot of a large state takes minutes, and commands go on.
 * Without it that follower would need the next snapshot when it has installed one, and so on for as long as the cluster is busy. It
 * lies in files without names, as the appends that the follower is to get.
 *
 * Invariants
 * 1. All entries are committed, so whoever leads may send them in any term. The parts follow each other without a gap.
 * 2. Nothing depends on it: when it is too long, or its disk is full or fails, all of it goes, and the follower gets another snapshot.
 */
import { rm, statfs } from "node:fs/promises";
import { join } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { decodeMessage, encodeMessage } from "../messages.ts";
import type { Entry, Index, Message, NodeId, Term } from "../types.ts";
import { SnapshotSpool } from "./snapshot-spool.ts";

type Append = Extract<Message, { kind: "append" }>;

/** With payloads of so many bytes an append takes no further entry. */
const appendBytes = 512 * 1024;
/** Of the most that it may take, so much stays free on its disk: journal and state come first. */
const minFreePart = 1 / 4;
/** With so much of the most that it may take, the rest is needed for the end of a snapshot, its installation, and catching up. */
const fillingPart = 1 / 2;
/** Parts that may wait for the disk, in memory: as much again as the log holds. */
const maxUnwritten = 16;
const nobody = "" as NodeId;

export interface LogOverflowOptions {
  /** Made when it is missing. */
  readonly directory: string;
  /** It may have one part more. */
  readonly maxBytes: number;
  readonly isDiskFull: () => boolean;
  readonly logger: Logger;
}

/** What leaves the log at one time: at least one entry, behind that of `prevIndex` and `prevTerm`. */
export interface Stretch {
  readonly prevIndex: Index;
  readonly prevTerm: Term;
  readonly lastIndex: Index;
  readonly entries: Iterable<Entry>;
}

/** A stretch on disk, or on its way there. */
interface Part {
  readonly prevIndex: number;
  readonly lastIndex: number;
  /** Undefined: it could not be written. */
  readonly spool: Promise<SnapshotSpool | undefined>;
}

export class LogOverflow {
  readonly #options: LogOverflowOptions;
  #parts: Part[] = [];
  /** Files are written and removed one after the other. */
  #work: Promise<unknown> = Promise.resolve();
  #unwritten = 0;
  /** Of the files that are open. */
  #bytes = 0;
  #isClosed = false;

  constructor(options: LogOverflowOptions) {
    this.#options = options;
  }

  /** Whether it has so much that the snapshots before it have to arrive soon. */
  get isFilling(): boolean {
    return this.#bytes >= this.#options.maxBytes * fillingPart;
  }

  /** Whether it has what follows that index. */
  follows(index: number): boolean {
    return this.#partBehind(index) !== undefined;
  }

  /** Takes entries that leave the log. The slowest follower goes on behind `needed`. */
  keep(stretch: Stretch, needed: number): void {
    const { prevIndex, lastIndex } = stretch;
    if (this.#parts.at(-1)?.lastIndex !== prevIndex) this.forget();
    // What lies between is gone already.
    if (needed < (this.#parts[0]?.prevIndex ?? prevIndex) || this.#isClosed) return;
    if (this.#unwritten >= maxUnwritten) {
      this.#giveUp("its disk is too slow");
      return;
    }
    this.#unwritten++;
    const spool = this.#work.then(() => this.#write(stretch));
    this.#work = spool.then(() => this.#unwritten--);
    this.#parts.push({ prevIndex, lastIndex, spool });
  }

  /** Removes the parts that end at or before an index; by default, and when the disk is full, all. */
  forget(upTo = Number.POSITIVE_INFINITY): void {
    const { isDiskFull } = this.#options;
    while (this.#parts.length > 0 && (this.#parts[0]!.lastIndex <= upTo || isDiskFull())) {
      const part = this.#parts.shift()!;
      this.#work = this.#work.then(() => this.#remove(part));
    }
  }

  /** The appends for a follower that has the log up to `match`, as far as there are any. Sender, receiver and term are the caller's to say. */
  async *appendsBehind(match: number): AsyncGenerator<Append, void, undefined> {
    for (let part = this.#partBehind(match); part !== undefined; ) {
      try {
        for await (const chunk of (await part.spool)?.chunks() ?? []) {
          const bytes = Buffer.from(chunk.buffer, chunk.byteOffset, chunk.length);
          const append = decodeMessage(bytes, nobody, nobody) as Append;
          if (append.commit > match) yield append;
        }
      } catch (thrown) {
        if (this.#parts.includes(part)) this.#giveUp(String(thrown));
        return;
      }
      part = this.#partBehind(part.lastIndex);
    }
  }

  /** Resolves when no file is open any more. */
  async close(): Promise<void> {
    this.#isClosed = true;
    this.forget();
    await this.#work;
  }

  #partBehind(index: number): Part | undefined {
    return this.#parts.find(({ prevIndex, lastIndex }) => prevIndex <= index && index < lastIndex);
  }

  async #write(stretch: Stretch): Promise<SnapshotSpool | undefined> {
    // It was forgotten before its turn.
    if (!this.follows(stretch.prevIndex)) return undefined;
    const path = join(this.#options.directory, "log.overflow");
    let spool: SnapshotSpool | undefined;
    try {
      spool = await SnapshotSpool.create(path);
      await rm(path);
      await this.#needSpace();
      for (const append of appendsOf(stretch)) await spool.add(encodeMessage(append));
      await spool.sync();
      this.#bytes += spool.bytes;
      return spool;
    } catch (thrown) {
      await spool?.remove().catch(() => undefined);
      this.#giveUp(String(thrown));
      return undefined;
    }
  }

  async #needSpace(): Promise<void> {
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
    // Its room is given back with the process at the latest.
    await written?.remove().catch(() => undefined);
  }

  #giveUp(why: string): void {
    const message = "the log behind a snapshot is kept no longer: its follower will need another";
    this.#options.logger.warn({ why }, message);
    this.forget();
  }
}

/** Each says that all of it is committed. */
function* appendsOf(stretch: Stretch): Generator<Append, void, undefined> {
  let { prevIndex, prevTerm } = stretch;
  let entries: Entry[] = [];
  let bytes = 0;
  for (const entry of stretch.entries) {
    entries.push(entry);
    bytes += entry.payload.length;
    const { index: commit, term } = entry;
    if (bytes < appendBytes && commit < stretch.lastIndex) continue;
    yield { kind: "append", from: nobody, to: nobody, term, prevIndex, prevTerm, entries, commit };
    [prevIndex, prevTerm, entries, bytes] = [commit, term, [], 0];
  }
}
