/**
 * Keeps data in memory that a program has announced it will read, while the cache is full. To the
 * cache, that read is an ordinary miss. Storing the data instead would turn every epoch of a large
 * data set into evictions, and admission could not keep a stable share of it.
 *
 * Invariant: a reader never waits for a hint that is still queued, which may be behind that reader.
 */
import { type Clock, systemClock } from "../../lib/clock.ts";
import { readMemory } from "./memory.ts";
import type { UfsTime } from "./ufs-time.ts";

interface Range {
  readonly offset: number;
  readonly length: number;
}

interface Hint extends Range {
  unreadBytes: number;
  isAwaited?: true;
  readonly ufsTime: UfsTime | undefined;
  readonly cancelExpiry: () => void;
  /** Set once the fetch has started. Resolves to undefined if it fails. */
  content?: Promise<Uint8Array | undefined>;
}

/** A hint counts as at least this much, which limits their number. */
const minBytes = 8 * 1024;
const hintLifetimeMs = 120_000;

/** There is one range per key, which names a stripe. */
export class HintedRanges {
  readonly #hints = new Map<string, Hint>();
  readonly #clock: Clock;
  #freeBytes: number;

  constructor(maxBytes = readMemory("hints"), clock: Clock = systemClock) {
    this.#freeBytes = maxBytes;
    this.#clock = clock;
  }

  has(key: string): boolean {
    return this.#hints.has(key);
  }

  /**
   * Fetches a range when `enqueue` allows, and keeps it until it is read. Returns false if there is
   * no room: earlier hints will be read first, so they stay.
   */
  async add(
    key: string,
    { offset, length }: Range,
    steps: {
      readonly ufsTime?: UfsTime;
      enqueue(work: () => Promise<void>): Promise<void>;
      fetch(isAwaited: () => boolean): Promise<Uint8Array>;
    },
  ): Promise<boolean> {
    if (this.has(key)) return true;
    if (Math.max(minBytes, length) > this.#freeBytes) return false;
    this.#freeBytes -= Math.max(minBytes, length);
    const cancelExpiry = this.#clock.after(hintLifetimeMs, () => this.#drop(key, hint));
    const hint: Hint = {
      offset,
      length,
      unreadBytes: length,
      cancelExpiry,
      ufsTime: steps.ufsTime,
    };
    this.#hints.set(key, hint);
    await steps.enqueue(async () => {
      if (this.#hints.get(key) !== hint) return;
      hint.content = steps.fetch(() => hint.isAwaited === true).catch(() => undefined);
      if ((await hint.content) === undefined) this.#drop(key, hint);
    });
    return true;
  }

  /**
   * Returns the bytes of a range, if a hint has them or is fetching them. `ufsTime` gets only the UFS's
   * part of that wait, since other workers may supply the hint.
   */
  take(
    key: string,
    { offset, length }: Range,
    ufsTime?: UfsTime,
  ): Promise<Uint8Array | undefined> | undefined {
    const hint = this.#hints.get(key);
    if (hint === undefined) return undefined;
    const from = offset - hint.offset;
    if (from < 0 || from + length > hint.length) return undefined;
    hint.isAwaited = true;
    if (hint.content === undefined || (hint.unreadBytes -= length) <= 0) this.#drop(key, hint);
    const beforeMs = hint.ufsTime?.totalMs ?? 0;
    return hint.content?.then((bytes) => {
      ufsTime?.add((hint.ufsTime?.totalMs ?? 0) - beforeMs);
      return bytes?.subarray(from, from + length);
    });
  }

  clear(): void {
    for (const [key, hint] of this.#hints) this.#drop(key, hint);
  }

  #drop(key: string, hint: Hint): void {
    if (this.#hints.get(key) !== hint) return;
    this.#hints.delete(key);
    this.#freeBytes += Math.max(minBytes, hint.length);
    hint.cancelExpiry();
  }
}
