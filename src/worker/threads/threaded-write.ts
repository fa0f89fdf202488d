/**
 * The main thread's part of a write that a data thread receives. It uses the ordinary sink, so tokens,
 * reservations, moves and disk timeouts work as for any write. libuv's threads copy the bytes.
 */
import { type BlockFileSink, maxTurnBytes } from "../../blocks/types.ts";
import type { LargeWrite } from "../../blocks/server.ts";
import { partOf, rememberChunkChecksums, unitBytes } from "../../lib/codec/chunk-checksums.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import type { Batch } from "./functions.ts";

/** Its thread makes one call at a time. */
export class ThreadedWrite {
  readonly #write: LargeWrite;
  readonly #buffer: Uint8Array;
  #sink: BlockFileSink | undefined;
  #running: Promise<unknown> = Promise.resolve();

  constructor(write: LargeWrite, buffer: Uint8Array) {
    this.#write = write;
    this.#buffer = buffer;
  }

  /** Returns the token for the next worker. */
  async open(): Promise<BlockToken | undefined> {
    const { service, header } = this.#write;
    const { blockFile, resumeAt, token, chain } = header;
    await this.run(async () => {
      this.#sink = await service.openBlockFile(blockFile, { resumeAt, token });
    });
    return chain.length > 0 ? this.#sink!.downstreamToken?.() : undefined;
  }

  /** Calls `onPiece` within each turn, with the number of bytes that it has stored. */
  append({ from, to, position, crcs }: Batch, onPiece: (bytes: number) => void): Promise<void> {
    const sink = this.#sink!;
    const bytes = this.#buffer.subarray(from, to);
    rememberChunkChecksums(bytes, Uint32Array.from(crcs), position);
    const appendAll = async () => {
      if (position > sink.length) await sink.skip!(position - sink.length);
      for (let at = 0; at < bytes.length;) {
        const max = this.#write.isShared() ? maxTurnBytes : Infinity;
        const piece = partOf(bytes, at, at + max - (sink.length % unitBytes));
        await this.#inTurn(piece.length, () =>
          sink.append(piece).then(() => onPiece(piece.length)),
        );
        at += piece.length;
      }
    };
    return (this.#running = appendAll());
  }

  /** Makes a call without data, when it is the user's turn. */
  run(call: (sink: BlockFileSink) => Promise<void>): Promise<void> {
    return (this.#running = this.#inTurn(0, () => call(this.#sink!)));
  }

  /** Ends any wait for other streams. Unless the sink was closed, only flushed data remains. */
  async abort(): Promise<void> {
    await this.#sink?.abort().catch(() => undefined);
  }

  /** Aborts the write, and waits until the buffer is unused. */
  async end(): Promise<void> {
    await Promise.allSettled([this.abort(), this.#running]);
    // The running call may have been the one that opens the sink.
    await this.abort();
  }

  async #inTurn(bytes: number, work: () => Promise<void>): Promise<void> {
    const leave = await this.#write.turn(bytes);
    try {
      this.#write.stream.signal.throwIfAborted();
      await work();
    } finally {
      leave();
    }
  }
}
