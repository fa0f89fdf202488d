/**
 * Checks the response to a ranged read against its request, for every backend that speaks HTTP.
 *
 * Invariant: the caller gets the stored bytes of the wanted version from `offset` on, or an error.
 * Only the end of the object makes them fewer than it asked for.
 */
import { WeirError } from "../lib/errors.ts";
import { policies } from "../lib/retry/policies.ts";
import { Retry } from "../lib/retry/retry.ts";
import { connectionError, requireComplete } from "./errors.ts";
import { BulkBody } from "./transfers/bulk-body.ts";
import type { ReadOptions } from "./types.ts";

export interface RangeResponse {
  readonly status: number;
  readonly contentRange: string | undefined;
  readonly contentLength: number | string | undefined;
  /** The object's size, if the response or an earlier one states it apart from these two headers. */
  readonly storedSize?: number | string | undefined;
  /** The server has compressed or decompressed the stored bytes. */
  readonly isConverted?: boolean;
  /** The protocol lets a server answer with the whole object, as plain HTTP does. */
  readonly mayIgnoreRange?: boolean;
  /** Returns whether the response has another version than the wanted one, given its size. */
  readonly isOtherVersion?: (size: number) => boolean;
  readonly body: AsyncIterable<Uint8Array>;
  /** Frees the connection of a body that nobody will read. */
  readonly discard: () => void;
}

export interface CheckedRange {
  /** The size of the whole object. */
  readonly size: number;
  readonly length: number;
  /** Exactly `length` bytes. Fails with `Unavailable` or the connection's error if they end early. */
  readonly chunks: AsyncIterable<Uint8Array>;
}

type Wanted = Pick<ReadOptions, "offset" | "length" | "size" | "into">;

/**
 * Returns the wanted bytes of a response, or undefined if the range starts past the object's end.
 * The caller has converted every error status but 416.
 * @throws WeirError `Stale` for another version or size; `ProtocolError` for any other mismatch
 */
export function checkedRange(
  wanted: Wanted,
  response: RangeResponse,
  operation: string,
): CheckedRange | undefined {
  let range: CheckedRange | undefined;
  try {
    return (range = rangeIn(wanted, response, operation));
  } finally {
    if (range === undefined) response.discard();
  }
}

/** Yields a range. If a download breaks off, calls `request` again for the rest, with its headers. */
export async function* resumedRead(
  { offset, length, signal }: ReadOptions,
  operation: string,
  request: (
    rest: Pick<Wanted, "offset" | "length">,
    headers: Readonly<Record<string, string>>,
  ) => Promise<CheckedRange | undefined>,
): AsyncGenerator<Uint8Array> {
  for (let retry: Retry | undefined; length > 0;) {
    let received = 0;
    try {
      const headers = {
        "accept-encoding": "identity",
        range: `bytes=${offset}-${offset + length - 1}`,
      };
      const range = await request({ offset, length }, headers);
      if (range === undefined) return;
      length = range.length;
      for await (const piece of range.chunks) {
        received += piece.length;
        offset += piece.length;
        length -= piece.length;
        yield piece;
      }
      requireComplete(length, operation);
    } catch (thrown) {
      const error = connectionError(thrown, operation, signal);
      if (retry === undefined || received > 0) retry = new Retry(policies.download);
      if (error.code !== "Unavailable" || !(await retry.again())) throw error;
    }
  }
}

function rangeIn(
  wanted: Wanted,
  response: RangeResponse,
  operation: string,
): CheckedRange | undefined {
  const { status, contentRange, contentLength, storedSize } = response;
  const { offset } = wanted;
  const wrong = (reason: string) => new WeirError("ProtocolError", `${operation}: ${reason}`);
  const changed = () => new WeirError("Stale", `${operation}: it has changed`);
  const otherRange = "the server sent a different range than requested";
  if (status === 416) {
    if (offset < Number(/^bytes \*\/(\d+)$/.exec(contentRange ?? "")?.[1])) throw wrong(otherRange);
    if (offset < (wanted.size ?? 0)) throw changed();
    return undefined;
  }
  if (status !== 200 && status !== 206) throw wrong(`the server returned ${status}`);
  if (response.isConverted === true) throw wrong("the server did not send the stored bytes");

  // Some proxies pass on a range with the status 200.
  const [isPartial, first = 0, last, total] =
    /^bytes (\d+)-(\d+)\/(?:(\d+)|\*)$/.exec(contentRange ?? "") ?? [];
  if (isPartial ? Number(first) !== offset : status === 206) throw wrong(otherRange);
  const size = Number(isPartial ? (total ?? storedSize) : (storedSize ?? contentLength));
  if (!Number.isSafeInteger(size)) throw wrong("the server does not report the file size");
  if (response.isOtherVersion?.(size) === true) throw changed();
  const sent = isPartial ? Number(last) + 1 - offset : size;
  const fits = !isPartial || (sent > 0 && offset + sent <= size);
  if (!fits || Number(contentLength ?? sent) !== sent || Number(storedSize ?? size) !== size)
    throw wrong("the lengths in the response contradict each other");
  const length = Math.min(wanted.length, size - offset);
  if (length > 0 && sent > length && response.mayIgnoreRange !== true) throw wrong(otherRange);
  if (size !== (wanted.size ?? size)) throw changed();
  if (length <= 0) return undefined;

  // The HTTP client enforces a Content-Length, so the usual body needs no further layer.
  const { body } = response;
  if (contentLength !== undefined && sent === length) {
    const { into } = wanted;
    const chunks = into && body instanceof BulkBody ? body.chunks(into, offset) : body;
    return { size, length, chunks };
  }
  const skip = isPartial ? 0 : offset;
  return { size, length, chunks: cut(body, { skip, length, sent }, operation) };
}

/** Yields `length` bytes after the first `skip`, of a body that should have `sent` bytes. */
async function* cut(
  body: AsyncIterable<Uint8Array>,
  { skip, length, sent }: { skip: number; length: number; sent: number },
  operation: string,
): AsyncIterable<Uint8Array> {
  const end = skip + length;
  let position = 0;
  // A reader may stop after its last byte, so that piece waits until the body has ended as announced.
  let final: Uint8Array | undefined;
  for await (const chunk of body) {
    const piece = chunk.subarray(Math.max(0, skip - position), Math.max(0, end - position));
    position += chunk.length;
    if (position > sent)
      throw new WeirError("ProtocolError", `${operation}: the response is longer than announced`);
    if (piece.length === 0) continue;
    if (position < end) yield piece;
    else final = piece;
    if (final !== undefined && end < sent) break;
  }
  requireComplete(end - position, operation);
  yield final!;
}
