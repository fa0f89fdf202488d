/**
 * Reads several small block files with one request and one response. The response fits in one
 * message, so there is no flow control. Only cached data is returned.
 */
import { crc32 } from "../../lib/codec/crc32.ts";
import { WeirError } from "../../lib/errors.ts";
import { Overloaded } from "../../lib/fair-queue.ts";
import { ClientStream, type StreamOptions } from "../client-stream.ts";
import type { Message } from "../messages.ts";
import type { ConnectionPool } from "../nats-connection/pool.ts";
import type { ServerStream } from "../server-stream.ts";
import {
  type BatchContents,
  type BatchRead,
  type BlockService,
  fileCostBytes,
  type Turn,
} from "../types.ts";

/** Limits of one batch. The header of the response must fit in `headerReserveBytes`. */
export const maxReadBatchFiles = 128;
export const maxReadBatchBytes = 512 * 1024;
/** Maximum number of batch reads that a worker serves concurrently. This limits buffer memory. */
const maxRunning = 128;
const operation = "Cannot read a batch of block files";

/** Implements `BlockClient.readBatch`. */
export async function readBatch(
  options: Pick<StreamOptions, "clusterName" | "worker" | "deadlineMs"> & { pool: ConnectionPool },
  { files, token }: BatchRead,
): Promise<BatchContents> {
  const connection = await options.pool.connect(options.worker, options.deadlineMs);
  let stream: ClientStream | undefined;
  const { header, payload } = await new Promise<Message>((onMessage, onFailure) => {
    stream = new ClientStream({ ...options, connection, operation, onMessage, onFailure });
    stream.request("read", { kind: "readBatch", files, token });
  }).finally(() => stream?.end({ cancel: false }));
  if (header.kind !== "batch" || header.crc !== crc32(payload)) {
    throw new WeirError("Corrupt", `${operation}: worker ${options.worker} sent damaged data`);
  }
  let end = 0;
  return files.map(({ length }, index) => {
    if (header.found[index] !== true) return undefined;
    end += length;
    // Copy, so that one retained file does not keep the whole message in memory.
    return end > payload.length ? undefined : Buffer.from(payload.subarray(end - length, end));
  });
}

/**
 * Returns the worker's handler for batch reads. The handler throws if a batch has too many files,
 * or if too many batches are already running.
 */
export function batchReadServer(service: BlockService) {
  let running = 0;
  return async ({ files, token }: BatchRead, stream: ServerStream, turn: Turn): Promise<void> => {
    if (files.length > maxReadBatchFiles) {
      const reason = `it has ${files.length} files, expected at most ${maxReadBatchFiles}`;
      throw new WeirError("InvalidArgument", `${operation}: ${reason}`);
    }
    let room = stream.maxChunkBytes;
    const fitting = files.filter(({ length }) => (room -= length) >= 0);
    const leave = await turn(fitting.reduce((sum, { length }) => sum + length + fileCostBytes, 0));
    running++;
    try {
      if (running > maxRunning) throw new Overloaded(`${operation}: the worker is overloaded`);
      stream.startIoTimeout();
      const contents = (await service.readBatch?.({ files: fitting, token }, stream.signal)) ?? [];
      const payload = Buffer.concat(contents.filter((each) => each !== undefined));
      const found = contents.map((each) => each !== undefined);
      await stream.sendChunk({ kind: "batch", found, crc: crc32(payload) }, payload);
      stream.end();
    } finally {
      running--;
      leave();
    }
  };
}
