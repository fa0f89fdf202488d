/**
 * Block files whose files clients write themselves, since they share the storage. The client says how far it is, and gets room;
 * what readers see of it is described here. Small ones it hands over whole.
 *
 * Invariant: a client's word counts on the connection alone that began the block file. When that or its leases end, so does the
 * writer, and only what was flushed stays.
 */
import { randomInt } from "node:crypto";
import type { BlockInfo } from "../blocks/block-checksums.ts";
import { blockFileName } from "../blocks/types.ts";
import { WeirError } from "../lib/errors.ts";
import {
  rememberChunkChecksums,
  sumOf,
  unitBytes,
  chunkChecksumsOf,
} from "../lib/codec/chunk-checksums.ts";
import type { CallContext, RpcServer } from "../rpc/transport/server.ts";
import { workerApi } from "../rpc/protocol/worker-api.ts";
import type { BlockFileWriters, LentBlockFile } from "./storage/sink.ts";
import type { BlockLeases } from "./leases.ts";
import type { TierDirectory } from "./tiers/directory.ts";

export interface LocalWritesOptions {
  readonly writers: BlockFileWriters;
  readonly leases: BlockLeases;
  readonly blockSizeBytes: number;
  /** The directories that a connection proved to share; undefined while it may not use them. */
  readonly shared: (connection: number) => ReadonlySet<TierDirectory> | undefined;
}

interface Writer {
  readonly connection: number;
  readonly blockFile: LentBlockFile;
  /** It does not end with the leases any more. */
  readonly release: () => void;
}

const largestWriter = 2 ** 48 - 1;

export function serveLocalWrites(server: RpcServer, options: LocalWritesOptions): void {
  const { writers, leases, shared, blockSizeBytes } = options;
  const open = new Map<number, Writer>();

  const writerOf = (id: number, { connection }: CallContext): Writer => {
    const writer = open.get(id);
    if (writer?.connection !== connection.id) {
      const why = "the worker does not know this writer, or has not heard of it for too long";
      throw new WeirError("NotFound", `Cannot write a block file: ${why}`);
    }
    return writer;
  };

  server.handle(workerApi.beginBlockFile, async ({ blockFile, machineRun }, context) => {
    const { connection } = context;
    const directories = shared(connection.id);
    if (directories === undefined || directories.size === 0) return { begun: undefined };
    const isShared = (directory: TierDirectory) =>
      directories.has(directory) && directory.machineRun === machineRun;
    const lent = await writers.lend(blockFile, isShared);
    if (lent !== undefined && context.aborted) await lent.close({ keep: false });
    if (lent === undefined || context.aborted) return { begun: undefined };
    const writer = randomInt(largestWriter);
    const release = leases.hold(connection.id, () => {
      open.delete(writer);
      // What fails of it was said of the disk; the next start cleans up.
      lent.abort().catch(() => undefined);
    });
    open.set(writer, { connection: connection.id, blockFile: lent, release });
    const { path, fileId } = await lent.makeSpace({ min: 0, max: 0 });
    return { begun: { writer, path, fileId, leaseMs: leases.leaseMs, blockSizeBytes } };
  });

  server.handle(workerApi.growBlockFile, async ({ writer, ...ends }, context) => {
    const { blockFile } = writerOf(writer, context);
    const { directory, ...file } = await blockFile.makeSpace(ends);
    if (shared(context.connection.id)?.has(directory) === true) return file;
    const why = "it had to move to a directory that the client does not share";
    throw new WeirError("Unavailable", `Cannot write a block file: ${why}`);
  });

  server.handle(workerApi.flushBlockFile, async ({ writer, blocks, sync }, context) => {
    const { blockFile } = writerOf(writer, context);
    await blockFile.publish(new Map(blocks.map((each) => [each.index, infoOf(each)])), { sync });
    return {};
  });

  server.handle(workerApi.writeBlockFile, async (request, { connection }) => {
    const { blockFile, content, crc, sync } = request;
    if ((shared(connection.id)?.size ?? 0) === 0) return { isWritten: false };
    rememberChunkChecksums(content, chunkChecksumsOf(content));
    if (sumOf(content) !== crc) {
      const operation = `Cannot write block file "${blockFileName(blockFile)}"`;
      throw new WeirError("Corrupt", `${operation}: its bytes do not match their crc`);
    }
    const sink = await writers.open(blockFile, { resumeAt: 0 });
    try {
      await sink.append(content);
      await sink.flush({ sync });
      await sink.close({ keep: true });
    } catch (error) {
      await sink.abort();
      throw error;
    }
    return { isWritten: true };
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
    const is = `${crcs.length / 4} for ${length} bytes`;
    throw new WeirError("InvalidArgument", `Cannot flush a block file: wanted all crcs, got ${is}`);
  }
  // Aligned by the copy.
  return { length, crcs: new Uint32Array(Uint8Array.from(crcs).buffer) };
}
