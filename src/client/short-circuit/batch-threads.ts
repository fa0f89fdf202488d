/** Hands the large batches of short-circuit writes to data threads. No work depends on them. */
import type { ClientThreadFunctions } from "../../blocks/threads/client-calls.ts";
import { lengthOf, minThreadBytes } from "../../blocks/types.ts";
import { type Batch, checksumBatch, portable } from "../../blocks/write/executor.ts";
import { hasChunkChecksums } from "../../lib/codec/chunk-checksums.ts";
import type { PoolThread } from "../../lib/threads/pool.ts";

type Thread = Pick<PoolThread<ClientThreadFunctions>, "call" | "release">;

/** Beyond this length, a block file waits for the first thread to start. */
const longBytes = 8 * 1024 * 1024;

export interface BatchThreads {
  acquire(): Thread | undefined;
  acquireForLong(): Promise<Thread | undefined>;
}

/** Caches the checksums with the batch's chunks, unless a stream has done so. Never rejects. */
export async function checksumOn(threads: BatchThreads | undefined, batch: Batch): Promise<void> {
  if (batch.chunks.every(hasChunkChecksums)) return;
  const call = (thread: Thread) => thread.call("checksumBatch", portable(batch));
  checksumBatch(batch, await onThread(threads, batch, call));
}

/** Writes to a file in memory. Returns the bytes written, after which the caller must continue. */
export async function storeOn(threads: BatchThreads | undefined, batch: Batch, descriptor: number) {
  const call = (thread: Thread) => thread.call("storeBatch", portable(batch), descriptor);
  return (await onThread(threads, batch, call)) ?? 0;
}

export function isWorthThread({ chunks }: Batch): boolean {
  return lengthOf(chunks) >= minThreadBytes;
}

/** The result is undefined if no thread has done the work. None uses the batch after that. */
async function onThread<T>(
  threads: BatchThreads | undefined,
  batch: Batch,
  call: (thread: Thread) => Promise<T>,
): Promise<T | undefined> {
  if (threads === undefined || !isWorthThread(batch)) return undefined;
  const thread =
    threads.acquire() ?? (batch.position < longBytes ? undefined : await threads.acquireForLong());
  if (thread === undefined) return undefined;
  return await call(thread)
    .catch(() => undefined)
    .finally(() => thread.release());
}
