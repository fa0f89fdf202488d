/** Tells co-located clients where small block files are stored, in batches and without leases. */
import type { BlockFileId } from "../../blocks/types.ts";
import { checksumOfChecksums } from "../../lib/codec/chunk-checksums.ts";
import { WeirError } from "../../lib/errors.ts";
import { maxBulkFileBytes, maxLocatedFiles } from "../../rpc/protocol/bulk-reads.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { RpcServer } from "../../rpc/transport/server.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { TierDirectory } from "../tiers/directory.ts";

/** `shared` returns the tier directories to which a connection has proved its access. */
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
