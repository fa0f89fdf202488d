/**
 * A UFS on an object store: an S3 or Google Cloud Storage bucket, an Azure container, or a prefix of one.
 *
 * Invariants
 * 1. A fingerprint is the ETag, because listings omit version ids. Reads are conditional on it, so
 *    they never mix two versions. If a server has no usable ETags, size and modification time are
 *    added (responses.ts). Renamed and retained objects stay accessible by their earlier
 *    fingerprints (previous-fingerprints.ts).
 * 2. The parts of uploads stay within a memory budget (upload-memory.ts).
 * 3. Credentials never appear in messages or URIs.
 */
import { Readable } from "node:stream";
import pMap from "p-map";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { isIndexPath, isLogPath, isStagingPath, isUnlinkedPath } from "../../lib/reserved-names.ts";
import { conflictError, requireExpected } from "../conditions.ts";
import { refuseIfAborted, requireComplete, requirePermit } from "../errors.ts";
import { requireHolesWithinLimit } from "../holes.ts";
import {
  cannot,
  cannotRename,
  componentsOf,
  quoteUfsPath,
  rejectExchangePath,
  requireBelowRoot,
  requireTargetOutsideSource,
} from "../paths.ts";
import { requestConcurrency } from "../resilience/retries.ts";
import type {
  Conditional,
  DirectoryAttributes,
  DirectoryToRemove,
  FileDeleteResult,
  FileToRemove,
  LinkOptions,
  MkdirOptions,
  Move,
  FoundProperties,
  PropertyTarget,
  OperationControl,
  PortableProperties,
  ReadOptions,
  Removal,
  RestoreOptions,
  RetainOptions,
  StartRequest,
  StatHint,
  SweepOptions,
  SweepPage,
  UfsAttributes,
  UnderFileSystem,
  WriteOptions,
} from "../types.ts";
import type {
  KeyOptions,
  ListOptions,
  PastOptions,
  TreeOptions,
  UfsPage,
  UfsStat,
} from "../entries.ts";
import { setObjectAttributes } from "./attributes.ts";
import { type ObjectToRemove, removeDirectories, removeObjects } from "./batch-delete.ts";
import { confirmDigest, withDigest } from "./digests.ts";
import {
  below,
  fromMetadata,
  linkBytes,
  linkContent,
  linkMetadata,
  markerKey,
  replacedKey,
  toMetadata,
} from "./keys.ts";
import { listTreeBelow } from "./tree-listing.ts";
import { listKeysBelow } from "./key-listing.ts";
import { listBelow } from "./listing.ts";
import { type KeyLocation, locateKey } from "./locations.ts";
import { smallestPartBytes, untimed } from "./parts.ts";
import { listPast, restoreVersion } from "./past.ts";
import { findKnown, previousFingerprints, retainHiddenCopy } from "./previous-fingerprints.ts";
import { fromPortable, type ObjectProperties, toPortable, userMetadataOf } from "./properties.ts";
import { removeEmpty, removeMarker, removeObject } from "./removal.ts";
import { renameBelow, renameObject } from "./rename.ts";
import { type Head, objectFingerprint, type ObjectHead, statOf } from "./responses.ts";
import { statKey } from "./stat.ts";
import type { ObjectStore, PutOptions } from "./store.ts";
import { sweepPrefix } from "./sweep.ts";
import { readClientProperties, withChange, writeClientProperties } from "./client-properties.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";
import { contentTypeOf } from "../../lib/content-types.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";

export class ObjectFileSystem implements UnderFileSystem {
  readonly uri: string;
  readonly readOnly = false;
  readonly #store: ObjectStore;
  readonly #maxHoleBytes: number;

  constructor(uri: string, store: ObjectStore, holeLimit: number) {
    this.uri = uri;
    this.#store = store;
    this.#maxHoleBytes = holeLimit;
  }

  async list(path: string, options: ListOptions): Promise<UfsPage> {
    const operation = cannot(this, "list", path);
    const { key } = await this.#locate(path, operation);
    const page = await listBelow(this.#store, key, options, operation);
    if (page !== undefined) return page;
    if (path !== "" && (await this.stat(path))?.kind !== "directory") {
      throw new WeirError("NotFound", `${operation}: there is no such directory`);
    }
    return { entries: [], last: true };
  }

  async listTree(path: string, options: TreeOptions) {
    const operation = cannot(this, "list", path);
    const { key } = await this.#locate(path, operation);
    return listTreeBelow(this.#store, { key, path }, options, operation);
  }

  async listKeys(path: string, options: KeyOptions) {
    const operation = cannot(this, "list", path);
    const { key } = await this.#locate(path, operation);
    return listKeysBelow(this.#store, key, options, operation);
  }

  listPast(path: string, options: PastOptions) {
    return listPast(this.#store, path, options, cannot(this, "list", path));
  }

  async restore(path: string, options: RestoreOptions) {
    const operation = cannot(this, "restore", path);
    componentsOf(path, operation);
    return restoreVersion(this.#store, path, options, operation);
  }

  async stat(path: string, hint?: StatHint, start?: StartRequest): Promise<UfsStat | undefined> {
    const operation = cannot(this, "stat", path);
    const location = await this.#locate(path, operation);
    return statKey(this.#store, location, hint, operation, start);
  }

  async propertiesOf(path: string): Promise<PortableProperties | undefined> {
    const operation = cannot(this, "stat", path);
    const { key } = await this.#locate(path, operation);
    const head = await this.#store.head(key, operation);
    return head && toPortable(await this.#store.properties.of({ key, head }, operation));
  }

  async clientPropertiesOf(path: string, of: Move["of"]): Promise<FoundProperties | undefined> {
    const operation = cannot(this, "stat", path);
    const { key } = await this.#locate(path, operation);
    if (key === "") return undefined;
    return readClientProperties(this.#store, of === "file" ? key : below(key), operation);
  }

  async setClientProperties(
    path: string,
    change: ClientProperties,
    options: PropertyTarget,
  ): Promise<number | undefined> {
    const operation = cannot(this, "change the properties of", path);
    const { key } = await this.#locate(path, operation);
    if (key === "") return undefined;
    const target = options.of === "file" ? key : below(key);
    return writeClientProperties(this.#store, target, change, options, operation);
  }

  /** Returns the object that an upload replaces, if the upload inherits any of its properties. */
  async #inheritedBy(key: string, upload: WriteOptions, operation: string) {
    const { expected, properties, clientProperties, signal } = upload;
    const setsAll = clientProperties?.headers !== undefined && this.#store.options.attributes;
    if (expected === null || properties !== undefined || setsAll) return undefined;
    const head = await this.#store.head(key, operation, signal);
    requireExpected(expected, head && objectFingerprint(head), operation);
    if (head !== undefined) upload.checkReplaced?.(statOf(head, this.#store.options));
    return head;
  }

  /** @throws WeirError `Conflict` if a directory at `key` leaves no room for an object there */
  async #requireNoDirectory(key: string, operation: string): Promise<void> {
    const store = this.#store;
    if (!store.mayHaveDirectories() || (await store.enforces("ifNoneMatch"))) return;
    // The listing may be the first response, which identifies the server.
    if ((await store.hasBelow(key, operation)) && store.mayHaveDirectories())
      throw conflictError(operation);
  }

  /**
   * Returns the properties (content type, storage class, metadata) for an upload. They are
   * copied from the object being replaced unless a client has set them, with the file's new mode,
   * owner and mtime.
   */
  async #propertiesFor(
    key: string,
    head: Head | undefined,
    options: WriteOptions,
    operation: string,
  ): Promise<ObjectProperties> {
    const { attributes, storageClass } = this.#store.options;
    const change = options.clientProperties;
    const replaced = options.properties
      ? fromPortable(options.properties)
      : head && (await this.#store.properties.of({ key, head }, operation));
    const old = withChange(replaced ?? {}, change);
    // With the mount option attributes=false, keep the mode and owner stored on the old object,
    // because other mounts of the bucket may use them.
    const { mode, uid, gid } = fromMetadata(attributes ? {} : (replaced?.Metadata ?? {}));
    // Temporary copies of block files, logs and indexes use the default storage class, because other classes
    // charge for a minimum storage duration.
    const path = key.slice(below(this.#store.root).length);
    const isShortLived = isStagingPath(path) || isLogPath(path) || isIndexPath(path);
    // The client has had its response, so a class that the store lacks must not fail the upload.
    const asked = change?.headers && (change.storageClass as ObjectProperties["StorageClass"]);
    const own = asked && (await this.#store.hasStorageClass(asked, operation)) ? asked : undefined;
    return {
      ...old,
      ContentType: old.ContentType ?? contentTypeOf(key),
      StorageClass: isShortLived ? undefined : (own ?? storageClass ?? old.StorageClass),
      Metadata: {
        ...userMetadataOf(old),
        ...toMetadata(options.attributes ?? {}),
        ...toMetadata({ mode, uid, gid }),
      },
    };
  }

  async previousFingerprints(path: string, fingerprint: string): Promise<readonly string[]> {
    const operation = cannot(this, "stat", path);
    const { key } = await this.#locate(path, operation);
    const head = await this.#store.head(key, operation);
    if (head === undefined || objectFingerprint(head) !== fingerprint) return [];
    return previousFingerprints(this.#store, { key, head }, operation);
  }

  async versionOf(path: string, fingerprint: string) {
    const operation = cannot(this, "stat", path);
    const { key } = await this.#locate(path, operation);
    if ((await this.#store.isVersioned?.(key, operation)) !== true) return "unversioned" as const;
    const { head } = (await findKnown(this.#store, key, fingerprint, operation)) ?? {};
    return head && { ...statOf(head, this.#store.options), versionId: head.VersionId ?? "null" };
  }

  async *read(path: string, options: ReadOptions): AsyncIterable<Uint8Array> {
    const operation = cannot(this, "read", path);
    const original = (await this.#locate(path, operation)).key;
    let key = original;
    /** Computed only after a failure, because it takes a hash. */
    let replaced: string | undefined;
    const { size, signal, buffered, into } = options;
    let { offset, length, fingerprint } = options;
    let retry: Retry | undefined;
    while (length > 0) {
      refuseIfAborted(signal, operation);
      let received = 0;
      try {
        // Report attributes only when reading the original object. A copy left by a rename or
        // overwrite has the same content, but may have different attributes.
        const isOriginal = key !== replaced && fingerprint === options.fingerprint;
        const onAttributes = isOriginal ? options.onAttributes : undefined;
        const wanted = { offset, length, fingerprint, size, signal, buffered, into, onAttributes };
        const body = await this.#store.get(key, wanted);
        if (body === undefined) return;
        // Pin the version, so that a resumed download reads the same content.
        fingerprint = body.fingerprint;
        length = Math.min(length, body.length);
        for await (const chunk of body.chunks) {
          received += chunk.length;
          offset += chunk.length;
          length -= chunk.length;
          yield chunk;
        }
        requireComplete(length, operation);
      } catch (thrown) {
        const error = this.#store.toError(thrown, operation, signal);
        replaced ??= replacedKey(original);
        const isOther = hasCode(error, "Stale", "NotFound") && received === 0;
        const copy = isOther
          ? await this.#copyOf({ key, replaced, fingerprint }, operation).catch(ignoreRefusal)
          : undefined;
        if (copy !== undefined) {
          ({ key, fingerprint } = copy);
          continue;
        }
        if (retry === undefined || received > 0) retry = new Retry(policies.download);
        if (error.code !== "Unavailable" || !(await retry.again())) throw error;
      }
    }
  }

  /**
   * Locates the requested version of an object after a read failed to find it. A rename may have
   * given it a new ETag, or an overwrite may have kept it under a hidden key.
   */
  async #copyOf(
    version: { key: string; replaced: string | undefined; fingerprint: string | undefined },
    operation: string,
  ): Promise<{ key: string; fingerprint: string } | undefined> {
    for (const key of new Set([version.key, version.replaced])) {
      const found = await findKnown(this.#store, key, version.fingerprint, operation);
      if (found === undefined) continue;
      const fingerprint = objectFingerprint(found.head);
      if (key !== version.key || fingerprint !== version.fingerprint)
        return { key: found.key, fingerprint };
    }
    return undefined;
  }

  async write(
    path: string,
    source: AsyncIterable<Uint8Array>,
    options: WriteOptions,
  ): Promise<string> {
    const operation = cannot(this, "write", path);
    rejectExchangePath(path, operation);
    const { key } = await this.#target(path, operation);
    await requireHolesWithinLimit(options, this.#maxHoleBytes, operation);
    const { keeps, unchanged } = options;
    // Copying a large object can outlast any fixed timeout.
    const retain = (found: ObjectHead, at: string) =>
      untimed(options, retainHiddenCopy(this.#store, found, at, options, operation));
    const replaced = replacedKey(key);
    let base: PutOptions["base"];
    if (keeps !== undefined && replaced !== undefined) {
      const found = await findKnown(this.#store, key, keeps, operation);
      // An interrupted attempt may have made the copy. For a small object, asking costs as much.
      const isLarge = (found?.head.ContentLength ?? 0) > smallestPartBytes;
      const copy = isLarge ? await findKnown(this.#store, replaced, keeps, operation) : undefined;
      if (found !== undefined && copy === undefined) await retain(found, replaced);
      base = found && unchanged && { ...found, ...unchanged };
    }
    if (options.retainAt !== undefined) {
      const found = await findKnown(this.#store, key, options.expected ?? undefined, operation);
      const hidden = await this.#locate(options.retainAt, operation);
      if (found !== undefined) await retain(found, hidden.key);
    }
    if (options.expected === null) await this.#requireNoDirectory(key, operation);
    const head = await this.#inheritedBy(key, options, operation);
    const digest = options.clientProperties?.digest;
    const properties = withDigest(await this.#propertiesFor(key, head, options, operation), digest);
    const upload = { ...options, properties, digest, isCompared: head !== undefined, base };
    const fingerprint = await this.#store.put(key, source, upload, operation);
    const object = { key, size: options.size, fingerprint };
    if (digest !== undefined) await confirmDigest(this.#store, object, digest, options, operation);
    return fingerprint;
  }

  async forgetReplaced(path: string, fingerprint: string): Promise<void> {
    const operation = cannot(this, "delete the previous version of", path);
    const key = replacedKey((await this.#target(path, operation)).key);
    const retained = await findKnown(this.#store, key, fingerprint, operation);
    if (retained !== undefined)
      await this.#store.delete(retained.key, operation, objectFingerprint(retained.head));
  }

  sweep(path: string, options: SweepOptions): Promise<SweepPage> {
    return sweepPrefix(this.#store, path, options, cannot(this, "clean up", path));
  }

  async delete(path: string, options: Removal & OperationControl): Promise<FileDeleteResult> {
    const operation = cannot(this, "delete", path);
    const { key } = await this.#locateForDelete(path, operation);
    if (options.of === "file") {
      const unlinked = await this.#unlinkedKeyOf(options.unlinked, operation);
      return removeObject(this.#store, key, { ...options, unlinked }, operation);
    }
    await removeEmpty(this.#store, key, options, operation);
    return { movedToUnlinkedPath: false };
  }

  async deleteFiles(
    files: readonly FileToRemove[],
    control: OperationControl,
  ): Promise<readonly FileDeleteResult[]> {
    const found = await pMap(
      files,
      (file) =>
        this.#objectOf(file).catch((thrown: unknown) =>
          toWeirError(thrown, cannot(this, "delete", file.path)),
        ),
      requestConcurrency,
    );
    const objects = found.filter((each) => "key" in each);
    const operation = cannot(this, "delete files under", "");
    const results = await removeObjects(this.#store, objects, control, operation);
    let index = 0;
    return found.map((each) =>
      each instanceof WeirError ? { movedToUnlinkedPath: false, error: each } : results[index++]!,
    );
  }

  async deleteDirectories(
    directories: readonly DirectoryToRemove[],
    control: OperationControl,
  ): Promise<readonly string[]> {
    const operation = cannot(this, "delete directories under", "");
    const locate = ({ path, keepsMarker }: DirectoryToRemove) =>
      this.#target(path, operation).then(
        ({ key }) => [{ key, path, keepsMarker }],
        () => [],
      );
    const located = (await pMap(directories, locate, requestConcurrency)).flat();
    const gone = await removeDirectories(this.#store, located, control, operation);
    return located.flatMap(({ key, path }) => (gone.has(key) ? path : []));
  }

  async #objectOf({
    path,
    fingerprint,
    isExpectedTime,
    unlinked,
  }: FileToRemove): Promise<ObjectToRemove> {
    const operation = cannot(this, "delete", path);
    const { key } = await this.#locateForDelete(path, operation);
    return {
      key,
      fingerprint,
      isExpectedTime,
      unlinked: await this.#unlinkedKeyOf(unlinked, operation),
      operation,
    };
  }

  /**
   * Resolves a path that is to be deleted. Unlike `#target`, accepts the hidden path at which a
   * deleted file is kept while it is still open.
   */
  #locateForDelete(path: string, operation: string): Promise<KeyLocation> {
    return isUnlinkedPath(path) ? this.#locate(path, operation) : this.#target(path, operation);
  }

  async #unlinkedKeyOf(unlinked: RetainOptions | undefined, operation: string) {
    return (
      unlinked && { key: (await this.#locate(unlinked.path, operation)).key, must: unlinked.must }
    );
  }

  async rename(
    from: string,
    to: string,
    options: Move & OperationControl,
  ): Promise<{ movedToUnlinkedPath: boolean }> {
    const operation = cannotRename(this, from, to);
    const { key: source } = await this.#target(from, operation);
    const { key: target } = await this.#target(to, operation);
    requireTargetOutsideSource(from, to, operation);
    if (from === to) return { movedToUnlinkedPath: false };
    if (options.of === "file" && options.expected === null)
      await this.#requireNoDirectory(target, operation);
    const unlinked =
      options.unlinked?.must === true
        ? (await this.#locate(options.unlinked.path, operation)).key
        : undefined;
    const moved =
      options.of === "file"
        ? await renameObject(this.#store, { source, target, unlinked }, options, operation)
        : {
            movedToUnlinkedPath: false,
            wasThere: await renameBelow(this.#store, { source, target }, options, operation),
          };
    // A missing source is fine only if an earlier attempt completed the rename.
    if (!moved.wasThere && (await this.stat(to)) === undefined) {
      throw new WeirError("NotFound", `${operation}: there is no ${quoteUfsPath(from)}`);
    }
    return { movedToUnlinkedPath: moved.movedToUnlinkedPath };
  }

  async mkdir(
    path: string,
    attributes?: DirectoryAttributes,
    control: MkdirOptions = {},
  ): Promise<void> {
    const operation = cannot(this, "make directory", path);
    rejectExchangePath(path, operation);
    const { key, isObject } = await this.#target(path, operation);
    if (isObject)
      throw new WeirError(
        "InvalidArgument",
        `${operation}: this escaped name refers to an object, so it cannot name a directory`,
      );
    const isNew = control.expected === null && attributes?.hasMarker !== false;
    // `put` also compares first, for a server that may ignore the condition.
    if (isNew && (control.isContested === true || (await this.#store.enforces("ifNoneMatch")))) {
      await this.#store.requireListable?.(key, operation);
      const marker = {
        size: 0,
        properties: { Metadata: toMetadata(attributes ?? {}, "directory") },
      };
      await this.#store.put(below(key), Readable.from([]), { ...control, ...marker }, operation);
      return;
    }
    if ((await this.#store.head(key, operation)) !== undefined) {
      throw new WeirError("AlreadyExists", `${operation}: the path exists and is not a directory`);
    }
    await this.#store.requireListable?.(key, operation);
    if (attributes?.hasMarker === false) return;
    await this.#putMarker(below(key), attributes ?? {}, control, operation);
  }

  /** Creates the empty marker object that represents a directory, or updates its attributes. */
  async #putMarker(
    key: string,
    attributes: UfsAttributes,
    control: Conditional,
    operation: string,
  ): Promise<void> {
    const head = await this.#store.head(key, operation);
    if (control.expected === null && head !== undefined) throw conflictError(operation);
    requirePermit(control, operation);
    if (head === undefined)
      await this.#store.putEmpty(
        key,
        toMetadata(attributes, "directory"),
        operation,
        control.onWritten,
      );
    else await setObjectAttributes(this.#store, { key, head }, attributes, control, operation);
  }

  async symlink(path: string, target: string, control: LinkOptions = {}): Promise<void> {
    const operation = cannot(this, "make symbolic link", path);
    rejectExchangePath(path, operation);
    requirePermit(control, operation);
    const { key } = await this.#target(path, operation);
    const Metadata = {
      ...toMetadata(control.attributes ?? {}),
      ...linkMetadata(target, operation),
    };
    const object = { ...control, size: linkBytes, properties: { Metadata } };
    await this.#store.put(key, Readable.from([linkContent(Metadata)]), object, operation);
  }

  async setAttributes(
    path: string,
    attributes: DirectoryAttributes,
    control: Conditional = {},
  ): Promise<string | undefined> {
    const operation = cannot(this, "change attributes of", path);
    const { key, isObject } = await this.#locate(path, operation);
    if (key === "" && (attributes.hasMarker === false || !this.#store.options.attributes)) return;
    if (attributes.hasMarker === false) {
      await removeMarker(this.#store, key, control, operation);
      return;
    }
    if (!this.#store.options.attributes && attributes.hasMarker !== true) return;
    if (attributes.hasMarker === true && !isObject) {
      const head = await this.#store.head(markerKey(key), operation);
      if (head !== undefined) {
        const marker = { key: markerKey(key), head };
        await setObjectAttributes(this.#store, marker, attributes, control, operation);
        return;
      }
    }
    const isFile = isObject || control.head !== undefined;
    if (path === "" || (!isFile && (await this.#store.hasBelow(key, operation)))) {
      await this.#putMarker(markerKey(key), attributes, control, operation);
      return;
    }
    const head: Head | undefined = control.head ?? (await this.#store.head(key, operation));
    requireExpected(control.expected, head && objectFingerprint(head), operation);
    // A missing path is not an error here. It may be a directory without a marker object, which
    // disappears when its last object is deleted.
    if (head === undefined) return;
    return setObjectAttributes(this.#store, { key, head }, attributes, control, operation);
  }

  checkWritable(): Promise<void> {
    return this.#store.checkWritable(`Cannot write to ${this.uri}`);
  }

  close(): Promise<void> {
    this.#store.close();
    return Promise.resolve();
  }

  /** Resolves a path that is to be modified. Rejects the root and reserved names. */
  async #target(path: string, operation: string): Promise<KeyLocation> {
    requireBelowRoot(path, operation);
    componentsOf(path, operation);
    return this.#locate(path, operation);
  }

  #locate(path: string, operation: string): Promise<KeyLocation> {
    return locateKey(this.#store, this.#store.root, path, operation);
  }
}
