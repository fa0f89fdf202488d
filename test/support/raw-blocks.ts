/** Sends hand-made requests to a cluster's workers, as a modified client could. */
import { text } from "node:stream/consumers";
import { createBlockClient } from "../../src/blocks/client.ts";
import { blockInodeOf } from "../../src/blocks/pages.ts";
import { sourceOf } from "../../src/blocks/read/layout-reader.ts";
import type { BlockClient, BlockRead } from "../../src/blocks/types.ts";
import type { WeirClient } from "../../src/client/client.ts";
import type { Config } from "../../src/lib/config/config.ts";
import type { WorkerId } from "../../src/lib/ids.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import type { FileLayout } from "../../src/rpc/protocol/types/layouts.ts";
import type { Credentials } from "../../src/security/tls/credentials.ts";
import { openPool } from "./block-connection.ts";

/** Returns a block client that renews no tokens. Closing it closes its connections. */
export async function openRawBlocks(
  config: Config,
  credentials: Credentials | undefined,
): Promise<BlockClient> {
  const pool = openPool(config, credentials);
  const client = createBlockClient(pool, { clusterName: config.clusterName, logger });
  return { ...client, close: () => pool.close() };
}

/** Returns the request that reads the first block of a layout. */
export function firstRead(layout: FileLayout): BlockRead {
  const block = layout.segments[0]!.block!;
  return {
    blockFile: { inode: blockInodeOf(layout), writeId: block.writeId },
    blockIndex: 0,
    blockLength: block.length,
    offset: 0,
    length: block.length,
    ufs: sourceOf(layout, block),
    cache: true,
    token: layout.tokens?.[0],
  };
}

/** Returns the request that `client` would send for the first block of a file. */
export async function firstReadOf(client: WeirClient, path: string): Promise<BlockRead> {
  return firstRead(await client.inodes.layouts.fetch((await client.stat(path)).inode, 0));
}

export function readText(blocks: BlockClient, worker: WorkerId, read: BlockRead): Promise<string> {
  return text(blocks.read(worker, read, { signal: AbortSignal.timeout(20_000) }));
}
