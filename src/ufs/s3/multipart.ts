/**
 * Life cycle of multipart uploads. Each upload has a hidden record object, through which any worker
 * can resume it. S3 stores and bills the parts of an unfinished upload indefinitely, so workers also
 * abort uploads whose record has not been renewed for a day. The leader has the others aborted when
 * their mount is removed or made read-only (master/gc/leftover-sweeper.ts).
 *
 * A lapsed lease or a new leader cancels an attempt, because the worker cannot tell whether the
 * operation has been reassigned. The retry reads the file again, and sends only the missing parts.
 *
 * Invariants
 * 1. Only recorded uploads are resumed or aborted, so those of other programs are never touched.
 * 2. An upload is resumed only for the same key, content and properties. Attempts that overlap
 *    therefore send equal parts, and each checks its own permit before it completes the upload.
 */
import { createHash, randomUUID } from "node:crypto";
import type { CompleteMultipartUploadCommand, S3Client } from "@aws-sdk/client-s3";
import { hasCode } from "../../lib/errors.ts";
import { temporaryPrefix, uploadsDirectory } from "../../lib/reserved-names.ts";
import { Slots } from "../../lib/slots.ts";
import { isRefusal } from "../../lib/ufs-failures.ts";
import {
  httpStatusOf,
  isNoSuchObject,
  isObsolete,
  refuseIfAborted,
  requirePermit,
  s3Error,
} from "../errors.ts";
import { below } from "../object-store/keys.ts";
import { runParts, withGrace } from "../object-store/parts.ts";
import type { ObjectProperties } from "../object-store/properties.ts";
import { notePage } from "../resilience/progress.ts";
import type { ByteRange, OperationControl, WriteOptions } from "../types.ts";
import type { Guard } from "./fence.ts";
import { listObjects } from "./listing.ts";
import type { Sdk } from "./middleware.ts";
import type { BucketOptions } from "./options.ts";
import { deleteProbeObject } from "./probe-object.ts";
import { controlled } from "./requests.ts";
import { checksumScheme, type UploadPlan } from "./upload-plan.ts";

export interface Part {
  readonly Bucket: string;
  readonly Key: string;
  readonly UploadId: string;
}

export interface OpenUpload {
  readonly upload: Part;
  /** The ETags of the parts that earlier attempts have sent, by part number. */
  readonly stored: ReadonlyMap<number, string>;
  /** Whether KMS encrypts the parts, in which case their ETags are not checksums. */
  readonly usesKms: boolean;
  /** Whether the server expects a checksum with each part. */
  readonly hasChecksums: boolean;
  /** True if a failed request to complete the upload may still be executed. */
  isCompleting: boolean;
}

interface CopySource {
  readonly CopySource: string;
  readonly CopySourceIfMatch: string | undefined;
}

interface Recorded extends OpenUpload {
  readonly record: string;
  /** When the record was last written, or undefined if it does not exist yet. */
  readonly recordedMs: number | undefined;
}

interface UploadOptions extends Pick<WriteOptions, "size" | "contentId" | "signal"> {
  readonly properties: ObjectProperties;
  readonly plan?: UploadPlan;
}

/** The mount's options that override the properties of every new object. */
type Encryption = Pick<BucketOptions, "sse" | "sseKmsKeyId">;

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
/** A directory's rename copies many objects at once, and must leave connections for reads. */
const maxCopiesInFlight = 128;
const listingRecords = "Cannot list the unfinished uploads";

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
  readonly #encryption: Encryption;
  readonly #prefix: string;
  readonly #copies = new Slots(maxCopiesInFlight);
  #sweeper: NodeJS.Timeout | undefined;
  #hasSwept = false;

  constructor(options: MultipartUploadsOptions, encryption: Encryption) {
    this.#encryption = encryption;
    this.#options = options;
    this.#prefix = `${below(options.root)}${uploadsDirectory}/`;
  }

  /**
   * Starts or resumes an upload. `use` must send the missing parts, call `onPart` for each, and
   * complete the upload. After a failure, the upload is aborted unless a retry can resume it.
   */
  async run<T>(
    target: Omit<Part, "UploadId">,
    options: UploadOptions,
    use: (open: OpenUpload, onPart: () => void) => Promise<T>,
  ): Promise<T> {
    const { nowMs } = this.#options;
    const { contentId, signal } = options;
    const prefix = `${this.#prefix}${identityOf(target.Key, options, this.#encryption)}/`;
    const found = contentId === undefined ? undefined : await this.#find(target, prefix, signal);
    const open = found ?? (await this.#create(target, prefix, options));
    let { recordedMs } = open;
    let recording = Promise.resolve();
    // Do not wait for the record, so that a part can be sent concurrently.
    const onPart = () => {
      recording = recording.then(async () => {
        const isDue = recordedMs === undefined || nowMs() - recordedMs >= renewalMs;
        if (isDue && (await this.#record(open))) recordedMs = nowMs();
      });
    };
    onPart();
    try {
      const done = await use(open, onPart);
      await recording;
      if (recordedMs !== undefined) await this.#forget(open.record);
      return done;
    } catch (thrown) {
      await recording;
      if (isConflict(thrown)) {
        // S3 demands a new upload after that, so no retry may find this one, even if it remains.
        await this.#abort(open.upload);
        await this.#forget(open.record);
        throw thrown;
      }
      const isKept =
        contentId !== undefined && recordedMs !== undefined && mayBeRetried(thrown, signal);
      // Only an abort keeps an abandoned request from completing the upload at some later time.
      if (!isKept || open.isCompleting)
        await (recordedMs === undefined ? this.#abort(open.upload) : this.#discard(open));
      throw thrown;
    }
  }

  async #create(
    target: Omit<Part, "UploadId">,
    prefix: string,
    { properties, plan, signal, contentId = "" }: UploadOptions,
  ): Promise<Recorded> {
    const { sdk, client } = this.#options;
    signal?.throwIfAborted();
    const scheme = checksumScheme(plan?.checksum);
    const command = new sdk.CreateMultipartUploadCommand({ ...properties, ...scheme, ...target });
    // Without the response, nobody could abort the upload.
    const created = await withGrace(signal, (options) => client.send(command, options));
    const { UploadId, ServerSideEncryption } = created;
    const usesKms = ServerSideEncryption?.startsWith("aws:kms") === true;
    // The name holds all that a retry needs, which saves it a request.
    const id = Buffer.from(UploadId!).toString("base64url");
    const cluster = /^[\w-]+(?=\.)/.exec(contentId) ?? [];
    const record = prefix + [usesKms ? "kms" : "md5", id, ...cluster].join(".");
    const upload = { ...target, UploadId: UploadId! };
    return {
      upload,
      stored: new Map(),
      usesKms,
      hasChecksums: created.ChecksumAlgorithm !== undefined,
      isCompleting: false,
      record,
      recordedMs: undefined,
    };
  }

  /** Returns the unfinished upload that is recorded under `Prefix`, if its parts can be listed. */
  async #find(
    target: Omit<Part, "UploadId">,
    Prefix: string,
    signal: AbortSignal | undefined,
  ): Promise<Recorded | undefined> {
    const { sdk, client } = this.#options;
    const control = signal === undefined ? {} : { abortSignal: signal };
    const unlessTransient = (thrown: unknown) => {
      if (signal?.aborted === true || hasCode(s3Error(thrown, ""), "Busy", "Unavailable"))
        throw thrown;
      return undefined;
    };
    const range = { prefix: Prefix, limit: 1 };
    const listed = await listObjects(this.#options, range, listingRecords, signal).catch(
      unlessTransient,
    );
    const [first] = listed?.keys ?? [];
    if (first === undefined) return undefined;
    const record = first.key;
    const [etags, id = ""] = record.slice(Prefix.length).split(".");
    const upload = { ...target, UploadId: Buffer.from(id, "base64url").toString() };
    // Without an id, the requests below would read and delete the object itself.
    if (upload.UploadId === "") return undefined;
    const stored = new Map<number, string>();
    let PartNumberMarker: string | undefined;
    let hasChecksums = false;
    do {
      const page = await client
        .send(new sdk.ListPartsCommand({ ...upload, PartNumberMarker }), control)
        .catch(unlessTransient);
      if (page === undefined) {
        // The upload has ended, or a policy denies ListParts.
        await this.#discard({ upload, record });
        return undefined;
      }
      for (const { PartNumber, ETag } of page.Parts ?? []) if (ETag) stored.set(PartNumber!, ETag);
      hasChecksums = Boolean(page.ChecksumAlgorithm);
      notePage();
      // A part that is not listed is sent again.
      const goesOn: boolean =
        page.IsTruncated === true && page.NextPartNumberMarker !== PartNumberMarker;
      PartNumberMarker = goesOn ? page.NextPartNumberMarker : undefined;
    } while (PartNumberMarker !== undefined);
    const recordedMs = first.modified?.getTime() ?? 0;
    const usesKms = etags === "kms";
    return { upload, stored, usesKms, hasChecksums, isCompleting: false, record, recordedMs };
  }

  /** Copies a large object in parts on the server. Returns the ETag if the server reports one. */
  copy(
    target: Omit<Part, "UploadId">,
    source: CopySource,
    options: UploadOptions &
      OperationControl & {
        partBytes: number;
        guard: Guard;
        operation: string;
        onWritten: ((writtenSec: number) => void) | undefined;
      },
  ): Promise<string | undefined> {
    const { sdk, client } = this.#options;
    const { size, partBytes, guard, operation } = options;
    return this.run(target, options, async (open, onPart) => {
      const { upload, stored } = open;
      const offsets = Array.from({ length: Math.ceil(size / partBytes) }, (_, i) => i * partBytes);
      const copy = async (from: number, PartNumber: number, signal: AbortSignal) => {
        const part = { PartNumber, from, to: Math.min(from + partBytes, size) };
        const ETag =
          stored.get(PartNumber) ??
          (await this.copyPart(upload, source, part, { signal, operation }));
        onPart();
        return { ETag, PartNumber };
      };
      const parts = await runParts(() => offsets, options, copy);
      // An unconditional `guard` checks no permit, and the last check may be hours old.
      requirePermit(options, operation);
      const request = { ...upload, MultipartUpload: { Parts: parts } };
      const { ETag } = await guard((condition) => {
        const input = controlled({ ...request, ...condition }, { onDate: options.onWritten });
        return client.send(completing(open, new sdk.CompleteMultipartUploadCommand(input)), {});
      });
      return ETag;
    });
  }

  /** Has the server copy a range of `source` into an upload, and returns the part's ETag. */
  async copyPart(
    upload: Part,
    source: CopySource,
    { PartNumber, from, to }: ByteRange & { readonly PartNumber: number },
    { signal, operation }: { signal: AbortSignal; operation: string },
  ): Promise<string | undefined> {
    const { sdk, client } = this.#options;
    const beforeAttempt = () => refuseIfAborted(signal, operation);
    const part = { ...upload, ...source, PartNumber, CopySourceRange: `bytes=${from}-${to - 1}` };
    const command = new sdk.UploadPartCopyCommand(controlled(part, { beforeAttempt }));
    let etag: string | undefined;
    await this.#copies.run(async () => {
      const { CopyPartResult } = await withGrace(signal, (late) => client.send(command, late));
      etag = CopyPartResult?.ETag;
    });
    return etag;
  }

  /**
   * Tests write permission by starting a multipart upload and aborting it. A PUT and a DELETE are
   * the fallback: they trigger bucket notifications, and may leave versions in a versioned bucket.
   */
  async probe(properties: ObjectProperties): Promise<void> {
    const { sdk, client, bucket: Bucket, root } = this.#options;
    const target = { Bucket, Key: `${below(root)}${temporaryPrefix}probe` };
    try {
      await this.#startAndAbort(target, properties);
    } catch (thrown) {
      if (!isRefusal(s3Error(thrown, ""))) throw thrown;
      const Body = Buffer.alloc(0);
      const made = await client.send(new sdk.PutObjectCommand({ ...properties, ...target, Body }));
      await deleteProbeObject(this.#options, target.Key, [made.VersionId]);
    }
  }

  async #startAndAbort(target: Omit<Part, "UploadId">, properties: ObjectProperties) {
    const { sdk, client } = this.#options;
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

  /** Aborts abandoned uploads every `sweepMs`, because no further write may ever come. */
  scheduleSweeps(): void {
    this.#sweeper ??= setInterval(() => void this.#sweep(), sweepMs).unref();
  }

  /** Aborts abandoned uploads unless that has been done before. Never rejects. */
  async sweepOnce(): Promise<void> {
    if (!this.#hasSwept) await this.#sweep();
  }

  close(): void {
    clearInterval(this.#sweeper);
  }

  /** Never rejects. */
  async #sweep(): Promise<void> {
    const { nowMs } = this.#options;
    this.#hasSwept = true;
    try {
      const range = { prefix: this.#prefix, limit: sweepLimit };
      const { keys } = await listObjects(this.#options, range, listingRecords);
      for (const { key, modified } of keys) {
        if (nowMs() - (modified?.getTime() ?? Infinity) < abandonedMs) continue;
        // One upload that cannot be aborted must not keep the others.
        await this.abortRecorded(key).catch(() => undefined);
      }
    } catch {
      // Ignore the error. The next sweep will find the remaining abandoned uploads.
    }
  }

  /** Aborts the upload of the record with this key, and deletes the record. @throws SDK errors */
  async abortRecorded(Key: string): Promise<void> {
    const { sdk, client, bucket: Bucket } = this.#options;
    try {
      const { Body } = await client.send(new sdk.GetObjectCommand({ Bucket, Key }));
      const upload = uploadIn(await Body?.transformToString());
      if (upload !== undefined)
        await client.send(new sdk.AbortMultipartUploadCommand({ Bucket, ...upload }));
    } catch (thrown) {
      if (!isNoSuchObject(thrown)) throw thrown;
    }
    await this.#forget(Key);
  }

  /** Aborts an upload and deletes its record. If the upload remains, a sweep needs the record. */
  async #discard({ upload, record }: Pick<Recorded, "upload" | "record">): Promise<void> {
    if (await this.#abort(upload)) await this.#forget(record);
  }

  /** Aborts an upload and returns whether it is gone. */
  #abort(upload: Part): Promise<boolean> {
    const { sdk, client } = this.#options;
    return client
      .send(new sdk.AbortMultipartUploadCommand(upload))
      .then(() => true, isNoSuchObject);
  }

  /** Writes an upload's record and returns whether that succeeded. The upload can do without. */
  #record({ upload: { Bucket, Key, UploadId }, record }: Recorded): Promise<boolean> {
    const { sdk, client } = this.#options;
    const Body = JSON.stringify({ key: Key, uploadId: UploadId });
    return client.send(new sdk.PutObjectCommand({ Bucket, Key: record, Body })).then(
      () => true,
      () => false,
    );
  }

  async #forget(Key: string): Promise<void> {
    const { sdk, client, bucket: Bucket } = this.#options;
    await client.send(new sdk.DeleteObjectCommand({ Bucket, Key })).catch(() => undefined);
  }
}

/**
 * Makes the command that completes an upload note each attempt whose outcome is unknown. It must be
 * sent with options; see requests.ts.
 */
export function completing(
  open: OpenUpload,
  command: CompleteMultipartUploadCommand,
): CompleteMultipartUploadCommand {
  command.middlewareStack.add(
    (next) => (input) =>
      next(input).catch((thrown: unknown) => {
        // S3 sends 200 before it has finished, and a proxy sends 502 or 504 without knowing.
        open.isCompleting ||= [undefined, 200, 502, 504].includes(httpStatusOf(thrown));
        throw thrown;
      }),
    // This is inside the SDK's retry loop, which would show only the last error.
    { step: "finalizeRequest", priority: "low" },
  );
  return command;
}

/** Returns a name for everything that determines the new object. */
function identityOf(key: string, options: UploadOptions, encryption: Encryption): string {
  const { contentId = randomUUID(), size, properties, plan } = options;
  const sorted = (record: object) => Object.entries(record).sort(([a], [b]) => (a < b ? -1 : 1));
  const all = sorted({ ...properties, Metadata: sorted(properties.Metadata ?? {}) });
  const { sse, sseKmsKeyId } = encryption;
  return createHash("sha256")
    .update(JSON.stringify([key, contentId, size, all, sse, sseKmsKeyId]))
    .update(plan?.isClients === true ? JSON.stringify(plan) : "")
    .digest("hex");
}

/** Returns whether a write of the same key has overlapped. The answer can also come inside a 200. */
function isConflict(thrown: unknown): boolean {
  return (
    httpStatusOf(thrown) === 409 ||
    (thrown as Error | undefined)?.name === "ConditionalRequestConflict"
  );
}

/** Returns whether another attempt may complete an upload that has failed with `thrown`. */
function mayBeRetried(thrown: unknown, signal: AbortSignal | undefined): boolean {
  // The successor of a cancelled attempt may already be using the upload.
  if (signal?.aborted === true) return !isObsolete(signal);
  const error = s3Error(thrown, "");
  // Any other answer, such as InvalidPart, might be repeated for as long as the upload is reused.
  if (httpStatusOf(thrown) !== undefined)
    return hasCode(error, "Busy", "Unavailable", "PermissionDenied");
  return !hasCode(error, "Conflict", "Stale", "InvalidArgument");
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
