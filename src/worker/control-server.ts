/**
 * The worker's control RPC: short circuit and state. A client that can read a tier directory's nonce shares that storage,
 * whatever the host names say; it then gets addresses of files in that directory, and no others.
 */
import { timingSafeEqual } from "node:crypto";
import { stat } from "node:fs/promises";
import { type BlockClient, containerName } from "../blocks/types.ts";
import { hasCode } from "../lib/errors.ts";
import type { WorkerId } from "../lib/ids.ts";
import type { Logger } from "../lib/logger.ts";
import type { RpcServer } from "../rpc/transport/server.ts";
import { workerApi } from "../rpc/protocol/worker-api.ts";
import type { BlockLoader } from "./read/block-loader.ts";
import type { BlockStore } from "./storage/block-store.ts";
import type { ContainerWriters } from "./storage/sink.ts";
import { readCopies } from "./read/layout-source.ts";
import type { BlockLeases } from "./leases.ts";
import { serveLocalWrites } from "./local-writes.ts";
import type { TierDirectory } from "./tiers/directory.ts";

export interface ControlOptions {
  readonly store: BlockStore;
  readonly writers: ContainerWriters;
  readonly loader: BlockLoader;
  readonly leases: BlockLeases;
  /** To other workers. */
  readonly client: Pick<BlockClient, "read">;
  readonly uuid: string;
  readonly logger: Logger;
  /** Undefined until a master knows the worker. */
  worker(): WorkerId | undefined;
  counters(): readonly { readonly name: string; readonly value: number }[];
}

export function serveControl(server: RpcServer, options: ControlOptions): void {
  const { store, loader, leases, client } = options;
  const directories = store.tiers.flatMap((tier) => tier.directories);
  /** Directories that a connection proved to share. */
  const proved = new Map<number, Set<TierDirectory>>();

  const forget = (connection: { id: number; onClose(callback: () => void): void }): void => {
    connection.onClose(() => {
      proved.delete(connection.id);
      leases.releaseAll(connection.id);
    });
  };

  server.handle(workerApi.tiers, async () => ({
    directories: directories.map(({ path }) => path),
  }));

  server.handle(workerApi.proveLocal, async ({ nonces }, { connection }) => {
    const local = directories.map((directory, place) => isEqual(nonces[place], directory.nonce));
    if (!proved.has(connection.id)) forget(connection);
    proved.set(connection.id, new Set(directories.filter((_, place) => local[place])));
    return { local };
  });

  // Before the masters know the worker, what it holds may be of another cluster.
  const isKnown = () => options.worker() !== undefined;

  server.handle(workerApi.leaseContainer, async (request, { connection }) => {
    if (!isKnown()) return { address: undefined };
    const container = await store.lookUp(request.container);
    if (container === undefined || proved.get(connection.id)?.has(container.directory) !== true) {
      return { address: undefined };
    }
    // A lease would keep it from being evicted for the writers that are waiting.
    if (store.isFull && !container.kept) return { address: undefined };
    // Its threads are few, too.
    if (container.directory.hangs) return { address: undefined };
    if (container.isUnsure) {
      // Who reads the file compares nothing. Until that is done here, it is to ask for the bytes.
      void store.checks.check(container).catch(() => undefined);
      return { address: undefined };
    }
    const length = container.soundLength;
    if (length === 0) return { address: undefined };
    store.touch(container);
    if (request.promote === true) store.promoteSoon(container);
    leases.take(connection.id, container);
    const { leaseMs } = leases;
    return { address: { path: container.path, offset: 0, length, leaseMs } };
  });

  server.handle(workerApi.leaseBlock, async (request, { connection }) => {
    const { end, ufs, from = [], promote, ...block } = request;
    const none = { address: undefined };
    const directories = proved.get(connection.id);
    if (!isKnown() || directories === undefined || store.isFull) return none;
    if (block.blockLength > store.blockSizeBytes) return none;
    await store.lookUp(block.container);
    // Who then asks for the bytes is told what is wrong.
    const others = from.length > 0 ? readCopies(block, from, client) : undefined;
    const length = await loader.lead(block, ufs, end, others).catch(() => undefined);
    const container = store.peek(block.container);
    if (length === undefined || container === undefined) return none;
    if (container.isUnsure || container.damaged.has(block.blockIndex)) return none;
    const { path, directory } = container;
    const file = await directory.call(() => stat(path)).catch(() => undefined);
    // What was looked at is its file only if it is so still.
    const isHere = !container.dropped && container.path === path && directories.has(directory);
    if (file === undefined || !isHere) return none;
    store.touch(container);
    if (promote === true) store.promoteSoon(container);
    leases.take(connection.id, container);
    const offset = block.blockIndex * store.blockSizeBytes;
    return { address: { path, offset, length, leaseMs: leases.leaseMs, fileId: file.ino } };
  });

  serveLocalWrites(server, {
    writers: options.writers,
    leases,
    blockSizeBytes: store.blockSizeBytes,
    shared: (connection) => (isKnown() ? proved.get(connection) : undefined),
  });

  server.handle(workerApi.releaseContainers, async ({ containers }, { connection }) => {
    for (const container of containers) leases.release(connection.id, containerName(container));
    return {};
  });

  server.handle(workerApi.syncContainers, async ({ containers, ends, toDisk = false }) => {
    const failed: number[] = [];
    // One after the other: a disk does them no sooner side by side.
    for (const [place, container] of containers.entries()) {
      await options.writers.sync(container, ends?.[place], { toDisk }).catch((err: unknown) => {
        failed.push(place);
        // What is not here was dropped when the store got it, as a rule.
        const level = hasCode(err, "NotFound", "NoSpace") ? "debug" : "warn";
        options.logger[level]({ err, container }, "a container could not be put on disk");
      });
    }
    return { failed };
  });

  server.handle(workerApi.renewLeases, async (_, { connection }) => {
    leases.renew(connection.id);
    return { leaseMs: leases.leaseMs };
  });

  server.handle(workerApi.status, async () => ({
    uuid: options.uuid,
    worker: options.worker() ?? 0,
    tiers: [...store.usage],
    containers: store.count,
    keptBytes: store.keptBytes,
    isFull: store.isFull,
    counters: [...options.counters()],
    disks: store.diskTrouble,
  }));
}

function isEqual(given: string | undefined, wanted: string): boolean {
  const [a, b] = [Buffer.from(given ?? ""), Buffer.from(wanted)];
  return a.length === b.length && timingSafeEqual(a, b);
}
