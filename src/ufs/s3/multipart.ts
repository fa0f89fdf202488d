/**
 * Life cycle of multipart uploads. S3 stores and bills the parts of an unfinished upload
 * indefinitely. Each upload therefore has a hidden record object, and any worker aborts uploads
 * whose record has not been renewed for a day. Uploads by other programs are never touched.
 */
import { createHash } from "node:crypto";
import type { CompletedPart, S3Client } from "@aws-sdk/client-s3";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { isNoSuchObject } from "../errors.ts";
import { below } from "../object-store/keys.ts";
import type { ObjectProperties } from "../object-store/properties.ts";
import type { Guard } from "./fence.ts";
import type { Sdk } from "./middleware.ts";

export interface Part {
  readonly Bucket: string;
  readonly Key: string;
  readonly UploadId: string;
}

const hourMs = 3_600_000;
/**
 * How often a running upload rewrites its hidden tracking object, to show that it is not abandoned.
 */
const renewalMs = hourMs;
const abandonedMs = 24 * hourMs;
/** Interval between sweeps for abandoned uploads. */
const sweepMs = hourMs;
/** Maximum number of uploads examined in each search for abandoned ones. */
const sweepLimit = 1000;

export interface MultipartUploadsOptions {
  readonly sdk: Sdk;
  readonly client: S3Client;
  readonly bucket: string;
  /** The key of the mount's root. */
  readonly root: string;
  /** Returns the wall clock time, in milliseconds since the epoch. */
  readonly nowMs: () => number;
}

export class MultipartUploads {
  readonly #options: MultipartUploadsOptions;
  readonly #prefix: string;
  #sweptMs = -Infinity;

  constructor(options: MultipartUploadsOptions) {
    this.#options = options;
    this.#prefix = `${below(options.root)}${temporaryPrefix}uploads/`;
  }

  /**
   * Starts an upload, and aborts it on failure. `use` must send the parts, call `onPart` for each,
   * and complete the upload.
   */
  async run<T>(
    target: { readonly Bucket: string; readonly Key: string },
    options: { readonly properties: ObjectProperties; readonly signal?: AbortSignal | undefined },
    use: (upload: Part, onPart: () => void) => Promise<T>,
  ): Promise<T> {
    const { sdk, client, nowMs } = this.#options;
    const { UploadId } = await client.send(
      new sdk.CreateMultipartUploadCommand({ ...options.properties, ...target }),
      options.signal === undefined ? {} : { abortSignal: options.signal },
    );
    const upload = { ...target, UploadId: UploadId! };
    let recordedMs = nowMs();
    // Write the record object that lets workers abort this upload after a crash. Do not wait for
    // it, so that the first part can be sent concurrently.
    let recording = this.#record(upload);
    const onPart = () => {
      if (nowMs() - recordedMs < renewalMs) return;
      recordedMs = nowMs();
      recording = recording.then(() => this.#record(upload));
    };
    const forget = async () => {
      await recording;
      await this.#forget(this.#recordOf(upload));
    };
    try {
      const done = await use(upload, onPart);
      await forget();
      return done;
    } catch (thrown) {
      // Abort the upload even after cancellation. If that fails, keep its record for later cleanup.
      if (await this.#abort(upload)) await forget();
      throw thrown;
    }
  }

  /** Copies a large object in parts on the server. Returns the ETag if the server reports one. */
  copy(
    target: Omit<Part, "UploadId">,
    source: { readonly CopySource: string; readonly CopySourceIfMatch: string | undefined },
    options: { size: number; partBytes: number; properties: ObjectProperties; guard: Guard },
  ): Promise<string | undefined> {
    const { sdk, client } = this.#options;
    const { size, partBytes, guard } = options;
    return this.run(target, options, async (upload, onPart) => {
      const parts: CompletedPart[] = [];
      for (let offset = 0; offset < size; offset += partBytes) {
        const CopySourceRange = `bytes=${offset}-${Math.min(offset + partBytes, size) - 1}`;
        const PartNumber = parts.length + 1;
        const { CopyPartResult } = await client.send(
          new sdk.UploadPartCopyCommand({ ...upload, ...source, PartNumber, CopySourceRange }),
        );
        parts.push({ ETag: CopyPartResult?.ETag, PartNumber });
        onPart();
      }
      const request = { ...upload, MultipartUpload: { Parts: parts } };
      const { ETag } = await guard((condition) =>
        client.send(new sdk.CompleteMultipartUploadCommand({ ...request, ...condition })),
      );
      return ETag;
    });
  }

  /**
   * Tests write permission by starting a multipart upload and aborting it. Testing with a PUT and a
   * DELETE would trigger bucket notifications, and leave two versions in a versioned bucket.
   */
  async probe(properties: ObjectProperties): Promise<void> {
    const { sdk, client, bucket: Bucket, root } = this.#options;
    const target = { Bucket, Key: `${below(root)}${temporaryPrefix}probe` };
    const { UploadId } = await client.send(
      new sdk.CreateMultipartUploadCommand({ ...properties, ...target }),
    );
    const upload = { ...target, UploadId: UploadId! };
    try {
      await client.send(
        new sdk.UploadPartCommand({ ...upload, PartNumber: 1, Body: Buffer.alloc(1) }),
      );
    } finally {
      await this.#abort(upload);
    }
  }

  /** Aborts abandoned uploads, at most once per `sweepMs`. Never rejects. */
  async sweepIfDue(): Promise<void> {
    const { sdk, client, bucket: Bucket, nowMs } = this.#options;
    if (nowMs() - this.#sweptMs < sweepMs) return;
    this.#sweptMs = nowMs();
    try {
      const range = { Bucket, Prefix: this.#prefix, MaxKeys: sweepLimit };
      const { Contents = [] } = await client.send(new sdk.ListObjectsV2Command(range));
      for (const { Key, LastModified } of Contents) {
        if (nowMs() - (LastModified?.getTime() ?? Infinity) < abandonedMs) continue;
        const { Body } = await client.send(new sdk.GetObjectCommand({ Bucket, Key }));
        const upload = uploadIn(await Body?.transformToString());
        const isGone = upload === undefined || (await this.#abort({ Bucket, ...upload }));
        if (isGone) await this.#forget(Key!);
      }
    } catch {
      // Ignore the error. The next sweep will find the remaining abandoned uploads.
    }
  }

  /** Aborts an upload and returns whether it is gone. */
  #abort(upload: Part): Promise<boolean> {
    const { sdk, client } = this.#options;
    return client
      .send(new sdk.AbortMultipartUploadCommand(upload))
      .then(() => true, isNoSuchObject);
  }

  /**
   * Writes the hidden object that lets workers find and abort this upload after a crash. Ignores
   * errors, because the upload itself does not need it.
   */
  async #record({ Bucket, Key, UploadId }: Part): Promise<void> {
    const { sdk, client } = this.#options;
    const Body = JSON.stringify({ key: Key, uploadId: UploadId });
    const record = { Bucket, Key: this.#recordOf({ UploadId }), Body };
    await client.send(new sdk.PutObjectCommand(record)).catch(() => undefined);
  }

  async #forget(Key: string): Promise<void> {
    const { sdk, client, bucket: Bucket } = this.#options;
    await client.send(new sdk.DeleteObjectCommand({ Bucket, Key })).catch(() => undefined);
  }

  #recordOf({ UploadId }: Pick<Part, "UploadId">): string {
    return this.#prefix + createHash("sha256").update(UploadId).digest("hex").slice(0, 32);
  }
}

/** Parses an upload record. Returns undefined if it is invalid. */
function uploadIn(text: string | undefined): Pick<Part, "Key" | "UploadId"> | undefined {
  try {
    const { key, uploadId } = JSON.parse(text ?? "") as Record<string, unknown>;
    if (typeof key !== "string" || typeof uploadId !== "string") return undefined;
    return { Key: key, UploadId: uploadId };
  } catch {
    return undefined;
  }
}
