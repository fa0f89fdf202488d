/** Plans how the stripes of an object become one block file, and finds the space for it. */
import { stripesIn } from "../../blocks/pages.ts";
import type { BlockFileId, BlockRead } from "../../blocks/types.ts";
import { isEvictable } from "../eviction/eviction.ts";
import type { BlockFile, Tier } from "../storage/block-file.ts";
import type { BlockStore } from "../storage/block-store.ts";
import { storedBytesOf } from "../storage/stripes.ts";

/** Each step rewrites the sidecar, and briefly stores its data twice. */
const maxSteps = 64;

export type StripeRange = Pick<
  BlockRead,
  "blockFile" | "blockIndex" | "blockLength" | "offset" | "length"
>;

export interface Source {
  /** The stripe's offset in the object. */
  readonly position: number;
  readonly range: StripeRange;
  /** Undefined unless this worker has all of the stripe. */
  readonly stripe: BlockFile | undefined;
}

/** Adjacent whole blocks that are copied and published together. */
export interface Step {
  readonly position: number;
  bytes: number;
  readonly sources: Source[];
}

/** Returns the steps that copy the blocks which the object's block file lacks. */
export function stepsOf(store: BlockStore, blockFile: BlockFileId, size: number): Step[] {
  const { blockSizeBytes } = store;
  const stepBytes = blockSizeBytes * Math.ceil(size / maxSteps / blockSizeBytes);
  const whole = store.peek(blockFile);
  const steps: Step[] = [];
  for (const { from: position, to } of stripesIn({ from: 0, to: size }, blockSizeBytes)) {
    const blockIndex = Math.floor(position / blockSizeBytes);
    if (whole?.blocks.has(blockIndex) === true) continue;
    const blockLength = Math.min(blockSizeBytes, size - blockIndex * blockSizeBytes);
    const [offset, length] = [position % blockSizeBytes, to - position];
    const found = store.peek({ ...blockFile, stripe: position });
    const isWhole = found?.blockLength === blockLength && storedBytesOf(found) === length;
    let step = steps.at(-1);
    if (step === undefined || step.bytes === stepBytes || step.position + step.bytes < position)
      steps.push((step = { position, bytes: 0, sources: [] }));
    const range = { blockFile, blockIndex, blockLength, offset, length };
    step.sources.push({ position, range, stripe: isWhole ? found : undefined });
    step.bytes += length;
  }
  return steps;
}

/** The block file that a join makes, and why. */
export interface Target extends Pick<BlockFile, "tier" | "isSecondCopy"> {
  readonly reason: "load" | "reread";
}

/**
 * Returns the stripes that a step replaces. A second copy cannot replace the owner's data, and
 * reading a file must not move it to a slower tier.
 */
export function replacedBy({ sources }: Step, { tier, isSecondCopy, reason }: Target): BlockFile[] {
  return sources
    .flatMap(({ stripe }) => stripe ?? [])
    .filter((stripe) => stripe.isSecondCopy || !isSecondCopy)
    .filter((stripe) => reason === "load" || stripe.tier.place >= tier.place);
}

/** Returns by how many bytes the steps raise the usage of the tier that gets the block file. */
export function growthOf(steps: readonly Step[], target: Target): number {
  const freed = steps
    .flatMap((step) => replacedBy(step, target))
    .filter((stripe) => stripe.tier === target.tier);
  return Math.max(0, totalBytes(steps) - totalBytes(freed));
}

export function totalBytes(parts: readonly { readonly bytes: number }[]): number {
  return parts.reduce((sum, { bytes }) => sum + bytes, 0);
}

/**
 * Returns the replicas to evict so that a tier can grow by `bytes` below its high watermark, or
 * undefined if that would take more than second copies that were never reused.
 */
export function victimsFor({ space, index }: BlockStore, tier: Tier, bytes: number) {
  const victims: BlockFile[] = [];
  let missing = bytes - space.roomIn(tier);
  for (const each of index.coldestFirst(tier, ["free"])) {
    if (missing <= 0 || !each.isSecondCopy || index.usageOf(each).isReused) break;
    if (!isEvictable(each)) continue;
    victims.push(each);
    missing -= each.bytes;
  }
  return missing <= 0 ? victims : undefined;
}
