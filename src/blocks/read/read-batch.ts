/**
 * Reads or caches ranges of many block files with one request. The response is sent like a block,
 * with its checksums and flow control: one byte per range with its outcome, and then the contents of
 * those that succeeded. A redirected range has a worker id (u32, big-endian) in place of its content.
 * The client repeats a failed range alone, and so learns the error.
 */
import { WeirError } from "../../lib/errors.ts";
import { Overloaded } from "../../lib/fair-queue.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { ReadBatchHeader } from "../messages.ts";
import { recycle } from "../../lib/memory/buffer-pool.ts";
import { stripeBytes } from "../pages.ts";
import type { ServerStream } from "../server-stream.ts";
import {
  type BatchContents,
  type BatchRange,
  type BatchRead,
  type BlockService,
  fileCostBytes,
  type Turn,
} from "../types.ts";
import { readBlock, type ReadOptions } from "./read-stream.ts";
import { serveRead } from "./serve-read.ts";

const MiB = 1024 * 1024;
export const maxReadBatchFiles = 128;
export const maxReadBatchBytes = 4 * MiB;
/** The limit for a batch that only caches. */
const maxKeptBytes = 4 * stripeBytes;
/** A header has at most 64 KiB, and the token needs the rest. */
const maxHeaderBytes = 24 * 1024;
/** A worker's memory for the batches that it serves, and an ordinary user's part of that. */
const maxRunningBytes = { all: 256 * MiB, user: 128 * MiB };
const outcomes = { failed: 0, served: 1, redirected: 2 };
const workerIdBytes = 4;
const operation = "Cannot read a batch of block files";

/** Divides items into batches within the limits. No single range may exceed them. */
export function splitBatch<T extends { readonly range: BatchRange }>(
  items: readonly T[],
  keep?: BatchRead["keep"],
): T[][] {
  const batches: T[][] = [];
  let room = { files: 0, bytes: 0, headerBytes: 0 };
  for (const item of items) {
    const { length, ufs } = item.range;
    const headerBytes = 96 + (ufs ? 2 * ufs.path.length + ufs.fingerprint.length : 0);
    if (room.files === 0 || length > room.bytes || headerBytes > room.headerBytes) {
      batches.push([]);
      room = { files: maxReadBatchFiles, bytes: maxBytesOf(keep), headerBytes: maxHeaderBytes };
    }
    batches.at(-1)!.push(item);
    room.files--;
    room.bytes -= length;
    room.headerBytes -= headerBytes;
  }
  return batches;
}

/** Implements `BlockClient.readBatch`. */
export async function readBatch(
  options: Omit<ReadOptions, "request">,
  batch: BatchRead,
): Promise<BatchContents> {
  const { reads } = batch;
  if (reads.length === 0) return [];
  const sizes = contentSizesOf(batch);
  const body = Buffer.allocUnsafe(reads.length + sum(sizes));
  const request = { ...reads[0]!, offset: 0, length: body.length };
  let received = 0;
  for await (const chunk of readBlock({ ...options, request, batch })) {
    body.set(chunk, received);
    received += chunk.length;
    recycle(chunk);
  }
  let end = reads.length;
  const take = (size: number) => body.subarray(end, (end += size));
  const contents = sizes.map((size, index) => {
    if (body[index] === outcomes.redirected) return take(workerIdBytes).readUInt32BE() as WorkerId;
    // Copy, so that one retained file does not keep the whole response in memory.
    return body[index] === outcomes.served ? Buffer.from(take(size)) : undefined;
  });
  if (end === received) return contents;
  throw new WeirError("ProtocolError", `${operation}: got ${received} bytes, expected ${end}`);
}

/**
 * Returns the worker's handler for batches. It throws if a batch exceeds the limits, or if too many
 * are running. `user` is the name of an ordinary user.
 */
export function batchReadServer(service: BlockService) {
  let runningBytes = 0;
  const bytesByUser = new Map<string, number>();
  /** Returns whether the running batches are within their limits after a change. */
  const count = (user: string | undefined, bytes: number) => {
    const own = user === undefined ? 0 : (bytesByUser.get(user) ?? 0) + bytes;
    if (own > 0) bytesByUser.set(user!, own);
    else bytesByUser.delete(user!);
    return (runningBytes += bytes) <= maxRunningBytes.all && own <= maxRunningBytes.user;
  };
  return async (batch: ReadBatchHeader, stream: ServerStream, turn: Turn, user?: string) => {
    const { reads, credit } = batch;
    requireValid(batch);
    const bytes = sum(contentSizesOf(batch)) + reads.length * fileCostBytes;
    const leave = await turn(bytes);
    try {
      if (!count(user, bytes)) throw new Overloaded(`${operation}: the worker is overloaded`);
      stream.startIoTimeout();
      const body = bodyOf((await service.readBatch?.(batch, stream.signal)) ?? []);
      stream.signal.throwIfAborted();
      const read = async function* () {
        yield body;
      };
      const whole = { ...reads[0]!, ufs: undefined, offset: 0, length: body.length, credit };
      const inThisTurn = { fairBytes: () => body.length, turn: () => () => undefined };
      await serveRead({ read }, { kind: "read", ...whole }, stream, inThisTurn);
    } finally {
      count(user, -bytes);
      leave();
    }
  };
}

function bodyOf(contents: BatchContents): Buffer {
  const flags = Buffer.alloc(contents.length, outcomes.failed);
  const parts = contents.flatMap((content, index) => {
    if (content === undefined) return [];
    flags[index] = typeof content === "number" ? outcomes.redirected : outcomes.served;
    if (typeof content !== "number") return [content];
    const id = Buffer.alloc(workerIdBytes);
    id.writeUInt32BE(content);
    return [id];
  });
  return Buffer.concat([flags, ...parts]);
}

function requireValid({ reads, keep }: BatchRead): void {
  const [bytes, maxBytes] = [sum(reads.map(({ length }) => length)), maxBytesOf(keep)];
  if (reads.length > 0 && reads.length <= maxReadBatchFiles && bytes <= maxBytes) return;
  throw new WeirError(
    "InvalidArgument",
    `${operation}: it has ${reads.length} ranges of ${bytes} bytes, expected 1 to ${maxReadBatchFiles} of at most ${maxBytes}`,
  );
}

function maxBytesOf(keep: BatchRead["keep"]): number {
  return keep === undefined ? maxReadBatchBytes : maxKeptBytes;
}

function contentSizesOf({ reads, keep }: BatchRead): number[] {
  return reads.map(({ length }) => (keep === undefined ? length : 1));
}

function sum(values: readonly number[]): number {
  return values.reduce((total, each) => total + each, 0);
}
