/**
 * The functions that move a client's written bytes: they checksum a batch, store it in a co-located
 * worker's file, and send it down a chain. Data threads run them on shared memory. The main thread
 * runs the same ones for small batches, and when it has no thread.
 *
 * Invariants
 * 1. The functions keep nothing that a flush has not confirmed elsewhere, so a thread may end at any
 *    time. Its streams fail like broken connections, and other calls are simply repeated.
 * 2. A batch is checksummed once: by its stream, which returns the checksums, if it has one.
 */
import { writevSync } from "node:fs";
import { chunkChecksumsOf, rememberChunkChecksums } from "../../lib/codec/chunk-checksums.ts";
import { WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { BlockFileWriter, FlushOptions } from "../types.ts";

/** Consecutive bytes of a block file. They must not change until the call has ended. */
export interface Batch {
  readonly position: number;
  readonly chunks: readonly Uint8Array[];
}

/** The checksums of each chunk of a batch, as from `chunkChecksumsOf`. */
export type BatchChecksums = readonly Uint32Array[];

/** Caches the checksums with the batch's chunks, and returns them. Computes those that are missing. */
export function checksumBatch({ position, chunks }: Batch, known?: BatchChecksums): BatchChecksums {
  let at = position;
  return chunks.map((chunk, index) => {
    const crcs = known?.[index] ?? chunkChecksumsOf(chunk, at);
    rememberChunkChecksums(chunk, crcs, at);
    at += chunk.length;
    return crcs;
  });
}

/** Writes a batch to a file in memory, and returns the bytes written. A disk could block the thread. */
export function storeBatch({ position, chunks }: Batch, descriptor: number): number {
  return writevSync(descriptor, chunks, position);
}

/** Prepares a batch for another thread, whose message would copy the whole buffer behind a view. */
export function portable({ position, chunks }: Batch): Batch {
  const isShared = (chunk: Uint8Array) => chunk.buffer instanceof SharedArrayBuffer;
  return { position, chunks: chunks.map((each) => (isShared(each) ? each : new Uint8Array(each))) };
}

interface Stream {
  readonly abort: AbortController;
  readonly failure: PromiseWithResolvers<Error>;
  writer?: BlockFileWriter | undefined;
  /** The end of the latest batch. The next one is already here when it ends. */
  sent: Promise<unknown>;
}

/** Opens a stream, or returns undefined if there is no connection and nothing was sent. */
export type OpenStream<Request> = (
  request: Request,
  control: { readonly signal: AbortSignal; readonly onFailure: (error: Error) => void },
) => Promise<BlockFileWriter | undefined>;

export type WriteFunctions<Request> = ReturnType<typeof writeFunctions<Request>>;

/** The calls that can change a stream's `workers` return them. */
export function writeFunctions<Request>(open: OpenStream<Request>) {
  const streams = new Map<number, Stream>();
  const aborted = () => new WeirError("Cancelled", "Cannot write a block file: it was aborted");
  const streamOf = (id: number): Stream => {
    const stream = streams.get(id);
    if (stream === undefined) throw aborted();
    return stream;
  };
  /** Returns a stream's writer, after skipping the bytes that other streams have carried. */
  const writerAt = (id: number, position: number): BlockFileWriter => {
    const writer = streamOf(id).writer!;
    if (position > writer.length) writer.skip!(position - writer.length);
    return writer;
  };
  return {
    checksumBatch,
    storeBatch,
    async openWrite(id: number, request: Request): Promise<readonly WorkerId[] | undefined> {
      const [abort, failure] = [new AbortController(), Promise.withResolvers<Error>()];
      const stream: Stream = { abort, failure, sent: Promise.resolve() };
      streams.set(id, stream);
      stream.writer = await open(request, { signal: abort.signal, onFailure: failure.resolve });
      if (abort.signal.aborted) await stream.writer?.abort();
      return stream.writer?.workers;
    },
    /** With `hasLanes`, the worker stores the end of the batch without waiting for more. */
    sendBatch(id: number, batch: Batch, hasLanes: boolean): Promise<BatchChecksums> {
      const stream = streamOf(id);
      const sent = stream.sent.then(async () => {
        const writer = writerAt(id, batch.position);
        const checksums = checksumBatch(batch);
        await writer.write(...batch.chunks);
        if (hasLanes) writer.skip!(0);
        return checksums;
      });
      stream.sent = sent;
      return sent;
    },
    preferDisk: (id: number): void => streams.get(id)?.writer?.preferDisk?.(),
    async flushWrite(id: number, length: number, options: FlushOptions) {
      const writer = writerAt(id, length);
      await writer.flush(options);
      return writer.workers;
    },
    async closeWrite(id: number, length: number, { keep }: { keep: boolean }) {
      const writer = writerAt(id, length);
      await writer.close({ keep });
      return writer.workers;
    },
    /** Fails when the stream ends. */
    async watchWrite(id: number): Promise<never> {
      throw await streamOf(id).failure.promise;
    },
    /** Forgets the stream, and aborts it unless it is closed. */
    endWrite(id: number): void {
      const stream = streams.get(id);
      streams.delete(id);
      const error = aborted();
      stream?.abort.abort(error);
      stream?.failure.resolve(error);
      void stream?.writer?.abort();
    },
  };
}
