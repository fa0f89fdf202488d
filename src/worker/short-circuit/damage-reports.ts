/** The RPC handler that checks a file in which a co-located client has found damage. */
import { buffer } from "node:stream/consumers";
import { undefinedOn } from "../../lib/errors.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { TierDirectory } from "../tiers/directory.ts";

/** `shared` returns the tier directories that the client on a connection has proved it can access. */
export function serveDamageReports(
  server: RpcServer,
  blockStore: BlockStore,
  shared: (connection: number) => ReadonlySet<TierDirectory> | undefined,
): void {
  server.handle(workerApi.verifyBlock, async (request, { connection }) => {
    const { offset } = request;
    const found = blockStore.stripes.find(request, offset, offset + 1);
    const copies = found ? [found] : [];
    // The client may have read the whole file, although a stripe has the same bytes.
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
