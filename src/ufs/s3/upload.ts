/**
 * Uploads a stream as one object: a single PUT up to 16 MiB, a multipart upload above that. One
 * part is filled while another is sent. Under memory pressure only one part is held.
 */
import { createHash } from "node:crypto";
import type { CompletedPart, S3Client } from "@aws-sdk/client-s3";
import { isNoSuchObject, refuseIfAborted } from "../errors.ts";
import { assertLength } from "../paths.ts";
import { fingerprintOf } from "./responses.ts";
import type { Condition, Fence } from "./fence.ts";
import type { Part, MultipartUploads } from "./multipart.ts";
import type { ObjectProperties } from "./properties.ts";
import type { WriteOptions } from "../types.ts";
import type { UploadMemory } from "./upload-memory.ts";
import type { Sdk } from "./middleware.ts";

export const smallestPartBytes = 16 * 1024 ** 2;
/** S3's limit on parts per upload. */
const maxParts = 10_000;

/** Returns the part size for an object. It is deterministic, so equal content gets equal ETags. */
export function partBytesOf(size: number): number {
  const mebibytes = Math.ceil(size / maxParts / 1024 ** 2);
  return Math.max(smallestPartBytes, mebibytes * 1024 ** 2);
}

/**
 * How long a cancelled upload still waits for the response to its final request; see `withGrace`.
 */
const graceMs = 5000;
/** Middleware at this step runs inside the SDK's retry loop. */
const eachAttempt = { step: "deserialize" } as const;

export interface Upload {
  readonly sdk: Sdk;
  readonly client: S3Client;
  readonly bucket: string;
  readonly key: string;
  readonly properties: ObjectProperties;
  readonly size: number;
  readonly signal: AbortSignal | undefined;
  readonly permit: (() => void) | undefined;
  readonly fence: Fence;
  readonly uploads: MultipartUploads;
  /** Memory budget shared with other uploads. */
  readonly memory: UploadMemory;
  readonly aside: WriteOptions["aside"];
  /** Returns the key's current ETag, or undefined if there is no object. */
  readonly look: () => Promise<string | undefined>;
  /** As `look`, but throws `Conflict` unless the key has the expected version. */
  readonly check: () => Promise<string | undefined>;
  /** Prefix of error messages. */
  readonly operation: string;
}

/** Tracks the memory reserved by one upload. */
class PartBuffers {
  readonly #options: Pick<Upload, "memory" | "aside" | "signal">;
  #heldBytes = 0;
  #sending: Promise<unknown> | undefined;

  constructor(options: Pick<Upload, "memory" | "aside" | "signal">) {
    this.#options = options;
  }

  async next(bytes: number): Promise<Buffer> {
    if (bytes === 0) return Buffer.alloc(0);
    const { memory, signal, aside = (waiting) => waiting } = this.#options;
    if (!memory.tryTake(bytes)) {
      // Wait until the previous part is sent and its memory released. Uploads that held memory
      // while waiting for more could deadlock each other.
      await this.#sending;
      await aside(memory.take(bytes, signal));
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

/** Uploads the source. Returns the ETag if the server reports one. */
export async function upload(
  uploadState: Upload,
  source: AsyncIterable<Uint8Array>,
): Promise<string | undefined> {
  const buffers = new PartBuffers(uploadState);
  try {
    const parts = splitIntoParts(source, uploadState, buffers);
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
  // Read to the end, so that an overlong source is rejected before anything is stored.
  if (part.done !== true) await parts.next();
  return upload.fence.put({ ...upload, look: upload.check }, async (condition) => {
    const object = { ...properties, Bucket: bucket, Key: key, Body: body, ...condition };
    const command = new upload.sdk.PutObjectCommand(object);
    command.middlewareStack.add(unlessCancelled(upload), eachAttempt);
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
        // Avoid an unhandled rejection. The promise is awaited later.
        sending.catch(() => undefined);
      }
    } finally {
      // Wait for the part in flight even after an error, so that it cannot arrive after the upload
      // has been aborted.
      if (sending !== undefined) completed.push(await sending);
    }
    return upload.fence.put({ ...upload, look: upload.check }, (condition) =>
      complete(upload, begun, completed, condition),
    );
  });
}

/** Completes the upload. After a lost response, recognizes success by the object's ETag. */
async function complete(
  upload: Upload,
  begun: Part,
  parts: CompletedPart[],
  condition: Condition,
): Promise<string | undefined> {
  const all = { ...begun, MultipartUpload: { Parts: parts }, ...condition };
  const command = new upload.sdk.CompleteMultipartUploadCommand(all);
  command.middlewareStack.add(unlessCancelled(upload), eachAttempt);
  try {
    return (await withGrace(upload.signal, (options) => upload.client.send(command, options))).ETag;
  } catch (thrown) {
    const made = etagOf(parts);
    if (!isNoSuchObject(thrown) || (await upload.look()) !== made) throw thrown;
    return made;
  }
}

/** Computes the standard multipart ETag: the MD5 of the parts' digests, plus the part count. */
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

/** Splits the source into parts, each in its own buffer, and checks the total length. */
async function* splitIntoParts(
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
 * Sends the request that creates the object. If cancelled, waits up to `graceMs` for the response
 * before disconnecting. A server may still execute a request after a disconnect, and could then
 * recreate an object that Weir has since deleted.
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

/** Returns middleware that prevents new attempts once the upload is cancelled. */
function unlessCancelled({ signal, operation }: Upload) {
  return <Input, Output>(next: (input: Input) => Promise<Output>) =>
    async (input: Input): Promise<Output> => {
      refuseIfAborted(signal, operation);
      return await next(input);
    };
}

function withSignal(signal: AbortSignal | undefined): { abortSignal?: AbortSignal } {
  return signal === undefined ? {} : { abortSignal: signal };
}
