/**
 * The requests that an object store must provide to serve as a UFS. Failures are thrown as
 * WeirErrors whose message starts with the `operation` argument.
 */
import pMap from "p-map";
import type { WeirError } from "../../lib/errors.ts";
import type { UploadDigest } from "../../lib/object-properties.ts";
import { requirePermit } from "../errors.ts";
import { requestConcurrency } from "../resilience/retries.ts";
import type {
  Conditional,
  OperationControl,
  ReadOptions,
  Unchanged,
  WriteOptions,
} from "../types.ts";
import type { KeyOptions } from "../entries.ts";
import { fullPage } from "./full-pages.ts";
import { below } from "./keys.ts";
import type { StoreOptions } from "./options.ts";
import type { ObjectProperties, PropertyRequests } from "./properties.ts";
import { type Head, type ListedObject, type ListedPage, objectFingerprint } from "./responses.ts";
import { bucketMemory } from "./upload-memory.ts";
import { pagesOf } from "../../lib/collections/pages.ts";

/** Maximum number of keys per list or delete request. */
export const pageLimit = 1000;

export interface KeyRange {
  readonly prefix: string;
  readonly delimiter?: string;
  readonly startAfter?: string | undefined;
  readonly token?: string | undefined;
  readonly limit: number;
}

export interface Download {
  readonly chunks: AsyncIterable<Uint8Array>;
  readonly length: number;
  readonly fingerprint: string;
  /** The headers of the response, if the store `describesDownloads`. */
  readonly head?: Head & { readonly ContentRange?: string | undefined };
}

export interface CopyOptions extends Conditional {
  /** The caller has just seen an object that meets the precondition. */
  readonly isCompared?: boolean;
}

export interface PutOptions
  extends CopyOptions,
    Pick<WriteOptions, "size" | "untimed" | "contentId"> {
  readonly properties: ObjectProperties;
  /** How a client has uploaded the source. S3 gets it in the same way, and so has the same digest. */
  readonly digest?: UploadDigest | undefined;
  /** An object from which the store may copy parts, instead of reading them from the source. */
  readonly base?: (Unchanged & { readonly key: string; readonly head: Head }) | undefined;
}

export type SnapshotControl = Pick<KeyOptions, "onProgress" | "pace" | "signal" | "untilMs">;

/** The old versions in a bucket. */
export interface History {
  /**
   * Resolves once the view at a time no longer changes.
   * @throws WeirError `InvalidArgument` without versioning or for a time in the future; `PermissionDenied`
   */
  require(asOfMs: number, operation: string): Promise<void>;
  /** Like `ObjectStore.listSnapshot`, but it assumes that versions can be pinned. */
  list(range: KeyRange, control: SnapshotControl, operation: string): Promise<ListedPage>;
  /** Returns the version that one key had at `untilMs`, if any. */
  versionAt(
    key: string,
    control: SnapshotControl,
    operation: string,
  ): Promise<ListedObject | undefined>;
  /** Returns undefined if the version is gone. */
  head(key: string, versionId: string, operation: string): Promise<Head | undefined>;
  /**
   * Describes a version for `ObjectStore.copy`.
   * @throws WeirError `UfsRejected` if it has expired or is archived
   */
  requireCopyable(key: string, versionId: string, operation: string): Promise<Head>;
}

export type PutCondition = "ifNoneMatch" | "ifMatch";

export abstract class ObjectStore {
  /** The key of the mount's root. */
  abstract readonly root: string;
  abstract readonly options: StoreOptions;
  abstract readonly properties: PropertyRequests;
  /** Whether a listing and `deleteMany` are cheaper than checking and deleting each object. */
  abstract readonly hasBatchDelete: boolean;
  /** Absent if Weir cannot use the old versions of this kind of store. */
  readonly history: History | undefined = undefined;
  protected readonly memory = bucketMemory();

  /** Returns undefined if the object does not exist. */
  abstract head(key: string, operation: string, signal?: AbortSignal): Promise<Head | undefined>;
  /** Starts a ranged read, or returns undefined past the end. Pass its failures to `toError`. */
  abstract get(key: string, options: ReadOptions): Promise<Download | undefined>;
  abstract toError(thrown: unknown, operation: string, signal?: AbortSignal): WeirError;
  /** Sends a request for `list`. The page may be short or empty although it has a token. */
  abstract listPage(range: KeyRange, operation: string, signal?: AbortSignal): Promise<ListedPage>;
  /** Uploads a stream as one object and returns its fingerprint. */
  abstract put(
    key: string,
    source: AsyncIterable<Uint8Array>,
    options: PutOptions,
    operation: string,
  ): Promise<string>;
  abstract putEmpty(
    key: string,
    metadata: Record<string, string>,
    operation: string,
    onWritten?: Conditional["onWritten"],
  ): Promise<void>;
  /**
   * Copies the object version described by `head` within the bucket. `given` overrides its
   * properties. Returns the copy's fingerprint, or undefined if the server reported none and the
   * target has already been replaced.
   */
  abstract copy(
    source: string,
    target: string,
    head: Head,
    operation: string,
    given?: ObjectProperties,
    options?: CopyOptions,
  ): Promise<string | undefined>;
  /**
   * Deletes an object, conditionally on `fingerprint` if the server supports that. Pass one only for
   * an object that was just seen. Without it, a missing object gets no delete marker. Calls
   * `onRefused` if the server reports another version.
   */
  abstract delete(
    key: string,
    operation: string,
    fingerprint?: string,
    onRefused?: () => void,
  ): Promise<void>;
  abstract checkWritable(operation: string): Promise<void>;
  abstract close(): void;

  /** Returns whether an upload with this storage class would succeed. */
  hasStorageClass(_name: string, _operation: string): Promise<boolean> {
    return Promise.resolve(true);
  }

  /**
   * Lists keys in byte order. A page with a token has at least `range.limit` entries, or about
   * `pageLimit`. It may have more, and the token does not prove that another entry follows.
   */
  list(range: KeyRange, operation: string, signal?: AbortSignal): Promise<ListedPage> {
    const fetch = (token: string | undefined, limit: number) =>
      this.listPage({ ...range, token, limit }, operation, signal);
    return fullPage(fetch, { ...range, pageLimit }, operation);
  }

  /** Aborts the multipart upload of a record in `uploadsDirectory`. Only S3 has such records. */
  async abortUpload(_record: string, _operation: string): Promise<void> {}

  /**
   * Matches the file names that the object store would reject or alter although they are valid
   * UTF-8. Names are tested as latin1 strings, one character per byte.
   */
  unsafeNames(): RegExp | undefined {
    return undefined;
  }

  /** Returns whether uploads of one request are known to obey a condition. Never rejects. */
  enforces(_condition: PutCondition): Promise<boolean> {
    return Promise.resolve(false);
  }

  /** Returns whether a download tells as much about an object's attributes as `head`. */
  describesDownloads(): boolean {
    return false;
  }

  /** Returns whether prefixes may be real directories, which cannot share a name with an object. */
  mayHaveDirectories(): boolean {
    return false;
  }

  /**
   * Like `list` without a delimiter, but pins the version of each object. Only the last page is empty,
   * and the next one starts after `lastKey`. Returns undefined if versions cannot be pinned.
   */
  listSnapshot?(
    range: KeyRange,
    control: SnapshotControl,
    operation: string,
  ): Promise<ListedPage | undefined>;

  /** Identifies the server, if `unsafeNames` depends on that and matters for this UFS path. */
  learnNames?(path: string, operation: string): Promise<void>;

  /** Returns whether a listing may show prefixes below which all objects are deleted. */
  listsEmptyPrefixes?(operation: string): Promise<boolean>;

  /** @throws WeirError `UfsRejected` if objects in a new directory at `key` would not be listed */
  requireListable?(key: string, operation: string): Promise<void>;

  /** Returns whether the store keeps old versions. It may look at `key` to find out. */
  isVersioned?(key: string, operation: string): Promise<boolean>;

  /** Removes the directories without objects at and below `key`, if the server keeps such. */
  pruneDirectories?(key: string, control: OperationControl, operation: string): Promise<void>;

  /** Like `head`, but may return a partial description of an object that cannot be read. */
  describe(key: string, operation: string): Promise<Head | undefined> {
    return this.head(key, operation);
  }

  /** Like `describe`, and also asks for the object's checksum, which can cost a call to KMS. */
  describeWithChecksum(key: string, operation: string): Promise<Head | undefined> {
    return this.describe(key, operation);
  }

  /** Deletes all objects under a directory key, page by page. */
  async deleteBelow(key: string, control: OperationControl, operation: string): Promise<void> {
    for await (const page of this.pagesBelow(key, operation)) {
      const [failure] = await this.deleteMany(page, control, operation);
      if (failure !== undefined) throw failure.error;
      await control.pace?.();
    }
  }

  /** Deletes up to `pageLimit` objects that were just listed, and returns the per-key errors. */
  async deleteMany(
    objects: readonly { readonly key: string; readonly fingerprint?: string | undefined }[],
    control: OperationControl,
    operation: string,
  ): Promise<readonly { readonly key: string; readonly error: WeirError }[]> {
    const failures = await pMap(
      objects,
      async ({ key, fingerprint }) => {
        // S3 servers may ignore the condition, so their listing must not get older.
        if (!this.hasBatchDelete) await control.pace?.();
        requirePermit(control, operation);
        return this.delete(key, operation, fingerprint).then(
          () => [],
          (thrown: unknown) => [{ key, error: this.toError(thrown, operation) }],
        );
      },
      requestConcurrency,
    );
    return failures.flat();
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
    const pages = pagesOf(
      (startAfter?: string) =>
        this.list({ prefix: below(key), startAfter, limit: pageLimit }, operation),
      ({ token, lastKey }) => (token === undefined ? undefined : lastKey),
    );
    for await (const { keys } of pages) if (keys.length > 0) yield keys;
  }

  /** Reads the whole object version described by `head`. */
  async *contentOf(key: string, head: Head): AsyncIterable<Uint8Array> {
    const length = head.ContentLength ?? 0;
    if (length === 0) return;
    yield* (await this.get(key, { offset: 0, length, fingerprint: objectFingerprint(head) }))
      ?.chunks ?? [];
  }
}
