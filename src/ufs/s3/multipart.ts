/**
 * Uploads in parts, from their beginning to their end. The store keeps the parts of one that was neither completed nor aborted for
 * ever, hidden, and takes money for them: so each has a record beside the data of the mount, hidden as well, and is aborted by any
 * worker when its record was left alone for a day. Uploads of others have no record and are not touched.
 */
import { createHash } from "node:crypto";
import type { S3Client } from "@aws-sdk/client-s3";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { isNoSuchObject } from "../errors.ts";
import type { Sdk } from "./client.ts";
import { below } from "./keys.ts";
import type { ObjectProperties } from "./properties.ts";

export interface Part {
  readonly Bucket: string;
  readonly Key: string;
  readonly UploadId: string;
}

const hourMs = 3_600_000;
/** An upload in flight renews its record as often, if it lasts so long. */
const renewalMs = hourMs;
const abandonedMs = 24 * hourMs;
/** How often a worker looks for what was abandoned. */
const sweepMs = hourMs;
/** Records that are looked at in one sweep. */
const sweepLimit = 1000;

export interface PartedUploadsOptions {
  readonly sdk: Sdk;
  readonly client: S3Client;
  readonly bucket: string;
  /** The key of the mount's root. */
  readonly root: string;
  /** Wall time. */
  readonly nowMs: () => number;
}

export class PartedUploads {
  readonly #options: PartedUploadsOptions;
  readonly #prefix: string;
  #sweptMs = -Infinity;

  constructor(options: PartedUploadsOptions) {
    this.#options = options;
    this.#prefix = `${below(options.root)}${temporaryPrefix}uploads/`;
  }

  /** Begins an upload for `use`, which sends the parts, calls `onPart` with each, and completes it; aborts it when that fails. */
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
    // Beside the first part, which takes longer.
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
      // Without the signal: it may be why we are here. What cannot be aborted now keeps its record.
      if (await this.#abort(upload)) await forget();
      throw thrown;
    }
  }

  /**
   * Checks the permission to write below the root with an upload that is never completed. A PUT
   * and a DELETE would trigger notifications, and leave two versions in a versioned bucket.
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

  /** Aborts what was abandoned, if nobody looked for long; ends without an error whatever the store says. */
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
      // The next sweep sees the rest.
    }
  }

  /** Resolves with whether the store has it no more. */
  #abort(upload: Part): Promise<boolean> {
    const { sdk, client } = this.#options;
    return client
      .send(new sdk.AbortMultipartUploadCommand(upload))
      .then(() => true, isNoSuchObject);
  }

  /** An upload goes on without a record that cannot be written: it only matters when its worker dies. */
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

/** What a record says; undefined for what is none. */
function uploadIn(text: string | undefined): Pick<Part, "Key" | "UploadId"> | undefined {
  try {
    const { key, uploadId } = JSON.parse(text ?? "") as Record<string, unknown>;
    if (typeof key !== "string" || typeof uploadId !== "string") return undefined;
    return { Key: key, UploadId: uploadId };
  } catch {
    return undefined;
  }
}
