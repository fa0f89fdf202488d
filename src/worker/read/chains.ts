/**
 * Arranges the workers that copy the same pages of a stripe in chains, so that each passes the bytes on
 * to the next while they arrive. When many hosts load one model, each thus sends about as much as it
 * receives. Hashing alone does not achieve that: they all want the same few stripes at the same moment,
 * and would wait for the links of those stripes' owners.
 *
 * Only workers that want the pages take part, in the order in which they ask the owner. Each hop adds
 * a delay, so a chain has at most `maxDepth` of them. Further workers make it a tree.
 *
 * Invariant: a worker follows only one that has asked for all its pages earlier, and only at its own
 * first request for them. Two workers therefore never wait for each other.
 */
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import type { BlockRead } from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { WorkerId } from "../../lib/ids.ts";

const maxDepth = 4;
/** The owner sends this much of a stripe itself. A redirect would cost more than it saves. */
const directBytes = 1024 * 1024;
/** After this time, the workers may have evicted their copies. */
const lifetimeMs = 30_000;
const maxStripes = 256;
/** Later copies of a stripe are not recorded. */
const maxCopies = 2048;

/** One request of a worker. */
interface Copy {
  readonly worker: WorkerId;
  /** One bit for each page of the stripe. */
  readonly pages: number;
  /** Undefined stands for the owner. */
  readonly source: WorkerId | undefined;
  readonly depth: number;
}

/** A worker's part in the pages of a request. */
interface Candidate {
  pages: number;
  depth: number;
  followers: number;
}

interface Stripe {
  readonly untilMs: number;
  readonly copies: Copy[];
  sentBytes: number;
}

export class Chains {
  readonly #clock: Pick<Clock, "monotonicMs">;
  readonly #stripes = lru<string, Stripe>(maxStripes);

  constructor(clock: Pick<Clock, "monotonicMs">) {
    this.#clock = clock;
  }

  /** Records that `worker` copies a range. Returns the worker to follow, or undefined for the owner. */
  join(
    key: string,
    worker: WorkerId,
    range: Pick<BlockRead, "offset" | "length">,
  ): WorkerId | undefined {
    const nowMs = this.#clock.monotonicMs();
    let stripe = this.#stripes.get(key);
    if (stripe === undefined || stripe.untilMs <= nowMs) {
      stripe = { untilMs: nowMs + lifetimeMs, copies: [], sentBytes: 0 };
      this.#stripes.set(key, stripe);
    }
    const pages = pagesOf(range);
    const candidates = candidatesOf(stripe.copies, pages);
    let source: WorkerId | undefined;
    let best = candidates.get(source)!;
    if (stripe.sentBytes >= directBytes && !candidates.has(worker)) {
      for (const [id, each] of candidates) {
        if (each.pages !== pages || each.depth >= maxDepth) continue;
        if ((each.followers - best.followers || each.depth - best.depth) < 0)
          [source, best] = [id, each];
      }
    }
    if (source === undefined) stripe.sentBytes += range.length;
    if (stripe.copies.length < maxCopies)
      stripe.copies.push({ worker, pages, source, depth: best.depth + 1 });
    return source;
  }
}

/** Returns the owner, and the workers that have asked for any of `pages`. */
function candidatesOf(copies: readonly Copy[], pages: number) {
  const candidates = new Map<WorkerId | undefined, Candidate>();
  candidates.set(undefined, { pages, depth: 0, followers: 0 });
  const of = (worker: WorkerId | undefined) =>
    candidates.getOrInsertComputed(worker, () => ({ pages: 0, depth: 0, followers: 0 }));
  for (const copy of copies) {
    if ((copy.pages & pages) === 0) continue;
    const own = of(copy.worker);
    own.pages |= copy.pages & pages;
    own.depth = Math.max(own.depth, copy.depth);
    of(copy.source).followers++;
  }
  return candidates;
}

function pagesOf({ offset, length }: Pick<BlockRead, "offset" | "length">): number {
  const from = offset % stripeBytes;
  const [first, end] = [from / pageBytes, Math.min(stripeBytes, from + length) / pageBytes];
  return (2 ** Math.ceil(end) - 2 ** Math.floor(first)) | 0;
}
