/**
 * The worker's side of a request for ranges. The reader grants credit: the number of bytes that it
 * can accept.
 *
 * A range that has the request to itself may be long. Each piece of it is read only when it can be
 * sent, in a turn of its own. The ranges of any other request are read at once, in one turn and within
 * a limit on memory, and those that become ready together share messages.
 */
import { setMaxListeners } from "node:events";
import pMap from "p-map";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";
import { addCount } from "../../lib/collections/counts.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { type Leave, Overloaded } from "../../lib/fair-queue.ts";
import { memoryFor } from "../../lib/memory/limit.ts";
import { takeServerWaitMs } from "../../lib/waits.ts";
import { smallestChunkBytes } from "../flow-control/credit.ts";
import { errorHeader } from "../messages.ts";
import type { SendingThreads, ServerStream } from "../server-stream.ts";
import {
  type BlockRead,
  type BlockService,
  blockFileName,
  type Demand,
  fileCostBytes,
  maxTurnBytes,
  type Sent,
  type Turn,
} from "../types.ts";
import { requireWithinLimits, sentBytesOf } from "./limits.ts";
import { Outbox } from "./outbox.ts";
import { lengthOf, type Part } from "./send-parts.ts";

/** Replaces `maxTurnBytes` for stored ranges, while no other user would wait behind them. */
const maxLoneTurnBytes = 4 * 1024 * 1024;
/** Limits what one request asks of a UFS at once. */
const rangesAtOnce = 24;

export interface ReadServerOptions {
  readonly service: Pick<BlockService, "read">;
  /** Caps each read from storage, so that a reader cannot tie up memory by granting a huge credit. */
  readonly fairBytes: () => number;
  /** Returns whether the worker has several users at present. */
  readonly isShared: () => boolean;
  readonly threads?: SendingThreads | undefined;
  /** The memory for all requests with several ranges. An ordinary user may have half of it. */
  readonly memoryBytes?: number;
}

export interface ReadRequest {
  readonly ranges: readonly BlockRead[];
  readonly credit: number;
  readonly stream: ServerStream;
  readonly turn: Turn;
  /** The name of an ordinary user. */
  readonly user: string | undefined;
}

/** Decides when a range's next piece is read, and how long it may be. */
interface Pace {
  demand(leftBytes: number, isStored: boolean): Promise<number>;
  /** Whether the credit will cover each piece, so that stored ones need not be divided. */
  readonly hasCredit: boolean;
  /** Called before and after a piece is sent. */
  sending?(bytes: number): Promise<void>;
  sent?(): void;
}

export class ReadServer {
  readonly #options: ReadServerOptions;
  readonly #memoryBytes: number;
  readonly #bytesByUser = new Map<string | undefined, number>();
  #runningBytes = 0;

  constructor(options: ReadServerOptions) {
    this.#options = options;
    this.#memoryBytes = options.memoryBytes ?? memoryFor("reads");
  }

  /**
   * Answers each range with its bytes or its error, and ends the stream.
   * @throws WeirError `InvalidArgument` or `Busy` if the whole request is refused
   */
  async serve(request: ReadRequest): Promise<void> {
    const { ranges, stream, credit } = request;
    requireWithinLimits(ranges);
    const outbox = new Outbox(stream, credit, this.#options.threads, ranges.length);
    stream.startIoTimeout();
    if (ranges.length === 1 && ranges[0]!.keep === undefined)
      await this.#serveAlone(request, outbox);
    else await this.#serveTogether(request, outbox);
    stream.end();
  }

  async #serveAlone(request: ReadRequest, outbox: Outbox): Promise<void> {
    const { fairBytes, isShared } = this.#options;
    const { stream, turn } = request;
    const { window } = outbox;
    let leave: Leave | undefined;
    const pace: Pace = {
      hasCredit: true,
      // Read only as much as can be sent, so that a stalled reader ties up no memory.
      demand: async (leftBytes, isStored) => {
        stream.stopIoTimeout();
        await window.has(Math.min(leftBytes, smallestChunkBytes));
        const fair = Math.max(smallestChunkBytes, fairBytes());
        const max = isStored && !isShared() ? maxLoneTurnBytes : maxTurnBytes;
        const bytes = Math.min(window.available, fair, max);
        leave ??= await turn(Math.min(bytes, leftBytes));
        stream.startIoTimeout();
        return bytes;
      },
      // A read that bypasses the cache does not call `demand`.
      sending: async (bytes) => void (leave ??= await turn(bytes)),
      sent: () => {
        leave?.();
        leave = undefined;
      },
    };
    await this.#serveRange(request, 0, outbox, pace);
    leave?.();
  }

  async #serveTogether(request: ReadRequest, outbox: Outbox): Promise<void> {
    const { ranges, stream, turn, user, credit } = request;
    const sentBytes = ranges.reduce((sum, range) => sum + sentBytesOf(range), 0);
    const bytes = sentBytes + ranges.length * fileCostBytes;
    const leave = await turn(bytes);
    try {
      if (!this.#count(user, bytes)) throw new Overloaded("the worker has too many reads running");
      setMaxListeners(0, stream.signal);
      const pace = { hasCredit: credit >= sentBytes, demand: async () => maxLoneTurnBytes };
      const serve = (index: number) => this.#serveRange(request, index, outbox, pace);
      await pMap(ranges.keys(), serve, { concurrency: rangesAtOnce });
    } finally {
      this.#count(user, -bytes);
      leave();
    }
  }

  /** Returns whether the running requests are within their limits after a change. */
  #count(user: string | undefined, bytes: number): boolean {
    addCount(this.#bytesByUser, user, bytes);
    const own = user === undefined ? 0 : (this.#bytesByUser.get(user) ?? 0);
    return (this.#runningBytes += bytes) <= this.#memoryBytes && own <= this.#memoryBytes / 2;
  }

  /** Never rejects. */
  async #serveRange({ ranges, stream }: ReadRequest, index: number, outbox: Outbox, pace: Pace) {
    const { service, threads } = this.#options;
    const range = ranges[index]!;
    const endOffset = range.offset + sentBytesOf(range);
    let { offset } = range;
    const send = async (data: Part["data"]): Promise<Sent> => {
      const part = { range: index, offset, data };
      await outbox.send(part);
      offset += lengthOf(part);
      return { length: lengthOf(part) };
    };
    const demand: Demand<Sent> & { stored?: Demand<Sent>["stored"] } = () =>
      pace.demand(endOffset - offset, false);
    // A part of a unit has no stored checksum.
    if (pace.hasCredit && range.verify !== true && range.length >= unitBytes) {
      const maxThreads = threads?.maxThreads ?? 0;
      demand.stored = { maxThreads, demand: () => pace.demand(endOffset - offset, true), send };
    }
    try {
      stream.signal.throwIfAborted();
      for await (const piece of range.length > 0
        ? service.read(range, stream.signal, demand)
        : []) {
        if (piece instanceof Uint8Array) {
          await pace.sending?.(piece.length);
          await send(piece);
        }
        pace.sent?.();
      }
      if (offset !== endOffset)
        throw new WeirError("Internal", `the block ends at ${offset}, expected ${endOffset}`);
      if (endOffset === range.offset) await send(new Uint8Array(0));
    } catch (error) {
      const operation = `Cannot send block ${range.blockIndex} of "${blockFileName(range.blockFile)}"`;
      const ufsMs = takeServerWaitMs(stream.signal, "ufs");
      stream.send({ ...errorHeader(toWeirError(error, operation), index), ufsMs });
    }
  }
}
