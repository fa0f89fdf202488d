/** Recovers one block file at startup, after a power failure, a crash or an interrupted move. */
import { readFile, stat, truncate } from "node:fs/promises";
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import { WeirError } from "../../lib/errors.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";
import type { Logger } from "../../lib/logger.ts";
import { checkBlock } from "./block-reader.ts";
import { BlockTable } from "./block-table.ts";
import {
  type BlockFile,
  decodeSidecar,
  type DecodedSidecar,
  fillingStripe,
  type Tier,
} from "./block-file.ts";
import { discard, isMissing, writeSidecar } from "./data-files.ts";
import { isDiskError, isHang, isResourceExhaustion } from "../tiers/disk-errors.ts";
import { type ReadFiles, sidecarsOf } from "./sidecar-files.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import { ignoring } from "../../lib/os/file-io.ts";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";

/** A directory of a tier. */
export interface Home {
  readonly tier: Tier;
  readonly directory: TierDirectory;
}

export interface Named extends Home {
  readonly key: string;
  /**
   * True if all updates of the block file's metadata were fsynced, so there is no `.unsynced` file.
   */
  readonly isSynced: boolean;
  readonly logger: Logger;
}

export interface Found {
  readonly blockFile: BlockFile;
  /** Wall-clock time at which the block file's data was last written. */
  readonly writtenMs: number;
}

/**
 * Recovers a block file without reading its data, if its size matches its latest metadata file
 * (sidecar). Returns undefined if the slower `load` is needed.
 */
export function asDescribed(home: Home, key: string, files: ReadFiles): Found | undefined {
  const { sidecars, size, writtenMs } = files;
  let known: readonly DecodedSidecar[];
  try {
    known = describedBy(sidecars, home, key);
  } catch {
    // The caller falls back to `load`, which handles the invalid metadata.
    return undefined;
  }
  const { blockFile, isTrusted } = latestOf(known, home.directory) ?? {};
  if (blockFile === undefined || size !== blockFile.end) return undefined;
  return blockFile.dirty && !isTrusted ? undefined : { blockFile, writtenMs };
}

/**
 * Recovers a block file and truncates its unflushed data. Returns undefined if it is unusable.
 * @throws WeirError if no sidecar is readable or no data is intact
 */
export async function load(named: Named): Promise<Found | undefined> {
  const { directory, key } = named;
  const path = directory.dataPath(key);
  const known = await sidecarsOn(named);
  const latest = latestOf(known, directory);
  if (latest === undefined) return undefined;
  const { blockFile, isTrusted } = latest;
  const file = await directory.call(() => ignoring(stat(path), "ENOENT"));
  if (file === undefined) return undefined;
  const { size, mtimeMs: writtenMs } = file;
  const isWhole = size >= blockFile.end;
  if (!blockFile.dirty && !isWhole) return undefined;
  if (blockFile.dirty && !(isWhole && isTrusted)) await keepIntact(named, known, size);
  const { end } = blockFile;
  if (end === 0) throw new WeirError("Corrupt", `Block file "${key}" has no intact data`);
  // A client may be reading pages that a filling file's sidecar does not list yet. After a truncation
  // and a later write, it would find zeros there.
  if (size > end && blockFile.id.stripe !== fillingStripe) {
    await tolerateDiskError(
      directory,
      directory.call(() => truncate(path, end)),
    );
  }
  return { blockFile, writtenMs };
}

/**
 * Picks the latest version of a block file's metadata. `isTrusted` means that no power failure can
 * have lost the data: it was synced, or written since the last boot.
 */
function latestOf(
  known: readonly DecodedSidecar[],
  { bootId }: TierDirectory,
): { readonly blockFile: BlockFile; readonly isTrusted: boolean } | undefined {
  const [latest] = known;
  if (latest === undefined) return undefined;
  const { blockFile, run } = latest;
  const isTrusted = run === undefined || run === bootId;
  const synced = known.find((each) => each.run === undefined);
  blockFile.syncedRevision = synced?.blockFile.revision ?? 0;
  // A clean replica that was not synced before a reboot may be corrupt. Only flag it for a later
  // check, because verifying all such replicas at startup could take hours.
  blockFile.isUnverified = !blockFile.dirty && !isTrusted;
  return { blockFile, isTrusted };
}

/** Decodes a block file's metadata files, latest first. @throws WeirError as `decodeSidecar` */
function describedBy(
  sidecars: readonly Uint8Array[],
  home: Home,
  key: string,
): readonly DecodedSidecar[] {
  return sidecars
    .map((encoded) => decodeSidecar(encoded, home))
    .filter(({ blockFile }) => blockFile.key === key && blockFile.blocks.size > 0)
    .sort(latestFirst);
}

/** Reads a block file's valid metadata files (sidecars), latest first. */
async function sidecarsOn({ directory, tier, key, isSynced }: Named): Promise<DecodedSidecar[]> {
  const known: DecodedSidecar[] = [];
  let failure: unknown;
  const files = sidecarsOf(directory.dataPath(key));
  for (const file of isSynced ? files.slice(0, 1) : files) {
    try {
      const encoded = await directory.call(() => readFile(file));
      // Treat an empty metadata file as missing. A power failure can leave one if it was not
      // synced.
      if (encoded.length === 0) continue;
      known.push(...describedBy([encoded], { directory, tier }, key));
    } catch (error) {
      if (isResourceExhaustion(error) || isHang(error)) throw error;
      if (!isMissing(error)) failure = error;
    }
  }
  if (known.length === 0 && failure !== undefined) throw failure as Error;
  return known.sort(latestFirst);
}

/**
 * Trims a block file to the data that survived a crash: everything that was synced, plus later data
 * up to the first checksum mismatch.
 */
async function keepIntact(
  { directory, key, logger }: Named,
  known: readonly DecodedSidecar[],
  size: number,
): Promise<void> {
  const { blockFile } = known[0]!;
  await directory.withFile(directory.dataPath(key), "r", async (file) => {
    const before = blockFile.prefixLength;
    let best = new BlockTable();
    for (const { blockFile: each, run } of known) {
      const isDurable = run === undefined && size >= each.end;
      const blocks = isDurable ? each.blocks : await intactBlocks(file, each);
      if (blocks.bytes > best.bytes) best = blocks;
    }
    blockFile.blocks = best;
    blockFile.bytes = best.bytes;
    if (blockFile.bytes < before) {
      logger.warn(
        { key, before, now: blockFile.bytes },
        "the end of a block file was never synced",
      );
    }
    if (directory.persistent) await tolerateDiskError(directory, file.datasync());
  });
  if (blockFile.bytes > 0)
    await tolerateDiskError(directory, writeSidecar(blockFile, { sync: true }));
}

/** Returns the blocks of a written block file up to the first corruption. */
async function intactBlocks(
  file: TierFile,
  { blocks, blockSizeBytes, offset }: BlockFile,
): Promise<BlockTable> {
  const intact = new BlockTable();
  for (let index = 0; ; index++) {
    const block = blocks.get(index);
    if (block === undefined) return intact;
    const units = await intactUnits(file, offset + index * blockSizeBytes, block);
    const length = Math.min(block.length, units * unitBytes);
    if (length > 0) intact.set(index, { length, crcs: block.crcs.slice(0, units) });
    if (length < blockSizeBytes) return intact;
  }
}

/** Counts the 64 KiB units at the start of a block whose checksums match. */
async function intactUnits(file: TierFile, position: number, block: BlockInfo): Promise<number> {
  for await (const { damaged } of checkBlock(file, position, block)) {
    const [first] = damaged;
    if (first !== undefined) return first;
  }
  return block.crcs.length;
}

/**
 * Chooses between the two copies that an interrupted move left. Prefers the newer copy, unless it
 * is a corrupt dirty replica and the older copy has more intact data. The other copy is deleted, or
 * quarantined if the chosen one is incomplete.
 */
export async function resolveDuplicate(one: Found, other: Found, logger: Logger): Promise<Found> {
  const [later, earlier] =
    one.blockFile.revision > other.blockFile.revision ? [one, other] : [other, one];
  let chosen = later;
  let isWhole = true;
  if (later.blockFile.dirty || earlier.blockFile.dirty) {
    const has = await intactLength(later.blockFile);
    const had = await intactLength(earlier.blockFile);
    // If the newer copy is intact, use it even if it is shorter. Its writer may have truncated it
    // on purpose, to roll back a write.
    const isSure =
      later.blockFile.revision > earlier.blockFile.revision && has === later.blockFile.bytes;
    if (!isSure && had > has) chosen = earlier;
    isWhole = (chosen === later ? has : had) === chosen.blockFile.bytes;
  }
  const { key, path } = chosen.blockFile;
  const loser = (chosen === later ? earlier : later).blockFile;
  logger.warn({ key, chosen: path, isWhole }, "found a duplicate block file");
  // If the chosen copy is in a pack file, fsync that before discarding the other copy. The
  // interrupted move may not have made its index entry durable.
  await chosen.blockFile.record?.pack.sync().catch(() => (isWhole = false));
  await tolerateDiskError(loser.directory, discard(loser, { preserve: !isWhole }));
  return chosen;
}

/** Reads a block file and returns its length up to the first corruption. */
export async function intactLength(blockFile: BlockFile): Promise<number> {
  let file: TierFile;
  try {
    file = await blockFile.directory.openFile(blockFile.path, "r");
  } catch (error) {
    if (isResourceExhaustion(error) || isHang(error)) throw error;
    return 0;
  }
  return (await intactBlocks(file, blockFile).finally(() => file.close())).bytes;
}

/**
 * Awaits a write. A disk error is recorded instead of thrown, because the block file may still be
 * readable.
 */
export async function tolerateDiskError(
  directory: TierDirectory,
  change: Promise<void>,
): Promise<void> {
  await change.catch((error: unknown) => {
    if (!isDiskError(error)) throw error;
    directory.noteError(error, "write");
  });
}

function latestFirst(one: DecodedSidecar, other: DecodedSidecar): number {
  return other.blockFile.revision - one.blockFile.revision;
}
