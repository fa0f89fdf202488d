/**
 * Buffers metastore changes that are applied but not yet on disk. Changes are grouped into batches
 * called generations. The active one receives writes; older ones are sealed (closed to writes) and
 * wait to be flushed. This module does no I/O.
 *
 * Invariant: a batch never splits a log entry, so each flush leaves the state of one log index.
 */
import { assert } from "../../../lib/assert.ts";
import type { Cell } from "./cell.ts";
import { Generation } from "./generation.ts";
import { Savepoints } from "./savepoints.ts";

/**
 * A batch of changes that is closed to writes and awaits its flush, with the position of the last
 * log entry that it covers.
 */
export interface Sealed {
  readonly generation: Generation;
  readonly index: number;
  readonly term: number;
}

export class Overlay {
  #active = new Generation(1);
  /** Oldest first. */
  readonly #sealed: Sealed[] = [];
  readonly #savepoints = new Savepoints();
  #appliedIndex: number;
  #appliedTerm: number;
  /** Last log index whose changes are on disk or in a batch that is queued for flushing. */
  #sealedIndex: number;
  #isWithinEntry = false;

  /** Creates an empty overlay for a database at the given log position. */
  constructor({ index, term }: { readonly index: number; readonly term: number }) {
    this.#appliedIndex = this.#sealedIndex = index;
    this.#appliedTerm = term;
  }

  /** Index of the last fully applied entry. */
  get appliedIndex(): number {
    return this.#appliedIndex;
  }

  /** Whether there have been writes since the last call to `applied`. */
  get isWithinEntry(): boolean {
    return this.#isWithinEntry;
  }

  /** Approximate heap size of all unflushed changes, in bytes. */
  get weight(): number {
    let { weight } = this.#active;
    for (const { generation } of this.#sealed) weight += generation.weight;
    return weight;
  }

  get activeWeight(): number {
    return this.#active.weight;
  }

  /** The oldest batch of changes that awaits its flush. */
  get first(): Sealed | undefined {
    return this.#sealed[0];
  }

  /**
   * Whether the current batch of changes can be closed for flushing. It must cover at least one log
   * entry, and no entry may be partly applied.
   */
  get canSeal(): boolean {
    return this.#appliedIndex > this.#sealedIndex && !this.#isWithinEntry;
  }

  /**
   * Adds a cached row to the current batch of changes. Must be called before the row is changed.
   */
  begin(cell: Cell): void {
    this.#isWithinEntry = true;
    const { generation } = cell;
    const active = this.#active;
    if (this.#savepoints.areOpen) this.#savepoints.remember(cell);
    if (generation === active.number) return;
    if (generation !== 0) this.#sealedOf(generation)?.keep(cell);
    cell.generation = active.number;
    active.cells.push(cell);
    active.weight += cell.weight;
  }

  #sealedOf(number: number): Generation | undefined {
    return this.#sealed.find(({ generation }) => generation.number === number)?.generation;
  }

  /** Adds `bytes`, which may be negative, to the memory size of the current batch of changes. */
  grew(bytes: number): void {
    this.#active.weight += bytes;
  }

  savepoint(): { rollback(): void; commit(): void } {
    return this.#savepoints.open(this.#active);
  }

  /** Attributes all writes since the previous call to the given log entry. */
  applied(index: number, term: number): void {
    assert(index > this.#appliedIndex, `entry ${index} applied after ${this.#appliedIndex}`);
    assert(!this.#savepoints.areOpen, "applied within a savepoint");
    this.#appliedIndex = index;
    this.#appliedTerm = term;
    this.#isWithinEntry = false;
  }

  /**
   * Closes the current batch of changes, queues it for flushing and starts a new one. Requires
   * `canSeal`.
   */
  seal(): void {
    const generation = this.#active;
    this.#sealed.push({ generation, index: this.#appliedIndex, term: this.#appliedTerm });
    this.#sealedIndex = this.#appliedIndex;
    this.#active = new Generation(generation.number + 1);
  }

  /**
   * Drops the oldest batch of changes after its flush. Returns the keys to evict from the cache:
   * those that were deleted or are unlikely to be read again.
   */
  removeFirst(): string[] {
    const { generation } = this.#sealed.shift()!;
    const evictable: string[] = [];
    for (const cell of generation.cells) {
      if (cell.generation !== generation.number) continue;
      cell.generation = 0;
      if (cell.isAbsent || cell.isUnlikelyReused) evictable.push(cell.key);
    }
    return evictable;
  }

  /** Returns all unflushed batches of changes, oldest first. The last one still receives writes. */
  generations(): Generation[] {
    return [...this.#sealed.map(({ generation }) => generation), this.#active];
  }

  /** Yields every cached row with unflushed changes, possibly more than once. */
  *cells(): Generator<Cell> {
    for (const { cells } of this.generations()) {
      for (const cell of cells) if (cell.generation !== 0) yield cell;
    }
  }

  /** Discards all changes after a snapshot at the given log position has replaced the database. */
  restart({ index, term }: { readonly index: number; readonly term: number }): void {
    this.#active = new Generation(this.#active.number + 1);
    this.#sealed.length = 0;
    this.#appliedIndex = this.#sealedIndex = index;
    this.#appliedTerm = term;
    this.#isWithinEntry = false;
  }
}
