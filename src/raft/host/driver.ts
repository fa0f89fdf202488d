/**
 * Drives the Raft core. Each cycle feeds it all pending inputs and executes its output. Cycles run
 * after socket reads, so messages that arrive together are batched.
 *
 * Invariants
 * 1. Received messages reach the core before a pending tick, unless that tick was deferrable.
 * 2. No output is executed after an error.
 */
import { assert } from "../../lib/assert.ts";
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Journal } from "../journal.ts";
import type { Input, Output, Proposed, RaftCore } from "../core.ts";
import type { MemberChange } from "../membership/member-change.ts";
import type { MembersChanged } from "../membership/membership.ts";
import type { ReadResult } from "../reads/read-index.ts";
import type { TransferStarted } from "../election/transfer.ts";
import type { Entry, Index, Message, NodeId } from "../types.ts";
import { Applier } from "./applier.ts";
import type { LogOverflow } from "./log-overflow.ts";
import { LogSize } from "./log-size.ts";
import { Persister } from "./persister.ts";
import { Ticker } from "./ticker.ts";
import type { StateMachineHost } from "./node-options.ts";

/**
 * While a follower catches up from a snapshot, the in-memory log may grow to this multiple of
 * `retainedBytes`.
 */
const heldFactor = 2;
/** Approximate memory per entry beyond its payload. */
const entryOverheadBytes = 128;
/** The log is compacted in steps of this fraction of `retainedEntries`. */
const compactionStep = 0.1;
/**
 * Maximum reads to unblock per event loop iteration, so that serving them does not stall the loop.
 */
const readsPerTurn = 200;

export interface DriverOptions {
  readonly core: RaftCore;
  readonly journal: Journal;
  readonly machine: Pick<StateMachineHost, "appliedIndex" | "apply" | "flushedIndex">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly tickMs: number;
  readonly electionTicks: number;
  /**
   * How much of the log to keep for slow followers after the state machine has flushed it to disk,
   * in entries and in bytes. The stricter limit applies.
   */
  readonly retainedEntries: number;
  readonly retainedBytes: number;
  /** Runs a callback after pending socket reads, like `setImmediate`. */
  readonly afterPoll: (callback: () => void) => void;
  readonly send: (messages: readonly Message[]) => void;
  readonly sendSnapshot: (to: NodeId) => void;
  /**
   * Returns how far the log may be compacted without dropping entries that snapshot recipients
   * need. Ignores followers that have reached index `caughtUp`. Infinity means no limit.
   */
  readonly snapshotFloor: (caughtUp: number) => number;
  /** Spills entries to disk that snapshot recipients need but that do not fit in memory. */
  readonly overflow?: Pick<LogOverflow, "keep" | "forget">;
  /** Called when the role, term or leader changes. */
  readonly onChange: () => void;
  /** Called after each cycle's output has been executed. */
  readonly onTurn?: () => void;
  readonly onFatal: (error: Error) => void;
}

/** A batch of reads that share one read index. */
interface ReadBatch {
  count: number;
  readonly index: Promise<Index>;
  resolve(index: Index): void;
  reject(error: WeirError): void;
}

export class Driver {
  readonly core: RaftCore;
  readonly #options: DriverOptions;
  readonly #ticker: Ticker;
  readonly #persister: Persister;
  readonly #applier: Applier;
  /** Tracks the size of applied entries against `retainedBytes`. */
  readonly #weight: LogSize;
  /**
   * Tracks the size of applied entries against `heldFactor * retainedBytes`. Above that size, the
   * log is compacted even if a follower that is installing a snapshot still needs the entries.
   */
  readonly #heldWeight: LogSize;
  #inbox: Message[] = [];
  /** Members whose process has ended. */
  #gone: NodeId[] = [];
  #isTickDue = false;
  #tickedMs: number;
  /** Consecutive ticks at which a journal write was overdue. */
  #overdueTicks = 0;
  #isCycleDue = false;
  #isStopped = false;
  /** Callbacks to run in the next cycle. */
  #beforeTurn: (() => void)[] = [];
  /** Reads waiting for the next cycle. `#readers` holds those already submitted, by id. */
  #newReaders: ReadBatch[] = [];
  readonly #readers = new Map<number, ReadBatch>();
  #readId = 0;
  /** Read results that have not been delivered yet. */
  readonly #readResults: ReadResult[] = [];
  #shown = "";

  constructor(options: DriverOptions) {
    this.#options = options;
    this.core = options.core;
    const { clock, tickMs, afterPoll, journal, machine } = options;
    const onFatal = (error: unknown) => this.#fail(error);
    this.#persister = new Persister({
      ...options,
      onFatal,
      onPersisted: (sequence) => this.step({ kind: "persisted", sequence }),
      onHardStatePersisted: (sequence) => this.step({ kind: "hardStatePersisted", sequence }),
    });
    this.#applier = new Applier({
      machine,
      afterPoll,
      onFatal,
      onApplied: (index) => this.step({ kind: "applied", index }),
    });
    this.#weight = new LogSize(options.retainedBytes);
    this.#heldWeight = new LogSize(heldFactor * options.retainedBytes);
    for (const entry of journal.state.entries) {
      if (entry.index <= machine.appliedIndex) this.#weigh(entry);
    }
    this.#tickedMs = clock.monotonicMs();
    this.#ticker = new Ticker({
      clock,
      tickMs,
      afterPoll,
      onTick: () => {
        this.#isTickDue = true;
        this.#wake();
      },
    });
  }

  /** Queues a received message for the next cycle. */
  receive(message: Message): void {
    if (this.#isStopped) return;
    this.#inbox.push(message);
    this.#wake();
  }

  /** Reports that a member's process has exited. Its queued messages are handled first. */
  peerGone(node: NodeId): void {
    if (this.#isStopped) return;
    this.#gone.push(node);
    this.#wake();
  }

  step(input: Input): void {
    if (this.#isStopped) return;
    this.#guard(() => this.core.step(input));
    this.#wake();
  }

  propose(payload: Uint8Array): Proposed {
    const proposed = this.core.propose(payload);
    if (proposed.ok) this.#wake();
    return proposed;
  }

  /** See `RaftCore.changeMembers`. */
  changeMembers(change: MemberChange): MembersChanged {
    const changed = this.core.changeMembers(change);
    this.#wake();
    return changed;
  }

  /** See `RaftCore.transfer`. */
  transfer(to: NodeId | undefined): TransferStarted {
    const started = this.core.transfer(to);
    this.#wake();
    return started;
  }

  /** Runs a callback in the next cycle, in time for its proposals to join that cycle's batch. */
  beforeTurn(callback: () => void): void {
    this.#beforeTurn.push(callback);
    this.#wake();
  }

  /** Returns the index that a linearizable read must wait for. Concurrent calls are batched. */
  readIndex(): Promise<Index> {
    if (this.#isStopped) return Promise.reject(notLeader());
    let reader = this.#newReaders.at(-1);
    if (reader === undefined || reader.count === readsPerTurn) {
      reader = newReadBatch();
      this.#newReaders.push(reader);
      this.#wake();
    }
    reader.count++;
    return reader.index;
  }

  /** Runs `task` with exclusive access to the state machine. */
  betweenApplies(task: () => Promise<void>): void {
    this.#applier.between(task);
  }

  /** Stops the driver and waits for in-flight journal and state machine calls. */
  async stop(): Promise<void> {
    this.#halt();
    await Promise.all([this.#persister.stop(), this.#applier.stop()]);
  }

  #wake(): void {
    if (this.#isCycleDue || this.#isStopped) return;
    this.#isCycleDue = true;
    this.#options.afterPoll(() => {
      if (!this.#isStopped) this.#guard(() => this.#cycle());
    });
  }

  #cycle(): void {
    const { core } = this;
    const tickedMs = this.#tickedMs;
    this.#runDeferredTicks();
    const inbox = this.#inbox;
    this.#inbox = [];
    for (const message of inbox) core.step({ kind: "receive", message });
    for (const node of this.#gone.splice(0)) core.step({ kind: "gone", node });
    if (this.#isTickDue) this.#tick();
    const callbacks = this.#beforeTurn;
    this.#beforeTurn = [];
    for (const callback of callbacks) callback();
    for (const reader of this.#newReaders.splice(0)) {
      const id = ++this.#readId;
      this.#readers.set(id, reader);
      core.step({ kind: "read", id });
    }
    // Clear the flag before executing the output, so that any input it causes schedules a new
    // cycle.
    this.#isCycleDue = false;
    this.#execute(core.take());
    // Only now does the persister know of a log reset, which a compaction must not overtake.
    if (this.#tickedMs !== tickedMs) this.#compact();
    this.#reportChange();
    this.#options.onTurn?.();
    this.#ticker.schedule(this.#overdueTicks > 0 ? 0 : core.deferrableTicks);
  }

  #runDeferredTicks(): void {
    const ticks = this.#ticker.takeDeferred();
    this.#tickedMs += ticks * this.#options.tickMs;
    for (let i = 0; i < ticks; i++) this.core.step({ kind: "tick" });
  }

  #tick(): void {
    this.#isTickDue = false;
    const { core } = this;
    const { journal, tickMs, electionTicks } = this.#options;
    const longestTimeoutMs = 2 * electionTicks * tickMs;
    const isOverdue = journal.oldestWriteAgeMs() > longestTimeoutMs && !core.isAlone;
    this.#reportMissedTicks();
    // A write also ages while this process waits for a CPU, so the disk gets the grace period too.
    this.#overdueTicks = isOverdue ? this.#overdueTicks + 1 : 0;
    if (this.#overdueTicks > core.graceTicks && core.role === "leader") {
      this.#options.logger.warn(
        { writeAgeMs: journal.oldestWriteAgeMs() },
        "stepping down because the disk is stalled",
      );
      core.step({ kind: "stepDown" });
    } else if (core.role === "leader" && this.#persister.fullDiskAgeMs() > longestTimeoutMs) {
      // The disk has been full for too long, so transfer leadership. The transfer completes only to
      // a follower that has written the whole log, which shows that it had free space.
      core.step({ kind: "transfer", to: undefined });
    }
    core.step({ kind: "tick", isDiskStalled: isOverdue });
  }

  #reportMissedTicks(): void {
    const nowMs = this.#options.clock.monotonicMs();
    const ticks = Math.floor((nowMs - this.#tickedMs) / this.#options.tickMs) - 1;
    this.#tickedMs = nowMs;
    if (ticks > 0) this.core.step({ kind: "stalled", ticks });
  }

  #execute(output: Output): void {
    this.#options.send(output.send);
    this.#persister.submit(output.persist, output.sendAfterPersist);
    if (output.apply.length > 0) {
      for (const entry of output.apply) this.#weigh(entry);
      this.#applier.push(output.apply);
    }
    this.#readResults.push(...output.reads);
    this.#answerReads();
    for (const to of output.snapshots) this.#options.sendSnapshot(to);
  }

  /** Unblocks about `readsPerTurn` waiting reads. The rest are left for the next cycle. */
  #answerReads(): void {
    for (let count = 0; count < readsPerTurn;) {
      const answer = this.#readResults.shift();
      if (answer === undefined) return;
      const reader = this.#readers.get(answer.id);
      this.#readers.delete(answer.id);
      count += reader?.count ?? 0;
      if (answer.index === undefined) reader?.reject(notLeader());
      else reader?.resolve(answer.index);
    }
    if (this.#readResults.length > 0) this.#wake();
  }

  #weigh({ index, payload }: Entry): void {
    this.#weight.add(index, payload.length);
    this.#heldWeight.add(index, payload.length + entryOverheadBytes);
  }

  /**
   * Drops log entries that the state machine has flushed to disk, except for the latest ones, which
   * slow followers may need. If the disk is full, those are kept in memory only.
   */
  #compact(): void {
    const { journal, machine, retainedEntries, snapshotFloor, overflow } = this.#options;
    const { core } = this;
    const flushed = machine.flushedIndex().index;
    const limit = Math.min(flushed, core.appliedIndex);
    if (journal.diskFull) this.#compactJournal(limit as Index);
    const byBytes = this.#weight.compactableIndex(limit);
    const tail = Math.max(Math.min(flushed - retainedEntries, limit), byBytes);
    // Keep the entries that followers need after installing a snapshot, up to a memory limit.
    const atMostHeld = this.#heldWeight.compactableIndex(limit);
    const needed = snapshotFloor((tail + core.lastIndex) / 2);
    overflow?.forget(needed);
    const floor = Math.max(needed, atMostHeld);
    const target = Math.min(tail, floor);
    if (target <= core.baseIndex) return;
    const step = Math.max(1, Math.floor(retainedEntries * compactionStep));
    const isMark = target === byBytes || target === atMostHeld;
    if (target < core.baseIndex + step && !isMark) return;
    const index = target as Index;
    if (needed < index) {
      const { baseIndex: prevIndex } = core;
      const entries = core.lazyEntries(prevIndex + 1, index + 1);
      const prevTerm = core.termAt(prevIndex)!;
      overflow?.keep({ prevIndex, prevTerm, lastIndex: index, entries }, needed);
    }
    this.#compactJournal(index);
    core.step({ kind: "compact", index });
  }

  #compactJournal(index: Index): void {
    assert(index <= this.#options.machine.flushedIndex().index, "a compaction passes the flush");
    this.#persister.compact(index, (at) => this.core.termAt(at));
  }

  #reportChange(): void {
    const { role, term, leader } = this.core;
    const shown = `${role} ${term} ${leader ?? ""}`;
    if (shown === this.#shown) return;
    this.#shown = shown;
    this.#options.logger.info({ role, term, leader }, "consensus role");
    this.#options.onChange();
  }

  #guard(action: () => void): void {
    try {
      action();
    } catch (error) {
      this.#fail(error);
    }
  }

  #fail(error: unknown): void {
    if (this.#isStopped) return;
    this.#halt();
    this.#options.onFatal(error instanceof Error ? error : new Error(String(error)));
  }

  #halt(): void {
    this.#isStopped = true;
    this.#ticker.stop();
    for (const reader of this.#newReaders.splice(0)) reader.reject(notLeader());
    for (const reader of this.#readers.values()) reader.reject(notLeader());
    this.#readers.clear();
  }
}

function newReadBatch(): ReadBatch {
  let resolve: ReadBatch["resolve"] = () => undefined;
  let reject: ReadBatch["reject"] = () => undefined;
  const index = new Promise<Index>((...settle) => {
    [resolve, reject] = settle;
  });
  // Avoid an unhandled rejection if no caller is waiting any more.
  index.catch(() => undefined);
  return { count: 0, index, resolve, reject };
}

function notLeader(): WeirError {
  return new WeirError("NotLeader", "Cannot read here: this master is not the leader");
}
