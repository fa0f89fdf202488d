/** The part of the block store on which the cache of UFS objects is built. */
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import type { BlockFileId } from "../../blocks/types.ts";
import type { CacheUses } from "./cache-uses.ts";
import type { Capacity } from "./capacity.ts";
import type { Placement } from "./placement.ts";
import type { BlockFile, NewBlockFile, Tier } from "../block-files/block-file.ts";
import type { BlockFileIndex } from "../block-files/block-file-index.ts";
import type { Turns } from "./turns.ts";
import type { VerifiedFiles } from "./verified-files.ts";

/** `BlockStore` documents the members. */
export interface Store {
  readonly blockSizeBytes: number;
  readonly tiers: readonly Tier[];
  readonly scanned: Promise<void>;
  readonly index: Pick<BlockFileIndex, "usageOf" | "coldestFirst" | "heldIn">;
  readonly uses: Pick<CacheUses, "reused" | "grown" | "isProtected">;
  readonly space: Capacity;
  readonly placement: Pick<Placement, "exclusively">;
  readonly stripes: { bytesOf(id: BlockFileId): number };
  readonly verified: VerifiedFiles;
  readonly turns: Turns;
  peek(id: BlockFileId): BlockFile | undefined;
  lookUp(id: BlockFileId): Promise<BlockFile | undefined>;
  read(
    id: BlockFileId,
    blockIndex: number,
    range: { readonly offset: number; readonly length: number },
  ): AsyncIterable<Uint8Array>;
  create(id: BlockFileId, options: NewBlockFile): Promise<BlockFile>;
  grow(blockFile: BlockFile, bytes: number): boolean;
  charge(blockFile: BlockFile, bytes: number): void;
  shrink(blockFile: BlockFile, bytes: number): void;
  move(blockFile: BlockFile, bytes: number): Promise<void>;
  publish(
    blockFile: BlockFile,
    blocks: ReadonlyMap<number, BlockInfo>,
    options: { sync: boolean },
  ): Promise<void>;
  settleLeases(blockFile: BlockFile): void;
  dropClean(blockFile: BlockFile): void;
  removalOf(blockFile: BlockFile): Promise<void> | undefined;
}
