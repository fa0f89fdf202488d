/**
 * The shared buffer through which an upload reads the tiers. To the block store, it is a reader that
 * verifies stored checksums itself, as a remote one does. A data thread thus reads and verifies, and
 * after any failure the store repeats the range with its own checks, which deal with damage.
 */
import {
  type BlockRead,
  type Demand,
  minThreadBytes,
  type Sent,
  type StoredSender,
} from "../../blocks/types.ts";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";
import { WeirError } from "../../lib/errors.ts";
import { copyBytes, recycle, sharedBuffer } from "../../lib/memory/buffer-pool.ts";
import { onMover } from "../../ufs/transfers/movers.ts";
import { type Outcome, pieceBytes } from "./object-pieces.ts";

export type OwnRead = <S extends Sent = never>(
  request: BlockRead,
  signal: AbortSignal,
  demand?: Demand<S>,
) => AsyncIterable<Uint8Array | S>;

export class PieceMemory implements Disposable {
  #buffer: Buffer | undefined;

  /** Reads the start of a range. Bytes in shared memory are valid until the next call. Never rejects. */
  async fill(request: BlockRead, read: OwnRead, signal: AbortSignal): Promise<Outcome> {
    const buffer = (this.#buffer ??= sharedBuffer(pieceBytes));
    // Units keep their places, so that they can be verified whole.
    const start = request.offset % unitBytes;
    const length = Math.min(request.length, pieceBytes - start);
    let end = start;
    const stored: StoredSender<Sent> = {
      maxThreads: 0,
      demand: () => Promise.resolve(pieceBytes),
      send: async ({ source, crcs, from, to, length: unitsBytes }) => {
        // The start of this unit has come from another source, and must not be overwritten.
        if (from > 0 && end > start) throw new WeirError("Busy", "Cannot copy a part of a unit");
        const target = buffer.subarray(end - from, end - from + unitsBytes);
        await onMover(target, (mover) => mover.call("copyVerified", { source, crcs }, target));
        return { length: to - from };
      },
    };
    const demand = Object.assign(() => stored.demand(), { stored });
    let error: unknown;
    try {
      for await (const piece of read({ ...request, length }, signal, demand)) {
        if (piece instanceof Uint8Array) copyBytes(piece, buffer, end);
        end += piece.length;
      }
    } catch (thrown) {
      error = thrown;
    }
    const bytes = buffer.subarray(start, end);
    // Short chunks are collected, and so outlive the next call.
    return { bytes: bytes.length < minThreadBytes ? Buffer.from(bytes) : bytes, error };
  }

  [Symbol.dispose](): void {
    if (this.#buffer !== undefined) recycle(this.#buffer);
  }
}
