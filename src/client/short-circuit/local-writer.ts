/**
 * Writes a block file on a worker whose storage this process shares: its bytes go into the worker's file at once, and the worker
 * is told how far that is. Other workers of the chain get them at the same time, in another way.
 *
 * Invariants
 * 1. Nothing is written where the worker has not said that there is room, in answer to a question that came after the file was
 *    opened. So it cannot be the file of anybody else.
 * 2. The worker is told that the writer let go when the file is closed, behind the last write.
 * 3. Errors stick. The bytes that are not published go elsewhere then, or to the same worker over NATS: so it finds out by itself
 *    what is wrong with its disk.
 */
import { GrowingBlocks } from "../../blocks/block-checksums.ts";
import { type BlockFileId, blockFileName, type BlockFileWriter } from "../../blocks/types.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import type { Method } from "../../rpc/transport/method.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import { OwnFile } from "./tier-file.ts";
import type { SharedWorker } from "./colocated-workers.ts";

/** Room that is asked for ahead of need, at most; and not more than was written already. */
const maxAheadBytes = 16 * 1024 * 1024;
/** The worker may have to sync all that was written, or to move it to another tier. That it is alive is asked beside that. */
const attemptTimeoutMs = 300_000;

/** What the worker says of a block file that it begins for this process. */
export type Begun = NonNullable<Infer<typeof workerApi.beginBlockFile.response>["begun"]>;

interface LocalWriterParts {
  readonly worker: WorkerId;
  readonly shared: SharedWorker;
  readonly blockFile: BlockFileId;
  readonly begun: Begun;
  /** Of the other workers. */
  readonly next: BlockFileWriter | undefined;
  /** Called once, with the first error of the worker or its file. */
  readonly onFailure: () => void;
  /** Called once, when the file is not held any more; `isClosed`: nothing of this writer comes to it any more. */
  readonly onEnd: (end: { readonly isClosed: boolean }) => void;
}

const nothing = async (): Promise<void> => undefined;

export class LocalWriter implements BlockFileWriter {
  readonly #parts: LocalWriterParts;
  readonly #blocks: GrowingBlocks;
  #next: BlockFileWriter | undefined;
  #file: OwnFile;
  #length = 0;
  #flushedLength = 0;
  /** Bytes [0, #room) may be written. */
  #space = 0;
  /** What is being done to the file. */
  #inFlight: Promise<unknown> = Promise.resolve();
  #failure: WeirError | undefined;
  #isOver = false;

  constructor(parts: LocalWriterParts, file: OwnFile) {
    this.#parts = parts;
    this.#file = file;
    this.#next = parts.next;
    this.#blocks = new GrowingBlocks(parts.begun.blockSizeBytes);
  }

  get workers(): readonly WorkerId[] {
    return [this.#parts.worker, ...(this.#next?.workers ?? [])];
  }

  get length(): number {
    return this.#length;
  }

  write(chunk: Uint8Array): Promise<void> {
    return this.writeAll([chunk]);
  }

  /** Between two writes the thread that makes them waits for this one, which is busy with the next bytes. */
  async writeAll(chunks: readonly Uint8Array[]): Promise<void> {
    await this.#both(
      async () => {
        const end = chunks.reduce((sum, { length }) => sum + length, this.#length);
        if (end > this.#space) await this.#makeSpace(end);
        this.#check();
        const written = this.#file.write(chunks, this.#length);
        // Another thread writes meanwhile; where that fails nobody asks for the sums any more.
        let at = this.#length;
        for (const chunk of chunks) {
          this.#blocks.add(at, chunk);
          at += chunk.length;
        }
        await written;
        this.#length = end;
      },
      async (next) => {
        for (const chunk of chunks) await next.write(chunk);
      },
    );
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
      // The others do that by themselves when they are closed.
      if (keep) await this.#both(() => this.#flush({ sync: false }), nothing);
    } finally {
      await Promise.all([this.#end({ keep }), this.#withNext((next) => next.close({ keep }))]);
    }
  }

  async abort(): Promise<void> {
    this.#failure ??= new WeirError("Cancelled", `${this.#operation}: the writer let go`);
    const gone = this.#next?.abort();
    // The worker may be gone, and learns of it in another way then.
    await Promise.all([gone, this.#end({ keep: true }).catch(() => undefined)]);
  }

  get #operation(): string {
    return `Cannot write block file "${blockFileName(this.#parts.blockFile)}"`;
  }

  /** In the file and at the other workers at once; a failure here ends the writer, one there ends only the rest of the chain. */
  async #both(
    here: () => Promise<void>,
    there: (next: BlockFileWriter) => Promise<void>,
  ): Promise<void> {
    this.#check();
    const own = here().catch((error: unknown) => {
      if (this.#failure !== undefined) return;
      this.#failure = toWeirError(error, this.#operation);
      if (this.#failure.code !== "NoSpace") this.#parts.onFailure();
    });
    this.#inFlight = own;
    await Promise.all([own, this.#withNext(there)]);
    this.#check();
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

  async #makeSpace(min: number): Promise<void> {
    const { shared, begun } = this.#parts;
    const max = min + Math.min(this.#length, maxAheadBytes);
    for (;;) {
      const request = { writer: begun.writer, min, max };
      const { end, ...place } = await this.#call(workerApi.growBlockFile, request);
      if (this.#file.isAt(place)) {
        this.#space = end;
        return;
      }
      this.#check();
      // The tier was full, and the worker has moved it.
      const former = this.#file;
      this.#file = await OwnFile.open(shared, place);
      await former.close();
    }
  }

  async #flush({ sync }: { sync: boolean }): Promise<void> {
    if (this.#length === this.#flushedLength && !sync) return;
    const blocks = [...this.#blocks.infos()].map(([index, { length, crcs }]) => ({
      ...{ index, length },
      crcs: new Uint8Array(crcs.buffer, crcs.byteOffset, crcs.byteLength),
    }));
    const { writer } = this.#parts.begun;
    await this.#call(workerApi.flushBlockFile, { writer, blocks, sync });
    this.#blocks.settle(this.#length);
    this.#flushedLength = this.#length;
    this.#space = this.#length;
  }

  /** Lets the file go, and tells the worker. */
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
    return this.#parts.shared.connection.call(method, request, { deadlineMs: attemptTimeoutMs });
  }
}
