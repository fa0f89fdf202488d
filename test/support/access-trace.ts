/** Replays recorded file access traces to compute the hit rate of an eviction policy. */
import { readFileSync } from "node:fs";
import { IndexedHeap } from "../../src/lib/collections/indexed-heap.ts";
import {
  type EvictionOrder,
  evictionScoreOfUse,
} from "../../src/worker/eviction/eviction-order.ts";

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
type EvictionScore = (use: AccessTrace["uses"][number], place: number, before?: number) => number;

export const byOrder =
  (order: EvictionOrder): EvictionScore =>
  ({ atMs }, _, before) =>
    evictionScoreOfUse(order, atMs, before);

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

/** Returns the hit rate of a cache that holds the fraction `part` of all bytes. */
export function hitRate(
  { sizesKiB, uses }: AccessTrace,
  part: number,
  evictionScore: EvictionScore,
): number {
  const quotaKiB = part * sizesKiB.reduce((sum, size) => sum + size, 0);
  const cached = new IndexedHeap<number>();
  let usedKiB = 0;
  let hits = 0;
  for (const [place, use] of uses.entries()) {
    const { file } = use;
    const before = cached.rankOf(file);
    if (before === undefined) usedKiB += sizesKiB[file]!;
    else hits += 1;
    cached.set(file, evictionScore(use, place, before));
    const victims: number[] = [];
    for (const victim of cached) {
      if (usedKiB <= quotaKiB) break;
      if (victim === file) continue;
      victims.push(victim);
      usedKiB -= sizesKiB[victim]!;
    }
    for (const victim of victims) cached.delete(victim);
  }
  return hits / uses.length;
}
