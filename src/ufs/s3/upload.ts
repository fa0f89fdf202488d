/**
 * Putting a stream into one object: a single PUT up to 16 MiB, a multipart upload above. At most two parts are in memory,
 * one being filled while the other is sent; one alone where others need the memory.
 */
import { createHash } from "node:crypto";
import type { CompletedPart, S3Client } from "@aws-sdk/client-s3";
import { isNoSuchObject, refuseIfAborted } from "../errors.ts";
import { assertLength } from "../paths.ts";
import { fingerprintOf } from "./responses.ts";
import type { Condition, Fence } from "./fence.ts";
import type { Part, PartedUploads } from "./multipart.ts";
import type { ObjectProperties } from "./properties.ts";
import type { WriteOptions } from "../types.ts";
import type { UploadMemory } from "./upload-memory.ts";

export const smallestPartBytes = 16 * 1024 ** 2;
/** What S3 allows in one upload. */
const maxParts = 10_000;

/** The size of all parts but the last, for an object of `size` bytes: equal sizes make equal etags. */
export function partBytesOf(size: number): number {
  const mebibytes = Math.ceil(size / maxParts / 1024 ** 2);
  return Math.max(smallestPartBytes, mebibytes * 1024 ** 2);
}

/** Longer than a store that works takes for an answer. */
const graceMs = 5000;
/** Behind the library's retries. */
const eachAttempt = { step: "deserialize" } as const;

export interface Upload {
  readonly sdk: typeof import("@aws-sdk/client-s3");
  readonly client: S3Client;
  readonly bucket: string;
  readonly key: string;
  readonly properties: ObjectProperties;
  readonly size: number;
  readonly signal: AbortSignal | undefined;
  readonly permit: (() => void) | undefined;
  readonly fence: Fence;
  readonly uploads: PartedUploads;
  /** Shared with others. */
  readonly memory: UploadMemory;
  readonly aside: WriteOptions["aside"];
  /** The etag of what the key has now, undefined for nothing. */
  readonly look: () => Promise<string | undefined>;
  /** As `look`, but throws `Conflict` unless the key has the expected version. */
  readonly check: () => Promise<string | undefined>;
  /** Opens error messages. */
  readonly operation: string;
}

/** What one upload has of the memory. */
class PartBuffers {
  readonly #of: Pick<Upload, "memory" | "aside" | "signal">;
  #heldBytes = 0;
  #sending: Promise<unknown> | undefined;

  constructor(of: Pick<Upload, "memory" | "aside" | "signal">) {
    this.#of = of;
  }

  async next(bytes: number): Promise<Buffer> {
    if (bytes === 0) return Buffer.alloc(0);
    const { memory, signal, aside = (waiting) => waiting } = this.#of;
    if (!memory.tryTake(bytes)) {
      // Who waits for others holds up nobody.
      await this.#sending;
      await aside(memory.take(bytes, signal));
    }
    this.#heldBytes += bytes;
    return Buffer.allocUnsafe(bytes);
  }

  /** The part is of no use any more when it is sent. */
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
    this.#of.memory.giveBack(bytes);
  }
}

/** Resolves with the etag as the store says it; undefined when it says none. */
export async function upload(
  uploadState: Upload,
  source: AsyncIterable<Uint8Array>,
): Promise<string | undefined> {
  const buffers = new PartBuffers(uploadState);
  try {
    const parts = cut(source, uploadState, buffers);
    return await (uploadState.size > smallestPartBytes
      ? uploadParts(uploadState, parts, buffers)
      : uploadWhole(uploadState, parts));
  } finally {
    buffers.end();
  }
}

async function uploadWhole(
  upload: Upload,
  parts: AsyncGenerator<Buffer, void>,
): Promise<string | undefined> {
  const { client, bucket, key, properties } = upload;
  const part = await parts.next();
  const body = part.done === true ? Buffer.alloc(0) : part.value;
  // The source must have ended: what is longer than announced is refused before anything is stored.
  if (part.done !== true) await parts.next();
  return upload.fence.put({ ...upload, look: upload.check }, async (condition) => {
    const object = { ...properties, Bucket: bucket, Key: key, Body: body, ...condition };
    const command = new upload.sdk.PutObjectCommand(object);
    command.middlewareStack.add(unlessGivenUp(upload), eachAttempt);
    return (await withGrace(upload.signal, (options) => client.send(command, options))).ETag;
  });
}

function uploadParts(
  upload: Upload,
  parts: AsyncIterable<Buffer>,
  buffers: PartBuffers,
): Promise<string | undefined> {
  const target = { Bucket: upload.bucket, Key: upload.key };
  return upload.uploads.run(target, upload, async (begun, onPart) => {
    const completed: CompletedPart[] = [];
    let sending: Promise<CompletedPart> | undefined;
    try {
      for await (const part of parts) {
        if (sending !== undefined) completed.push(await sending);
        onPart();
        refuseIfAborted(upload.signal, upload.operation);
        const next = { ...begun, PartNumber: completed.length + 1 };
        sending = buffers.send(part, (body) => sendPart(upload, next, body));
        // Awaited above or below; while the source is read, nobody listens yet.
        sending.catch(() => undefined);
      }
    } finally {
      // The part in flight must not outlive the upload.
      if (sending !== undefined) completed.push(await sending);
    }
    return upload.fence.put({ ...upload, look: upload.check }, (condition) =>
      complete(upload, begun, completed, condition),
    );
  });
}

/** A completion whose answer was lost is done, though the store knows no such upload any more. */
async function complete(
  upload: Upload,
  begun: Part,
  parts: CompletedPart[],
  condition: Condition,
): Promise<string | undefined> {
  const all = { ...begun, MultipartUpload: { Parts: parts }, ...condition };
  const command = new upload.sdk.CompleteMultipartUploadCommand(all);
  command.middlewareStack.add(unlessGivenUp(upload), eachAttempt);
  try {
    return (await withGrace(upload.signal, (options) => upload.client.send(command, options))).ETag;
  } catch (thrown) {
    const made = etagOf(parts);
    if (!isNoSuchObject(thrown) || (await upload.look()) !== made) throw thrown;
    return made;
  }
}

/** The etag of an object that was made of parts, as all stores say it that say digests of parts. */
function etagOf(parts: readonly CompletedPart[]): string {
  const hash = createHash("md5");
  for (const { ETag = "" } of parts) hash.update(fingerprintOf(ETag), "hex");
  return `${hash.digest("hex")}-${parts.length}`;
}

async function sendPart(
  upload: Upload,
  part: { Bucket: string; Key: string; UploadId: string; PartNumber: number },
  body: Buffer,
): Promise<CompletedPart> {
  const command = new upload.sdk.UploadPartCommand({ ...part, Body: body });
  const { ETag } = await upload.client.send(command, withSignal(upload.signal));
  return { ETag, PartNumber: part.PartNumber };
}

/** The source in parts of one size, each a buffer of its own; checks the length on the way. */
async function* cut(
  source: AsyncIterable<Uint8Array>,
  upload: Upload,
  buffers: PartBuffers,
): AsyncGenerator<Buffer, void, undefined> {
  const partBytes = partBytesOf(upload.size);
  let total = 0;
  let part = await buffers.next(Math.min(partBytes, upload.size));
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
      part = await buffers.next(Math.min(partBytes, upload.size - total + chunk.length - taken));
      filled = 0;
    }
  }
  assertLength(total, upload.size, upload.operation);
}

/**
 * For the request that makes the object: the signal ends it only after `graceMs`. A store goes on with what it has got when the
 * connection is gone, and the object would come behind the removal for whose sake the write was given up.
 */
async function withGrace<T>(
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

/** A step of the library's requests: within the grace none begins, nor is one tried again. */
function unlessGivenUp({ signal, operation }: Upload) {
  return <Input, Output>(next: (input: Input) => Promise<Output>) =>
    async (input: Input): Promise<Output> => {
      refuseIfAborted(signal, operation);
      return await next(input);
    };
}

function withSignal(signal: AbortSignal | undefined): { abortSignal?: AbortSignal } {
  return signal === undefined ? {} : { abortSignal: signal };
}
