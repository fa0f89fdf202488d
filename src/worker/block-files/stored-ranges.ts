/**
 * Hands ranges of a data file to a remote reader's stream, without looking at their bytes.
 *
 * A file in memory is passed by its descriptor. A disk is read here, through libuv's threads, into
 * shared memory. A hung disk thus blocks no data thread, and a slow network is not taken for one.
 */
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import { pooledBuffer, recycle, sharedBuffer } from "../../lib/memory/buffer-pool.ts";
import { pageBytes } from "../../blocks/pages.ts";
import { SharedBuffers, sharedBufferBytes } from "../threads/shared-buffers.ts";
import {
  minThreadBytes,
  type Sent,
  type StoredRange,
  type StoredSender,
} from "../../blocks/types.ts";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";
import type { ReadableFile } from "../../lib/os/guarded-file.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { BlockFile } from "./block-file.ts";
import { readFully } from "./block-reader.ts";

/** Each directory has its own limit, so that a slow disk cannot take the buffers of the others. */
const buffersByDirectory = new WeakMap<TierDirectory, SharedBuffers>();
/** Buffers for a disk's reads in flight. Each data thread adds one to send from. */
const readsAtOnce = 8;

/** A block in an open file. */
interface Location {
  readonly file: ReadableFile;
  readonly directory: TierDirectory;
  readonly position: number;
}

/** Lends units of a block that is in shared memory. They start at `position` of the block. */
export type Lender<S> = (
  units: { readonly position: number; readonly length: number },
  send: (source: Uint8Array) => Promise<S>,
) => Promise<S>;

/**
 * Sends bytes [from, to) of a block. In a stripe, they may continue into later pages. Returns the
 * offset that it reached: it stops at any failure, which a verified read then finds or avoids.
 */
export async function* sendRanges<S extends Sent>(
  sender: StoredSender<S>,
  location: Location | Lender<S>,
  block: BlockInfo,
  { from, to }: { readonly from: number; readonly to: number },
): AsyncGenerator<S, number> {
  let at = from;
  while (at < to && to <= block.length) {
    const start = at - (at % unitBytes);
    let stop = Math.min(to, at + (await sender.demand()), start + sharedBufferBytes);
    if (stop < to && stop > start + unitBytes) stop -= stop % unitBytes;
    const endUnit = Math.ceil(stop / unitBytes);
    const length = Math.min(block.length, endUnit * unitBytes) - start;
    const crcs = [...block.crcs.subarray(start / unitBytes, endUnit)];
    const send = (source: StoredRange["source"]) =>
      sender.send({ source, length, crcs, from: at - start, to: stop - start });
    const sending =
      typeof location === "function"
        ? location({ position: start, length }, send)
        : withSource(
            location,
            { position: location.position + start, length },
            sender.maxThreads,
            send,
          );
    const sent = await sending.catch(() => undefined);
    if (sent === undefined) break;
    yield sent;
    at = stop;
  }
  return at;
}

async function withSource<S>(
  { file, directory }: Location,
  { position, length }: { readonly position: number; readonly length: number },
  maxThreads: number,
  send: (source: StoredRange["source"]) => Promise<S>,
): Promise<S> {
  if (!directory.persistent) return await send({ fd: file.fd, position });
  const readAndSend = async (buffer: Buffer) => {
    await readFully(file, buffer, position);
    return await send(buffer);
  };
  if (length < minThreadBytes) {
    // Together with the other short ranges of its request, it may still be worth a thread.
    const buffer = maxThreads > 0 ? sharedBuffer(length) : pooledBuffer(length);
    return await readAndSend(buffer).finally(() => recycle(buffer));
  }
  const buffers = buffersByDirectory.get(directory) ?? new SharedBuffers(readsAtOnce + maxThreads);
  buffersByDirectory.set(directory, buffers);
  return await buffers.lend((buffer) => readAndSend(buffer.subarray(0, length)));
}

/** Describes the adjacent pages of a stripe from `first` on as one block, of about `wanted` bytes. */
export function joinPages({ blocks }: BlockFile, first: number, wanted: number): BlockInfo {
  const crcs = new Uint32Array((Math.ceil(wanted / pageBytes) * pageBytes) / unitBytes);
  let length = 0;
  while (length < wanted && length % pageBytes === 0) {
    const page = blocks.get(first + length / pageBytes);
    if (page === undefined) break;
    crcs.set(page.crcs, length / unitBytes);
    length += page.length;
  }
  return { length, crcs };
}
