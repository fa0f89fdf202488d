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
import { mostHoleBytes, needFewHoles } from "../holes.ts";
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
  const most = mostHoleBytes(
    options,
    (why) => new WeirError("InvalidArgument", `Cannot use ${uri}: ${why}`),
  );
  const bucketOptions = bucketOptionsOf(options, uri, Object.values(sdk.StorageClass));
  const client = await clientOf(sdk, options, uri, bucketOptions);
  const store = new Bucket({ sdk, client, bucket, root: prefix, nowMs, warn }, bucketOptions);
  return new S3FileSystem(uri, store, { root: prefix, mostHoleBytes: most });
}

class S3FileSystem implements UnderFileSystem {
  readonly uri: string;
  readonly readOnly = false;
  readonly #bucket: Bucket;
  /** The key of the mount's root. */
  readonly #root: string;
  readonly #mostHoleBytes: number;

  constructor(
    uri: string,
    bucket: Bucket,
    of: { readonly root: string; readonly mostHoleBytes: number },
  ) {
    this.uri = uri;
    this.#bucket = bucket;
    this.#root = of.root;
    this.#mostHoleBytes = of.mostHoleBytes;
  }

  async list(path: string, options: ListOptions): Promise<UfsPage> {
    const doing = cannot(this, "list", path);
    const { key } = await this.#place(path, doing);
    const page = await listBelow(this.#bucket, key, options, doing);
    if (page !== undefined) return page;
    if (path !== "" && (await this.stat(path))?.kind !== "directory") {
      throw new WeirError("NotFound", `${doing}: there is no such directory`);
    }
    return { entries: [], last: true };
  }

  async stat(path: string): Promise<UfsStat | undefined> {
    const doing = cannot(this, "stat", path);
    const { key, isObject } = await this.#place(path, doing);
    if (isObject) return this.#statObject(key, doing);
    const [object, hasBelow] = await Promise.all([
      path === "" ? undefined : this.#statObject(key, doing),
      path === "" ? true : this.#bucket.hasBelow(key, doing),
    ]);
    // With something below it, what has the name is the directory.
    if (!hasBelow) return object;
    if (key === "" || !this.#bucket.options.attributes) return directory;
    const marker = await this.#describe(below(key), doing);
    const attributes = fromMetadata(marker?.Metadata ?? {});
    return {
      ...directory,
      mode: attributes.mode ?? directory.mode,
      uid: attributes.uid ?? directory.uid,
      gid: attributes.gid ?? directory.gid,
      mtime: attributes.mtime ?? timestampOf(marker?.LastModified),
    };
  }

  async #statObject(key: string, doing: string): Promise<UfsStat | undefined> {
    const head = await this.#describe(key, doing);
    return head && statOf(head, this.#bucket.options.attributes);
  }

  /**
   * Sends a HEAD. An object that can be listed but not read (403, or 400 if it needs the customer's
   * key) is described from the listing. Its mode is unknown, so such a file is private to root.
   */
  async #describe(key: string, doing: string): ReturnType<Bucket["head"]> {
    try {
      return await this.#bucket.head(key, doing);
    } catch (thrown) {
      if (![400, 403].includes(httpStatusOf((thrown as Error).cause) ?? 0)) throw thrown;
      const [listed] = (await this.#bucket.list({ prefix: key, limit: 1 }, doing)).keys;
      if (listed?.key !== key) throw thrown;
      const { etag: ETag, size: ContentLength, modified: LastModified } = listed;
      const Metadata = key.endsWith("/") ? {} : toMetadata({ mode: 0o600 });
      return { ETag, ContentLength, LastModified, Metadata, $metadata: {} };
    }
  }

  async propertiesOf(path: string): Promise<PortableProperties | undefined> {
    const doing = cannot(this, "stat", path);
    const properties = await this.#propertiesAt((await this.#place(path, doing)).key, doing);
    return properties && toPortable(properties);
  }

  async #propertiesAt(
    key: string,
    doing: string,
    signal?: AbortSignal,
  ): Promise<ObjectProperties | undefined> {
    const head = await this.#bucket.head(key, doing, signal);
    return head && this.#bucket.properties.of({ key, head }, doing);
  }

  /** Returns the properties for new content at a key: the old object's, with new attributes. */
  async #propertiesFor(
    key: string,
    options: WriteOptions,
    doing: string,
  ): Promise<ObjectProperties> {
    const old =
      options.properties === undefined
        ? ((await this.#propertiesAt(key, doing, options.signal)) ?? {})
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
    const doing = cannot(this, "stat", path);
    const { key } = await this.#place(path, doing);
    const head = await this.#bucket.head(key, doing);
    if (head === undefined || printOf(head) !== fingerprint) return [];
    return formerOf(this.#bucket, { key, head }, doing);
  }

  async *read(path: string, options: ReadOptions): AsyncIterable<Uint8Array> {
    const doing = cannot(this, "read", path);
    let { key } = await this.#place(path, doing);
    const replaced = replacedKey(key);
    const { signal } = options;
    let { offset, length, fingerprint } = options;
    let failures = 0;
    while (length > 0) {
      refuseIfAborted(signal, doing);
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
          throw new WeirError("Unavailable", `${doing}: the store broke off ${length} bytes early`);
        }
      } catch (thrown) {
        const error = s3Error(thrown, doing, signal);
        const isOther = hasCode(error, "Stale", "NotFound") && received === 0;
        const copy = isOther
          ? await this.#copyOf({ key, replaced, fingerprint }, doing)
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
    doing: string,
  ): Promise<{ key: string; fingerprint: string } | undefined> {
    for (const key of new Set([of.key, of.replaced])) {
      const found = await findKnown(this.#bucket, key, of.fingerprint, doing);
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
    const doing = cannot(this, "write", path);
    needLasting(path, doing);
    const { key } = await this.#target(path, doing);
    await needFewHoles(options, this.#mostHoleBytes, doing);
    const { size, signal, permit, keeps, aside, expected } = options;
    const replaced = replacedKey(key);
    if (keeps !== undefined && replaced !== undefined) {
      const found = await findKnown(this.#bucket, key, keeps, doing);
      if (found !== undefined) await keep(this.#bucket, found, replaced, options, doing);
    }
    const properties = await this.#propertiesFor(key, options, doing);
    return this.#bucket.put(
      key,
      source,
      { size, properties, signal, permit, aside, expected },
      doing,
    );
  }

  async forgetReplaced(path: string, fingerprint: string): Promise<void> {
    const doing = cannot(this, "forget what was replaced at", path);
    const key = replacedKey((await this.#target(path, doing)).key);
    const kept = await findKnown(this.#bucket, key, fingerprint, doing);
    if (kept !== undefined) await this.#bucket.delete(kept.key, doing);
  }

  async delete(path: string, what: Removal & Going): Promise<FileEnd> {
    const doing = cannot(this, "delete", path);
    const { key } = await this.#removedPlace(path, doing);
    if (what.of === "file") {
      const aside = await this.#asideOf(what.aside, doing);
      return removeObject(this.#bucket, key, { ...what, aside }, doing);
    }
    await removeEmpty(this.#bucket, key, what, doing);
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
    const doing = cannot(this, "delete", path);
    const { key } = await this.#removedPlace(path, doing);
    return { key, fingerprint, aside: await this.#asideOf(aside, doing), doing };
  }

  /** As `#target`, or of what lies aside. */
  #removedPlace(path: string, doing: string): Promise<Place> {
    return isUnlinkedPath(path) ? this.#place(path, doing) : this.#target(path, doing);
  }

  async #asideOf(aside: Aside | undefined, doing: string) {
    return aside && { key: (await this.#place(aside.path, doing)).key, must: aside.must };
  }

  async rename(from: string, to: string, how: Move & Going): Promise<{ aside: boolean }> {
    const doing = cannotRename(this, from, to);
    const { key: source } = await this.#target(from, doing);
    const { key: target } = await this.#target(to, doing);
    needOutside(from, to, doing);
    if (from === to) return { aside: false };
    const aside =
      how.aside?.must === true ? (await this.#place(how.aside.path, doing)).key : undefined;
    const moved =
      how.of === "file"
        ? await renameObject(this.#bucket, { source, target, aside }, how, doing)
        : {
            aside: false,
            wasThere: await renameBelow(this.#bucket, { source, target }, how, doing),
          };
    // It was done before, or cannot be.
    if (!moved.wasThere && (await this.stat(to)) === undefined) {
      throw new WeirError("NotFound", `${doing}: there is no ${shown(from)}`);
    }
    return { aside: moved.aside };
  }

  async mkdir(path: string, attributes?: UfsAttributes, going: Going = {}): Promise<void> {
    const doing = cannot(this, "make directory", path);
    needLasting(path, doing);
    const { key, isObject } = await this.#target(path, doing);
    if (isObject) throw new WeirError("InvalidArgument", `${doing}: it is the name of an object`);
    if ((await this.#bucket.head(key, doing)) !== undefined) {
      throw new WeirError("AlreadyExists", `${doing}: there is something that is no directory`);
    }
    await this.#putMarker(below(key), attributes ?? {}, going, doing);
  }

  /** Creates the marker of a directory, or changes the attributes of the existing one. */
  async #putMarker(
    key: string,
    attributes: UfsAttributes,
    going: Going,
    doing: string,
  ): Promise<void> {
    const head = await this.#bucket.head(key, doing);
    needPermit(going, doing);
    if (head === undefined) await this.#bucket.putEmpty(key, toMetadata(attributes), doing);
    else await setObjectAttributes(this.#bucket, { key, head }, attributes, going, doing);
  }

  async symlink(path: string, target: string, going: LinkOptions = {}): Promise<void> {
    const doing = cannot(this, "make symbolic link", path);
    needLasting(path, doing);
    needPermit(going, doing);
    const { key } = await this.#target(path, doing);
    const Metadata = { ...toMetadata(going.attributes ?? {}), ...linkMetadata(target, doing) };
    const object = { ...going, size: linkBytes, properties: { Metadata } };
    await this.#bucket.put(key, Readable.from([linkContent(Metadata)]), object, doing);
  }

  async setAttributes(
    path: string,
    attributes: UfsAttributes,
    going: Conditional = {},
  ): Promise<string | undefined> {
    const doing = cannot(this, "change attributes of", path);
    const { key, isObject } = await this.#place(path, doing);
    // The root of a bucket has no key to hold them.
    if (key === "" || !this.#bucket.options.attributes) return;
    if (path === "" || (!isObject && (await this.#bucket.hasBelow(key, doing)))) {
      await this.#putMarker(below(key), attributes, going, doing);
      return;
    }
    const head = await this.#bucket.head(key, doing);
    needExpected(going.expected, head && printOf(head), doing);
    // No error: a directory without a marker disappears with its last object.
    if (head === undefined) return;
    return setObjectAttributes(this.#bucket, { key, head }, attributes, going, doing);
  }

  checkWritable(): Promise<void> {
    return this.#bucket.checkWritable(`Cannot write to ${this.uri}`);
  }

  close(): Promise<void> {
    this.#bucket.close();
    return Promise.resolve();
  }

  /** As `#place`, of what can be changed. */
  async #target(path: string, doing: string): Promise<Place> {
    needBelowRoot(path, doing);
    componentsOf(path, doing);
    return this.#place(path, doing);
  }

  #place(path: string, doing: string): Promise<Place> {
    return placeOf(this.#bucket, this.#root, path, doing);
  }
}
