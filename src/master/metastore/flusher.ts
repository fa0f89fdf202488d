/**
 * Writes the metastore's in-memory changes (the overlay) to LevelDB in the background. Changes are
 * grouped into generations, and each generation becomes one synced batch. Also maintains an
 * incremental hash of the whole state.
 *
 * Invariants
 * 1. One batch is in flight at a time. After a failure, LevelDB's log is in an unknown state, so
 *    nothing more is written, `flush` rejects and the process must exit.
 * 2. The hash covers the database plus the rows added to the current batch. Each cached row
 *    remembers what it contributed, so the hash can be updated without reading old rows from disk.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { assert } from "../../lib/assert.ts";
import type { Clock } from "../../lib/clock.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { bytesOf, type Cell } from "./cache/cell.ts";
import type { Batch, Database } from "./database.ts";
import type { Generation } from "./cache/generation.ts";
import type { Overlay, Sealed } from "./cache/overlay.ts";
import { hashRow, StateHash } from "./state-hash.ts";

/**
 * How many bytes of rows (by heap size) a flush encodes before it yields to the event loop. This is
 * about twice what applying log entries produces in one iteration, so flushing keeps up.
 */
const bytesPerTurn = 600 * 1024;
/**
 * When no flush is pending, one starts as soon as the changes reach this fraction of `flushBytes`.
 * Flushing early keeps rows short-lived, which makes them cheap for V8 to collect.
 */
const idlePart = 1 / 4;

export interface FlusherOptions {
  readonly clock: Clock;
  readonly logger: Logger;
  /** Called on the first failure, after which the process must exit. */
  readonly onFailure: ((error: WeirError) => void) | undefined;
  /**
   * Called synchronously once a batch of changes is on disk. `evictable` lists the keys of the rows
   * that can now leave the cache.
   */
  readonly onFlushed: (generation: Generation, evictable: readonly string[]) => void;
  readonly flushIntervalMs: number;
  readonly flushBytes: number;
}

export class Flusher {
  readonly #options: FlusherOptions;
  readonly #overlay: Overlay;
  #database: Database;
  #hash: StateHash;
  #index: number;
  #term: number;
  #digest: string;
  #lastFlushMs = Number.NEGATIVE_INFINITY;
  #cancelTimer: (() => void) | undefined;
  #inFlight: Promise<void> | undefined;
  #waiters: { readonly index: number; resolve: () => void; reject: (error: Error) => void }[] = [];
  #isPaused = false;
  #failure: WeirError | undefined;

  constructor(options: FlusherOptions, overlay: Overlay, database: Database) {
    this.#options = options;
    this.#overlay = overlay;
    this.#database = database;
    const { index, term, hash } = database.statePosition;
    this.#hash = new StateHash(hash);
    this.#index = index;
    this.#term = term;
    this.#digest = hash;
  }

  /** Log index of the state on disk. */
  get index(): number {
    return this.#index;
  }

  get term(): number {
    return this.#term;
  }

  /** Hash of the state on disk. */
  get digest(): string {
    return this.#digest;
  }

  get failure(): WeirError | undefined {
    return this.#failure;
  }

  /** Returns the hash of the latest state, including unflushed changes. */
  hash(): string {
    const hash = new StateHash(this.#hash.digest());
    for (const cell of new Set(this.#overlay.cells())) {
      hash.removeRow(cell);
      const bytes = bytesOf(cell);
      if (bytes !== null) hash.add(cell.key, bytes);
    }
    return hash.digest();
  }

  /** Starts or schedules a flush. Call after each applied entry. */
  wake(): void {
    if (this.#failure !== undefined || this.#isPaused) return;
    if (this.#overlay.canSeal) {
      if (this.#isDue) this.#seal();
      else this.#startTimer();
    }
    if (this.#inFlight === undefined) this.#writeFirst();
  }

  /**
   * Whether to queue the current batch of changes for flushing now, without waiting for the timer.
   */
  get #isDue(): boolean {
    const share = this.#overlay.activeWeight / this.#options.flushBytes;
    if (this.#waiters.length > 0 && this.#inFlight === undefined) return true;
    return share >= (this.#overlay.first === undefined ? idlePart : 1);
  }

  #startTimer(): void {
    const { clock, flushIntervalMs } = this.#options;
    const dueInMs = this.#lastFlushMs + flushIntervalMs - clock.monotonicMs();
    this.#cancelTimer ??= clock.after(Math.max(0, dueInMs), () => {
      this.#cancelTimer = undefined;
      // Do nothing while a flush is running or an entry is partly applied. When the flush or the
      // entry finishes, `wake` is called and schedules the flush again.
      if (this.#inFlight !== undefined || !this.#overlay.canSeal) return;
      if (this.#failure !== undefined || this.#isPaused) return;
      this.#seal();
      this.#writeFirst();
    });
  }

  #seal(): void {
    this.#cancelTimer?.();
    this.#cancelTimer = undefined;
    this.#overlay.seal();
  }

  #writeFirst(): void {
    const { first } = this.#overlay;
    if (first === undefined) return;
    this.#lastFlushMs = this.#options.clock.monotonicMs();
    this.#inFlight = this.#write(first).then(
      (digest) => this.#written(first, digest),
      (thrown: unknown) => {
        this.#inFlight = undefined;
        this.fail(toWeirError(thrown, `Cannot write the state to "${this.#database.path}"`));
      },
    );
  }

  /** Writes one batch of changes to LevelDB and returns the resulting state hash. */
  async #write({ generation, index, term }: Sealed): Promise<string> {
    assert(index >= this.#index, "a flush overwrites a newer state");
    const batch = this.#database.batch();
    let bytes = 0;
    for (const cell of generation.cells) {
      if (bytes >= bytesPerTurn) {
        await nextTurn();
        bytes = 0;
      }
      const contents = generation.contentsOf(cell);
      if (contents === undefined) continue;
      this.#count(cell, bytesOf(contents), batch);
      bytes += contents.weight;
    }
    const hash = this.#hash.digest();
    await batch.write({ index, term, hash });
    return hash;
  }

  /** Adds a row to the running hash and to the batch. */
  #count(cell: Cell, bytes: Uint8Array | null, batch: Batch): void {
    this.#hash.removeRow(cell);
    if (bytes === null) {
      if (cell.isStored) batch.delete(cell.key);
      cell.low = cell.high = 0;
      cell.isStored = false;
      return;
    }
    cell.isStored = true;
    hashRow(cell.key, bytes, cell);
    batch.put(cell.key, bytes, cell);
    this.#hash.addRow(cell);
  }

  #written({ generation, index, term }: Sealed, digest: string): void {
    this.#options.onFlushed(generation, this.#overlay.removeFirst());
    this.#inFlight = undefined;
    this.#index = index;
    this.#term = term;
    this.#digest = digest;
    const reached = this.#waiters.filter((waiter) => waiter.index <= index);
    this.#waiters = this.#waiters.filter((waiter) => waiter.index > index);
    for (const waiter of reached) waiter.resolve();
    this.wake();
  }

  /** Stops all further writes and reports the first error to `onFailure`. */
  fail(error: WeirError): void {
    if (this.#failure !== undefined) return;
    this.#failure = error;
    this.#options.logger.error({ error: String(error) }, "the metadata store failed");
    for (const waiter of this.#waiters.splice(0)) waiter.reject(error);
    this.#options.onFailure?.(error);
  }

  /** Resolves when all entries applied before the call are on disk. */
  async flush(): Promise<void> {
    const index = this.#overlay.appliedIndex;
    if (this.#index >= index) return;
    await new Promise<void>((resolve, reject) => {
      this.#waiters.push({ index, resolve, reject });
      this.wake();
    });
  }

  /** Pauses flushing until `resume`, and waits for the in-flight batch. */
  async suspend(): Promise<void> {
    this.#isPaused = true;
    await this.#inFlight;
  }

  resume(): void {
    this.#isPaused = false;
    this.wake();
  }

  /**
   * Switches to another database. The caller must first pause flushing and discard all unflushed
   * changes.
   */
  switchDatabase(
    fresh: Database,
    statePosition: { index: number; term: number; hash: StateHash },
  ): void {
    this.#database = fresh;
    this.#hash = statePosition.hash;
    this.#index = statePosition.index;
    this.#term = statePosition.term;
    this.#digest = statePosition.hash.digest();
    for (const waiter of this.#waiters.splice(0)) waiter.resolve();
  }

  /** Stops flushing, waits for the in-flight batch and rejects the remaining waiters. */
  async close(): Promise<void> {
    this.#isPaused = true;
    this.#cancelTimer?.();
    await this.#inFlight;
    const closed = new WeirError("Unavailable", "Cannot flush the metadata store: it is closed");
    for (const waiter of this.#waiters.splice(0)) waiter.reject(closed);
  }
}
