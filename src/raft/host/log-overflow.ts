/**
 * What has left the log in memory while a follower still needs it: the snapshot of a large state takes minutes, and commands go on.
 * Without it that follower would need the next snapshot when it has installed one, and so on for as long as the cluster is busy. It
 * lies in files without names, as the appends that the follower is to get.
 *
 * Invariants
 * 1. All entries are committed, so whoever leads may send them in any term. The parts follow each other without a gap.
 * 2. Nothing depends on it: when it is too long, or its disk is full or fails, all of it goes, and the follower gets another snapshot.
 */
import { rm } from "node:fs/promises";
import { join } from "node:path";
import type { Logger } from "../../lib/logger.ts";
import { decodeMessage, encodeMessage } from "../messages.ts";
import type { Entry, Index, Message, NodeId, Term } from "../types.ts";
import { SnapshotSpool } from "./snapshot-spool.ts";

type Append = Extract<Message, { kind: "append" }>;

/** Of the payloads of one append. */
const appendBytes = 1024 * 1024;
/** Parts that may wait for the disk, in memory. */
const mostUnwritten = 4;
const nobody = "" as NodeId;

export interface LogOverflowOptions {
  /** Made when it is missing. */
  readonly directory: string;
  /** Of payloads. */
  readonly mostBytes: number;
  readonly isDiskFull: () => boolean;
  readonly logger: Logger;
}

/** What left the log at one time: the entries behind `prevIndex`. */
interface Part {
  readonly prevIndex: number;
  readonly lastIndex: number;
  readonly bytes: number;
  /** Undefined: it could not be written. */
  readonly spool: Promise<SnapshotSpool | undefined>;
}

export class LogOverflow {
  readonly #options: LogOverflowOptions;
  #parts: Part[] = [];
  /** Files are written and removed one after the other. */
  #work: Promise<unknown> = Promise.resolve();
  #unwritten = 0;
  #isClosed = false;

  constructor(options: LogOverflowOptions) {
    this.#options = options;
  }

  /** Whether it has what follows that index. */
  follows(index: number): boolean {
    return this.#partBehind(index) !== undefined;
  }

  /** Takes at least one entry that leaves the log, behind one of `prevTerm`. The slowest follower goes on behind `needed`. */
  keep(entries: readonly Entry[], { prevTerm, needed }: { prevTerm: Term; needed: number }): void {
    const prevIndex = entries[0]!.index - 1;
    if (this.#parts.at(-1)?.lastIndex !== prevIndex) this.forget();
    // What lies between is gone already.
    if (needed < (this.#parts[0]?.prevIndex ?? prevIndex) || this.#isClosed) return;
    const bytes = entries.reduce((sum, { payload }) => sum + payload.length, 0);
    const { mostBytes } = this.#options;
    if (this.#parts.reduce((sum, part) => sum + part.bytes, bytes) > mostBytes) {
      this.#giveUp(`it has more than ${mostBytes} bytes; raise master.retainedBytes`);
    } else if (this.#unwritten >= mostUnwritten) this.#giveUp("its disk is too slow");
    else if (this.#options.isDiskFull()) this.#giveUp("its disk is full");
    else {
      this.#unwritten++;
      const spool = this.#work.then(() => this.#write(entries, prevTerm));
      this.#work = spool.then(() => this.#unwritten--);
      this.#parts.push({ prevIndex, lastIndex: entries.at(-1)!.index, bytes, spool });
    }
  }

  /** Removes the parts that end at or before an index; by default, and when the disk is full, all. */
  forget(upTo = Number.POSITIVE_INFINITY): void {
    const { isDiskFull } = this.#options;
    while (this.#parts.length > 0 && (this.#parts[0]!.lastIndex <= upTo || isDiskFull())) {
      const { spool } = this.#parts.shift()!;
      // Its room is given back with the process at the latest.
      this.#work = this.#work.then(async () => (await spool)?.remove()).catch(() => undefined);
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

  async #write(entries: readonly Entry[], prevTerm: Term): Promise<SnapshotSpool | undefined> {
    const path = join(this.#options.directory, "log.overflow");
    let spool: SnapshotSpool | undefined;
    try {
      spool = await SnapshotSpool.create(path);
      await rm(path);
      for (const append of appendsOf(entries, prevTerm)) await spool.add(encodeMessage(append));
      return spool;
    } catch (thrown) {
      await spool?.remove().catch(() => undefined);
      this.#giveUp(String(thrown));
      return undefined;
    }
  }

  #giveUp(why: string): void {
    const message = "the log behind a snapshot is kept no longer: its follower will need another";
    this.#options.logger.warn({ why }, message);
    this.forget();
  }
}

/** Each says that all of it is committed. */
function* appendsOf(entries: readonly Entry[], prevTerm: Term): Generator<Append, void, undefined> {
  for (let from = 0, to = 0; from < entries.length; from = to) {
    let bytes = entries[to++]!.payload.length;
    while (to < entries.length && (bytes += entries[to]!.payload.length) <= appendBytes) to++;
    const { index: commit, term } = entries[to - 1]!;
    yield {
      ...{ kind: "append", from: nobody, to: nobody, term, commit },
      prevIndex: (entries[from]!.index - 1) as Index,
      prevTerm: entries[from - 1]?.term ?? prevTerm,
      entries: entries.slice(from, to),
    };
  }
}
