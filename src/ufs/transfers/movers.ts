/**
 * Chooses the thread that runs the transfer functions. A worker lends its data threads to all its
 * mounts. In any other process, or while no thread is ready, the main thread runs the same functions.
 */
import { rememberChunkChecksums } from "../../lib/codec/chunk-checksums.ts";
import { recycle, retain } from "../../lib/memory/buffer-pool.ts";
import type { PoolThread } from "../../lib/threads/pool.ts";
import { type TransferFunctions, transferFunctions } from "./functions.ts";

/** A thread that runs the transfer functions. Its user must `release` it. */
export type Mover = Pick<PoolThread<TransferFunctions>, "call" | "notify" | "release">;

/** Handling less than this costs no more than calling another thread. */
const minThreadBytes = 256 * 1024;

const own = transferFunctions() as Record<string, (...args: unknown[]) => unknown>;
const mainThread: Mover = {
  call: (name, ...args) => Promise.try(() => own[name]!(...args) as never),
  notify: (name, ...args) => void own[name]!(...args),
  release: () => undefined,
};

type Threads = { acquire(): Mover | undefined };
let threads: Threads | undefined;

/** Runs the transfers of this process on `pool`, until the returned function is called. */
export function moveTransfersTo(pool: Threads): () => void {
  threads = pool;
  return () => {
    if (threads === pool) threads = undefined;
  };
}

export function acquireMover(): Mover {
  return threads?.acquire() ?? mainThread;
}

/** Returns whether a thread can access the bytes, and they are worth it. */
export function isForThread(bytes: unknown): bytes is Uint8Array<SharedArrayBuffer> {
  const isShared = bytes instanceof Uint8Array && bytes.buffer instanceof SharedArrayBuffer;
  return isShared && bytes.length >= minThreadBytes;
}

/** Runs repeatable work on `bytes`. If its thread ends meanwhile, the main thread repeats it. */
export async function onMover<T>(bytes: Uint8Array, work: (mover: Mover) => Promise<T>) {
  const mover = isForThread(bytes) ? acquireMover() : mainThread;
  if (mover === mainThread) return await work(mover);
  retain(bytes);
  try {
    return await work(mover).catch(() => work(mainThread));
  } finally {
    mover.release();
    recycle(bytes);
  }
}

/** Computes and caches `checksumsOf(bytes)` on a data thread. Returns the bytes. */
export async function checksumOnThread(bytes: Uint8Array): Promise<Uint8Array> {
  const crcs = await onMover(bytes, (mover) => mover.call("checksumsOf", bytes));
  rememberChunkChecksums(bytes, Uint32Array.from(crcs), bytes.byteOffset);
  return bytes;
}

/** Like `copyBytes`, between two shared buffers that the caller keeps until it ends. */
export function copyOnThread(source: Uint8Array, target: Uint8Array): Promise<void> {
  return onMover(source, (mover) => mover.call("copyBytes", source, target));
}

/** `before` is the checksum of the preceding data. */
export function crc32cOf(bytes: Uint8Array, before = 0): Promise<number> {
  return onMover(bytes, (mover) => mover.call("crc32c", bytes, before));
}

export async function digestOf(algorithm: string, bytes: Uint8Array): Promise<Buffer> {
  return Buffer.from(
    await onMover(bytes, (mover) => mover.call("digest", algorithm, bytes)),
    "hex",
  );
}
