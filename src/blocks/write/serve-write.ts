/**
 * Receives a block file from a writer. Each chunk is appended locally and forwarded to the next
 * worker in the replication chain. The writer then gets flow-control credit to send more.
 *
 * Invariant: messages are processed sequentially, so a `flush` covers exactly the earlier chunks.
 */
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { bufferChecksumOf, checksummed } from "../../lib/codec/chunk-checksums.ts";
import { chunkCost, type CreditShare, smallestChunkBytes } from "../flow-control/credit.ts";
import { WriteWindow } from "../flow-control/write-window.ts";
import type { Message, OpenHeader } from "../messages.ts";
import { recycle } from "../../lib/memory/buffer-pool.ts";
import type { ServerStream } from "../server-stream.ts";
import {
  type BlockClient,
  type BlockService,
  type BlockFileSink,
  type BlockFileWriter,
  blockFileName,
  type Turn,
} from "../types.ts";

export interface WriteServer {
  readonly worker: WorkerId;
  readonly service: Pick<BlockService, "openBlockFile">;
  /** Forwards data to the downstream workers. */
  readonly client: BlockClient;
  readonly turn: Turn;
  /** Whether the stream is received on a data thread's subject. */
  readonly isOnThread?: boolean;
}

const calls: ReadonlySet<string> = new Set(["flush", "close", "preferDisk", "release", "skip"]);
/** Maximum number of queued messages other than chunks, which flow control does not limit. */
const maxQueuedCalls = 1024;
/** Limit on the idle timeout that a writer may request for the next worker. */
const longestSilenceMs = 300_000;

/** Serves one block file stream until it is closed, failed or cancelled. Never rejects. */
export async function serveWrite(
  server: WriteServer,
  request: OpenHeader,
  stream: ServerStream,
  share: CreditShare,
): Promise<void> {
  const write = new ServedWrite(server, request, stream, share);
  const queue: Message[] = [];
  let wake: (() => void) | undefined;
  const queued = { cost: 0, calls: 0 };
  const count = ({ header, payload }: Message, sign: 1 | -1): void => {
    if (header.kind === "chunk") queued.cost += sign * chunkCost(payload.length);
    else queued.calls += sign;
    if (header.kind === "release") queued.cost += sign * header.bytes;
  };
  const refuse = (reason: string) =>
    stream.fail(new WeirError("ProtocolError", `${write.operation}: ${reason}`));
  stream.onMessage = (message) => {
    const { header, payload } = message;
    const isCall = calls.has(header.kind) && payload.length === 0;
    if (header.kind !== "chunk" && !isCall) {
      refuse(`got a "${header.kind}" message`);
      return;
    }
    count(message, 1);
    if (queued.cost > share.held || queued.calls > maxQueuedCalls) {
      refuse("the writer exceeded its flow control window");
      return;
    }
    // Copy small payloads. Each is a view into a large receive buffer, which could not be freed
    // while the payload is queued.
    queue.push(
      payload.length < smallestChunkBytes ? { header, payload: new Uint8Array(payload) } : message,
    );
    wake?.();
  };
  const onAbort = (): void => {
    write.stopWaiting();
    // Give this stream's flow-control credit back to other writers now. The normal cleanup waits
    // for the current disk operation, which may hang forever.
    share.close();
    wake?.();
  };
  stream.signal.addEventListener("abort", onAbort, { once: true });
  const inTurn = async (bytes: number, work: () => Promise<void>): Promise<void> => {
    const leave = await server.turn(bytes);
    try {
      if (!stream.signal.aborted) await work();
    } finally {
      leave();
    }
  };
  try {
    await inTurn(0, () => write.open());
    while (!write.closed && !stream.signal.aborted) {
      const message = queue.shift();
      if (message === undefined) {
        await new Promise<void>((resolve) => {
          wake = resolve;
        });
        wake = undefined;
      } else {
        count(message, -1);
        // A skip waits for other streams of the same user, which need the turn.
        if (message.header.kind === "skip") await write.skip(message.header.bytes);
        else await inTurn(message.payload.length, () => write.handle(message));
      }
    }
  } catch (error) {
    stream.fail(toWeirError(error, write.operation));
  } finally {
    await write.end();
    share.close();
    stream.end();
  }
}

class ServedWrite {
  readonly operation: string;
  closed = false;
  readonly #server: WriteServer;
  readonly #request: OpenHeader;
  readonly #stream: ServerStream;
  readonly #window: WriteWindow;
  #sink: BlockFileSink | undefined;
  #next: BlockFileWriter | undefined;
  /** The error that made this worker stop forwarding to the rest of the replication chain. */
  #downstreamError: string | undefined;

  constructor(server: WriteServer, request: OpenHeader, stream: ServerStream, share: CreditShare) {
    this.#server = server;
    this.#request = request;
    this.#stream = stream;
    this.#window = new WriteWindow(share);
    this.operation = `Cannot write block file "${blockFileName(request.blockFile)}"`;
  }

  async open(): Promise<void> {
    const { blockFile, resumeAt, token, chain, silenceMs, isLarge, lane } = this.#request;
    this.#stream.startIoTimeout();
    this.#sink = await this.#server.service.openBlockFile(blockFile, { resumeAt, token });
    this.#stream.stopIoTimeout();
    if (chain.length > 0) {
      const { signal } = this.#stream;
      await this.#withNext(async () => {
        const options = {
          resumeAt,
          signal,
          degrade: !this.#isLane,
          onFailure: this.#isLane ? (error: Error) => this.#dropDownstream(error) : undefined,
          isLarge,
          lane,
          silenceMs: silenceMs && Math.min(silenceMs, longestSilenceMs),
        };
        this.#next = await this.#server.client.openBlockFile(chain, blockFile, {
          ...options,
          token: this.#sink!.downstreamToken?.(),
        });
      });
    }
    const credit = this.#window.open();
    const { isOnThread } = this.#server;
    this.#stream.send({ kind: "opened", credit, isOnThread, ...this.#chainStatus() });
  }

  async handle({ header, payload }: Message): Promise<void> {
    if (header.kind === "chunk") {
      await this.#append(header, payload);
      return;
    }
    if (header.kind === "release") {
      this.#stream.send({ kind: "grant", ...this.#window.released(header.bytes) });
      return;
    }
    const sink = this.#sink!;
    if (header.kind === "preferDisk") {
      await this.#both(
        async () => sink.preferDisk?.(),
        async (next) => next.preferDisk?.(),
      );
      return;
    }
    if (header.kind === "flush") {
      await this.#both(
        () => sink.flush(header),
        (next) => next.flush(header),
      );
    } else if (header.kind === "close") {
      await this.#both(
        () => sink.close(header),
        (next) => next.close(header),
      );
      this.closed = true;
    } else {
      throw new WeirError(
        "ProtocolError",
        `${this.operation}: unexpected "${header.kind}" message`,
      );
    }
    this.#stream.send({ kind: "done", id: header.id, ...this.#chainStatus() });
  }

  async skip(bytes: number): Promise<void> {
    const sink = this.#sink!;
    if (sink.skip === undefined || this.#request.lane === undefined)
      throw new WeirError("ProtocolError", `${this.operation}: it has no other streams`);
    await this.#both(
      () => sink.skip!(bytes),
      async (next) => next.skip?.(bytes),
    );
  }

  /** Aborts an unclosed write, keeping only flushed data. */
  async end(): Promise<void> {
    if (this.closed) return;
    await Promise.allSettled([this.#sink?.abort(), this.#next?.abort()]);
  }

  /** Stops waiting for the next worker and for the write's other streams, which may be dead. */
  stopWaiting(): void {
    void this.#next?.abort();
    if (this.#request.lane !== undefined) this.#sink?.abort().catch(() => undefined);
  }

  get #isLane(): boolean {
    return this.#request.lane?.joins === true;
  }

  async #append(header: { offset: number; crc: number }, chunk: Uint8Array): Promise<void> {
    const sink = this.#sink!;
    if (header.offset !== sink.length) {
      throw new WeirError(
        "Unavailable",
        `${this.operation}: bytes from ${sink.length} to ${header.offset} were lost in transit`,
      );
    }
    // Cache the chunk's checksums, so that storing and forwarding it need not recompute them.
    if (bufferChecksumOf(checksummed(chunk, header.offset)) !== header.crc) {
      throw new WeirError(
        "Corrupt",
        `${this.operation}: ${chunk.length} bytes at ${header.offset} do not match their checksum`,
      );
    }
    await this.#both(
      () => sink.append(chunk),
      (next) => next.write(chunk),
    );
    recycle(chunk);
    const grant = this.#window.consumed(chunkCost(chunk.length));
    if (grant !== undefined) this.#stream.send({ kind: "grant", ...grant });
  }

  /**
   * Runs an append, flush or close on this worker and on the next one concurrently. If the next
   * worker fails, the write continues with fewer replicas.
   */
  async #both(
    here: () => Promise<void>,
    there: (next: BlockFileWriter) => Promise<void>,
  ): Promise<void> {
    const next = this.#next;
    this.#stream.startIoTimeout();
    const own = here().finally(() => this.#stream.stopIoTimeout());
    await Promise.all([own, next === undefined ? undefined : this.#withNext(() => there(next))]);
  }

  async #withNext(action: () => Promise<void>): Promise<void> {
    try {
      await action();
    } catch (error) {
      this.#dropDownstream(error);
    }
  }

  /** A lane fails instead of going on, or the next worker would wait for its batches forever. */
  #dropDownstream(error: unknown): void {
    this.#downstreamError ??= toWeirError(error, this.operation).message;
    const next = this.#next;
    this.#next = undefined;
    next?.abort().catch(() => undefined);
    if (this.#isLane) this.#stream.fail(new WeirError("Unavailable", this.#downstreamError));
  }

  #chainStatus() {
    const holders = [this.#server.worker, ...(this.#next?.workers ?? [])];
    return { holders, trouble: this.#downstreamError };
  }
}
