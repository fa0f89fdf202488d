/** Creates many small block files for a worker to find at startup. */
import { linkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { crc32 } from "../../src/lib/codec/crc32.ts";
import type { InodeId, WriteId } from "../../src/lib/ids.ts";
import { BlockTable } from "../../src/worker/block-files/block-table.ts";
import { BlockFile, encodeSidecar, type Tier } from "../../src/worker/block-files/block-file.ts";
import type { TierDirectory } from "../../src/worker/tiers/directory.ts";

/** Higher than any write id that the masters know, so none of the files counts as an orphan. */
export const writeIdOfMany = 2 ** 50;
export const firstInodeOfMany = 2 ** 40;
/** One in this many block files is cached rather than dirty. */
const cachedOf = 10;

/** Creates `count` one-block files, each as a sidecar and a hard link to a shared data file. */
export function makeManyBlockFiles(
  directory: string,
  options: { readonly count: number; readonly data: Buffer; readonly blockSizeBytes: number },
): void {
  const { count, data, blockSizeBytes } = options;
  const source = join(directory, "..", "source");
  writeFileSync(source, data);
  const blocks = new BlockTable([[0, { length: data.length, crcs: Uint32Array.of(crc32(data)) }]]);
  for (let i = 0; i < count; i++) {
    const id = { inode: (firstInodeOfMany + i) as InodeId, writeId: writeIdOfMany as WriteId };
    const blockFile = new BlockFile({
      id,
      blockSizeBytes,
      loaded: false,
      dirty: i % cachedOf !== 0,
      directory: {} as TierDirectory,
      tier: {} as Tier,
    });
    blockFile.blocks = blocks;
    blockFile.revision = 1;
    linkSync(source, join(directory, blockFile.key));
    const sidecar = encodeSidecar(blockFile, { synced: true });
    writeFileSync(join(directory, `${blockFile.key}.meta`), sidecar);
  }
}
