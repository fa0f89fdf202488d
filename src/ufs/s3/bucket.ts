/**
 * Object-level requests to one S3 bucket. Failures are thrown as WeirErrors whose message starts
 * with the `operation` argument. A lookup of a missing object returns undefined.
 */
import type { Readable } from "node:stream";
import { isDeepStrictEqual } from "node:util";
import type { HeadObjectCommandOutput, S3Client } from "@aws-sdk/client-s3";
import pMap from "p-map";
import { sleep } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { requireExpected } from "../conditions.ts";
import { httpStatusOf, isNoSuchObject, requirePermit, s3Error, ignoreCodes } from "../errors.ts";
import {
  conditionOf,
  fingerprintOf,
  headOf,
  objectMatchesFingerprint,
  isUsableEtag,
  type ListedObject,
  type ListedPage,
  objectFingerprint,
  statOf,
  toPage,
  overwriteDelayMs,
  withMtime,
} from "./responses.ts";
import { requestConcurrency } from "../retries.ts";
import { QuickGet } from "./quick-get.ts";
import { Fence, type Guard } from "./fence.ts";
import { below, copySource } from "./keys.ts";
import { MultipartUploads, type MultipartUploadsOptions } from "./multipart.ts";
import type { BucketOptions } from "./options.ts";
import {
  BucketProperties,
  copyDirectives,
  type ObjectProperties,
  type PropertiesOptions,
} from "./properties.ts";
import { partBytesOf, smallestPartBytes, upload } from "./upload.ts";
import { UploadMemory } from "./upload-memory.ts";
import type { Conditional, OperationControl, ReadOptions, WriteOptions } from "../types.ts";
import type { Sdk } from "./middleware.ts";

/** Maximum number of keys per list or delete request. */
export const pageLimit = 1000;
/** Maximum source size for CopyObject. */
const maxCopyBytes = 5 * 1024 ** 3;
/** Upload memory budget shared by all buckets. */
const uploadMemory = new UploadMemory();

export interface KeyRange {
  readonly prefix: string;
  readonly delimiter?: string;
  readonly startAfter?: string | undefined;
  readonly token?: string | undefined;
  readonly limit: number;
}

export class Bucket {
  /** The key of the mount's root. */
  readonly root: string;
  readonly options: BucketOptions;
  readonly properties: BucketProperties;
  readonly #sdk: Sdk;
  readonly #client: S3Client;
  readonly #name: string;
  readonly #nowMs: () => number;
  readonly #fence = new Fence();
  /**
   * Sends conditional copy requests, and remembers whether the server supports them. It is separate
   * from `#fence`, which does the same for uploads, because a server may support only those.
   */
  readonly #copyFence = new Fence();
  readonly #uploads: MultipartUploads;
  readonly #uploadMemory = uploadMemory.ofBucket();
  #quick: QuickGet | undefined;

  constructor(options: MultipartUploadsOptions & PropertiesOptions, bucketOptions: BucketOptions) {
    this.options = bucketOptions;
    this.properties = new BucketProperties(options);
    this.root = options.root;
    this.#sdk = options.sdk;
    this.#client = options.client;
    this.#name = options.bucket;
    this.#nowMs = options.nowMs;
    this.#uploads = new MultipartUploads(options);
  }

  async checkWritable(operation: string): Promise<void> {
    const { storageClass, sse } = this.options;
    try {
      await this.#uploads.probe({ StorageClass: storageClass });
    } catch (thrown) {
      const error = s3Error(thrown, operation);
      if (httpStatusOf(thrown) !== 400 || (storageClass ?? sse) === undefined) throw error;
      const hint = "check that the server supports the given storageClass, sse and sseKmsKeyId";
      throw new WeirError("InvalidArgument", `${error.message}; ${hint}`, { cause: thrown });
    }
  }

  close(): void {
    this.#client.destroy();
  }

  async head(
    key: string,
    operation: string,
    signal?: AbortSignal,
  ): Promise<HeadObjectCommandOutput | undefined> {
    try {
      return await this.#client.send(
        new this.#sdk.HeadObjectCommand({ Bucket: this.#name, Key: key }),
        signal === undefined ? {} : { abortSignal: signal },
      );
    } catch (thrown) {
      if (isNoSuchObject(thrown)) return undefined;
      throw s3Error(thrown, operation, signal);
    }
  }

  /** Starts a ranged GET. Returns undefined past the end of the object. Throws raw SDK errors. */
  async get(
    key: string,
    { offset, length, fingerprint, signal, onAttributes }: ReadOptions,
  ): Promise<
    { chunks: AsyncIterable<Uint8Array>; length: number; fingerprint: string } | undefined
  > {
    const range = `bytes=${offset}-${offset + length - 1}`;
    const etag = conditionOf(fingerprint);
    const ifMatch = etag === undefined ? undefined : `"${etag}"`;
    // Some servers return the same dummy ETag for every object, so versions must be told apart by
    // size and mtime. The `QuickGet` fast path does not return those, so use the SDK instead.
    const isQuick = fingerprint === undefined || etag !== undefined;
    try {
      const found = isQuick
        ? await (this.#quick ??= new QuickGet(this.#client)).get({ key, range, ifMatch }, signal)
        : undefined;
      if (found !== undefined) {
        onAttributes?.(statOf(headOf(found.body.headers), this.options.attributes));
        return { chunks: found.body, length: found.length, fingerprint: fingerprintOf(found.etag) };
      }
      const response = await this.#client.send(
        new this.#sdk.GetObjectCommand({
          Bucket: this.#name,
          Key: key,
          Range: range,
          IfMatch: ifMatch,
        }),
        signal === undefined ? {} : { abortSignal: signal },
      );
      const body = response.Body as unknown as Readable;
      const all = Number(response.ContentRange?.split("/")[1] ?? response.ContentLength);
      const print = objectFingerprint({ ...response, ContentLength: all });
      if (!isQuick && !objectMatchesFingerprint(print, fingerprint)) {
        body.destroy();
        throw new WeirError(
          "Stale",
          `Cannot read "${key}": it has fingerprint ${print}, expected ${fingerprint}`,
        );
      }
      onAttributes?.(statOf(response, this.options.attributes));
      return { chunks: body, length: response.ContentLength ?? 0, fingerprint: print };
    } catch (thrown) {
      if (httpStatusOf(thrown) === 416) return undefined;
      throw thrown;
    }
  }

  /** Uploads a stream as one object and returns its fingerprint. */
  async put(
    key: string,
    source: AsyncIterable<Uint8Array>,
    options: { readonly properties: ObjectProperties } & Pick<WriteOptions, "size" | "aside"> &
      Conditional,
    operation: string,
  ): Promise<string> {
    const { size, properties, signal, permit, aside } = options;
    const [sdk, client, bucket] = [this.#sdk, this.#client, this.#name];
    const look = () => this.#checkedEtag(key, { signal }, operation);
    const check = () => this.#checkedEtag(key, options, operation);
    const target = {
      ...{ sdk, client, bucket, key, properties, size, signal, permit, aside, look, operation },
      check,
      memory: this.#uploadMemory,
      ...{ fence: this.#fence, uploads: this.#uploads },
    };
    void this.#uploads.sweepIfDue();
    const etag = await this.#run(operation, signal, () => upload(target, source));
    if (size > smallestPartBytes) await this.properties.restoreTags(key, properties, operation);
    if (isUsableEtag(etag)) return fingerprintOf(etag!);
    // The response had no usable ETag, so get the fingerprint with a HEAD. For example, Ceph's
    // gateway omits the ETag when it completes a multipart upload.
    return objectFingerprint(await this.head(key, operation));
  }

  /**
   * Checks that the object has the `expected` fingerprint. Returns its ETag, if it exists.
   * @throws WeirError `Conflict`
   */
  async #checkedEtag(
    key: string,
    { expected, signal }: Conditional,
    operation: string,
  ): Promise<string | undefined> {
    const head = await this.head(key, operation, signal);
    requireExpected(expected, head && objectFingerprint(head), operation);
    if (head === undefined) return undefined;
    const waitMs = overwriteDelayMs(head, this.#nowMs());
    if (waitMs > 0) await sleep(waitMs, signal);
    return fingerprintOf(head.ETag ?? "");
  }

  #copyGuard(
    { source, target }: { readonly source: string; readonly target: string },
    head: HeadObjectCommandOutput,
    options: Conditional,
    operation: string,
  ): Guard {
    if (options.expected === undefined) return (send) => send({});
    // Check both objects, because a failed precondition on a copy does not reveal whether the
    // source or the target changed.
    const look = async () => {
      const [now, etag] = await Promise.all([
        this.head(source, operation),
        this.#checkedEtag(target, options, operation),
      ]);
      if (now !== undefined && objectFingerprint(now) === objectFingerprint(head)) return etag;
      throw new WeirError("Stale", `${operation}: "${source}" has changed`);
    };
    return (send) => this.#copyFence.put({ ...options, look, operation }, send);
  }

  async putEmpty(key: string, metadata: Record<string, string>, operation: string): Promise<void> {
    const object = { Bucket: this.#name, Key: key, Metadata: metadata, Body: Buffer.alloc(0) };
    await this.#run(operation, undefined, () =>
      this.#client.send(new this.#sdk.PutObjectCommand(object)),
    );
  }

  /**
   * Copies the object version described by `head` within the bucket. `given` overrides its
   * properties. Returns the copy's fingerprint, or undefined if the server reported none and the
   * target has already been replaced.
   */
  async copy(
    source: string,
    target: string,
    head: HeadObjectCommandOutput,
    operation: string,
    given?: ObjectProperties,
    options: Conditional = {},
  ): Promise<string | undefined> {
    const own = given ?? (await this.properties.of({ key: source, head }, operation));
    const properties = this.options.attributes
      ? { ...own, Metadata: withMtime(head, own.Metadata) }
      : own;
    const size = head.ContentLength ?? 0;
    const etag = fingerprintOf(head.ETag ?? "");
    const partBytes = partBytesOf(size);
    // If the source was uploaded in parts, copy it with the same part size. Otherwise the copy
    // would get a different ETag.
    const uploadedByParts =
      size > smallestPartBytes && etag.endsWith(`-${Math.ceil(size / partBytes)}`);
    const to = { Bucket: this.#name, Key: target };
    const from = {
      CopySource: copySource(this.#name, source),
      CopySourceIfMatch: isUsableEtag(etag) ? `"${etag}"` : undefined,
    };
    const guard = this.#copyGuard({ source, target }, head, options, operation);
    const copied = await this.#run(operation, undefined, async () => {
      if (uploadedByParts || size > maxCopyBytes) {
        return this.#uploads.copy(to, from, { size, partBytes, properties, guard });
      }
      const copy = { ...properties, ...to, ...from, ...copyDirectives(head, own) };
      const response = await guard((condition) =>
        this.#client.send(new this.#sdk.CopyObjectCommand({ ...copy, ...condition })),
      );
      return response.CopyObjectResult?.ETag;
    }).catch((thrown: unknown) => {
      // Ceph cannot copy encrypted objects, so download and upload them instead.
      if (!hasCode(thrown, "NotSupported")) throw thrown;
      const content = this.contentOf(source, head);
      return this.put(target, content, { ...options, size, properties }, operation);
    });
    await this.properties.restoreTags(target, properties, operation);
    if (conditionOf(fingerprintOf(copied ?? "")) !== undefined) return fingerprintOf(copied!);
    const made = await this.head(target, operation);
    return made?.ContentLength === size ? objectFingerprint(made) : undefined;
  }

  /** Deletes an object, conditionally on `fingerprint` if the server supports that. */
  async delete(key: string, operation: string, fingerprint?: string): Promise<void> {
    const object = { Bucket: this.#name, Key: key, IfMatch: conditionOf(fingerprint) };
    try {
      await this.#client.send(new this.#sdk.DeleteObjectCommand(object));
    } catch (thrown) {
      const error = s3Error(thrown, operation);
      if (fingerprint === undefined || !hasCode(error, "Stale", "NotFound", "NotSupported"))
        throw error;
      if (error.code === "NotSupported") await this.delete(key, operation);
    }
  }

  /** Like `delete`, but checks the fingerprint first in case the server ignores conditions. */
  async deleteUnchanged(
    key: string,
    fingerprint: string,
    control: OperationControl,
    operation: string,
  ): Promise<void> {
    const head = await this.head(key, operation);
    requirePermit(control, operation);
    if (head !== undefined && objectFingerprint(head) === fingerprint)
      await this.delete(key, operation, fingerprint);
  }

  /** Deletes all objects under a directory key, page by page. */
  async deleteBelow(key: string, control: OperationControl, operation: string): Promise<void> {
    for await (const page of this.pagesBelow(key, operation)) {
      const [failure] = await this.deleteMany(page, control, operation);
      if (failure !== undefined) throw failure.error;
    }
  }

  /** Deletes up to `pageLimit` objects as `delete` does, and returns the per-key errors. */
  async deleteMany(
    objects: readonly { readonly key: string; readonly fingerprint?: string | undefined }[],
    control: OperationControl,
    operation: string,
  ): Promise<readonly { readonly key: string; readonly error: WeirError }[]> {
    if (objects.length === 0) return [];
    requirePermit(control, operation);
    const Objects = objects.map((each) => ({ Key: each.key, ETag: conditionOf(each.fingerprint) }));
    const request = { Bucket: this.#name, Delete: { Objects, Quiet: true } };
    const response = await this.#run(operation, undefined, () =>
      this.#client.send(new this.#sdk.DeleteObjectsCommand(request)),
    ).catch(ignoreCodes("PermissionDenied", "NotSupported"));
    // The batch was refused, so delete the objects one by one. Ceph rejects batch deletes if the
    // credentials are restricted to a prefix.
    if (response === undefined) {
      const failures = await pMap(
        objects,
        ({ key, fingerprint }) => {
          requirePermit(control, operation);
          return this.delete(key, operation, fingerprint).then(
            () => [],
            (thrown: unknown) => [{ key, error: s3Error(thrown, operation) }],
          );
        },
        requestConcurrency,
      );
      return failures.flat();
    }
    return (response.Errors ?? []).map(({ Key: key = "", Code: name, Message: message = "" }) => {
      return { key, error: s3Error({ name, message: `${key}: ${message}` }, operation) };
    });
  }

  async list(range: KeyRange, operation: string, signal?: AbortSignal): Promise<ListedPage> {
    return this.#run(operation, signal, async () =>
      toPage(
        await this.#client.send(
          new this.#sdk.ListObjectsV2Command({
            Bucket: this.#name,
            Prefix: range.prefix,
            Delimiter: range.delimiter,
            StartAfter: range.startAfter,
            ContinuationToken: range.token,
            MaxKeys: Math.min(range.limit, pageLimit),
            EncodingType: "url",
          }),
          signal === undefined ? {} : { abortSignal: signal },
        ),
      ),
    );
  }

  async hasPrefix(prefix: string, operation: string, signal?: AbortSignal): Promise<boolean> {
    const page = await this.list({ prefix, limit: 1 }, operation, signal);
    return page.keys.length > 0;
  }

  /** Returns whether any object exists under the directory key. */
  hasBelow(key: string, operation: string, signal?: AbortSignal): Promise<boolean> {
    return this.hasPrefix(below(key), operation, signal);
  }

  /** Yields all objects under a directory key, page by page. */
  async *pagesBelow(key: string, operation: string): AsyncIterable<readonly ListedObject[]> {
    let startAfter: string | undefined;
    do {
      const page = await this.list({ prefix: below(key), startAfter, limit: pageLimit }, operation);
      if (page.keys.length > 0) yield page.keys;
      startAfter = page.token === undefined ? undefined : page.lastKey;
    } while (startAfter !== undefined);
  }

  /** Reads the whole object version described by `head`. */
  async *contentOf(key: string, head: HeadObjectCommandOutput): AsyncIterable<Uint8Array> {
    const length = head.ContentLength ?? 0;
    if (length === 0) return;
    yield* (await this.get(key, { offset: 0, length, fingerprint: objectFingerprint(head) }))
      ?.chunks ?? [];
  }

  /**
   * Runs an SDK call and converts its errors to WeirErrors whose message starts with `operation`.
   */
  async #run<T>(
    operation: string,
    signal: AbortSignal | undefined,
    use: () => Promise<T>,
  ): Promise<T> {
    try {
      return await use();
    } catch (thrown) {
      throw s3Error(thrown, operation, signal);
    }
  }
}

/** Returns whether two objects have the same content and metadata, so that no copy is needed. */
export function isCopy(present: HeadObjectCommandOutput, source: HeadObjectCommandOutput): boolean {
  const isSame = isUsableEtag(source.ETag) && present.ETag === source.ETag;
  return (
    isSame &&
    [source.Metadata, withMtime(source)].some((each) => isDeepStrictEqual(present.Metadata, each))
  );
}
