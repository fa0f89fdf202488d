/** Replays recorded file access traces to compute the hit rate of an eviction policy. */
import { readFileSync } from "node:fs";
import { RowHeap } from "../../src/lib/collections/row-heap.ts";
import { Admission, rankOf, type Usage } from "../../src/worker/eviction/eviction-policy.ts";
import { hashOf } from "../../src/worker/block-files/id-rows.ts";
import { blockFileOf } from "../worker/tools.ts";

const protectMs = 3_600_000;

export interface AccessTrace {
  readonly sizesKiB: readonly number[];
  readonly uses: readonly { readonly atMs: number; readonly file: number }[];
}

/** Reads a trace from test/traces, where the format is described. */
export function readTrace(name: string): AccessTrace {
  const text = readFileSync(new URL(`../traces/${name}.txt`, import.meta.url), "utf8");
  const [, sizes = "", steps = ""] = text.split("\n\n");
  let atMs = 0;
  const uses = steps
    .trim()
    .split(/\s+/)
    .map((step) => {
      const [afterMs, file] = step.split(":").map(Number) as [number, number];
      atMs += afterMs;
      return { atMs, file };
    });
  return { sizesKiB: sizes.split(/\s+/).map(Number), uses };
}

/** Computes a file's eviction score on each access. */
type EvictionScore = (use: AccessTrace["uses"][number], place: number) => number;

export const byRecency: EvictionScore = (_, place) => place;

/** Evicts the file whose next use is furthest away: optimal for equal sizes (Belady, 1966). */
export function byFuture({ uses }: AccessTrace): EvictionScore {
  const next: number[] = [];
  const seen = new Map<number, number>();
  for (let place = uses.length - 1; place >= 0; place--) {
    const { file } = uses[place]!;
    next[place] = seen.get(file) ?? Infinity;
    seen.set(file, place);
  }
  return (_, place) => -next[place]!;
}

/** Cached files in eviction order. */
class Ranking<T extends { readonly size: number; readonly rank: number }> {
  readonly files = new Map<number, T>();
  readonly #heap = new RowHeap((file) => this.files.get(file)!.rank);
  readonly #quota: number;
  #used = 0;

  constructor(quota: number) {
    this.#quota = quota;
  }

  /** Returns the first file that adding `size` would evict. */
  victimOf(size: number): number | undefined {
    if (this.#used + size <= this.#quota) return undefined;
    return RowHeap.ascending([this.#heap]).next().value;
  }

  set(file: number, entry: T): void {
    if (entry.size > this.#quota) return;
    for (let old: number | undefined = file; old !== undefined; old = this.victimOf(entry.size)) {
      if (this.files.has(old)) this.#heap.delete(old);
      this.#used -= this.files.get(old)?.size ?? 0;
      this.files.delete(old);
    }
    this.files.set(file, entry);
    this.#heap.add(file);
    this.#used += entry.size;
  }
}

export function keyOf(file: number): number {
  return hashOf(blockFileOf(file)) * 0x10000 + (hashOf(blockFileOf(file), 1) & 0xffff);
}

/** A cache that stores nothing, but admits and evicts as a worker does. */
export class SimulatedCache {
  readonly #ranking: Ranking<Usage & { size: number; rank: number }>;
  readonly #admission: Admission;

  constructor(cacheBytes: number) {
    this.#ranking = new Ranking(cacheBytes);
    this.#admission = new Admission({ protectMs, cacheBytes });
  }

  read(file: number, size: number, nowMs: number): "hit" | "stored" | "refused" {
    const { files } = this.#ranking;
    const use = (isReused: boolean) => {
      const usage = { usedMs: nowMs, isReused };
      this.#ranking.set(file, { size, rank: rankOf(usage, protectMs), ...usage });
    };
    const known = files.get(file);
    if (known !== undefined) {
      if (!this.#admission.isSameUse(known.usedMs, nowMs)) use(true);
      return "hit";
    }
    const victim = files.get(this.#ranking.victimOf(size) ?? -1);
    const miss = { key: keyOf(file), bytes: size, nowMs, victim, mayBeOld: false };
    const verdict = this.#admission.note(miss);
    if (verdict === "refused") return verdict;
    use(verdict === "reused");
    return "stored";
  }
}

function quotaOf({ sizesKiB }: AccessTrace, part: number): number {
  return part * sizesKiB.reduce((sum, size) => sum + size, 0);
}

/** Returns the hit rate of a worker that holds the fraction `part` of all bytes. */
export function policyHitRate(trace: AccessTrace, part: number): number {
  const { sizesKiB, uses } = trace;
  const cache = new SimulatedCache(quotaOf(trace, part));
  const hits = uses.filter(({ file, atMs }) => cache.read(file, sizesKiB[file]!, atMs) === "hit");
  return hits.length / uses.length;
}

/** Like `policyHitRate`, for a cache that admits everything and evicts the lowest score. */
export function hitRate(trace: AccessTrace, part: number, evictionScore: EvictionScore): number {
  const ranking = new Ranking(quotaOf(trace, part));
  let hits = 0;
  for (const [place, use] of trace.uses.entries()) {
    if (ranking.files.has(use.file)) hits += 1;
    ranking.set(use.file, { size: trace.sizesKiB[use.file]!, rank: evictionScore(use, place) });
  }
  return hits / trace.uses.length;
}
