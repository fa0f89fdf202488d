/**
 * Object-level requests to one S3 bucket. Failures are thrown as WeirErrors whose message starts
 * with the `operation` argument. A lookup of a missing object returns undefined.
 */
import type { S3Client } from "@aws-sdk/client-s3";
import { sleep } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { ignoreRefusal, isRefusal } from "../../lib/ufs-failures.ts";
import { requireExpected } from "../conditions.ts";
import {
  httpStatusOf,
  isImpossibleKey,
  isNoSuchObject,
  mountRefusal,
  requirePermit,
  s3Error,
} from "../errors.ts";
import { below, mtimeName, timestampOf } from "../object-store/keys.ts";
import { smallestPartBytes } from "../object-store/parts.ts";
import type { ObjectProperties } from "../object-store/properties.ts";
import {
  conditionOf,
  fingerprintOf,
  type Head,
  isUsableEtag,
  type ListedPage,
  objectFingerprint,
  overwriteDelayMs,
  statOf,
  withMtime,
} from "../object-store/responses.ts";
import {
  type CopyOptions,
  type Download,
  type KeyRange,
  ObjectStore,
  type PutCondition,
  type PutOptions,
} from "../object-store/store.ts";
import type { Conditional, OperationControl, ReadOptions } from "../types.ts";
import { ConditionProbe } from "./condition-probe.ts";
import { preferDefaultEncryption } from "./default-encryption.ts";
import { describeObject } from "./describe.ts";
import { getObject, headObject } from "./download.ts";
import { type Assumed, Fence, type Guard } from "./fence.ts";
import { requestPage } from "./listing.ts";
import type { Sdk } from "./middleware.ts";
import { MinioVersions } from "./minio.ts";
import { MultipartUploads, type MultipartUploadsOptions } from "./multipart.ts";
import { type BucketOptions, refuseDirectoryBucket } from "./options.ts";
import { BucketProperties, copyDirectives, type PropertiesOptions } from "./properties.ts";
import { controlled, copySource } from "./requests.ts";
import { type ServerKind, watchServerKind } from "./server-kind.ts";
import { type Upload, upload } from "./upload.ts";
import { planCopy, planUpload } from "./upload-plan.ts";
import { Versioning } from "./versioning.ts";
import { Snapshots } from "./history/snapshots.ts";

/** Maximum source size for CopyObject. */
const maxCopyBytes = 5 * 1024 ** 3;
/** Matches the keys that XML 1.0 cannot carry, or that a server's parser may normalize or trim. */
const unsafeInXml = /[\p{Cc}\u2028\ufffe\uffff]|^\s|\s$/u;

export class Bucket extends ObjectStore {
  readonly hasBatchDelete = true;
  readonly toError = s3Error;
  readonly root: string;
  readonly options: BucketOptions;
  readonly properties: BucketProperties;
  override readonly history: Snapshots;
  protected readonly serverKind: () => ServerKind | undefined;
  readonly #minioVersions: MinioVersions;
  readonly #connection: MultipartUploadsOptions;
  readonly #sdk: Sdk;
  readonly #client: S3Client;
  readonly #name: string;
  readonly #storageClasses = new Map<string, boolean>();
  readonly #nowMs: () => number;
  readonly #putProbe: ConditionProbe;
  readonly #copyProbe: ConditionProbe;
  readonly #fence = new Fence();
  /**
   * Sends conditional copy requests, and remembers whether the server supports them. It is separate
   * from `#fence`, which does the same for uploads, because a server may support conditions on
   * uploads but not on copies.
   */
  readonly #copyFence = new Fence();
  readonly #uploads: MultipartUploads;
  readonly #versioning: Versioning;

  constructor(
    options: MultipartUploadsOptions & PropertiesOptions & { readonly asOfMs?: number | undefined },
    bucketOptions: BucketOptions,
  ) {
    super();
    const isMinio = () => this.serverKind() === "minio";
    this.options = bucketOptions;
    this.properties = new BucketProperties({ ...options, isMinio });
    this.root = options.root;
    this.serverKind = watchServerKind(options.client, bucketOptions.server);
    if (bucketOptions.sse === undefined) preferDefaultEncryption(options, this.serverKind);
    this.#minioVersions = new MinioVersions(options);
    this.#putProbe = new ConditionProbe(options, "put");
    this.#copyProbe = new ConditionProbe(options, "copy");
    this.#connection = options;
    this.#sdk = options.sdk;
    this.#client = options.client;
    this.#versioning = new Versioning(options);
    this.history = new Snapshots(options, this, options.asOfMs);
    this.#name = options.bucket;
    this.#nowMs = options.nowMs;
    this.#uploads = new MultipartUploads(options, bucketOptions);
  }

  async checkWritable(operation: string): Promise<void> {
    // The root UFS of a new cluster has no other trial.
    refuseDirectoryBucket(this.#name, mountRefusal(`s3://${this.#name}`));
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

  /** Asks once for each class. Servers other than AWS have few, and refuse an upload with any other. */
  override async hasStorageClass(name: string, operation: string): Promise<boolean> {
    if (!this.#storageClasses.has(name)) {
      const refused = (thrown: unknown) => {
        if (httpStatusOf(thrown) !== 400) throw s3Error(thrown, operation);
        return false;
      };
      const probe = this.#uploads.probe({ StorageClass: name as ObjectProperties["StorageClass"] });
      this.#storageClasses.set(name, await probe.then(() => true, refused));
    }
    return this.#storageClasses.get(name)!;
  }

  override async enforces(condition: PutCondition): Promise<boolean> {
    // A condition on one key says nothing about a directory of that name.
    if (!(await this.#putProbe.enforces(condition)) || this.mayHaveDirectories()) return false;
    return condition === "ifMatch" || !this.#mayBeCeph;
  }

  /**
   * Ceph does not always name itself. It ignores If-None-Match from the moment that versioning is
   * turned on, which no earlier probe can show.
   */
  get #mayBeCeph(): boolean {
    return this.serverKind() !== "aws" && this.serverKind() !== "minio";
  }

  override async listsEmptyPrefixes(operation: string): Promise<boolean> {
    return this.serverKind() === "minio" && this.#minioVersions.mayExist(operation);
  }

  override listSnapshot: Snapshots["listIfPinnable"] = (...all) =>
    this.history.listIfPinnable(...all);

  override async requireListable(key: string, operation: string): Promise<void> {
    if (this.serverKind() === "minio") await this.#minioVersions.requireNoneAt(key, operation);
  }

  override isVersioned(key: string, operation: string): Promise<boolean> {
    return this.#versioning.isOn(operation, () => this.head(key, operation));
  }

  override async abortUpload(record: string, operation: string): Promise<void> {
    await this.#uploads.abortRecorded(record).catch((thrown: unknown) => {
      throw s3Error(thrown, operation);
    });
  }

  /** Periodically aborts Weir's abandoned multipart uploads, until `close`. */
  scheduleSweeps(): void {
    this.#uploads.scheduleSweeps();
  }

  close(): void {
    this.#uploads.close();
    this.#client.destroy();
  }

  async head(
    key: string,
    operation: string,
    signal?: AbortSignal,
    VersionId?: string,
  ): Promise<Head | undefined> {
    try {
      return await headObject(this.#connection, { Key: key, VersionId }, operation, signal);
    } catch (thrown) {
      if (isNoSuchObject(thrown)) return undefined;
      throw s3Error(thrown, operation, signal);
    }
  }

  override describe(key: string, operation: string): Promise<Head | undefined> {
    return describeObject(this, key, operation);
  }

  override async describeWithChecksum(key: string, operation: string): Promise<Head | undefined> {
    if (key.endsWith("/")) return this.describe(key, operation);
    try {
      return await headObject(this.#connection, { Key: key, ChecksumMode: "ENABLED" }, operation);
    } catch (thrown) {
      if (isNoSuchObject(thrown)) return undefined;
      // The checksum of an object with a KMS key needs the permission kms:Decrypt.
      if (![400, 403, 501].includes(httpStatusOf(thrown) ?? 0)) throw s3Error(thrown, operation);
      return this.describe(key, operation);
    }
  }

  override describesDownloads(): boolean {
    return true;
  }

  async get(key: string, wanted: ReadOptions): Promise<Download | undefined> {
    const download = await getObject(this.#connection, key, wanted);
    if (download !== undefined) wanted.onAttributes?.(statOf(download.head, this.options));
    return download;
  }

  async put(
    key: string,
    source: AsyncIterable<Uint8Array>,
    options: PutOptions,
    operation: string,
  ): Promise<string> {
    const { size, properties, signal, permit, untimed, pace, contentId } = options;
    const [sdk, client, bucket] = [this.#sdk, this.#client, this.#name];
    const look = () => this.#checkedEtag(key, { signal }, operation);
    const check = async () => {
      const found = await this.#checkedEtag(key, options, operation);
      if (found === undefined) await this.waitForName?.(key, options, operation);
      return found;
    };
    const plan = planUpload(size, options.digest, this.serverKind());
    let dateSec: number | undefined;
    const target = {
      sdk,
      client,
      bucket,
      key,
      properties,
      plan,
      size,
      signal,
      permit,
      untimed,
      pace,
      look,
      operation,
      check,
      onWritten: (sec: number) => void (dateSec = sec),
      contentId,
      memory: this.memory,
      fence: this.#fence,
      assumed: plan.parts || size > smallestPartBytes ? undefined : await assumedBy(options, this),
      uploads: this.#uploads,
      base: this.#copyableBase(options),
    };
    void this.#uploads.sweepOnce();
    const etag = await this.#run(operation, signal, () => upload(target, source));
    if (plan.parts) await this.properties.restoreTags(key, properties, operation);
    if (dateSec !== undefined)
      options.onWritten?.(this.#writtenSec(dateSec), this.properties.wasTrimmed(properties));
    if (isUsableEtag(etag)) return fingerprintOf(etag!);
    // The response had no usable ETag, so get the fingerprint with a HEAD. For example, Ceph's
    // gateway omits the ETag when it completes a multipart upload.
    return objectFingerprint(await this.head(key, operation));
  }

  /** Returns the base of an upload, if the server can copy parts of exactly that version. */
  #copyableBase({ base }: PutOptions): Upload["base"] {
    const etag = fingerprintOf(base?.head.ETag ?? "");
    if (base === undefined || !isUsableEtag(etag)) return undefined;
    if (!this.canCopy(base.key, etag) || !this.#canCopyParts(base.key)) return undefined;
    const source = { CopySource: copySource(this.#name, base.key), CopySourceIfMatch: `"${etag}"` };
    return { ...base, source };
  }

  /** Ceph decodes the source of a part twice, and then copies another key or crashes. */
  #canCopyParts(source: string): boolean {
    return !this.#mayBeCeph || !/[%?]/.test(source);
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
    const head = await this.head(key, operation, signal).catch((thrown: unknown) => {
      // An unreadable object is in the way of a new one like any other.
      if (expected !== null || !isRefusal(thrown)) throw thrown;
      return this.describe(key, operation);
    });
    requireExpected(expected, head && objectFingerprint(head), operation);
    if (head === undefined) return undefined;
    const waitMs = overwriteDelayMs(head, this.#nowMs());
    if (waitMs > 0) await sleep(waitMs, signal);
    return fingerprintOf(head.ETag ?? "");
  }

  /** Returns the latest time that a new object can have, given the response's `Date`. AWS rounds up. */
  #writtenSec(dateSec: number): number {
    return this.serverKind() === "aws" ? dateSec + 1 : dateSec;
  }

  #copyGuard(
    { source, target }: { readonly source: string; readonly target: string },
    head: Head,
    options: CopyOptions & { readonly hasParts: boolean },
    operation: string,
  ): Guard {
    if (options.expected === undefined) return (send) => send({});
    // Check both objects, because a failed precondition on a copy does not reveal whether the
    // source or the target changed.
    const look = async () => {
      const [now, etag] = await Promise.all([
        // An old version never changes.
        head.pinnedVersion === undefined ? this.head(source, operation) : head,
        this.#checkedEtag(target, options, operation),
      ]);
      if (now !== undefined && objectFingerprint(now) === objectFingerprint(head)) return etag;
      throw new WeirError("Stale", `${operation}: "${source}" has changed`);
    };
    const assume = async (): Promise<Assumed | undefined> => {
      // All markers have the same ETag, so comparing one with `head` again would show nothing.
      const isMarker = source.endsWith("/") && head.ContentLength === 0;
      if (options.hasParts || !(isMarker || isUsableEtag(head.ETag))) return undefined;
      // The caller has just compared the source, and the request names its ETag.
      if (isInPlace(source, target, head)) return { etag: fingerprintOf(head.ETag ?? "") };
      const assumed = this.#mayBeCeph ? undefined : await assumedBy(options, this.#copyProbe);
      return assumed ?? { etag: await this.#checkedEtag(target, options, operation) };
    };
    return async (send) =>
      this.#copyFence.put({ ...options, look, assumed: await assume(), operation }, send);
  }

  async putEmpty(
    key: string,
    metadata: Record<string, string>,
    operation: string,
    onWritten?: PutOptions["onWritten"],
  ): Promise<void> {
    const object = { Bucket: this.#name, Key: key, Metadata: metadata, Body: Buffer.alloc(0) };
    const onDate = (dateSec: number) => onWritten?.(this.#writtenSec(dateSec));
    await this.#run(operation, undefined, () =>
      this.#client.send(new this.#sdk.PutObjectCommand(controlled(object, { onDate }))),
    );
  }

  /** Waits until the server would keep a new object at `key`. */
  protected waitForName?(key: string, control: OperationControl, operation: string): Promise<void>;

  /** Returns false for an object that must be downloaded and uploaded to be copied. */
  protected canCopy(_source: string, _etag: string): boolean {
    return true;
  }

  async copy(
    source: string,
    target: string,
    head: Head,
    operation: string,
    given?: ObjectProperties,
    options: CopyOptions = {},
  ): Promise<string | undefined> {
    const inPlace = isInPlace(source, target, head);
    if (!inPlace) await this.waitForName?.(target, options, operation);
    const own = given ?? (await this.properties.of({ key: source, head }, operation));
    const properties = { ...own, Metadata: withMtime(head, own.Metadata) };
    const size = head.ContentLength ?? 0;
    const etag = fingerprintOf(head.ETag ?? "");
    const { partBytes, prefersParts } = planCopy(size, etag, inPlace, this.serverKind());
    const to = { Bucket: this.#name, Key: target };
    const from = {
      CopySource: copySource(this.#name, source, head.pinnedVersion),
      CopySourceIfMatch: isUsableEtag(etag) ? `"${etag}"` : undefined,
    };
    const guard = (hasParts: boolean) =>
      this.#copyGuard({ source, target }, head, { ...options, hasParts }, operation);
    const { signal, permit } = options;
    const directives = copyDirectives(head, own, this.serverKind());
    let writtenSec: number | undefined;
    const onWritten = (dateSec: number) => void (writtenSec = this.#writtenSec(dateSec));
    // Without an ETag, nothing guarantees that all parts come from one version.
    const contentId = from.CopySourceIfMatch && JSON.stringify([from, head.LastModified]);
    const reupload = () => {
      const content = this.contentOf(source, head);
      return this.put(target, content, { ...options, size, properties, contentId }, operation);
    };
    const copied = await this.#run(operation, signal, async () => {
      const canCopyParts = this.#canCopyParts(source);
      const needsParts = size > maxCopyBytes;
      if (!this.canCopy(source, etag) || (needsParts && !canCopyParts)) return reupload();
      if (needsParts || (prefersParts && canCopyParts)) {
        const control = { guard: guard(true), signal, permit, operation, onWritten };
        return this.#uploads.copy(to, from, { size, partBytes, properties, contentId, ...control });
      }
      const copy = { ...properties, ...to, ...from, ...directives };
      const response = await guard(false)((condition) =>
        this.#client.send(
          new this.#sdk.CopyObjectCommand(
            controlled({ ...copy, ...condition }, { onDate: onWritten }),
          ),
        ),
      );
      return response.CopyObjectResult?.ETag;
    }).catch((thrown: unknown) => {
      // Ceph cannot copy encrypted objects, so download and upload them instead.
      if (!hasCode(thrown, "NotSupported")) throw thrown;
      return reupload();
    });
    await this.properties.restoreTags(target, properties, operation);
    const lacksMtime =
      this.properties.wasTrimmed(properties) ||
      (directives.MetadataDirective === "COPY" && head.Metadata?.[mtimeName] === undefined);
    if (lacksMtime && properties.Tagging !== undefined) {
      // On Ceph, restoring the tags has changed the time, and nothing else identifies this copy.
      const tagged = await this.head(target, operation);
      if (tagged?.TagCount) writtenSec = timestampOf(tagged.LastModified).sec;
    }
    if (writtenSec !== undefined) options.onWritten?.(writtenSec, lacksMtime);
    if (conditionOf(fingerprintOf(copied ?? "")) !== undefined) return fingerprintOf(copied!);
    const made = await this.head(target, operation);
    return made?.ContentLength === size ? objectFingerprint(made) : undefined;
  }

  async delete(
    key: string,
    operation: string,
    fingerprint?: string,
    onRefused?: () => void,
  ): Promise<void> {
    // In a versioned bucket, deleting a missing key would add a delete marker.
    const isMissing = () => this.head(key, operation).then((head) => !head, ignoreRefusal);
    if (fingerprint === undefined && (await isMissing())) return;
    const send = (IfMatch?: string) =>
      this.#run(operation, undefined, () => {
        const input = { Bucket: this.#name, Key: key, IfMatch };
        return this.#client.send(new this.#sdk.DeleteObjectCommand(input));
      });
    try {
      await send(conditionOf(fingerprint));
    } catch (thrown) {
      if (fingerprint === undefined) throw thrown;
      if (hasCode(thrown, "NotSupported", "UfsRejected")) await send();
      else if (hasCode(thrown, "Stale")) onRefused?.();
      else if (!hasCode(thrown, "NotFound")) throw thrown;
    }
  }

  override async deleteMany(
    objects: readonly { readonly key: string; readonly fingerprint?: string | undefined }[],
    control: OperationControl,
    operation: string,
  ): Promise<readonly { readonly key: string; readonly error: WeirError }[]> {
    if (objects.length === 0) return [];
    // In a batch, such a key would fail the whole request or delete another object.
    const unsafe = objects.filter(({ key }) => unsafeInXml.test(key));
    if (unsafe.length > 0) {
      const safe = objects.filter(({ key }) => !unsafeInXml.test(key));
      const failures = await super.deleteMany(unsafe, control, operation);
      return [...failures, ...(await this.deleteMany(safe, control, operation))];
    }
    requirePermit(control, operation);
    const Objects = objects.map((each) => ({ Key: each.key, ETag: conditionOf(each.fingerprint) }));
    const request = { Bucket: this.#name, Delete: { Objects, Quiet: true } };
    const response = await this.#run(operation, undefined, () =>
      this.#client.send(new this.#sdk.DeleteObjectsCommand(request)),
    ).catch(ignoreRefusal);
    // The batch was refused, so delete the objects one by one. Ceph rejects batch deletes if the
    // credentials are restricted to a prefix, and older servers demand a Content-MD5.
    if (response === undefined) return super.deleteMany(objects, control, operation);
    const failures = (response.Errors ?? []).map(({ Key: key = "", Code: name, Message = "" }) => {
      return { key, error: s3Error({ name, message: `${key}: ${Message}` }, operation) };
    });
    // These errors arrive inside a success, so no retry has seen them. A single delete has retries.
    const isPassing = ({ error }: { error: WeirError }) => hasCode(error, "Busy", "Unavailable");
    const passing = new Set(failures.filter(isPassing).map(({ key }) => key));
    const again = objects.filter(({ key }) => passing.has(key));
    const lasting = failures.filter((each) => !isPassing(each));
    return [...lasting, ...(await super.deleteMany(again, control, operation))];
  }

  async listPage(range: KeyRange, operation: string, signal?: AbortSignal): Promise<ListedPage> {
    try {
      return await requestPage(this.#connection, range, operation, signal);
    } catch (thrown) {
      if (!isImpossibleKey(thrown) || range.prefix === below(this.root))
        throw s3Error(thrown, operation, signal);
      return { keys: [], prefixes: [], lastKey: "", token: undefined };
    }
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

/** Returns whether an object is copied onto itself. An old version of its key is another object. */
function isInPlace(source: string, target: string, { pinnedVersion }: Head): boolean {
  return source === target && pinnedVersion === undefined;
}

/** Returns the state that a request may assume, because the server would reject any other. */
async function assumedBy(
  { expected, isCompared }: CopyOptions,
  server: Pick<ConditionProbe, "enforces">,
): Promise<Assumed | undefined> {
  if (expected === null)
    return (await server.enforces("ifNoneMatch")) ? { etag: undefined } : undefined;
  // MinIO ignores If-Match for a missing object, so the object must have been seen.
  const etag = isCompared === true ? conditionOf(expected) : undefined;
  return etag !== undefined && (await server.enforces("ifMatch")) ? { etag } : undefined;
}
