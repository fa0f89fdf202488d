/**
 * Copies into an object's filling file the pages that this worker has elsewhere: the stripes that it
 * owns beside a second copy, those that it cached in a full cache or before the object became
 * read-only, and the rest of a damaged block file.
 *
 * Invariants
 * 1. A stripe is dropped only once its copy is readable, so an interruption loses nothing.
 * 2. Nothing is read from the UFS or from another worker.
 * 3. Only a load may evict data that is not a second copy, and never data that was just loaded.
 */
import { stripesIn } from "../../blocks/pages.ts";
import { WeirError } from "../../lib/errors.ts";
import { isEvictable } from "../eviction/eviction.ts";
import { markSecondCopy } from "../block-files/second-copies.ts";
import { type BlockFile, fillingIdOf, type Tier } from "../block-files/block-file.ts";
import type { Expected } from "./filling-files.ts";
import type { Cached, StripedStore } from "./stripes.ts";

/** Cached bytes that start at `position` of the object. */
interface Run extends Cached {
  readonly position: number;
  readonly length: number;
}

/** The runs of one stripe that the filling file lacks. */
export type Step = readonly Run[];

type Target = Pick<BlockFile, "tier" | "isSecondCopy">;

/** Returns what must be copied, or undefined if this worker lacks a part of the object. */
export function stepsOf(store: StripedStore, { id, size }: Pick<Expected, "id" | "size">) {
  const { blockSizeBytes, stripes } = store;
  const filling = store.peek(fillingIdOf(id));
  const steps: Step[] = [];
  for (const { from, to } of stripesIn({ from: 0, to: size }, blockSizeBytes)) {
    const start = from - (from % blockSizeBytes);
    const block = { blockFile: id, blockIndex: start / blockSizeBytes };
    const runs: Run[] = [];
    for (let position = from; position < to;) {
      const range = [position - start, to - start] as const;
      const own = stripes.findIn(filling, block, ...range);
      const cached = own ?? stripes.find(block, ...range);
      if (cached === undefined) return undefined;
      if (own === undefined) runs.push({ position, length: cached.end - range[0], ...cached });
      position = start + cached.end;
    }
    if (runs.length > 0) steps.push(runs);
  }
  return steps;
}

/**
 * Does nothing if no tier has room.
 * @throws WeirError `NoSpace`; `NotFound` or `Corrupt` if a source fails; disk errors
 */
export async function gather(
  store: StripedStore,
  object: Pick<Expected, "id" | "size" | "isLoad">,
  steps: readonly Step[],
  signal: AbortSignal,
): Promise<void> {
  const { id, isLoad = false } = object;
  const sources = new Set(steps.flat().map(({ blockFile }) => blockFile));
  const filling = store.peek(fillingIdOf(id));
  const isSecondCopy =
    !isLoad &&
    ((filling ?? store.peek(id))?.isSecondCopy ?? sources.values().some((s) => s.isSecondCopy));
  const hasRoom = (tier: Tier) => {
    const bytes = steps.reduce((sum, step) => sum + growthOf(step, { tier, isSecondCopy }), 0);
    // The stripes of a tier with several disks may free space only on the others.
    const diskBytes = tier.directories.length > 1 ? bytesOf(steps.flat()) : bytesOf(steps[0]!);
    const { freeBytes } = filling?.directory ?? tier.directoryFor()!;
    return diskBytes <= freeBytes && victimsFor(store, tier, bytes, isLoad) !== undefined;
  };
  const copy = async (file: BlockFile) => {
    markSecondCopy(file, isSecondCopy);
    for (const step of steps) {
      signal.throwIfAborted();
      makeRoom(store, file, growthOf(step, file), isLoad);
      for (const { blockFile, index, offset, length, position } of step) {
        const chunks = await Array.fromAsync(store.read(blockFile.id, index, { offset, length }));
        store.charge(file, length);
        await store.fillings.write(file, position, chunks);
      }
      if (file.dropped) return;
      for (const stripe of replacedBy(step, file)) store.dropClean(stripe);
      store.uses.reused(file);
    }
  };
  // Making space for the copy must evict neither its sources nor the file.
  const held = filling === undefined ? [...sources] : [filling, ...sources];
  for (const each of held) each.leases += 1;
  try {
    const tiers = filling ? [filling.tier] : store.fillings.tiersFor(object, isSecondCopy);
    const tier = tiers.find(hasRoom);
    if (tier !== undefined)
      await store.fillings.writeTo(object, { isSecondCopy, tierOf: () => tier }, copy);
  } finally {
    for (const each of held.filter(({ dropped }) => !dropped)) {
      each.leases -= 1;
      store.settleLeases(each);
    }
  }
}

export function bytesOf(runs: readonly Run[]): number {
  return runs.reduce((sum, { length }) => sum + length, 0);
}

/** Returns the stripes that a step replaces. A second copy cannot replace the owner's data. */
function replacedBy(step: Step, { isSecondCopy }: Target): BlockFile[] {
  return [...new Set(step.map(({ blockFile }) => blockFile))].filter(
    (each) => each.id.stripe !== undefined && (each.isSecondCopy || !isSecondCopy),
  );
}

/** Returns by how many bytes a step raises the usage of the target's tier. */
function growthOf(step: Step, target: Target): number {
  const freed = replacedBy(step, target).filter(({ tier }) => tier === target.tier);
  return Math.max(0, bytesOf(step) - freed.reduce((sum, { bytes }) => sum + bytes, 0));
}

function makeRoom(store: StripedStore, file: BlockFile, bytes: number, isLoad: boolean): void {
  const victims = victimsFor(store, file.tier, bytes, isLoad);
  if (victims === undefined)
    throw new WeirError("NoSpace", "Cannot gather the stripes of a file: the tier is full");
  for (const victim of victims) store.space.evict(victim);
}

/**
 * Returns the replicas to evict so that a tier can grow by `bytes` below its high watermark, or
 * undefined if that would take more than second copies that were never reused, or for a load more
 * than unprotected data.
 */
function victimsFor(
  { space, index, uses }: StripedStore,
  tier: Tier,
  bytes: number,
  isLoad: boolean,
) {
  const victims: BlockFile[] = [];
  let missing = bytes - space.roomIn(tier);
  for (const each of space.shares.any
    ? space.evictable(tier)
    : index.coldestFirst(tier, ["free"])) {
    const isSpare = each.isSecondCopy && (isLoad || !index.usageOf(each).isReused);
    if (missing <= 0 || !(isSpare || (isLoad && !uses.isProtected(each)))) break;
    if (!isEvictable(each) || space.isPinned(each)) continue;
    victims.push(each);
    missing -= each.bytes;
  }
  return missing <= 0 ? victims : undefined;
}
