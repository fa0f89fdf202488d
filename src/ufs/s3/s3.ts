/**
 * A bucket, or a prefix of one, as an under file system.
 *
 * Invariants
 * 1. A fingerprint is the etag: equal etags have equal bytes, also after a copy of equal part sizes; a read asks for its
 *    etag, so bytes of two versions are never mixed. Of a server whose etags are all alike, or missing, size and time of the last
 *    write are a part of it, a write waits until that is another one, and what is kept hidden has it in its metadata.
 *    What is moved or kept is read and removed by the fingerprints that it had before, too.
 * 2. No object is in memory whole, unless it is smaller than two parts of an upload.
 * 3. Credentials appear in no message and no address.
 *
 * | what | where |
 * |---|---|
 * | how paths, kinds and attributes are said in keys and metadata | locations.ts, keys.ts, names.ts |
 * | requests, and what is answered | bucket.ts, responses.ts, upload.ts, copy.ts, client.ts |
 * | what makes requests safe to repeat, and leaves nothing behind | ufs/retries.ts, fence.ts, multipart.ts |
 * | headers, tags, ACLs, mode and owner; mount options | properties.ts, attributes.ts, options.ts |
 * | how a copy with another etag is known | previous-fingerprints.ts |
 * | what takes several of them | listing.ts, removal.ts, rename.ts |
 */
import { Readable } from "node:stream";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { markPassing } from "../../lib/passing-bytes.ts";
import { isStagingPath, isUnlinkedPath } from "../../lib/reserved-names.ts";
import { needExpected } from "../conditions.ts";
import { httpStatusOf, needPermit, refuseIfAborted, s3Error } from "../errors.ts";
import {
  cannot,
  cannotRename,
  componentsOf,
  needBelowRoot,
  needLasting,
  needOutside,
  shown,
} from "../paths.ts";
import { maxHoleBytes, needFewHoles } from "../holes.ts";
import { inParallel } from "../in-parallel.ts";
import { directory, printOf, statOf } from "./responses.ts";
import { setObjectAttributes } from "./attributes.ts";
import { Bucket } from "./bucket.ts";
import { clientOf } from "./client.ts";
import {
  below,
  fromMetadata,
  linkBytes,
  linkContent,
  linkMetadata,
  replacedKey,
  timestampOf,
  toMetadata,
} from "./keys.ts";
import { type ObjectToRemove, removeObjects } from "./batch-delete.ts";
import { findKnown, formerOf, keep } from "./previous-fingerprints.ts";
import { listBelow } from "./listing.ts";
import { bucketOptionsOf } from "./options.ts";
import {
  contentTypeOf,
  fromPortable,
  type ObjectProperties,
  toPortable,
  userMetadataOf,
} from "./properties.ts";
import { type Place, placeOf } from "./locations.ts";
import { removeEmpty, removeObject } from "./removal.ts";
import { renameBelow, renameObject } from "./rename.ts";
import type {
  Aside,
  Conditional,
  FileEnd,
  FileToRemove,
  Going,
  LinkOptions,
  ListOptions,
  Move,
  PortableProperties,
  ReadOptions,
  Removal,
  UfsAttributes,
  UfsPage,
  UfsStat,
  UnderFileSystem,
  Warn,
  WriteOptions,
} from "../types.ts";

/** A body that breaks off is asked for again from where it stopped, so many times without a byte in between. */
const bodyAttempts = 4;

/** @throws WeirError `InvalidArgument` for options that make no sense; the store is not contacted */
export async function openS3(
  { bucket, prefix }: { readonly bucket: string; readonly prefix: string },
  options: Readonly<Record<string, string>>,
  nowMs: () => number = Date.now,
  warn: Warn = () => undefined,
): Promise<UnderFileSystem> {
  const uri = prefix === "" ? `s3://${bucket}` : `s3://${bucket}/${prefix}`;
  const sdk = await import("@aws-sdk/client-s3");
  const max = maxHoleBytes(
    options,
    (why) => new WeirError("InvalidArgument", `Cannot use ${uri}: ${why}`),
  );
  const bucketOptions = bucketOptionsOf(options, uri, Object.values(sdk.StorageClass));
  const client = await clientOf(sdk, options, uri, bucketOptions);
  const store = new Bucket({ sdk, client, bucket, root: prefix, nowMs, warn }, bucketOptions);
  return new S3FileSystem(uri, store, { root: prefix, maxHoleBytes: max });
}

class S3FileSystem implements UnderFileSystem {
  readonly uri: string;
  readonly readOnly = false;
  readonly #bucket: Bucket;
  /** The key of the mount's root. */
  readonly #root: string;
  readonly #maxHoleBytes: number;

  constructor(
    uri: string,
    bucket: Bucket,
    options: { readonly root: string; readonly maxHoleBytes: number },
  ) {
    this.uri = uri;
    this.#bucket = bucket;
    this.#root = options.root;
    this.#maxHoleBytes = options.maxHoleBytes;
  }

  async list(path: string, options: ListOptions): Promise<UfsPage> {
    const operation = cannot(this, "list", path);
    const { key } = await this.#place(path, operation);
    const page = await listBelow(this.#bucket, key, options, operation);
    if (page !== undefined) return page;
    if (path !== "" && (await this.stat(path))?.kind !== "directory") {
      throw new WeirError("NotFound", `${operation}: there is no such directory`);
    }
    return { entries: [], last: true };
  }

  async stat(path: string): Promise<UfsStat | undefined> {
    const operation = cannot(this, "stat", path);
    const { key, isObject } = await this.#place(path, operation);
    if (isObject) return this.#statObject(key, operation);
    const [object, hasBelow] = await Promise.all([
      path === "" ? undefined : this.#statObject(key, operation),
      path === "" ? true : this.#bucket.hasBelow(key, operation),
    ]);
    // With something below it, what has the name is the directory.
    if (!hasBelow) return object;
    if (key === "" || !this.#bucket.options.attributes) return directory;
    const marker = await this.#describe(below(key), operation);
    const attributes = fromMetadata(marker?.Metadata ?? {});
    return {
      ...directory,
      mode: attributes.mode ?? directory.mode,
      uid: attributes.uid ?? directory.uid,
      gid: attributes.gid ?? directory.gid,
      mtime: attributes.mtime ?? timestampOf(marker?.LastModified),
    };
  }

  async #statObject(key: string, operation: string): Promise<UfsStat | undefined> {
    const head = await this.#describe(key, operation);
    return head && statOf(head, this.#bucket.options.attributes);
  }

  /**
   * Sends a HEAD. An object that can be listed but not read (403, or 400 if it needs the customer's
   * key) is described from the listing. Its mode is unknown, so such a file is private to root.
   */
  async #describe(key: string, operation: string): ReturnType<Bucket["head"]> {
    try {
      return await this.#bucket.head(key, operation);
    } catch (thrown) {
      if (![400, 403].includes(httpStatusOf((thrown as Error).cause) ?? 0)) throw thrown;
      const [listed] = (await this.#bucket.list({ prefix: key, limit: 1 }, operation)).keys;
      if (listed?.key !== key) throw thrown;
      const { etag: ETag, size: ContentLength, modified: LastModified } = listed;
      const Metadata = key.endsWith("/") ? {} : toMetadata({ mode: 0o600 });
      return { ETag, ContentLength, LastModified, Metadata, $metadata: {} };
    }
  }

  async propertiesOf(path: string): Promise<PortableProperties | undefined> {
    const operation = cannot(this, "stat", path);
    const properties = await this.#propertiesAt(
      (await this.#place(path, operation)).key,
      operation,
    );
    return properties && toPortable(properties);
  }

  async #propertiesAt(
    key: string,
    operation: string,
    signal?: AbortSignal,
  ): Promise<ObjectProperties | undefined> {
    const head = await this.#bucket.head(key, operation, signal);
    return head && this.#bucket.properties.of({ key, head }, operation);
  }

  /** Returns the properties for new content at a key: the old object's, with new attributes. */
  async #propertiesFor(
    key: string,
    options: WriteOptions,
    operation: string,
  ): Promise<ObjectProperties> {
    const old =
      options.properties === undefined
        ? ((await this.#propertiesAt(key, operation, options.signal)) ?? {})
        : fromPortable(options.properties);
    const { attributes, storageClass } = this.#bucket.options;
    // A mount that ignores attributes leaves the recorded mode and owner for those that do not.
    const { mode, uid, gid } = fromMetadata(attributes ? {} : (old.Metadata ?? {}));
    // Staging objects are short-lived, and other classes charge for a minimum duration.
    const isStaging = isStagingPath(key.slice(below(this.#root).length));
    return {
      ...old,
      ContentType: old.ContentType ?? contentTypeOf(key),
      StorageClass: isStaging ? undefined : (storageClass ?? old.StorageClass),
      Metadata: {
        ...userMetadataOf(old),
        ...toMetadata(options.attributes ?? {}),
        ...toMetadata({ mode, uid, gid }),
      },
    };
  }

  async formerOf(path: string, fingerprint: string): Promise<readonly string[]> {
    const operation = cannot(this, "stat", path);
    const { key } = await this.#place(path, operation);
    const head = await this.#bucket.head(key, operation);
    if (head === undefined || printOf(head) !== fingerprint) return [];
    return formerOf(this.#bucket, { key, head }, operation);
  }

  async *read(path: string, options: ReadOptions): AsyncIterable<Uint8Array> {
    const operation = cannot(this, "read", path);
    let { key } = await this.#place(path, operation);
    const replaced = replacedKey(key);
    const { signal } = options;
    let { offset, length, fingerprint } = options;
    let failures = 0;
    while (length > 0) {
      refuseIfAborted(signal, operation);
      let received = 0;
      try {
        const body = await this.#bucket.get(key, { offset, length, fingerprint, signal });
        if (body === undefined) return;
        // What the first answer was decides for those after it.
        fingerprint = body.fingerprint;
        length = Math.min(length, body.length);
        for await (const chunk of body.chunks) {
          received += chunk.length;
          offset += chunk.length;
          length -= chunk.length;
          markPassing(chunk);
          yield chunk;
        }
        if (length > 0) {
          throw new WeirError(
            "Unavailable",
            `${operation}: the store broke off ${length} bytes early`,
          );
        }
      } catch (thrown) {
        const error = s3Error(thrown, operation, signal);
        const isOther = hasCode(error, "Stale", "NotFound") && received === 0;
        const copy = isOther
          ? await this.#copyOf({ key, replaced, fingerprint }, operation)
          : undefined;
        if (copy !== undefined) {
          ({ key, fingerprint } = copy);
          continue;
        }
        failures = received > 0 ? 1 : failures + 1;
        if (error.code !== "Unavailable" || failures >= bodyAttempts) throw error;
      }
    }
  }

  /** How else to ask for what was not found under a key: it was moved there and has another etag, or a write has kept it. */
  async #copyOf(
    of: { key: string; replaced: string | undefined; fingerprint: string | undefined },
    operation: string,
  ): Promise<{ key: string; fingerprint: string } | undefined> {
    for (const key of new Set([of.key, of.replaced])) {
      const found = await findKnown(this.#bucket, key, of.fingerprint, operation);
      if (found === undefined) continue;
      const fingerprint = printOf(found.head);
      if (key !== of.key || fingerprint !== of.fingerprint) return { key: found.key, fingerprint };
    }
    return undefined;
  }

  async write(
    path: string,
    source: AsyncIterable<Uint8Array>,
    options: WriteOptions,
  ): Promise<string> {
    const operation = cannot(this, "write", path);
    needLasting(path, operation);
    const { key } = await this.#target(path, operation);
    await needFewHoles(options, this.#maxHoleBytes, operation);
    const { size, signal, permit, keeps, aside, expected } = options;
    const replaced = replacedKey(key);
    if (keeps !== undefined && replaced !== undefined) {
      const found = await findKnown(this.#bucket, key, keeps, operation);
      if (found !== undefined) await keep(this.#bucket, found, replaced, options, operation);
    }
    const properties = await this.#propertiesFor(key, options, operation);
    return this.#bucket.put(
      key,
      source,
      { size, properties, signal, permit, aside, expected },
      operation,
    );
  }

  async forgetReplaced(path: string, fingerprint: string): Promise<void> {
    const operation = cannot(this, "forget what was replaced at", path);
    const key = replacedKey((await this.#target(path, operation)).key);
    const kept = await findKnown(this.#bucket, key, fingerprint, operation);
    if (kept !== undefined) await this.#bucket.delete(kept.key, operation);
  }

  async delete(path: string, what: Removal & Going): Promise<FileEnd> {
    const operation = cannot(this, "delete", path);
    const { key } = await this.#removedPlace(path, operation);
    if (what.of === "file") {
      const aside = await this.#asideOf(what.aside, operation);
      return removeObject(this.#bucket, key, { ...what, aside }, operation);
    }
    await removeEmpty(this.#bucket, key, what, operation);
    return { aside: false };
  }

  async deleteFiles(files: readonly FileToRemove[], going: Going): Promise<readonly FileEnd[]> {
    const found = await inParallel(files, (file) =>
      this.#objectOf(file).catch((thrown: unknown) =>
        toWeirError(thrown, cannot(this, "delete", file.path)),
      ),
    );
    const objects = found.filter((each) => "key" in each);
    const ends = await removeObjects(
      this.#bucket,
      objects,
      going,
      cannot(this, "delete files of", ""),
    );
    let place = 0;
    return found.map((each) =>
      each instanceof WeirError ? { aside: false, error: each } : ends[place++]!,
    );
  }

  async #objectOf({ path, fingerprint, aside }: FileToRemove): Promise<ObjectToRemove> {
    const operation = cannot(this, "delete", path);
    const { key } = await this.#removedPlace(path, operation);
    return { key, fingerprint, aside: await this.#asideOf(aside, operation), operation };
  }

  /** As `#target`, or of what lies aside. */
  #removedPlace(path: string, operation: string): Promise<Place> {
    return isUnlinkedPath(path) ? this.#place(path, operation) : this.#target(path, operation);
  }

  async #asideOf(aside: Aside | undefined, operation: string) {
    return aside && { key: (await this.#place(aside.path, operation)).key, must: aside.must };
  }

  async rename(from: string, to: string, how: Move & Going): Promise<{ aside: boolean }> {
    const operation = cannotRename(this, from, to);
    const { key: source } = await this.#target(from, operation);
    const { key: target } = await this.#target(to, operation);
    needOutside(from, to, operation);
    if (from === to) return { aside: false };
    const aside =
      how.aside?.must === true ? (await this.#place(how.aside.path, operation)).key : undefined;
    const moved =
      how.of === "file"
        ? await renameObject(this.#bucket, { source, target, aside }, how, operation)
        : {
            aside: false,
            wasThere: await renameBelow(this.#bucket, { source, target }, how, operation),
          };
    // It was done before, or cannot be.
    if (!moved.wasThere && (await this.stat(to)) === undefined) {
      throw new WeirError("NotFound", `${operation}: there is no ${shown(from)}`);
    }
    return { aside: moved.aside };
  }

  async mkdir(path: string, attributes?: UfsAttributes, going: Going = {}): Promise<void> {
    const operation = cannot(this, "make directory", path);
    needLasting(path, operation);
    const { key, isObject } = await this.#target(path, operation);
    if (isObject)
      throw new WeirError("InvalidArgument", `${operation}: it is the name of an object`);
    if ((await this.#bucket.head(key, operation)) !== undefined) {
      throw new WeirError("AlreadyExists", `${operation}: there is something that is no directory`);
    }
    await this.#putMarker(below(key), attributes ?? {}, going, operation);
  }

  /** Creates the marker of a directory, or changes the attributes of the existing one. */
  async #putMarker(
    key: string,
    attributes: UfsAttributes,
    going: Going,
    operation: string,
  ): Promise<void> {
    const head = await this.#bucket.head(key, operation);
    needPermit(going, operation);
    if (head === undefined) await this.#bucket.putEmpty(key, toMetadata(attributes), operation);
    else await setObjectAttributes(this.#bucket, { key, head }, attributes, going, operation);
  }

  async symlink(path: string, target: string, going: LinkOptions = {}): Promise<void> {
    const operation = cannot(this, "make symbolic link", path);
    needLasting(path, operation);
    needPermit(going, operation);
    const { key } = await this.#target(path, operation);
    const Metadata = { ...toMetadata(going.attributes ?? {}), ...linkMetadata(target, operation) };
    const object = { ...going, size: linkBytes, properties: { Metadata } };
    await this.#bucket.put(key, Readable.from([linkContent(Metadata)]), object, operation);
  }

  async setAttributes(
    path: string,
    attributes: UfsAttributes,
    going: Conditional = {},
  ): Promise<string | undefined> {
    const operation = cannot(this, "change attributes of", path);
    const { key, isObject } = await this.#place(path, operation);
    // The root of a bucket has no key to hold them.
    if (key === "" || !this.#bucket.options.attributes) return;
    if (path === "" || (!isObject && (await this.#bucket.hasBelow(key, operation)))) {
      await this.#putMarker(below(key), attributes, going, operation);
      return;
    }
    const head = await this.#bucket.head(key, operation);
    needExpected(going.expected, head && printOf(head), operation);
    // No error: a directory without a marker disappears with its last object.
    if (head === undefined) return;
    return setObjectAttributes(this.#bucket, { key, head }, attributes, going, operation);
  }

  checkWritable(): Promise<void> {
    return this.#bucket.checkWritable(`Cannot write to ${this.uri}`);
  }

  close(): Promise<void> {
    this.#bucket.close();
    return Promise.resolve();
  }

  /** As `#place`, of what can be changed. */
  async #target(path: string, operation: string): Promise<Place> {
    needBelowRoot(path, operation);
    componentsOf(path, operation);
    return this.#place(path, operation);
  }

  #place(path: string, operation: string): Promise<Place> {
    return placeOf(this.#bucket, this.#root, path, operation);
  }
}
