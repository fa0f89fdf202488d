/**
 * The worker's control RPC handlers, for status and for direct access to block files by local
 * clients. A client gets paths in a tier directory only after proving that it can access that
 * directory, by sending back a random value stored there.
 */
import { timingSafeEqual } from "node:crypto";
import pMap from "p-map";
import { blockFileName } from "../blocks/types.ts";
import { hasCode, WeirError } from "../lib/errors.ts";
import type { WorkerId } from "../lib/ids.ts";
import type { Logger } from "../lib/logger.ts";
import type { RpcServer } from "../rpc/tcp/server.ts";
import { workerApi } from "../rpc/protocol/worker-api.ts";
import type { BlockLoader } from "./ufs-load/block-loader.ts";
import type { BlockStore } from "./storage/block-store.ts";
import type { BlockFileWriters } from "./storage/sink.ts";
import { serveDamageReports } from "./short-circuit/damage-reports.ts";
import type { BlockLeases } from "./short-circuit/leases.ts";
import { servePassthrough } from "./short-circuit/passthrough.ts";
import { serveLocations } from "./read/locations.ts";
import { serveLocalWrites } from "./short-circuit/local-writes.ts";
import type { ContainerReads } from "./short-circuit/container-reads.ts";
import type { TierDirectory } from "./tiers/directory.ts";
import type { BlockTokens } from "../security/block-tokens.ts";
import { hasRole } from "../security/principal.ts";
import { maySeeTiers } from "./auth/control-access.ts";

export interface ControlOptions {
  readonly blockStore: BlockStore;
  readonly writers: BlockFileWriters;
  readonly loader: BlockLoader;
  readonly leases: BlockLeases;
  /** Absent in an insecure cluster. */
  readonly tokens?: BlockTokens | undefined;
  readonly containerReads?: ContainerReads | undefined;
  readonly uuid: string;
  readonly logger: Logger;
  /** Returns the worker's id, or undefined before registration. */
  worker(): WorkerId | undefined;
  counters(): readonly { readonly name: string; readonly value: number }[];
}

export function serveControl(server: RpcServer, options: ControlOptions): void {
  const { blockStore, leases } = options;
  const directories = blockStore.tiers.flatMap((tier) => tier.directories);
  /** Connection id → the tier directories that the client has proved it can access. */
  const proved = new Map<number, Set<TierDirectory>>();

  server.handle(workerApi.tiers, async (_, { principal }) => {
    const mountNamespace = await options.containerReads?.offer(directories);
    const isShown = mountNamespace !== undefined || maySeeTiers(principal);
    return { directories: isShown ? directories.map(({ path }) => path) : [], mountNamespace };
  });

  server.handle(workerApi.proveLocal, async ({ nonces }, { connection }) => {
    const local = directories.map((directory, index) => isEqual(nonces[index], directory.nonce));
    if (!proved.has(connection.id)) {
      connection.onClose(() => {
        proved.delete(connection.id);
        leases.releaseAll(connection.id);
      });
    }
    proved.set(connection.id, new Set(directories.filter((_, index) => local[index])));
    return { local };
  });

  // Allow no direct file access until the worker has registered. Before that, the tier directories
  // may still hold another cluster's data.
  const isKnown = () => options.worker() !== undefined;
  const shared = (connection: number) => (isKnown() ? proved.get(connection) : undefined);

  serveLocations(server, options, shared);
  servePassthrough(server, options, shared);
  serveDamageReports(server, blockStore, shared);

  serveLocalWrites(server, {
    writers: options.writers,
    leases,
    blockSizeBytes: blockStore.blockSizeBytes,
    shared,
  });

  server.handle(workerApi.syncBlockFiles, async (request, { principal }) => {
    const { blockFiles, ends, toDisk = false, tokens = [] } = request;
    if (!hasRole(principal, "mount", "gateway", "admin")) {
      // Accept expired tokens. A sync neither reveals nor changes data, and an application's fsync
      // must not fail just because its token is old.
      const authentic = tokens.filter((token) => options.tokens?.isAuthentic(token) === true);
      const granted = new Set(authentic.flatMap(({ grants }) => grants.map(blockFileName)));
      if (!blockFiles.every((blockFile) => granted.has(blockFileName(blockFile)))) {
        throw new WeirError(
          "PermissionDenied",
          "Cannot sync a block file: the request has no valid access token for it",
        );
      }
    }
    const failed: number[] = [];
    const sync = (blockFile: (typeof blockFiles)[number], index: number) =>
      options.writers.sync(blockFile, ends?.[index], { toDisk }).catch((err: unknown) => {
        failed.push(index);
        // Log expected failures at debug level. A missing block file was usually persisted and then
        // evicted.
        const level = hasCode(err, "NotFound", "NoSpace") ? "debug" : "warn";
        options.logger[level]({ err, blockFile }, "failed to sync a block file to disk");
      });
    // Concurrent syncs of small block files share their fsyncs.
    await pMap(blockFiles, sync, { concurrency: 16 });
    return { failed: failed.sort((a, b) => a - b) };
  });

  server.handle(workerApi.renewLeases, async (_, { connection }) => {
    leases.renew(connection.id);
    return { leaseMs: leases.leaseMs };
  });

  server.handle(workerApi.status, async (_, { principal }) => ({
    uuid: options.uuid,
    worker: options.worker() ?? 0,
    tiers: [...blockStore.usage],
    blockFiles: blockStore.count,
    dirtyBytes: blockStore.dirtyBytes,
    isFull: blockStore.isFull,
    counters: [...options.counters()],
    disks: maySeeTiers(principal) ? blockStore.diskTrouble : undefined,
  }));
}

function isEqual(given: string | undefined, expected: string): boolean {
  const [a, b] = [Buffer.from(given ?? ""), Buffer.from(expected)];
  return a.length === b.length && timingSafeEqual(a, b);
}
