/**
 * Buffers the parts of an upload. One part is filled while another is sent. Under memory pressure
 * only one part is held.
 *
 * The write timeout does not run while a part is sent, because it cannot see the part's progress.
 * Each request has a timeout of its own, which a slow transfer does not trigger.
 */
import { createHash } from "node:crypto";
import { setImmediate as nextTurn } from "node:timers/promises";
import { maxSingleUploadBytes } from "../../lib/s3-limits.ts";
import { refuseIfAborted } from "../errors.ts";
import { assertLength } from "../paths.ts";
import type { WriteOptions } from "../types.ts";
import type { UploadMemory } from "./upload-memory.ts";

export const smallestPartBytes = maxSingleUploadBytes;
/** S3's limit on parts per upload. */
export const maxParts = 10_000;

/** Returns the part size for an object. It is deterministic, so equal content gets equal ETags. */
export function partBytesOf(size: number): number {
  const mebibytes = Math.ceil(size / maxParts / 1024 ** 2);
  return Math.max(smallestPartBytes, mebibytes * 1024 ** 2);
}

/**
 * How long a cancelled upload still waits for the response to its last request; see `withGrace`.
 */
const graceMs = 5000;
/** A body of up to this size is hashed in one step, and sent under the write timeout. */
const stepBytes = 1024 ** 2;

/** Hashes a part in steps, so that heartbeats do not wait for it. */
export async function digestOf(algorithm: string, part: Buffer): Promise<Buffer> {
  const hash = createHash(algorithm);
  for (let offset = 0; offset < part.length; offset += stepBytes) {
    hash.update(part.subarray(offset, offset + stepBytes));
    await nextTurn();
  }
  return hash.digest();
}

/** Pauses the write timeout until `waiting` settles. */
export function untimed<T>(
  { untimed }: Pick<WriteOptions, "untimed">,
  waiting: Promise<T>,
): Promise<T> {
  return untimed?.(waiting) ?? waiting;
}

export interface PartOptions extends Pick<WriteOptions, "size" | "signal" | "untimed" | "pace"> {
  /** Memory budget shared with other uploads. */
  readonly memory: UploadMemory;
  /** Prefix of error messages. */
  readonly operation: string;
  /** For a store with no limit on the number of parts. Default: `partBytesOf(size)`. */
  readonly partBytes?: number;
  /** The size of each part, in place of `partBytes`. None is 0. */
  readonly partSizes?: readonly number[];
}

/** Tracks the memory reserved by one upload. */
class PartBuffers {
  readonly #options: PartOptions;
  #heldBytes = 0;
  #sending: Promise<unknown> = Promise.resolve();

  constructor(options: PartOptions) {
    this.#options = options;
  }

  async next(bytes: number): Promise<Buffer> {
    if (bytes === 0) return Buffer.alloc(0);
    const { memory, signal, pace } = this.#options;
    const waiting = pace?.(bytes);
    if (waiting !== undefined) await untimed(this.#options, waiting);
    if (!memory.tryTake(bytes)) {
      // Wait until the previous part is sent and its memory released. Uploads that held memory
      // while waiting for more could deadlock each other.
      await untimed(this.#options, this.#sending);
      await untimed(this.#options, memory.take(bytes, signal));
    }
    this.#heldBytes += bytes;
    return Buffer.allocUnsafe(bytes);
  }

  /** Sends a part and then releases its memory. */
  async send<T>(part: Buffer, send: (part: Buffer) => Promise<T>): Promise<T> {
    const sending = send(part);
    this.#sending = sending;
    const sent = await sending;
    this.#giveBack(part.length);
    return sent;
  }

  end(): void {
    this.#giveBack(this.#heldBytes);
  }

  #giveBack(bytes: number): void {
    this.#heldBytes -= bytes;
    this.#options.memory.giveBack(bytes);
  }
}

/** Reads a source that fits in one part, and passes it to `send`. */
export async function sendWhole<T>(
  source: AsyncIterable<Uint8Array>,
  options: PartOptions,
  send: (body: Buffer) => Promise<T>,
): Promise<T> {
  const buffers = new PartBuffers(options);
  try {
    let body: Buffer = Buffer.alloc(0);
    // Read to the end, so that an overlong source is rejected before anything is stored.
    for await (const part of splitIntoParts(source, options, buffers)) body = part;
    return await (body.length > stepBytes ? untimed(options, send(body)) : send(body));
  } finally {
    buffers.end();
  }
}

/** Passes each part to `send`, one at a time, and returns the results. Numbers start at 1. */
export async function sendParts<T>(
  source: AsyncIterable<Uint8Array>,
  options: PartOptions,
  send: (body: Buffer, partNumber: number) => Promise<T>,
): Promise<T[]> {
  const buffers = new PartBuffers(options);
  const completed: T[] = [];
  let sending: Promise<T> | undefined;
  try {
    for await (const part of splitIntoParts(source, options, buffers)) {
      if (sending !== undefined) completed.push(await untimed(options, sending));
      refuseIfAborted(options.signal, options.operation);
      sending = buffers.send(part, (body) => send(body, completed.length + 1));
      // Avoid an unhandled rejection. The promise is awaited later.
      sending.catch(() => undefined);
    }
    if (sending !== undefined) completed.push(await untimed(options, sending));
    return completed;
  } finally {
    // Wait for the part in flight even after an error, so that it cannot arrive after the upload
    // has been aborted.
    await sending?.catch(() => undefined);
    buffers.end();
  }
}

/** Splits the source into parts, each in its own buffer, and checks the total length. */
async function* splitIntoParts(
  source: AsyncIterable<Uint8Array>,
  upload: PartOptions,
  buffers: PartBuffers,
): AsyncGenerator<Buffer, void, undefined> {
  const { partBytes = partBytesOf(upload.size) } = upload;
  let [total, count] = [0, 0];
  const next = (leftBytes: number) =>
    buffers.next(Math.min(upload.partSizes?.[count++] ?? partBytes, leftBytes));
  let part = await next(upload.size);
  let filled = 0;
  for await (const chunk of source) {
    refuseIfAborted(upload.signal, upload.operation);
    if (total + chunk.length > upload.size)
      assertLength(total + chunk.length, upload.size, upload.operation);
    total += chunk.length;
    let taken = 0;
    while (taken < chunk.length) {
      const piece = chunk.subarray(taken, taken + part.length - filled);
      part.set(piece, filled);
      taken += piece.length;
      filled += piece.length;
      if (filled < part.length) continue;
      yield part;
      part = await next(upload.size - total + chunk.length - taken);
      filled = 0;
    }
  }
  assertLength(total, upload.size, upload.operation);
}

/**
 * Sends a part, or the request that creates the object. If cancelled, waits up to `graceMs` for the
 * response before disconnecting. A server may still execute a request after a disconnect, and could
 * then recreate an object that Weir has since deleted.
 */
export async function withGrace<T>(
  signal: AbortSignal | undefined,
  send: (options: { abortSignal: AbortSignal }) => Promise<T>,
): Promise<T> {
  const late = new AbortController();
  let timer: NodeJS.Timeout | undefined;
  const onAbort = () => {
    timer = setTimeout(() => late.abort(signal?.reason), graceMs);
  };
  signal?.addEventListener("abort", onAbort, { once: true });
  try {
    return await send({ abortSignal: late.signal });
  } finally {
    signal?.removeEventListener("abort", onAbort);
    clearTimeout(timer);
  }
}
