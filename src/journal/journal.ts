/**
 * A master's write-ahead log, which durably stores the Raft log and hard state.
 *
 * A nearly full disk refuses entries, but still accepts votes. A new leader needs an entry before
 * it serves anything, so while a majority of the masters lacks that space, even reads fail.
 *
 * Invariants
 * 1. One write is in flight at a time. Appends that arrive meanwhile form the next (group commit).
 * 2. After a failed write, every call rejects. Retrying is unsafe: the kernel may have dropped the
 *    dirty pages and would report the next fsync as successful.
 * 3. Each segment repeats the identity, hard state and base, so older segments can be deleted.
 * 4. Every acknowledged frame is soon followed by another that attests (proves) it was durable: the
 *    next write, or an empty frame when idle or closing. Recovery can therefore detect even the
 *    complete loss of the last acknowledged frame.
 */
import { randomBytes } from "node:crypto";
import { assert } from "../lib/assert.ts";
import type { Clock } from "../lib/clock.ts";
import { toWeirError, WeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";
import type { HardState, Index, Term } from "../raft/types.ts";
import { DiskSpace, Segments } from "./segments.ts";
import { type JournalFiles, openJournalFiles } from "./files.ts";
import { frameBytes, type JournalRecord, recordBytes } from "./format.ts";
import { readOpening } from "./opening.ts";
import type { Journal, JournalBatch, JournalIdentity, JournalState } from "../raft/journal.ts";

/** Size limit for batching appends into one group commit. */
const maxGroupBytes = 8 * 1024 * 1024;
/**
 * Idle time after which an empty frame is appended. During recovery, that frame proves that the
 * preceding write was synced, so damage to that write is not mistaken for a torn tail.
 */
const attestAfterMs = 100;

export interface JournalOptions {
  /** The journal's directory. It is created, with its parents, if it does not exist. */
  readonly directory: string;
  /** Size of a segment file. The first few segments are smaller. */
  readonly segmentBytes: number;
  /** Appending entries fails with `DiskFull` while free space is below this value. */
  readonly reservedDiskBytes: number;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Opens and locks the directory. Defaults to the real file system. */
  readonly openFiles?: (directory: string) => Promise<JournalFiles>;
  /** Returns a random 32-bit checksum salt for a new segment. */
  readonly newSalt?: () => number;
  /** Called after each batch of records is written and synced. */
  readonly onSynced?: ((durationMs: number) => void) | undefined;
}

/**
 * Opens the journal in a directory and discards any unacknowledged torn write at its end.
 * @throws WeirError `Corrupt`: acknowledged records are corrupt or missing
 * @throws WeirError `NotSupported`: the journal has a different format version
 * @throws WeirError `Busy`: another process has it open
 */
export async function openJournal(options: JournalOptions): Promise<Journal> {
  const { openFiles = openJournalFiles, newSalt = () => randomBytes(4).readUInt32BE() } = options;
  const files = await openFiles(options.directory);
  let segments: Segments | undefined;
  try {
    for (const name of await files.list()) {
      if (name.endsWith(".tmp")) await files.remove(name);
    }
    const space = new DiskSpace(files, options.clock);
    await space.check();
    segments = new Segments({ ...options, files, space, newSalt });
    const state = await recover(files, segments, options.logger);
    return new FileJournal({ ...options, files, space, segments, state });
  } catch (thrown) {
    await segments?.close();
    await files.close();
    throw toWeirError(thrown, `Cannot open the journal in "${files.directory}"`);
  }
}

/** Writes a journal with these contents into an empty directory, for a master that is not running. */
export async function createJournal(
  options: JournalOptions,
  contents: JournalState & JournalIdentity,
): Promise<void> {
  const { nodeId, clusterId, members, admittedAt, hardState, baseIndex, baseTerm } = contents;
  const journal = await openJournal(options);
  try {
    await journal.initialize({ nodeId, clusterId, members, admittedAt });
    await journal.append({ hardState, entries: [] });
    await journal.reset(baseIndex, baseTerm);
    await journal.append({ entries: contents.entries });
  } finally {
    await journal.close();
  }
}

async function recover(
  files: JournalFiles,
  segments: Segments,
  logger: Logger,
): Promise<JournalState> {
  const opening = await readOpening(files);
  const { state, active } = opening;
  for (const tail of opening.tornTails) {
    logger.warn(tail, "discarding the torn tail of an unacknowledged write");
  }
  // A killed process may have left data or directory entries only in the page cache. Make the
  // recovered state durable before relying on it.
  await segments.adopt(opening);
  await files.syncDirectory();
  segments.removeSegmentsThrough(state.baseIndex);
  if (active !== undefined) {
    logger.info(
      {
        entries: state.entries.length,
        baseIndex: state.baseIndex,
        segments: opening.sealed.length + 1,
      },
      "journal opened",
    );
  }
  return state;
}

/** A queued write. */
interface Job {
  readonly records: readonly JournalRecord[];
  readonly bytes: number;
  /** Whether this write starts a new segment. "toFree" means only if that would free disk space. */
  readonly rolls: "always" | "toFree" | undefined;
  readonly resolve: () => void;
  readonly reject: (error: Error) => void;
}

class FileJournal implements Journal {
  readonly #files: JournalFiles;
  readonly #reservedDiskBytes: number;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #onSynced: JournalOptions["onSynced"];
  readonly #space: DiskSpace;
  readonly #segments: Segments;
  #state: JournalState;
  #identity: JournalIdentity | undefined;
  /** The latest hard state and log compaction point (base). Each new segment starts with them. */
  #hardState: HardState;
  #baseIndex: Index;
  #baseTerm: Term;
  /**
   * The last log index, including entries not yet written. Used to reject non-contiguous appends.
   */
  #lastIndex: number;
  #jobs: Job[] = [];
  #draining: Promise<void> | undefined;
  #writingSinceMs: number | undefined;
  #lastWriteMs = 0;
  /**
   * Whether the last write with records has been followed by an empty frame. During recovery, that
   * frame proves that the write was synced, so damage to it is corruption and not a torn write.
   */
  #isAttested = true;
  #cancelAttestation: (() => void) | undefined;
  /** Set once the journal has failed or closed. Later writes reject with this error. */
  #failure: WeirError | undefined;

  constructor(
    options: JournalOptions & {
      files: JournalFiles;
      space: DiskSpace;
      segments: Segments;
      state: JournalState;
    },
  ) {
    this.#files = options.files;
    this.#reservedDiskBytes = options.reservedDiskBytes;
    this.#clock = options.clock;
    this.#logger = options.logger;
    this.#onSynced = options.onSynced;
    this.#space = options.space;
    this.#segments = options.segments;
    const { state } = options;
    this.#state = state;
    this.#hardState = state.hardState;
    this.#baseIndex = state.baseIndex;
    this.#baseTerm = state.baseTerm;
    this.#lastIndex = state.baseIndex + state.entries.length;
    if (state.nodeId !== undefined && state.clusterId !== undefined) {
      const { nodeId, clusterId, members, admittedAt } = state;
      this.#identity = { nodeId, clusterId, members, admittedAt };
    }
  }

  get state(): JournalState {
    return this.#state;
  }

  get diskFull(): boolean {
    return this.#space.freeBytes < this.#reservedDiskBytes;
  }

  async initialize(identity: JournalIdentity): Promise<void> {
    // The leader repeats an admission that has failed.
    if (this.#failure !== undefined) throw this.#failure;
    assert(this.#segments.isEmpty && this.#identity === undefined, "initialized twice");
    this.#identity = identity;
    await this.#enqueue([], "always");
    this.#state = { ...this.#state, ...identity };
  }

  async append(batch: JournalBatch): Promise<void> {
    assert(this.#identity !== undefined, "append to a journal without an identity");
    const { hardState, entries } = batch;
    if (entries.length > 0 && this.#failure === undefined && this.diskFull) {
      throw new WeirError(
        "DiskFull",
        `Cannot append to the journal in "${this.#files.directory}": less than ${this.#reservedDiskBytes} bytes are free`,
      );
    }
    const records: JournalRecord[] = [];
    if (hardState !== undefined) records.push({ type: "hardState", ...hardState });
    let next = entries[0]?.index ?? 0;
    if (entries.length > 0) {
      const { baseIndex } = this.#state;
      assert(next > baseIndex && next <= this.#lastIndex + 1, `entry ${next} leaves a gap`);
      for (const entry of entries) {
        assert(entry.index === next, `entry ${entry.index} follows ${next - 1}`);
        next++;
        records.push({ type: "entry", entry });
      }
      this.#lastIndex = next - 1;
    }
    if (records.length > 0) await this.#enqueue(records);
    else await this.#idle();
  }

  oldestWriteAgeMs(): number {
    if (this.#writingSinceMs === undefined) return 0;
    return this.#clock.monotonicMs() - this.#writingSinceMs;
  }

  async compact(index: Index, term: Term): Promise<void> {
    assert(index <= this.#lastIndex, `compaction at ${index} passes the last entry`);
    if (index <= this.#state.baseIndex) return;
    const { entries } = this.#state;
    const firstRetained = entries.findIndex((entry) => entry.index > index);
    this.#state = {
      ...this.#state,
      entries: firstRetained < 0 ? [] : entries.slice(firstRetained),
      baseIndex: index,
      baseTerm: term,
    };
    // The active segment cannot be deleted. If the disk is full and all entries are compacted,
    // start a new segment, so that the current one can be deleted to free space.
    const isAll = index === this.#lastIndex && this.diskFull;
    await this.#enqueue([{ type: "base", index, term }], isAll ? "toFree" : undefined);
    // A reset that was queued meanwhile may have lowered the base.
    const isWritten = this.#baseIndex >= Math.min(index, this.#state.baseIndex);
    assert(isWritten, "segments are deleted before their compaction is written");
    this.#segments.removeSegmentsThrough(index);
  }

  async reset(baseIndex: Index, baseTerm: Term): Promise<void> {
    this.#lastIndex = baseIndex;
    this.#state = { ...this.#state, entries: [], baseIndex, baseTerm };
    await this.#enqueue([{ type: "reset", index: baseIndex, term: baseTerm }], "always");
    this.#segments.removeSegmentsThrough(0);
  }

  sizeBytes(): number {
    return this.#segments.sizeBytes();
  }

  async close(): Promise<void> {
    this.#cancelAttestation?.();
    await this.#idle()
      .then(() => (this.#isAttested ? undefined : this.#enqueue([])))
      .catch(() => undefined);
    this.#failure ??= new WeirError("Unavailable", "Cannot write to the journal: it is closed");
    await this.#segments.close();
    await this.#files.close();
  }

  #enqueue(records: readonly JournalRecord[], rolls?: Job["rolls"]): Promise<void> {
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    let bytes = 0;
    for (const record of records) bytes += recordBytes(record);
    return new Promise((resolve, reject) => {
      this.#jobs.push({ records, bytes, rolls, resolve, reject });
      this.#draining ??= this.#drain();
    });
  }

  /** Resolves when all queued writes are durable. */
  async #idle(): Promise<void> {
    while (this.#draining !== undefined) await this.#draining;
    if (this.#failure !== undefined) throw this.#failure;
  }

  async #drain(): Promise<void> {
    while (this.#jobs.length > 0) {
      const group = this.#takeGroup();
      this.#writingSinceMs = this.#clock.monotonicMs();
      try {
        await this.#write(group);
      } catch (thrown) {
        this.#fail(thrown, group);
        break;
      }
      this.#onSynced?.(this.#clock.monotonicMs() - this.#writingSinceMs);
      this.#lastWriteMs = this.#writingSinceMs;
      this.#writingSinceMs = undefined;
      for (const job of group) job.resolve();
    }
    this.#draining = undefined;
    if (!this.#isAttested && this.#failure === undefined) this.#attestLater(attestAfterMs);
  }

  /**
   * Schedules an empty frame after the last synced write, so that recovery can tell corruption of
   * that write from a torn tail.
   */
  #attestLater(delayMs: number): void {
    this.#cancelAttestation ??= this.#clock.after(delayMs, () => {
      this.#cancelAttestation = undefined;
      if (this.#isAttested || this.#draining !== undefined || this.#failure !== undefined) return;
      const restMs = this.#lastWriteMs + attestAfterMs - this.#clock.monotonicMs();
      if (restMs > 0) this.#attestLater(Math.ceil(restMs));
      // The error can be ignored here because it is stored, and the next append reports it.
      else this.#enqueue([]).catch(() => undefined);
    });
  }

  #takeGroup(): Job[] {
    let count = 1;
    let bytes = this.#jobs[0]!.bytes;
    while (this.#jobs[0]!.rolls === undefined && count < this.#jobs.length) {
      const next = this.#jobs[count]!;
      bytes += next.bytes;
      if (next.rolls !== undefined || bytes > maxGroupBytes) break;
      count++;
    }
    return this.#jobs.splice(0, count);
  }

  async #write(group: readonly Job[]): Promise<void> {
    const records = group.length === 1 ? group[0]!.records : group.flatMap((job) => job.records);
    const { rolls } = group[0]!;
    if (rolls === "always" || (rolls === "toFree" && this.#segments.rollingFreesSpace)) {
      this.#track(records);
      await this.#segments.roll(this.#head(records), [], 0);
      this.#segments.forgetEntries();
    } else {
      const { announcement } = this.#segments;
      let bytes = 0;
      for (const record of announcement) bytes += recordBytes(record);
      for (const job of group) bytes += job.bytes;
      if (this.#segments.fits(frameBytes(bytes))) {
        const all = announcement.length === 0 ? records : [...records, ...announcement];
        await this.#segments.write(all, this.#track(records));
      } else if (records.length > 0 || this.#segments.hasNext) {
        // Build the new segment's opening records before calling `#track`, because they must
        // describe the state from before this write.
        const head = this.#head([]);
        await this.#segments.roll(head, records, this.#track(records));
      } else {
        // The disk may be full, so do not create a segment just for an empty frame. Retry later.
        return;
      }
    }
    this.#isAttested = records.length === 0;
  }

  /**
   * Returns the records that start every segment: the node's identity, the Raft hard state and the
   * log compaction point (base).
   */
  #head(extra: readonly JournalRecord[]): JournalRecord[] {
    const head: JournalRecord[] = [{ type: "identity", identity: this.#identity! }];
    const { term } = this.#hardState;
    if (term > 0) head.push({ type: "hardState", ...this.#hardState });
    if (extra.length > 0) head.push(...extra);
    else if (this.#baseIndex > 0) {
      head.push({ type: "base", index: this.#baseIndex, term: this.#baseTerm });
    }
    return head;
  }

  /**
   * Remembers the latest hard state and compaction point in `records`, so that the next segment can
   * start with them. Returns the highest entry index in `records`.
   */
  #track(records: readonly JournalRecord[]): number {
    let maxIndex = 0;
    for (const record of records) {
      if (record.type === "entry") maxIndex = Math.max(maxIndex, record.entry.index);
      else if (record.type === "hardState") this.#hardState = record;
      else if (record.type === "base" || record.type === "reset") {
        this.#baseIndex = record.index;
        this.#baseTerm = record.term;
      }
    }
    return maxIndex;
  }

  #fail(thrown: unknown, group: readonly Job[]): void {
    this.#failure = new WeirError(
      "Unavailable",
      `Cannot write to the journal in "${this.#files.directory}": ${String(thrown)}; further writes are disabled`,
      { cause: thrown, outcome: "unknown" },
    );
    this.#logger.error({ error: String(thrown) }, "the journal failed");
    // Clear the write's start time, or Raft would treat the disk as stalled and wait forever.
    this.#writingSinceMs = undefined;
    for (const job of [...group, ...this.#jobs.splice(0)]) job.reject(this.#failure);
  }
}
