/**
 * RPC handlers for short-circuit writes. A co-located client reserves space, writes the tier file
 * itself and then publishes the blocks. Small block files are sent in a single call instead.
 *
 * Invariant: a writer is valid only on the connection that created it. When that connection or its
 * leases end, the write is aborted and only flushed data remains.
 */
import { randomInt } from "node:crypto";
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import { verifiedPut } from "../../blocks/write/put.ts";
import { WeirError } from "../../lib/errors.ts";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import type { CallContext } from "../../rpc/tcp/calls.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import { putFiles } from "../storage/put-files.ts";
import type { BlockFileWriters, LentBlockFile } from "../storage/sink.ts";
import type { BlockLeases } from "./leases.ts";
import type { TierDirectory } from "../tiers/directory.ts";

export interface LocalWritesOptions {
  readonly writers: BlockFileWriters;
  readonly leases: BlockLeases;
  readonly blockSizeBytes: number;
  /** Returns the directories that a connection may write to directly, if any. */
  readonly shared: (connection: number) => ReadonlySet<TierDirectory> | undefined;
}

interface Writer {
  readonly connection: number;
  readonly blockFile: LentBlockFile;
  /** Unregisters the callback that aborts this write when the connection's leases end. */
  readonly release: () => void;
}

const largestWriter = 2 ** 48 - 1;

export function serveLocalWrites(server: RpcServer, options: LocalWritesOptions): void {
  const { writers, leases, shared, blockSizeBytes } = options;
  const open = new Map<number, Writer>();

  const writerOf = (id: number, { connection }: CallContext): Writer => {
    const writer = open.get(id);
    if (writer?.connection !== connection.id) {
      const reason = "the worker does not know this writer, or its lease has expired";
      throw new WeirError("NotFound", `Cannot write a block file: ${reason}`);
    }
    return writer;
  };

  server.handle(workerApi.beginBlockFile, async ({ blockFile, bootId }, context) => {
    const { connection } = context;
    const directories = shared(connection.id);
    if (directories === undefined || directories.size === 0) return { begun: undefined };
    const isShared = (directory: TierDirectory) =>
      directories.has(directory) && directory.bootId === bootId;
    const lent = await writers.lend(blockFile, isShared);
    if (lent !== undefined && context.aborted) await lent.close({ keep: false });
    if (lent === undefined || context.aborted) return { begun: undefined };
    const writer = randomInt(largestWriter);
    const release = leases.hold(connection.id, () => {
      open.delete(writer);
      // A failed abort can be ignored: the disk error is already recorded, and the next startup
      // cleans up the file.
      lent.abort().catch(() => undefined);
    });
    open.set(writer, { connection: connection.id, blockFile: lent, release });
    const { path, fileId } = await lent.makeSpace({ min: 0, max: 0 });
    return { begun: { writer, path, fileId, leaseMs: leases.leaseMs, blockSizeBytes } };
  });

  server.handle(workerApi.growBlockFile, async ({ writer, toDisk, ...ends }, context) => {
    const { blockFile } = writerOf(writer, context);
    if (toDisk === true) await blockFile.preferDisk();
    const { directory, ...file } = await blockFile.makeSpace(ends);
    if (shared(context.connection.id)?.has(directory) === true) return file;
    const reason = "it was moved to a tier directory that the client cannot access directly";
    throw new WeirError("Unavailable", `Cannot write a block file: ${reason}`);
  });

  server.handle(workerApi.flushBlockFile, async ({ writer, blocks, sync }, context) => {
    const { blockFile } = writerOf(writer, context);
    await blockFile.publish(new Map(blocks.map((each) => [each.index, infoOf(each)])), { sync });
    return {};
  });

  server.handle(workerApi.put, async ({ header, payload }, { connection }) => {
    if ((shared(connection.id)?.size ?? 0) === 0) return { stored: undefined };
    return { stored: { isOnDisk: await putFiles(writers, verifiedPut(header, payload)) } };
  });

  server.handle(workerApi.endBlockFile, async ({ writer, keep }, context) => {
    const { blockFile, release } = writerOf(writer, context);
    release();
    open.delete(writer);
    await blockFile.close({ keep });
    return {};
  });
}

function infoOf({ length, crcs }: { length: number; crcs: Uint8Array }): BlockInfo {
  if (crcs.length !== 4 * Math.ceil(length / unitBytes)) {
    const reason = `${crcs.length / 4} checksums do not match a length of ${length} bytes`;
    throw new WeirError("InvalidArgument", `Cannot flush a block file: ${reason}`);
  }
  // Copying aligns the buffer for the Uint32Array.
  return { length, crcs: new Uint32Array(Uint8Array.from(crcs).buffer) };
}
