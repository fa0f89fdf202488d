/** Uses of files as programs made them once, and how many of them a cache finds that goes by an order of eviction. */
import { readFileSync } from "node:fs";
import { IndexedHeap } from "../../src/lib/collections/indexed-heap.ts";
import { type EvictionOrder, evictionScoreOfUse } from "../../src/worker/tiers/eviction-order.ts";

export interface AccessTrace {
  readonly sizesKiB: readonly number[];
  readonly uses: readonly { readonly atMs: number; readonly file: number }[];
}

/** Of test/traces; the format is described there. */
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

/** The warmth of a file that is used: by an order, or by what is known of the future. */
type EvictionScore = (use: AccessTrace["uses"][number], place: number, before?: number) => number;

export const byOrder =
  (order: EvictionOrder): EvictionScore =>
  ({ atMs }, _, before) =>
    evictionScoreOfUse(order, atMs, before);

/** The file goes that is not needed for the longest time: no order finds more of files of one size (Belady, 1966). */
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

/** The part of all uses that a cache finds which holds `part` of the bytes of all files. */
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
