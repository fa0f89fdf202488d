/** RPC handlers that let a co-located client verify the block files that it reads directly. */
import { buffer } from "node:stream/consumers";
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import type { BlockFileId } from "../../blocks/types.ts";
import { undefinedOn } from "../../lib/errors.ts";
import { type BlockCrcs, workerApi } from "../../rpc/protocol/worker-api.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { TierDirectory } from "../tiers/directory.ts";

export function crcsOf({ length, crcs }: BlockInfo): BlockCrcs {
  return { length, crcs: [...crcs] };
}

/**
 * Registers the handlers. `shared` returns the tier directories that the client on a connection has
 * proved it can access. Block files elsewhere are ignored, because checksums reveal content.
 */
export function serveChecksums(
  server: RpcServer,
  blockStore: BlockStore,
  shared: (connection: number) => ReadonlySet<TierDirectory> | undefined,
): void {
  const find = (request: { blockFile: BlockFileId; blockIndex: number }, connection: number) => {
    const found = blockStore.peek(request.blockFile);
    if (found === undefined || shared(connection)?.has(found.directory) !== true) return undefined;
    return found.blocks.get(request.blockIndex);
  };

  server.handle(workerApi.blockChecksums, async (request, { connection }) => {
    const block = find(request, connection.id);
    return { block: block && crcsOf(block) };
  });

  server.handle(workerApi.verifyBlock, async (request, { connection }) => {
    const { offset } = request;
    const found = blockStore.stripes.find(request, offset, offset + 1);
    const copies = found ? [found] : [];
    // The client may have read a joined file, although a stripe has the same bytes.
    const whole = blockStore.peek(request.blockFile);
    if (whole !== undefined && whole !== found?.blockFile)
      copies.push({ blockFile: whole, index: request.blockIndex, offset, end: offset + 1 });
    for (const copy of copies) {
      if (!shared(connection.id)?.has(copy.blockFile.directory)) continue;
      // The read itself verifies the whole unit and records any corruption.
      const range = { offset: copy.offset, length: 1 };
      await buffer(blockStore.read(copy.blockFile.id, copy.index, range)).catch(
        undefinedOn("Corrupt", "NotFound"),
      );
    }
    return {};
  });
}
