/**
 * Decides which data a full cache keeps.
 *
 * Eviction is segmented LRU: data that was reused ranks as if it had been used `protectMs` later.
 * Admission compares a miss with the victim, the data that it would evict. A victim that was not
 * reused always gives way. One that was gives way only to data used three times since the victim's
 * last use. Two uses, as in LIRS (Jiang and Zhang, 2002), are too few for a shuffled scan: a file is
 * often read in two successive epochs between two reads of another, but never in three. So the
 * cached share of such a scan is stable, however long an epoch takes.
 *
 * Data that was never seen before belongs to no such scan. It needs only two uses, or just one if
 * the victim has been idle for `protectMs`.
 */
import { GhostTable } from "./eviction-history.ts";

export interface Usage {
  /** Time of the last use. */
  readonly usedMs: number;
  readonly isReused: boolean;
}

/** How much longer reused data stays cached than data that was used once. */
export const defaultProtectMs = 3_600_000;

/** How to cache a miss: not at all, as used once, or as reused. */
export type Verdict = "refused" | "once" | "reused";

export interface Miss {
  /** A 48-bit hash that identifies the data. */
  readonly key: number;
  readonly bytes: number;
  readonly nowMs: number;
  /** The data that would be evicted first, or undefined if there is room. */
  readonly victim: Usage | undefined;
  /** Set if the data may have been used before without a record of that. */
  readonly mayBeOld: boolean;
}

interface Recent {
  readonly atMs: number;
  readonly verdict: Verdict;
}

/** Limits of the time within which reads count as one use, since data is read in chunks. */
export const oneUseMs = { min: 50, max: 1000 };
/** Number of recent misses whose exact time is remembered. */
const maxRecent = 2048;
/** The history stores times as ticks of a coarse clock, which wraps around after this many. */
const tickCount = 0x8000;
/** Ticks per idle time of the victim, which is the only time that they are compared with. */
const ticksPerIdle = 64;
/** Marks a history entry whose next use suffices, unless the victim was used since its tick. */
const due = tickCount;

/** Returns the position in the eviction order. The lowest rank is evicted first. */
export function rankOf({ usedMs, isReused }: Usage, protectMs: number): number {
  return isReused ? usedMs + protectMs : usedMs;
}

export class Admission {
  readonly #protectMs: number;
  readonly #history: GhostTable;
  /** Recent misses by key, in two generations. */
  #recent = [new Map<number, Recent>()];
  readonly #tickStartsMs = new Float64Array(tickCount).fill(-Infinity);
  #tick = 0;
  /** How long the latest victim had been idle, which shows how fast the cache turns over. */
  #idleMs = 8 * oneUseMs.max;

  constructor(options: { readonly protectMs: number; readonly cacheBytes: number }) {
    this.#protectMs = options.protectMs;
    this.#history = new GhostTable(options.cacheBytes);
  }

  /** Returns whether a read at `nowMs` is part of the use that began at `usedMs`. */
  isSameUse(usedMs: number, nowMs: number): boolean {
    return nowMs - usedMs < Math.min(oneUseMs.max, Math.max(oneUseMs.min, this.#idleMs / 8));
  }

  /** Returns the verdict on a miss without counting it as a use. */
  judge(miss: Miss): Verdict {
    return this.#repeated(miss) ?? this.#verdictOn(miss, this.#history.get(miss.key));
  }

  /** Returns whether a miss is part of the same use as an earlier one. */
  isRepeated(miss: Miss): boolean {
    return this.#repeated(miss) !== undefined;
  }

  /** Counts a miss as a use, and returns the verdict on it. */
  note(miss: Miss): Verdict {
    const { key, bytes, nowMs, victim, mayBeOld } = miss;
    const repeated = this.#repeated(miss);
    if (repeated !== undefined) return repeated;
    if (victim !== undefined) this.#idleMs = nowMs - victim.usedMs;
    const entry = this.#history.get(key);
    const verdict = this.#verdictOn(miss, entry);
    if (entry !== undefined && this.#isNewer(entry, victim)) {
      this.#history.set(key, entry | due, bytes);
    } else {
      const isNew = entry === undefined && !mayBeOld;
      this.#history.set(key, this.#tickAt(nowMs) | (isNew ? due : 0), bytes);
    }
    if (this.#recent[0]!.size === maxRecent)
      this.#recent = [new Map<number, Recent>(), this.#recent[0]!];
    this.#recent[0]!.set(key, { atMs: nowMs, verdict });
    return verdict;
  }

  /** Remembers evicted data, which could otherwise return as never seen and evict more in turn. */
  noteEvicted(key: number, bytes: number): void {
    const longAgo = (this.#tick + tickCount / 2) % tickCount;
    if (this.#history.get(key) === undefined) this.#history.set(key, longAgo, bytes);
  }

  #repeated({ key, nowMs }: Miss): Verdict | undefined {
    const last = this.#recent[0]!.get(key) ?? this.#recent[1]?.get(key);
    return last !== undefined && this.isSameUse(last.atMs, nowMs) ? last.verdict : undefined;
  }

  #verdictOn({ nowMs, victim }: Miss, entry: number | undefined): Verdict {
    if (victim?.isReused !== true) return entry === undefined ? "once" : "reused";
    if (entry === undefined) return rankOf(victim, this.#protectMs) < nowMs ? "once" : "refused";
    return entry >= due && this.#isNewer(entry, victim) ? "reused" : "refused";
  }

  /** Whether the first use that a history entry counts came after the victim's last use. */
  #isNewer(entry: number, victim: Usage | undefined): boolean {
    return victim !== undefined && this.#tickStartsMs[entry % tickCount]! > victim.usedMs;
  }

  #tickAt(nowMs: number): number {
    if (nowMs - this.#tickStartsMs[this.#tick]! > this.#idleMs / ticksPerIdle) {
      this.#tick = (this.#tick + 1) % tickCount;
      this.#tickStartsMs[this.#tick] = nowMs;
    }
    return this.#tick;
  }
}
