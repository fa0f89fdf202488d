/**
 * Short-circuit writes: writes directly to a co-located worker's block file and reports progress to
 * that worker. The other replicas are written concurrently through another writer.
 *
 * Invariants
 * 1. The client opens the file first and then has the worker reserve space in it. The reservation
 *    confirms that the open file still belongs to this writer.
 * 2. The end of the write is reported only after the last write has finished and the file is
 *    closed.
 * 3. After an error, every call fails. The caller resends uncommitted data to another worker, or to
 *    the same one over NATS, so that the worker sees any disk error itself.
 */
import { GrowingBlocks } from "../../blocks/block-checksums.ts";
import {
  type BlockFileId,
  blockFileName,
  type BlockFileWriter,
  lengthOf,
} from "../../blocks/types.ts";
import { checksumBatch } from "../../blocks/write/executor.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import type { Method } from "../../rpc/tcp/method.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import { type BatchThreads, checksumOn, isWorthThread } from "./batch-threads.ts";
import { WritableTierFile } from "./tier-file.ts";
import { callTimeoutMs, type ColocatedWorker } from "./colocated-workers.ts";

/**
 * Maximum space to reserve beyond the current write. The extra space also never exceeds the number
 * of bytes written so far, so small files reserve little.
 */
const maxAheadBytes = 16 * 1024 * 1024;
/** With threads, one batch is stored and one checksummed, while the next ones are ready. */
const overlappingWrites = 4;
/** Timeout of a worker call, which may have to sync or move a whole block file. */
const attemptTimeoutMs = 300_000;

/** The worker's response to `beginBlockFile`. */
export type Begun = NonNullable<Infer<typeof workerApi.beginBlockFile.response>["begun"]>;

interface LocalWriterParts {
  readonly worker: WorkerId;
  readonly shared: ColocatedWorker;
  readonly blockFile: BlockFileId;
  readonly begun: Begun;
  /** Writes the same data to the other workers in the replication chain. */
  readonly next: BlockFileWriter | undefined;
  readonly threads: BatchThreads | undefined;
  /** Called once, with the first error of the worker or its file. */
  readonly onFailure: () => void;
  /** Called once when the file is released. `isClosed` is false if a write is still in flight. */
  readonly onEnd: (end: { readonly isClosed: boolean }) => void;
}

const nothing = async (): Promise<void> => undefined;

export class LocalWriter implements BlockFileWriter {
  readonly #parts: LocalWriterParts;
  readonly #blocks: GrowingBlocks;
  /** The connection on which the worker knows this writer. */
  readonly #link: object | undefined;
  #next: BlockFileWriter | undefined;
  #file: WritableTierFile;
  #length = 0;
  #flushedLength = 0;
  /** Bytes reserved by the worker, counted from the start of the file. */
  #reservedBytes = 0;
  /** The end of the latest file operation. */
  #inFlight = Promise.resolve();
  /** Resolves once `#blocks` has the latest batch. */
  #added = Promise.resolve();
  #failure: WeirError | undefined;
  #isOver = false;
  #prefersDisk = false;

  constructor(parts: LocalWriterParts, file: WritableTierFile) {
    this.#parts = parts;
    this.#file = file;
    this.#link = parts.shared.connection.link;
    this.#next = parts.next;
    this.#blocks = new GrowingBlocks(parts.begun.blockSizeBytes);
  }

  get workers(): readonly WorkerId[] {
    return [this.#parts.worker, ...(this.#next?.workers ?? [])];
  }

  get length(): number {
    return this.#length;
  }

  get maxWrites(): number {
    if (this.#next !== undefined) return this.#next.maxWrites ?? 1;
    return this.#parts.threads === undefined ? 1 : overlappingWrites;
  }

  preferDisk(): void {
    if (this.#prefersDisk) return;
    this.#prefersDisk = true;
    // The request travels with the next reservation, during which the worker may move the file.
    this.#inFlight = this.#inFlight.then(() => void (this.#reservedBytes = 0));
    this.#next?.preferDisk?.();
  }

  /**
   * Appends all chunks with one vectored write. Batches reach the file one after the other, as the
   * kernel's lock would make them, while other threads checksum and send the next ones.
   */
  async write(...chunks: readonly Uint8Array[]): Promise<void> {
    this.#check();
    const { threads } = this.#parts;
    const batch = { position: this.#length, chunks };
    const end = (this.#length += lengthOf(chunks));
    // Otherwise the last destination has a thread compute the checksums for all.
    if (threads === undefined || !isWorthThread(batch)) checksumBatch(batch);
    const store = async () => {
      if (end > this.#reservedBytes) await this.#reserveSpace(batch.position, end);
      this.#check();
      await this.#file.write(batch, threads);
    };
    const sent = this.#withNext((next) => next.write(...chunks));
    const checksummed = sent.then(() => checksumOn(threads, batch));
    await (this.#added = Promise.all([this.#added, this.#onFile(store), checksummed]).then(() => {
      let at = batch.position;
      for (const chunk of chunks) {
        this.#blocks.add(at, chunk);
        at += chunk.length;
      }
    }));
    this.#check();
  }

  async flush(options: { sync: boolean }): Promise<void> {
    await this.#both(
      () => this.#flush(options),
      (next) => next.flush(options),
    );
  }

  async close({ keep }: { keep: boolean }): Promise<void> {
    if (this.#isOver) return;
    try {
      // Flush only the local file. The writer for the other replicas flushes when it is closed
      // below.
      if (keep) await this.#both(() => this.#flush({ sync: false }), nothing);
    } finally {
      await Promise.all([this.#end({ keep }), this.#withNext((next) => next.close({ keep }))]);
    }
  }

  async abort(): Promise<void> {
    this.#failure ??= new WeirError("Cancelled", `${this.#operation}: the write was aborted`);
    const gone = this.#next?.abort();
    // Ignore errors: an unreachable worker ends the write when the connection drops.
    await Promise.all([gone, this.#end({ keep: true }).catch(() => undefined)]);
  }

  get #operation(): string {
    return `Cannot write block file "${blockFileName(this.#parts.blockFile)}"`;
  }

  /**
   * Runs a step on the local file and on the other replicas concurrently. If the other replicas
   * fail, they are dropped and the write continues locally.
   */
  async #both(
    here: () => Promise<void>,
    there: (next: BlockFileWriter) => Promise<void>,
  ): Promise<void> {
    this.#check();
    await Promise.all([this.#onFile(here), this.#withNext(there)]);
    this.#check();
  }

  /** Runs a step on the local file after the earlier ones, unless one has failed. Never rejects. */
  #onFile(step: () => Promise<void>): Promise<void> {
    return (this.#inFlight = this.#inFlight.then(async () => {
      try {
        if (this.#failure === undefined) await step();
      } catch (error) {
        if (this.#failure !== undefined) return;
        this.#failure = toWeirError(error, this.#operation);
        if (this.#failure.code !== "NoSpace") this.#parts.onFailure();
      }
    }));
  }

  async #withNext(action: (next: BlockFileWriter) => Promise<void>): Promise<void> {
    const next = this.#next;
    if (next === undefined) return;
    await action(next).catch(async () => {
      this.#next = undefined;
      await next.abort().catch(() => undefined);
    });
  }

  #check(): void {
    if (this.#failure !== undefined) throw this.#failure;
  }

  async #reserveSpace(writtenBytes: number, min: number): Promise<void> {
    const { shared, begun } = this.#parts;
    const max = min + Math.min(writtenBytes, maxAheadBytes);
    for (;;) {
      const request = { writer: begun.writer, min, max, toDisk: this.#prefersDisk };
      const { end, ...location } = await this.#call(workerApi.growBlockFile, request);
      if (this.#file.isAt(location)) {
        this.#reservedBytes = end;
        return;
      }
      this.#check();
      // The worker moved the file to another tier, so reopen it at the new path.
      const former = this.#file;
      this.#file = await WritableTierFile.open(shared, location);
      await former.close();
    }
  }

  async #flush({ sync }: { sync: boolean }): Promise<void> {
    if (this.#length === this.#flushedLength && !sync) return;
    const blocks = [...this.#blocks.infos()].map(([index, { length, crcs }]) => ({
      index,
      length,
      crcs: new Uint8Array(crcs.buffer, crcs.byteOffset, crcs.byteLength),
    }));
    const { writer } = this.#parts.begun;
    await this.#call(workerApi.flushBlockFile, { writer, blocks, sync });
    this.#blocks.settle(this.#length);
    this.#flushedLength = this.#length;
    this.#reservedBytes = this.#length;
  }

  /** Closes the file and notifies the worker. */
  async #end({ keep }: { keep: boolean }): Promise<void> {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#failure ??= new WeirError("InvalidArgument", `${this.#operation}: it is closed`);
    await this.#inFlight;
    const isClosed = await this.#file.close();
    this.#parts.onEnd({ isClosed });
    if (!isClosed) return;
    await this.#call(workerApi.endBlockFile, { writer: this.#parts.begun.writer, keep });
  }

  #call<Request, Response>(method: Method<Request, Response>, request: Request): Promise<Response> {
    const { connection } = this.#parts.shared;
    if (connection.link === this.#link) {
      return connection.call(method, request, { deadlineMs: attemptTimeoutMs });
    }
    // The write has ended with its connection, so a silent worker is not worth waiting for.
    return connection
      .call(method, request, { deadlineMs: callTimeoutMs })
      .catch((cause: unknown) => {
        if (!hasCode(cause, "DeadlineExceeded")) throw cause;
        throw new WeirError("Unavailable", `${this.#operation}: the worker is silent`, { cause });
      });
  }
}
