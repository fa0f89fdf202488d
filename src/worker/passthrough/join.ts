/**
 * Joins the stripes of a cached object into one ordinary block file, which FUSE passthrough needs.
 *
 * Invariants
 * 1. A stripe is dropped only once its copy is readable. A join that stops therefore loses nothing,
 *    and the next one copies only the missing blocks.
 * 2. A join never reads the UFS.
 * 3. Only a load may evict data that is not a second copy.
 */
import { recycle } from "../../lib/memory/buffer-pool.ts";
import { stripeBytes } from "../../blocks/pages.ts";
import type { BlockFileId } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import { markSecondCopy } from "../eviction/second-copies.ts";
import type { BlockFile, Tier } from "../storage/block-file.ts";
import type { BlockStore } from "../storage/block-store.ts";
import { growthOf, replacedBy, stepsOf, totalBytes, victimsFor } from "./join-plan.ts";
import type { Step, StripeRange, Target } from "./join-plan.ts";

/** A whole stripe that another worker on this host has. */
export interface NearStripe {
  /** Whether the block file may become the only copy. */
  readonly isReplaceable: boolean;
  /** May end early. The caller recycles the chunks. */
  read(range: StripeRange): AsyncIterable<Uint8Array>;
}

export interface Join {
  readonly id: BlockFileId;
  readonly size: number;
  readonly reason: Target["reason"];
  /** By offset in the object. */
  readonly near?: ReadonlyMap<number, NearStripe>;
  readonly signal: AbortSignal;
}

/**
 * Does nothing if pages are missing or no tier has room. Returns the offsets of the `near` stripes
 * that were copied.
 * @throws WeirError `NoSpace`; `NotFound` or `Corrupt` if a source fails; disk errors
 */
export function joinStripes(store: BlockStore, join: Join): Promise<number[]> {
  return store.stripes.inTurn(join.id, async () => {
    const { id, size, near, reason } = join;
    const found = await store.lookUp(id);
    if (found !== undefined && (!found.loaded || found.record || found.writers > 0)) return [];
    const steps = stepsOf(store, id, size);
    const sources = steps.flatMap((step) => step.sources);
    const stripes = sources.flatMap(({ stripe }) => stripe ?? []);
    const borrowed = sources.flatMap(({ stripe, position }) => (stripe ? [] : position));
    if (steps.length === 0 || !borrowed.every((at) => near?.has(at))) return [];
    const isShared =
      stripes.some((each) => each.isSecondCopy) ||
      borrowed.some((at) => !near!.get(at)!.isReplaceable);
    const isSecondCopy = reason === "reread" && (found?.isSecondCopy ?? isShared);
    if (found !== undefined) markSecondCopy(found, isSecondCopy);
    // Making space for the copy must not evict its sources.
    const held = found === undefined ? stripes : [found, ...stripes];
    for (const each of held) each.leases += 1;
    try {
      const tier = tierFor(store, join, steps, isSecondCopy);
      if (tier === undefined) return [];
      const options = { loaded: true, dirty: false, bytes: 0, isSecondCopy, tier };
      await copy(store, found ?? (await store.create(id, options)), steps, join);
      return borrowed;
    } finally {
      for (const each of held.filter(({ dropped }) => !dropped)) {
        each.leases -= 1;
        store.settleLeases(each);
      }
    }
  });
}

/** Chooses the fastest tier with room for the whole file, so that it need not move as it grows. */
function tierFor(store: BlockStore, join: Join, steps: readonly Step[], isSecondCopy: boolean) {
  const { id, size, reason } = join;
  const found = store.peek(id);
  const medium = isSecondCopy ? undefined : store.space.pinned.get(id.inode);
  const pinned = store.tiers.filter((tier) => tier.medium === medium);
  const tiers = (found ? [found.tier] : pinned.length > 0 ? pinned : store.tiers).filter(
    (tier) => tier.isInService && size <= tier.limitBytes,
  );
  const hasRoom = (tier: Tier) => {
    const bytes = growthOf(steps, { tier, isSecondCopy, reason });
    // The stripes of a tier with several disks may free space only on the others.
    const diskBytes = tier.directories.length > 1 ? totalBytes(steps) : steps[0]!.bytes;
    const { freeBytes } = found?.directory ?? tier.directoryFor()!;
    return diskBytes <= freeBytes && victimsFor(store, tier, bytes) !== undefined;
  };
  return tiers.find(hasRoom) ?? (reason === "load" ? tiers.at(-1) : undefined);
}

async function copy(store: BlockStore, whole: BlockFile, steps: readonly Step[], join: Join) {
  whole.writers += 1;
  try {
    for (const step of steps) {
      const target = { tier: whole.tier, isSecondCopy: whole.isSecondCopy, reason: join.reason };
      // Only the growth is charged at first. Counting the step twice would take a full tier over its
      // watermark, and cause evictions.
      const reserved = growthOf([step], target);
      reserve(store, whole, reserved, join);
      try {
        await store.stripes.write(whole, step.position, chunksOf(store, step, join), { reserved });
        for (const stripe of replacedBy(step, target)) store.dropClean(stripe);
      } finally {
        // The blocks are readable even if the sidecar could not be written.
        const isStored = whole.blocks.has(step.position / store.blockSizeBytes);
        if (isStored) store.charge(whole, step.bytes - reserved);
      }
      store.uses.reused(whole);
    }
  } finally {
    whole.writers -= 1;
    if (whole.blocks.size === 0) store.dropClean(whole);
  }
}

function reserve(store: BlockStore, whole: BlockFile, bytes: number, { reason }: Join): void {
  const victims = victimsFor(store, whole.tier, bytes);
  for (const victim of victims ?? []) store.space.evict(victim);
  if (victims === undefined && !(reason === "load" && store.space.make(whole.tier, bytes, false)))
    throw new WeirError("NoSpace", `Cannot join the stripes of "${whole.key}": the tier is full`);
  store.charge(whole, bytes);
}

async function* chunksOf(store: BlockStore, { sources }: Step, { near, signal }: Join) {
  // With a demand, the store reuses its buffers.
  const demand = () => Promise.resolve(stripeBytes);
  for (const { position, range, stripe } of sources) {
    let left = range.length;
    const chunks = stripe
      ? store.read(stripe.id, 0, { offset: 0, length: left }, demand)
      : near!.get(position)!.read(range);
    for await (const chunk of chunks) {
      if (signal.aborted) throw new WeirError("Cancelled", "The join was cancelled");
      left -= chunk.length;
      yield [chunk];
      if (stripe === undefined) recycle(chunk);
    }
    if (left !== 0)
      throw new WeirError("NotFound", `Cannot join the stripe at ${position}: it is gone`);
  }
}
