/** RPC handlers that lease verified block files to the mounts of this host, for FUSE passthrough. */
import { stripeBytes } from "../../blocks/pages.ts";
import { useHugePages } from "../../lib/os/huge-pages.ts";
import { maxPassthroughBytes } from "../../rpc/protocol/bulk-reads.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import type { BlockFile } from "../block-files/block-file.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { BlockLeases } from "./leases.ts";

/** The kernel keeps a passthrough file until it is closed. Writers need the rest of the last tier. */
const maxLeasedShare = 0.75;
/** The uses of a file in memory after which it is worth a copy into huge pages. */
const usesBeforeHugePages = 3;
/** A file that is closed sooner than it could be read at this speed was hardly used. */
const fastestBytesPerMs = 16 * 1024 ** 2;

/** `shared` returns the tier directories that the client on a connection has proved it can access. */
export function servePassthrough(
  server: RpcServer,
  { blockStore, leases }: { readonly blockStore: BlockStore; readonly leases: BlockLeases },
  shared: (connection: number) => ReadonlySet<TierDirectory> | undefined,
): void {
  /** How often each large file was used since it came into memory, and when its latest use began. */
  const uses = new WeakMap<BlockFile, { count: number; sinceMs: number }>();
  let collapsing = Promise.resolve();

  server.handle(workerApi.openWhole, async (request, { connection, signal }) => {
    const { blockFile: id, size, lease, isImmutable, keepsAll } = request;
    const mayAsk = (shared(connection.id)?.size ?? 0) > 0 && size <= maxPassthroughBytes;
    const object = { id, size, isImmutable, keepsAll };
    const found = mayAsk && size > 0 ? await blockStore.whole.open(object) : undefined;
    if (found === undefined || signal.aborted) return { file: undefined };
    const { blockFile, stamp } = found;
    if (shared(connection.id)?.has(stamp.directory) !== true) return { file: undefined };
    // A lease prevents eviction, and in full tiers writers need the space.
    if (blockFile.dropped || (blockStore.isFull && !blockFile.dirty)) return { file: undefined };
    const { tier, bytes } = blockFile;
    const isLarge = size > stripeBytes;
    if (isLarge && tier === blockStore.tiers.at(-1) && blockFile.leases === 0) {
      if (leases.bytesIn(tier) + bytes > maxLeasedShare * tier.limitBytes)
        return { file: undefined };
    }
    // The worker sees none of the reads that follow.
    blockStore.touch(blockFile);
    if (isLarge) blockStore.uses.reused(blockFile);
    if (isLarge && blockFile.leases === 0)
      uses.set(blockFile, { count: uses.get(blockFile)?.count ?? 0, sinceMs: performance.now() });
    leases.take(connection.id, blockFile, lease);
    return { file: { path: stamp.path, fileId: stamp.fileId, leaseMs: leases.leaseMs } };
  });

  server.handle(workerApi.closeWhole, async ({ lease }, { connection }) => {
    const blockFile = leases.release(connection.id, lease);
    const use = blockFile?.leases === 0 ? uses.get(blockFile) : undefined;
    if (blockFile === undefined || use === undefined) return {};
    if (performance.now() - use.sinceMs < blockFile.bytes / fastestBytesPerMs) return {};
    use.count = blockFile.directory.persistent ? 0 : use.count + 1;
    if (use.count === usesBeforeHugePages)
      collapsing = collapsing.then(() => collapse(blockFile)).catch(() => undefined);
    return {};
  });
}

async function collapse(blockFile: BlockFile): Promise<void> {
  const { directory, path, soundLength: size } = blockFile;
  const file = await directory.openFile(path, "r");
  const isWanted = () => !blockFile.dropped && blockFile.path === path;
  await useHugePages({ descriptor: file.fd, size }, isWanted).finally(() => file.close());
}
