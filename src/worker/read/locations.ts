/**
 * Tells clients on this machine the path and offset of many small block files at once, so that they
 * can read them directly. No lease is taken, so a block file may move afterwards.
 */
import type { BlockFileId } from "../../blocks/types.ts";
import { checksumOfChecksums } from "../../lib/codec/chunk-checksums.ts";
import { WeirError } from "../../lib/errors.ts";
import { maxBulkFileBytes, maxLocatedFiles } from "../../rpc/protocol/bulk-reads.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { TierDirectory } from "../tiers/directory.ts";

/**
 * Registers the RPC handlers. `shared` returns the tier directories that the client on a connection
 * has proved it can access; block files elsewhere are not reported.
 */
export function serveLocations(
  server: RpcServer,
  blockStore: BlockStore,
  shared: (connection: number) => ReadonlySet<TierDirectory> | undefined,
): void {
  const find = (ids: readonly BlockFileId[], connection: number) => {
    if (ids.length > maxLocatedFiles) {
      const reason = `expected at most ${maxLocatedFiles}`;
      throw new WeirError("InvalidArgument", `Cannot look up ${ids.length} block files: ${reason}`);
    }
    const directories = shared(connection);
    return ids.map((id) => {
      const found = blockStore.peek(id);
      return found && directories?.has(found.directory) === true ? found : undefined;
    });
  };

  server.handle(workerApi.locateBlockFiles, async ({ blockFiles }, { connection }) => {
    const paths = new Map<string, number>();
    const places = find(blockFiles, connection.id).map((blockFile) => {
      const block = blockFile?.blocks.get(0);
      if (blockFile === undefined || block === undefined) return undefined;
      if (block.length > maxBulkFileBytes || blockFile.directory.hangs) return undefined;
      const { path, offset } = blockFile;
      if (!paths.has(path)) paths.set(path, paths.size);
      const crc = checksumOfChecksums(block.crcs);
      return { file: paths.get(path)!, offset, length: block.length, crc };
    });
    return { paths: [...paths.keys()], places };
  });

  server.handle(workerApi.touchBlockFiles, async ({ blockFiles }, { connection }) => {
    for (const blockFile of find(blockFiles, connection.id)) {
      if (blockFile !== undefined) blockStore.touch(blockFile);
    }
    return {};
  });
}
