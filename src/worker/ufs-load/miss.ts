/** Describes a read of pages that the cache does not have. */
import { type BlockRead, blockFileName } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import { uidOfOwner } from "../../security/block-tokens.ts";
import type { ChunkMemory } from "../../ufs/types.ts";
import type { MissReason } from "../storage/cache-uses.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { Source } from "./ufs-reads.ts";
import type { UfsTime } from "./ufs-time.ts";

export type Range = Pick<BlockRead, "offset" | "length">;
export type Block = Pick<BlockRead, "blockFile" | "blockIndex" | "blockLength" | "ufs" | "token">;
/** Reads a range of a block from other workers. The stream may end early. */
export type Others = (
  range: Range,
  signal: AbortSignal,
  receiver?: Receiver,
) => AsyncIterable<Uint8Array>;

export interface Receiver {
  /** Takes offsets in the block. */
  readonly into?: ChunkMemory | undefined;
  readonly ufsTime?: UfsTime | undefined;
}

export interface Miss extends Pick<BlockRead, "holders" | "isRedirected"> {
  readonly reason: Exclude<MissReason, "secondCopy">;
  /** Nobody waits for the bytes yet, so other fetches go first. Default: a load under a rate limit. */
  readonly isBackground?: boolean | undefined;
  /** Replaces the choice of `Peers`. */
  readonly others?: Others | undefined;
  /** The reader is on this machine, so it has not asked the stripe's owner. */
  readonly mayForward?: boolean | undefined;
  readonly signal: AbortSignal;
  /** The reader takes the bytes from the fetch, not from the disk. */
  readonly isStreamed?: boolean;
}

export function isForwardable({ mayForward, isRedirected }: Miss): boolean {
  return mayForward === true || isRedirected === true;
}

/** A reader may be waiting for a neighbor's offer, and a promotion says that one is. */
export function isUnawaitedLoad({ isPreload }: Source, { reason, isBackground }: Miss): boolean {
  return reason === "load" && isPreload !== false && isBackground !== false;
}

/** Returns the user who has caused a miss, if the request tells. Only a worker may name another. */
export function uidOfMiss({ token, ufs }: Block): number | undefined {
  return token?.owner ? uidOfOwner(token.owner) : ufs?.uid;
}

export function noSpace({ blockFile, blockIndex }: Block): WeirError {
  const operation = `Cannot cache block ${blockIndex} of "${blockFileName(blockFile)}"`;
  return new WeirError("NoSpace", `${operation}: the tiers have no space for it`);
}

/** Names the stripe that has byte `offset` of a block. */
export function stripeKey({ stripes }: BlockStore, block: Block, offset: number): string {
  return blockFileName(stripes.idOf(block, offset));
}

/** Makes the startup scan and carry-overs provide the files that may have byte `offset` of a block. */
export async function lookUp(blockStore: BlockStore, block: Block, offset: number): Promise<void> {
  const id = blockStore.stripes.idOf(block, offset);
  await blockStore.carryOvers.fill(block.blockFile, id.stripe!);
  await blockStore.lookUp(block.blockFile);
  await blockStore.lookUp(id);
}
