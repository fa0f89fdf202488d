/** Streams a block to a reader. The reader grants credit: the number of bytes it can accept. */
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { takeUfsWaitMs } from "../../lib/waits.ts";
import type { Leave } from "../../lib/fair-queue.ts";
import { partOf, bufferChecksumOf, unitBytes } from "../../lib/codec/chunk-checksums.ts";
import { SendWindow, smallestChunkBytes } from "../flow-control/credit.ts";
import type { Message, ReadHeader } from "../messages.ts";
import type { SendingThreads, ServerStream } from "../server-stream.ts";
import {
  type BlockService,
  blockFileName,
  maxTurnBytes,
  type Sent,
  type StoredSender,
  type Turn,
} from "../types.ts";

/** Replaces `maxTurnBytes` for stored ranges, while no other user would wait behind them. */
const maxLoneTurnBytes = 4 * 1024 * 1024;

interface ReadServer {
  readonly fairBytes: () => number;
  readonly turn: Turn;
  /** Returns whether the worker has several users at present. */
  readonly isShared?: () => boolean;
  readonly threads?: SendingThreads | undefined;
}

/**
 * Streams the requested range until it is sent, fails or is cancelled. Never rejects. `fairBytes`
 * caps each read from storage, so that a reader cannot tie up memory by granting a huge credit.
 */
export async function serveRead(
  service: Pick<BlockService, "read">,
  request: ReadHeader,
  stream: ServerStream,
  { fairBytes, turn, isShared, threads }: ReadServer,
): Promise<void> {
  const operation = `Cannot send block ${request.blockIndex} of "${blockFileName(request.blockFile)}"`;
  const window = new SendWindow(request.credit);
  stream.onMessage = ({ header }: Message): void => {
    if (header.kind === "grant") window.grant(header.bytes);
  };
  const onAbort = (): void => {
    window.abort(stream.signal.reason as Error);
  };
  stream.signal.addEventListener("abort", onAbort, { once: true });
  const endOffset = request.offset + request.length;
  let offset = request.offset;
  /** Ends the turn in which the current piece is read and sent. */
  let leave: Leave | undefined;
  try {
    if (request.length === 0) {
      await stream.sendChunk({ kind: "chunk", offset, crc: 0, last: true }, new Uint8Array(0));
      return;
    }
    // Read only as much as can be sent, so that a stalled reader ties up no memory.
    const demand = async (maxBytes = maxTurnBytes): Promise<number> => {
      stream.stopIoTimeout();
      await window.has(Math.min(endOffset - offset, smallestChunkBytes));
      const fair = Math.max(smallestChunkBytes, fairBytes());
      const bytes = Math.min(window.available, fair, maxBytes);
      leave ??= await turn(Math.min(bytes, endOffset - offset));
      stream.startIoTimeout();
      return bytes;
    };
    const stored: StoredSender<Sent> = {
      maxThreads: threads?.maxThreads ?? 0,
      demand: () => demand(isShared?.() === true ? maxTurnBytes : maxLoneTurnBytes),
      send: async (range) => {
        const length = range.to - range.from;
        const isLast = offset + length === endOffset;
        const ufsMs = takeUfsWaitMs(stream.signal);
        await stream.sendStored(range, { offset, isLast, ufsMs }, threads);
        await window.take(length, length);
        offset += length;
        return { length };
      },
    };
    // A part of a unit has no stored checksum.
    demand.stored = request.verify === true || request.length < unitBytes ? undefined : stored;
    stream.startIoTimeout();
    for await (const piece of service.read(request, stream.signal, demand)) {
      stream.stopIoTimeout();
      // A read that bypasses the cache does not call `demand`.
      leave ??= await turn(piece.length);
      let at = 0;
      while (piece instanceof Uint8Array && at < piece.length) {
        const max = Math.min(piece.length - at, stream.maxChunkBytes);
        const taken = await window.take(Math.min(max, smallestChunkBytes), max);
        const chunk = partOf(piece, at, at + taken);
        const last = offset + taken >= endOffset;
        const ufsMs = takeUfsWaitMs(stream.signal);
        await stream.sendChunk(
          { kind: "chunk", offset, crc: bufferChecksumOf(chunk), last, ufsMs },
          chunk,
        );
        at += taken;
        offset += taken;
      }
      leave();
      leave = undefined;
      stream.startIoTimeout();
    }
    if (offset !== endOffset) {
      throw new WeirError("Internal", `${operation}: it ends at ${offset}, expected ${endOffset}`);
    }
  } catch (error) {
    if (!stream.signal.aborted) stream.fail(toWeirError(error, operation));
  } finally {
    leave?.();
    stream.signal.removeEventListener("abort", onAbort);
    stream.end();
  }
}
