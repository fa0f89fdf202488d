/**
 * Passes the bytes of a miss to a reader while they arrive. A data thread sends them to a remote reader
 * from the memory into which they were received. Any other reader gets copies.
 */
import { pageBytes } from "../../blocks/pages.ts";
import type { Demand, Sent } from "../../blocks/types.ts";
import { chunkChecksumsOf, unitBytes } from "../../lib/codec/chunk-checksums.ts";
import { recycle, retain, sharedBuffer } from "../../lib/memory/buffer-pool.ts";
import { type Lender, sendRanges } from "../block-files/stored-ranges.ts";
import type { Fetch } from "./fetch.ts";
import type { Receiver } from "./miss.ts";
import { UfsTime } from "./ufs-time.ts";

/** The largest chunk that is copied out of a fetch. */
const pieceBytes = 512 * 1024;
/** The memory of a read that bypasses the cache. A stalled reader ties up this much. */
const bypassBytes = 1024 * 1024;

/** Yields bytes [from, to) of a block as they arrive. Ends early if the fetch releases them. */
export async function* follow<S extends Sent>(
  fetch: Fetch,
  { from, to }: { readonly from: number; readonly to: number },
  signal: AbortSignal,
  demand?: Demand<S>,
): AsyncIterable<Uint8Array | S> {
  fetch.join(signal);
  let sender = fetch.isShared ? demand?.stored : undefined;
  let spare: Uint8Array | undefined;
  for (let at = from; at < to;) {
    // Each piece costs a message, and a sender needs whole checksum units.
    const wanted = Math.ceil(Math.min(to, at + pageBytes) / unitBytes) * unitBytes;
    await fetch.until(
      () => fetch.end >= Math.min(fetch.to, wanted) || fetch.state === "over",
      signal,
    );
    if (fetch.isReleased || fetch.end <= at) return;
    if (sender !== undefined) {
      const end = Math.min(to, fetch.end === fetch.to ? to : fetch.end - (fetch.end % unitBytes));
      const lend = lenderOf<S>(() => fetch.bytes());
      const block = { length: fetch.end - fetch.from, crcs: chunkChecksumsOf(fetch.bytes()) };
      const range = { from: at - fetch.from, to: end - fetch.from };
      at = fetch.from + (yield* sendRanges(sender, lend, block, range));
      if (at < end) sender = undefined;
      continue;
    }
    const max = Math.min(pieceBytes, (await demand?.()) ?? pieceBytes);
    if (fetch.isReleased) return;
    const end = Math.min(to, fetch.end, at + max);
    // With `demand`, the reader is done with a piece when it asks for the next one.
    if (demand !== undefined && fetch.isShared)
      spare ??= Buffer.allocUnsafeSlow(Math.min(pieceBytes, to - at));
    yield fetch.slice(at, end, spare);
    at = end;
  }
}

/** Yields the `length` bytes of `read` without keeping them. It runs no faster than the reader. */
export async function* bypass<S extends Sent>(
  read: (receiver: Receiver) => AsyncIterable<Uint8Array>,
  length: number,
  signal: AbortSignal,
  demand?: Demand<S>,
): AsyncIterable<Uint8Array | S> {
  const memory = length > pageBytes ? sharedBuffer(Math.min(bypassBytes, length)) : undefined;
  const ufsTime = new UfsTime();
  let noteWait: (() => void) | undefined = ufsTime.observe(signal);
  try {
    for await (const chunk of read({ into: memory && (() => memory), ufsTime })) {
      noteWait();
      noteWait = undefined;
      const isLent = chunk.buffer === memory?.buffer;
      let at = 0;
      if (isLent && demand?.stored !== undefined) {
        const block = { length: chunk.length, crcs: chunkChecksumsOf(chunk) };
        const lend = lenderOf<S>(() => chunk);
        at = yield* sendRanges(demand.stored, lend, block, { from: 0, to: chunk.length });
      }
      if (at < chunk.length) yield isLent ? Buffer.from(chunk.subarray(at)) : chunk;
      noteWait = ufsTime.observe(signal);
    }
  } catch (error) {
    noteWait?.();
    throw error;
  } finally {
    if (memory !== undefined) recycle(memory);
  }
}

/** `bytes` throws once they are gone. They are not retained while a sender waits for its reader. */
function lenderOf<S>(bytes: () => Uint8Array): Lender<S> {
  return async ({ position, length }, send) => {
    const units = retain(bytes().subarray(position, position + length));
    return await send(units).finally(() => recycle(units));
  };
}
