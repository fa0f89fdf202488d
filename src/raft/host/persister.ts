/**
 * Writes Raft state to the journal in order, with group commit, and then sends the messages that
 * depend on those writes. A "reset" is a write that discards the log after a snapshot is installed.
 *
 * Invariants
 * 1. One journal call is in flight at a time.
 * 2. A message is sent only after all writes submitted with or before it are durable. On a full
 *    disk, election messages wait only for the term and vote, which can still be written.
 * 3. Compaction frees space, so it runs ahead of queued writes, though never ahead of a reset. It
 *    only removes entries that are already in the journal.
 * 4. A reset discards earlier entries that are waiting for disk space. Their messages are dropped
 *    too, except election messages, so those entries are never acknowledged.
 * 5. While the disk is full, only the newest message per kind and peer is retained.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { hasCode } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Journal } from "../journal.ts";
import type { Persist } from "../state.ts";
import type { Entry, HardState, Index, Message, Term } from "../types.ts";

/** Delay before retrying a write that failed because the disk was full. */
const fullDiskRetryMs = 50;

interface Batch {
  sequence: number;
  hardState: HardState | undefined;
  readonly reset: Persist["reset"];
  entries: readonly Entry[];
  messages: readonly Message[];
}

interface Compaction {
  readonly index: Index;
  readonly term: Term;
}

export interface PersisterOptions {
  readonly journal: Journal;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly onPersisted: (sequence: number) => void;
  /** Called when term and vote are durable but the entries are waiting for disk space. */
  readonly onHardStatePersisted: (sequence: number) => void;
  readonly send: (messages: readonly Message[]) => void;
  readonly onFatal: (error: unknown) => void;
}

export class Persister {
  readonly #options: PersisterOptions;
  #queue: Batch[] = [];
  /** Pending compactions, in index order. */
  #compactions: Compaction[] = [];
  /** The highest compaction index requested so far. */
  #compactedIndex = 0;
  #running: Promise<void> | undefined;
  /** The batch being written. */
  #writing: Batch | undefined;
  #isStopped = false;
  /** The time at which entries started waiting for disk space. */
  #fullSinceMs: number | undefined;
  #sequence = 0;

  constructor(options: PersisterOptions) {
    this.#options = options;
  }

  /** Queues an optional write, and messages to send once it and all earlier writes are durable. */
  submit(persist: Persist | undefined, messages: readonly Message[]): void {
    if (this.#isStopped || (persist === undefined && messages.length === 0)) return;
    if (persist === undefined && this.#running === undefined) {
      this.#options.send(messages);
      return;
    }
    if (persist !== undefined) this.#sequence = persist.sequence;
    this.#queue.push({
      sequence: this.#sequence,
      hardState: persist?.hardState,
      reset: persist?.reset,
      entries: persist?.entries ?? [],
      messages,
    });
    this.#run();
  }

  /** Compacts the journal up to `index` once those entries are written. */
  compact(index: Index, termAt: (index: number) => Term | undefined): void {
    if (this.#isStopped || index <= this.#compactedIndex) return;
    this.#compactedIndex = index;
    const held = this.#writtenIndex();
    // If some entries up to `index` are not written yet, first compact those that are. On a full
    // disk, this frees the space that the others are waiting for.
    for (const at of 0 < held && held < index ? [held as Index, index] : [index]) {
      const term = termAt(at);
      if (term !== undefined) this.#compactions.push({ index: at, term });
    }
    this.#run();
  }

  /** Returns how long entries have been waiting for disk space, or 0. */
  fullDiskAgeMs(): number {
    return this.#fullSinceMs === undefined
      ? 0
      : this.#options.clock.monotonicMs() - this.#fullSinceMs;
  }

  /** Discards queued work and waits for the in-flight write. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#queue = [];
    this.#compactions = [];
    await this.#running;
  }

  get #hasWork(): boolean {
    return this.#queue.length > 0 || this.#compactions.length > 0;
  }

  #run(): void {
    this.#running ??= this.#drain()
      .catch((error: unknown) => {
        this.#isStopped = true;
        this.#options.onFatal(error);
      })
      .finally(() => {
        this.#running = undefined;
        if (this.#hasWork && !this.#isStopped) this.#run();
      });
  }

  async #drain(): Promise<void> {
    while (this.#hasWork && !this.#isStopped) {
      const compaction = this.#takeCompaction();
      if (compaction !== undefined) {
        await this.#options.journal.compact(compaction.index, compaction.term);
        continue;
      }
      const work = this.#takeBatch();
      this.#writing = work;
      const isWritten = await this.#write(work);
      this.#writing = undefined;
      if (isWritten) {
        this.#fullSinceMs = undefined;
        if (this.#isStopped) return;
        this.#options.onPersisted(work.sequence);
        this.#options.send(work.messages);
      }
    }
  }

  /** Writes a batch. If the disk is full, requeues its entries and returns false. */
  async #write(batch: Batch): Promise<boolean> {
    const { journal } = this.#options;
    const { hardState, reset, entries } = batch;
    if (reset !== undefined) {
      // Write the term first: the log's last term must never exceed the node's current term.
      if (hardState !== undefined) await journal.append({ hardState, entries: [] });
      await journal.reset(reset.index, reset.term);
      batch.hardState = undefined;
    }
    try {
      if (batch.hardState !== undefined || entries.length > 0) {
        await journal.append({ hardState: batch.hardState, entries });
      }
      return true;
    } catch (error) {
      if (!hasCode(error, "DiskFull") || entries.length === 0) throw error;
    }
    await this.#waitForSpace(batch);
    return false;
  }

  async #waitForSpace(batch: Batch): Promise<void> {
    const { journal, clock, logger } = this.#options;
    if (this.#fullSinceMs === undefined) {
      this.#fullSinceMs = clock.monotonicMs();
      logger.error(
        { entries: batch.entries.length },
        "the disk is full: entries are waiting for free space",
      );
    }
    if (batch.hardState !== undefined) {
      await journal.append({ hardState: batch.hardState, entries: [] });
    }
    this.#options.onHardStatePersisted(batch.sequence);
    this.#options.send(batch.messages.filter(isVote));
    const { sequence, entries } = batch;
    const messages = newestOfEach(batch.messages.filter((message) => !isVote(message)));
    this.#queue.unshift({ sequence, hardState: undefined, reset: undefined, entries, messages });
    await sleepOn(clock, fullDiskRetryMs);
  }

  /**
   * Returns how far the journal may be compacted now: up to the index before the first unwritten
   * entry. Returns infinity if everything is written, and 0 if a log reset is queued.
   */
  #writtenIndex(): number {
    let held = Number.POSITIVE_INFINITY;
    for (const { reset, entries } of this.#writing === undefined
      ? this.#queue
      : [this.#writing, ...this.#queue]) {
      if (reset !== undefined) return 0;
      const first = entries[0];
      if (first !== undefined) held = Math.min(held, first.index - 1);
    }
    return held;
  }

  /** Dequeues all compactions that can run now and returns the highest. */
  #takeCompaction(): Compaction | undefined {
    const held = this.#writtenIndex();
    let highest: Compaction | undefined;
    while (this.#compactions.length > 0 && this.#compactions[0]!.index <= held) {
      highest = this.#compactions.shift();
    }
    return highest;
  }

  /**
   * Dequeues the next journal write. Queued batches are merged into one (group commit), except that
   * a log reset is always written separately.
   */
  #takeBatch(): Batch {
    if (this.#fullSinceMs !== undefined) this.#dropBeforeReset();
    const head = this.#queue[0]!;
    let count = 1;
    // Write a log reset without the entries queued after it. On a full disk, those entries would
    // keep it from completing.
    if (head.reset === undefined) {
      const parts = [head.entries];
      const messages = [...head.messages];
      for (; count < this.#queue.length; count++) {
        const next = this.#queue[count]!;
        if (next.reset !== undefined) break;
        head.sequence = next.sequence;
        head.hardState = next.hardState ?? head.hardState;
        if (next.entries.length > 0) parts.push(next.entries);
        messages.push(...next.messages);
      }
      head.entries = joinSuffixes(parts);
      head.messages = messages;
    }
    this.#queue.splice(0, count);
    return head;
  }

  /**
   * Drops the queued entries that a later log reset would discard anyway. Keeps the latest term and
   * vote, and the election messages.
   */
  #dropBeforeReset(): void {
    const position = this.#queue.findLastIndex(({ reset }) => reset !== undefined);
    if (position <= 0) return;
    const before = this.#queue.splice(0, position);
    const first = this.#queue[0]!;
    first.hardState ??= before.findLast(({ hardState }) => hardState !== undefined)?.hardState;
    const votes = before.flatMap(({ messages }) => messages.filter(isVote));
    first.messages = [...votes, ...first.messages];
  }
}

/**
 * Returns whether this is an election message, which needs only the term and vote to be durable.
 */
function isVote({ kind }: Message): boolean {
  return kind === "requestVote" || kind === "voteReply";
}

/** Returns the newest message for each kind and peer, preserving order. */
function newestOfEach(messages: readonly Message[]): readonly Message[] {
  const newest = new Map<string, Message>();
  for (const message of messages) {
    const key = `${message.kind} ${message.to}`;
    newest.delete(key);
    newest.set(key, message);
  }
  return [...newest.values()];
}

/**
 * Concatenates lists of log entries. If a list starts at an index that is already present, it
 * replaces all entries from that index on.
 */
function joinSuffixes(parts: readonly (readonly Entry[])[]): readonly Entry[] {
  if (parts.length === 1) return parts[0]!;
  const joined: Entry[] = [];
  for (const part of parts) {
    const first = part[0];
    if (first === undefined) continue;
    const start = joined[0]?.index ?? first.index;
    joined.length = Math.min(joined.length, Math.max(0, first.index - start));
    for (const entry of part) joined.push(entry);
  }
  return joined;
}
