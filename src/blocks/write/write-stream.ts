/**
 * The sender of a block file write. Data goes to the first worker of the chain, which forwards it;
 * `flush` confirms that all workers have it. After an error, every call fails with that error.
 */
import { WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import {
  bufferChecksumOf,
  combineChecksums,
  partOf,
  unitBytes,
} from "../../lib/codec/chunk-checksums.ts";
import { ClientStream } from "../client-stream.ts";
import type { BlockConnection } from "../nats-connection/connection.ts";
import type { ConnectionPool } from "../nats-connection/pool.ts";
import { chunkCost, SendWindow } from "../flow-control/credit.ts";
import type { Header, Message } from "../messages.ts";
import {
  type BlockFileId,
  blockFileName,
  type BlockFileWriter,
  type FlushOptions,
  lengthOf,
  type WriteOptions,
} from "../types.ts";
import { linkAbort } from "../../lib/abort.ts";

interface OpenOptions extends WriteOptions {
  readonly pool: ConnectionPool;
  readonly clusterName: string;
  readonly chain: readonly WorkerId[];
  readonly blockFile: BlockFileId;
  readonly deadlineMs: number;
}

type WriterOptions = OpenOptions & { readonly connection: BlockConnection };

interface Acknowledgement {
  readonly holders: readonly WorkerId[];
  readonly trouble: string | undefined;
}

/** Opens the block file for writing on every worker in `chain`. See `BlockClient.openBlockFile`. */
export async function openWriter(options: OpenOptions): Promise<BlockFileWriter> {
  const { pool, chain, deadlineMs, signal } = options;
  if (chain.length === 0 || new Set(chain).size !== chain.length) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot write "${blockFileName(options.blockFile)}" to workers [${chain.join(", ")}]: expected one or more distinct workers`,
    );
  }
  const connection = await pool.connect(chain[0]!, deadlineMs, signal);
  const writer = new StreamWriter({ ...options, connection });
  await writer.open().finally(linkAbort(signal, { abort: (reason: Error) => writer.stop(reason) }));
  return writer;
}

class StreamWriter implements BlockFileWriter {
  readonly #options: WriterOptions;
  readonly #stream: ClientStream;
  readonly #window = new SendWindow(0);
  readonly #operation: string;
  readonly #waiting = new Map<
    number,
    Pick<PromiseWithResolvers<Acknowledgement>, "resolve" | "reject">
  >();
  #workers: readonly WorkerId[];
  #length: number;
  #calls = 0;
  #failure: Error | undefined;
  #closed = false;
  #prefersDisk = false;
  /** The keep-alives since the last write ended. Undefined during a write. */
  #idleTicks: number | undefined = 0;

  constructor(options: WriterOptions) {
    this.#options = options;
    this.#workers = options.chain;
    this.#length = options.resumeAt;
    this.#operation = `Cannot write block file "${blockFileName(options.blockFile)}"`;
    this.#stream = new ClientStream({
      ...options,
      worker: options.chain[0]!,
      operation: this.#operation,
      publishesWaits: true,
      onMessage: (message) => this.#receive(message),
      onTick: () => this.#releaseIfIdle(),
      onFailure: (error) => {
        // The worker refuses a keep-alive that crossed its confirmation of `close`.
        if (!this.#closed || this.#waiting.size > 0) this.stop(error);
      },
    });
  }

  get workers(): readonly WorkerId[] {
    return this.#workers;
  }

  get length(): number {
    return this.#length;
  }

  async open(): Promise<void> {
    this.#check();
    const { blockFile, resumeAt, token, chain, deadlineMs, isLarge, lane } = this.#options;
    await this.#call(() => {
      const next = { chain: chain.slice(1), silenceMs: Math.ceil(deadlineMs), lane };
      this.#stream.request("open", { kind: "open", blockFile, resumeAt, token, isLarge, ...next });
    });
  }

  preferDisk(): void {
    if (!this.#prefersDisk) this.#notify({ kind: "preferDisk" });
    this.#prefersDisk = true;
  }

  skip(bytes: number): void {
    this.#length += bytes;
    this.#notify({ kind: "skip", bytes });
  }

  /** Fills messages across chunks: the kernel splits a write from unaligned memory unevenly. */
  async write(...chunks: readonly Uint8Array[]): Promise<void> {
    this.#idleTicks = undefined;
    const end = this.#length + lengthOf(chunks);
    let [index, at] = [0, 0];
    while (this.#length < end) {
      const offset = this.#length;
      const to = offset + (await this.#takeCredit(end - offset));
      const pieces: Uint8Array[] = [];
      let crc = 0;
      while (this.#length < to) {
        const piece = partOf(chunks[index]!, at, at + to - this.#length);
        pieces.push(piece);
        crc = combineChecksums(crc, bufferChecksumOf(piece), piece.length);
        this.#length += piece.length;
        at += piece.length;
        if (at === chunks[index]!.length) [index, at] = [index + 1, 0];
      }
      const header = { kind: "chunk", offset, crc, last: false } as const;
      await this.#stream.sendChunk(header, pieces).catch((error: unknown) => {
        this.stop(error as Error);
        throw error;
      });
    }
    this.#idleTicks = 0;
    this.#check();
  }

  async flush(options: FlushOptions): Promise<void> {
    this.#check();
    await this.#call((id) =>
      this.#stream.send({ kind: "flush", id, sync: options.sync, toDisk: options.toDisk }),
    );
  }

  async close(options: { keep: boolean }): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    try {
      // A failed stream needs no close message: the worker discards unflushed data by itself when
      // the stream ends.
      if (this.#failure === undefined) {
        await this.#call((id) => this.#stream.send({ kind: "close", id, keep: options.keep }));
      } else if (options.keep) throw this.#failure;
    } finally {
      this.#stream.end({ cancel: this.#failure !== undefined });
      this.#failure ??= new WeirError("InvalidArgument", `${this.#operation}: it is closed`);
    }
  }

  async abort(): Promise<void> {
    this.stop(new WeirError("Cancelled", `${this.#operation}: the write was aborted`));
  }

  /** Ends the stream. Pending and later calls fail with `error`. */
  stop(error: Error): void {
    if (this.#failure !== undefined) return;
    this.#failure = error;
    this.#stream.end({ cancel: true });
    this.#window.abort(error);
    for (const call of this.#waiting.values()) call.reject(error);
    this.#waiting.clear();
    this.#options.onFailure?.(error);
  }

  /** Sends a message that has no response. The next call reports a failure. */
  #notify(header: Header): void {
    try {
      if (this.#failure === undefined) this.#stream.send(header);
    } catch (error) {
      this.stop(error as Error);
    }
  }

  /** Waits for the credit of a full message, if the window allows one. Returns its length. */
  async #takeCredit(remaining: number): Promise<number> {
    this.#check();
    const max = Math.min(remaining, this.#options.connection.maxChunkBytes);
    const cost = chunkCost(max);
    if (this.#window.available < cost) this.#stream.expecting = true;
    const taken = Math.min(max, await this.#window.take(cost, cost));
    this.#expectIfDue();
    // Split between checksum units, whose checksums can be reused, unless that costs a message.
    const excess = (this.#length + taken) % unitBytes;
    const messagesAfter = (length: number) => Math.ceil((remaining - length) / max);
    const aligned = taken - excess;
    if (aligned < chunkCost(0) || messagesAfter(aligned) > messagesAfter(taken)) return taken;
    this.#window.grant(excess);
    return aligned;
  }

  /** Returns unused credit, or a few files that are merely open would hold all of a worker's. */
  #releaseIfIdle(): void {
    if (this.#idleTicks === undefined || this.#waiting.size > 0 || ++this.#idleTicks < 2) return;
    const bytes = this.#window.release();
    if (bytes > 0) this.#stream.send({ kind: "release", bytes });
  }

  #check(): void {
    if (this.#failure !== undefined) throw this.#failure;
  }

  #expectIfDue(): void {
    this.#stream.expecting = this.#waiting.size > 0;
  }

  async #call(send: (id: number) => void): Promise<void> {
    const id = this.#calls++;
    const { holders, trouble } = await new Promise<Acknowledgement>((resolve, reject) => {
      this.#waiting.set(id, { resolve, reject });
      this.#stream.expecting = true;
      try {
        send(id);
      } catch (error) {
        this.stop(error as Error);
      }
    });
    if (holders.length < this.#workers.length && this.#options.degrade !== true) {
      const missing = this.#workers.filter((worker) => !holders.includes(worker)).join(", ");
      this.stop(
        new WeirError(
          "Unavailable",
          `${this.#operation} on worker ${missing}: ${trouble ?? "it is unreachable"}`,
        ),
      );
      this.#workers = holders;
      this.#check();
    }
    this.#workers = holders;
  }

  #receive({ header }: Message): void {
    if (header.kind === "opened") {
      if (header.isOnThread === true) this.#stream.continueOnThread();
      this.#window.grant(header.credit, header.credit);
      this.#answer(0, header);
    } else if (header.kind === "done") {
      this.#answer(header.id, header);
    } else if (header.kind === "grant") {
      this.#window.grant(header.bytes, header.window);
    } else {
      throw new WeirError(
        "ProtocolError",
        `${this.#operation}: unexpected "${header.kind}" message`,
      );
    }
  }

  #answer(id: number, answer: Acknowledgement): void {
    const call = this.#waiting.get(id);
    this.#waiting.delete(id);
    this.#expectIfDue();
    call?.resolve(answer);
  }
}
