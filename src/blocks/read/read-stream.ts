/**
 * The client side of a block read. Verifies the order and CRC of each chunk. For flow control, it
 * grants the worker credit (permission to send more bytes) as the caller consumes data.
 *
 * A worker sends stored data unverified. After a mismatch, the reader therefore asks for the rest
 * with `verify`, which makes the worker find the damage, and use the UFS if it can.
 */
import { bufferChecksumOf, checksummed, partOf } from "../../lib/codec/chunk-checksums.ts";
import { WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { ClientStream } from "../client-stream.ts";
import type { ConnectionPool } from "../nats-connection/pool.ts";
import { smallestChunkBytes } from "../flow-control/credit.ts";
import type { Message } from "../messages.ts";
import { pageBytes } from "../pages.ts";
import { type BatchRead, type BlockRead, blockFileName, type ReadControl } from "../types.ts";

export interface ReadOptions extends ReadControl {
  readonly pool: ConnectionPool;
  readonly clusterName: string;
  readonly worker: WorkerId;
  readonly request: BlockRead;
  /** Is sent in place of `request`, whose length is then an upper bound for the response. */
  readonly batch?: BatchRead;
  readonly deadlineMs: number;
  /** Aborted when the client closes. */
  readonly closing: AbortSignal;
}

/**
 * To save messages, the reader waits until it can grant at least this fraction of its flow-control
 * window at once, and at least a page. It grants less only if the worker would otherwise stall.
 */
const smallGrant = 1 / 4;

/**
 * Yields the requested bytes in chunks that the caller may keep. After an error the chunks already
 * yielded are valid, so the caller can resume on another worker.
 * @throws WeirError `Unavailable`, `Corrupt`, `NotFound`, `Busy`, or the worker's error
 */
export async function* readBlock(options: ReadOptions): AsyncIterable<Uint8Array> {
  const { pool, request, signal, deadlineMs, isUrgent, onQueued } = options;
  const operation = `Cannot read block ${request.blockIndex} of "${blockFileName(request.blockFile)}"`;
  const connection = await pool.connect(options.worker, deadlineMs, signal);
  const slot = await connection.credit.open({ waitMs: deadlineMs, signal });
  const mayMiss = (options.batch?.reads ?? [request]).some(({ ufs }) => ufs !== undefined);
  const share = pool.reads.open(connection, slot, { length: request.length, mayMiss, isUrgent });
  const signals = [signal, options.closing];
  if (share.turn !== undefined) {
    onQueued?.(true);
    await share.turn;
    onQueued?.(false);
  }
  const aborted = signals.find((each) => each.aborted);
  if (aborted !== undefined || !connection.connected) {
    share.close();
    aborted?.throwIfAborted();
    yield* readBlock(options);
    return;
  }
  const received: Uint8Array[] = [];
  const endOffset = request.offset + request.length;
  let nextOffset = request.offset;
  let finished = false;
  let hasMismatch = false;
  let failure: Error | undefined;
  let wake: (() => void) | undefined;

  const onMessage = ({ header, payload }: Message): void => {
    if (header.kind !== "chunk" || finished) {
      throw new WeirError("ProtocolError", `${operation}: unexpected "${header.kind}" message`);
    }
    if (header.offset > nextOffset) {
      throw stream.unavailable(`byte ${nextOffset} was lost in transit`);
    }
    if (bufferChecksumOf(checksummed(payload, header.offset)) !== header.crc) {
      hasMismatch = true;
      throw new WeirError(
        "Corrupt",
        `${operation}: ${payload.length} bytes at ${header.offset} from worker ${options.worker} do not match their checksum`,
      );
    }
    // A worker repeats a range if its data thread fails.
    const fresh = partOf(payload, nextOffset - header.offset, payload.length);
    nextOffset += fresh.length;
    if (nextOffset > endOffset || (header.last && nextOffset !== endOffset && !options.batch)) {
      throw new WeirError(
        "ProtocolError",
        `${operation}: received data up to offset ${nextOffset}, expected ${endOffset}`,
      );
    }
    if (fresh.length > 0) received.push(fresh);
    share.arrived(fresh.length, { isMiss: header.ufsMs !== undefined });
    finished = header.last;
    stream.expecting = nextOffset < grantedTo && !finished;
    if (finished) stream.end({ cancel: false });
    wake?.();
  };
  /**
   * Reserves flow-control credit for up to `remaining` bytes. Rounds down to whole chunks, because
   * a partial chunk would cost an extra message. Less than a chunk is rounded to pages. Takes
   * nothing if that is less than `min`.
   */
  const takeCredit = (remaining: number, min = 0): number =>
    share.take(remaining, (offered) => {
      const step = offered > connection.maxChunkBytes ? connection.maxChunkBytes : pageBytes;
      const rest = offered < remaining && offered > step ? offered % step : 0;
      return offered - rest >= min ? offered - rest : 0;
    });
  let grantedTo = request.offset + takeCredit(request.length);
  const stream = new ClientStream({
    ...options,
    connection,
    operation,
    onMessage,
    onFailure: (error) => {
      failure = error;
      wake?.();
    },
  });
  const onAbort = (event: Event): void => {
    failure ??= (event.target as AbortSignal).reason as Error;
    stream.end({ cancel: true });
    wake?.();
  };
  for (const each of signals) each.addEventListener("abort", onAbort, { once: true });
  try {
    const credit = grantedTo - request.offset;
    if (options.batch) stream.request("read", { kind: "readBatch", ...options.batch, credit });
    else stream.request("read", { kind: "read", ...request, ufs: request.ufs, credit });
    for (;;) {
      const chunk = received.shift();
      if (chunk !== undefined) {
        yield chunk;
        share.give(chunk.length);
        const remaining = endOffset - grantedTo;
        if (remaining > 0 && !stream.ended) {
          // If the sender has too little credit left for one chunk, send even a small grant now.
          // Otherwise both sides would wait forever.
          const isShort = received.length === 0 && grantedTo - nextOffset < smallestChunkBytes;
          const min = Math.min(Math.max(share.held * smallGrant, pageBytes), remaining);
          const more = takeCredit(remaining, isShort ? 0 : min);
          if (more > 0) {
            grantedTo += more;
            stream.expecting = true;
            stream.send({ kind: "grant", bytes: more });
          }
        }
      } else if (failure !== undefined) {
        if (hasMismatch && request.verify !== true && !options.batch) break;
        throw failure;
      } else if (finished) {
        return;
      } else {
        await new Promise<void>((resolve) => {
          wake = resolve;
        });
        wake = undefined;
      }
    }
  } finally {
    for (const each of signals) each.removeEventListener("abort", onAbort);
    stream.end({ cancel: !finished });
    // Reusing this credit at once would let a slow link's queue grow until nats-server stalls the
    // worker for all readers. The answer to a ping arrives behind that queue.
    const inFlightBytes = finished ? 0 : grantedTo - nextOffset;
    if (inFlightBytes > smallestChunkBytes) share.abandon(inFlightBytes, connection.flush());
    share.close();
  }
  const rest = { offset: nextOffset, length: endOffset - nextOffset, verify: true };
  // Without a reader's id, the request is not redirected away from the damage.
  yield* readBlock({ ...options, request: { ...request, ...rest, reader: undefined } });
}
