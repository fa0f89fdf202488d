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
 * `setAttributes` changes nothing: S3 can change metadata only by copying the object, so attributes are those of the
 * write.
 *
 * | what | where |
 * |---|---|
 * | how paths, kinds and attributes are said in keys and metadata | s3-places.ts, s3-keys.ts, s3-names.ts |
 * | requests, and what is answered | s3-bucket.ts, s3-answers.ts, s3-upload.ts, s3-copy.ts, s3-client.ts |
 * | what makes requests safe to repeat, and leaves nothing behind | retries.ts, s3-fence.ts, s3-parts.ts |
 * | how a copy with another etag is known | s3-former.ts |
 * | what takes several of them | s3-listing.ts, s3-removal.ts, s3-rename.ts |
 */
import { hasCode, toWeirError, WeirError } from "../lib/errors.ts";
import { markPassing } from "../lib/passing-bytes.ts";
import { isUnlinkedPath } from "../lib/store-names.ts";
import { needPermit, refuseIfAborted, s3Error } from "./errors.ts";
import {
  cannot,
  cannotRename,
  componentsOf,
  needBelowRoot,
  needLasting,
  needOutside,
  shown,
} from "./paths.ts";
import { mostHoleBytes, needFewHoles } from "./holes.ts";
import { inParallel } from "./in-parallel.ts";
import { directory, printOf, statOf } from "./s3-answers.ts";
import { Bucket } from "./s3-bucket.ts";
import { clientOf } from "./s3-client.ts";
import { below, fromMetadata, linkMetadata, replacedKey, toMetadata } from "./s3-keys.ts";
import { type ObjectToRemove, removeObjects } from "./s3-files-removal.ts";
import { dropNotesBelow, findKnown, formerOf, keep } from "./s3-former.ts";
import { listBelow } from "./s3-listing.ts";
import { type Place, placeOf } from "./s3-places.ts";
import { removeEmpty, removeObject } from "./s3-removal.ts";
import { renameBelow, renameObject } from "./s3-rename.ts";
import type {
  Aside,
  Conditional,
  FileEnd,
  FileToRemove,
  Going,
  ListOptions,
  Move,
  ReadOptions,
  Removal,
  UfsAttributes,
  UfsPage,
  UfsStat,
  UnderFileSystem,
  WriteOptions,
} from "./types.ts";

/** A body that breaks off is asked for again from where it stopped, so many times without a byte in between. */
const bodyAttempts = 4;

/** @throws WeirError `InvalidArgument` for options that make no sense; the store is not contacted */
export async function openS3(
  { bucket, prefix }: { readonly bucket: string; readonly prefix: string },
  options: Readonly<Record<string, string>>,
  nowMs: () => number = Date.now,
): Promise<UnderFileSystem> {
  const uri = prefix === "" ? `s3://${bucket}` : `s3://${bucket}/${prefix}`;
  const sdk = await import("@aws-sdk/client-s3");
  const most = mostHoleBytes(
    options,
    (why) => new WeirError("InvalidArgument", `Cannot use ${uri}: ${why}`),
  );
  const client = await clientOf(sdk, options, uri);
  const store = new Bucket({ sdk, client, bucket, root: prefix, nowMs });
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
    if (isObject) {
      const object = await this.#bucket.head(key, doing);
      return object === undefined ? undefined : statOf(object);
    }
    const [head, hasBelow] = await Promise.all([
      path === "" ? undefined : this.#bucket.head(key, doing),
      path === "" ? true : this.#bucket.hasBelow(key, doing),
    ]);
    // With something below it, what has the name is the directory.
    if (!hasBelow) return head === undefined ? undefined : statOf(head);
    const marker = key === "" ? undefined : await this.#bucket.head(below(key), doing);
    const attributes = fromMetadata(marker?.Metadata ?? {});
    return {
      ...directory,
      mode: attributes.mode ?? directory.mode,
      uid: attributes.uid ?? directory.uid,
      gid: attributes.gid ?? directory.gid,
      mtime: attributes.mtime ?? directory.mtime,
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
    const metadata = toMetadata(options.attributes ?? {});
    return this.#bucket.put(
      key,
      source,
      { size, metadata, signal, permit, aside, expected },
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
    if (what.of === "tree") {
      await this.#bucket.deleteBelow(key, what, doing);
      await dropNotesBelow(this.#bucket, key, what, doing);
    } else {
      await removeEmpty(this.#bucket, key, what, doing);
    }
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
    needPermit(going, doing);
    await this.#bucket.putEmpty(below(key), toMetadata(attributes ?? {}), doing);
  }

  async symlink(path: string, target: string, going: Conditional = {}): Promise<void> {
    const doing = cannot(this, "make symbolic link", path);
    needLasting(path, doing);
    needPermit(going, doing);
    const { key } = await this.#target(path, doing);
    await this.#bucket.putEmpty(key, linkMetadata(target, doing), doing, going);
  }

  setAttributes(): Promise<undefined> {
    return Promise.resolve(undefined);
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
