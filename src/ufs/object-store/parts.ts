/**
 * Cuts an upload into parts, and sends them concurrently. The source fills one part after another, as
 * far ahead as the memory budget allows. A part is a `sharedBuffer`, valid until its `send` has ended.
 *
 * The write timeout does not run while a part is sent, because it cannot see the part's progress.
 * Each request has a timeout of its own, which a slow transfer does not trigger.
 */
import { joinSignals } from "../../lib/abort.ts";
import { WeirError } from "../../lib/errors.ts";
import { copyBytes, recycle, sharedBuffer } from "../../lib/memory/buffer-pool.ts";
import { maxSingleUploadBytes } from "../../lib/s3-limits.ts";
import { refuseIfAborted } from "../errors.ts";
import { assertLength } from "../paths.ts";
import { copyOnThread, isForThread } from "../transfers/movers.ts";
import type { WriteOptions } from "../types.ts";
import type { UploadMemory } from "./upload-memory.ts";

export const smallestPartBytes = maxSingleUploadBytes;
/** S3's limit on parts per upload. */
export const maxParts = 10_000;
/** One request to a cloud carries under 100 MB/s, so this many fill a link of 50 Gbit/s. */
const maxPartsInFlight = 64;

/** Returns the part size for an object. It is deterministic, so equal content gets equal ETags. */
export function partBytesOf(size: number): number {
  const mebibytes = Math.ceil(size / maxParts / 1024 ** 2);
  return Math.max(smallestPartBytes, mebibytes * 1024 ** 2);
}

/**
 * How long a cancelled upload still waits for the response to its last request; see `withGrace`.
 */
const graceMs = 5000;
/** A body of up to this size is sent under the write timeout. */
const stepBytes = 1024 ** 2;

/** Pauses the write timeout until `waiting` settles. */
export function untimed<T>(
  { untimed }: Pick<WriteOptions, "untimed">,
  waiting: Promise<T>,
): Promise<T> {
  return untimed?.(waiting) ?? waiting;
}

interface PartControl extends Pick<WriteOptions, "signal" | "untimed"> {
  /** Prefix of error messages. */
  readonly operation: string;
  /** The most parts in flight. With 1, they are sent in order. */
  readonly concurrency?: number;
}

export interface PartOptions extends PartControl, Pick<WriteOptions, "size" | "pace"> {
  /** Memory budget shared with other uploads. */
  readonly memory: UploadMemory;
  /** For a store with no limit on the number of parts. Default: `partBytesOf(size)`. */
  readonly partBytes?: number;
  /** The size of each part, in place of `partBytes`. None is 0. */
  readonly partSizes?: readonly number[];
}

/** Reads a source that fits in one part, and passes it to `send`. */
export async function sendWhole<T>(
  source: AsyncIterable<Uint8Array>,
  options: PartOptions,
  send: (body: Buffer) => Promise<T>,
): Promise<T> {
  let body: Buffer = Buffer.alloc(0);
  try {
    // Read to the end, so that an overlong source is rejected before anything is stored.
    for await (const part of splitIntoParts(source, options)) body = part;
    return await (body.length > stepBytes ? untimed(options, send(body)) : send(body));
  } finally {
    freePart(body, options);
  }
}

/** Passes each part to `send`, as `runParts` does. Numbers start at 1. */
export function sendParts<T>(
  source: AsyncIterable<Uint8Array>,
  options: PartOptions,
  send: (body: Buffer, partNumber: number, signal: AbortSignal) => Promise<T>,
): Promise<T[]> {
  const upload = { ...options, memory: options.memory.ofParts() };
  return runParts(
    (signal) => splitIntoParts(source, { ...upload, signal }),
    options,
    async (body, partNumber, signal) => {
      try {
        refuseIfAborted(signal, options.operation);
        return await send(body, partNumber, signal);
      } finally {
        freePart(body, upload);
      }
    },
  );
}

/**
 * Runs `send` concurrently for the parts, and returns the results in their order. The first failure
 * aborts the signal, and is thrown once all calls have ended, so that no part can arrive after its
 * upload was aborted. Each part that is taken from `partsOf` is passed to `send`, even after that.
 */
export async function runParts<Part, T>(
  partsOf: (signal: AbortSignal) => AsyncIterable<Part> | Iterable<Part>,
  control: PartControl,
  send: (part: Part, partNumber: number, signal: AbortSignal) => Promise<T>,
): Promise<T[]> {
  const { operation, concurrency = maxPartsInFlight } = control;
  const failed = new AbortController();
  const { signal, unlink } = joinSignals(control.signal, failed.signal);
  const failures: unknown[] = [];
  const fail = (thrown: unknown) => {
    failures.push(thrown);
    failed.abort(new WeirError("Cancelled", `${operation}: another part has failed`));
  };
  const results: T[] = [];
  const running = new Set<Promise<unknown>>();
  let count = 0;
  try {
    for await (const part of partsOf(signal)) {
      if (running.size >= concurrency) await untimed(control, Promise.race(running));
      const index = count++;
      const sending: Promise<unknown> = send(part, index + 1, signal)
        .then((result) => (results[index] = result), fail)
        .finally(() => running.delete(sending));
      running.add(sending);
      refuseIfAborted(signal, operation);
    }
  } catch (thrown) {
    fail(thrown);
  }
  await untimed(control, Promise.all(running));
  unlink();
  if (failures.length > 0) throw failures[0];
  return results;
}

/** Waits for the rate limit, and then for memory. In the other order, a limit would tie memory up. */
async function allocatePart(bytes: number, upload: PartOptions): Promise<Buffer> {
  if (bytes === 0) return Buffer.alloc(0);
  const { memory, signal, pace } = upload;
  const waiting = pace?.(bytes);
  if (waiting !== undefined) await untimed(upload, waiting);
  if (!memory.tryTake(bytes)) await untimed(upload, memory.take(bytes, signal));
  return sharedBuffer(bytes);
}

function freePart(part: Buffer, { memory }: PartOptions): void {
  recycle(part);
  memory.giveBack(part.length);
}

/** Splits the source into parts, which the caller must free, and checks the total length. */
async function* splitIntoParts(
  source: AsyncIterable<Uint8Array>,
  upload: PartOptions,
): AsyncGenerator<Buffer, void, undefined> {
  const { partBytes = partBytesOf(upload.size) } = upload;
  let [total, count] = [0, 0];
  const next = (leftBytes: number) =>
    allocatePart(Math.min(upload.partSizes?.[count++] ?? partBytes, leftBytes), upload);
  let part = await next(upload.size);
  let filled = 0;
  try {
    for await (const chunk of source) {
      refuseIfAborted(upload.signal, upload.operation);
      if (total + chunk.length > upload.size)
        assertLength(total + chunk.length, upload.size, upload.operation);
      total += chunk.length;
      let taken = 0;
      while (taken < chunk.length) {
        const piece = chunk.subarray(taken, taken + part.length - filled);
        if (isForThread(piece)) await copyOnThread(piece, part.subarray(filled));
        else copyBytes(piece, part, filled);
        taken += piece.length;
        filled += piece.length;
        if (filled < part.length) continue;
        const full = part;
        [part, filled] = [Buffer.alloc(0), 0];
        yield full;
        part = await next(upload.size - total + chunk.length - taken);
      }
    }
    assertLength(total, upload.size, upload.operation);
  } finally {
    freePart(part, upload);
  }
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
