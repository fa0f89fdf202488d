/**
 * Encrypts the objects in Weir's hidden directories, such as the trash. They have left the prefix
 * that protected them. A bucket has no private directories, and Weir cannot see all policies that
 * apply to it, so only encryption keeps them from readers who were denied the original.
 *
 * Invariant: an object's key alone decides whether it is encrypted (`isDisplacedPath`).
 */
import { WeirError } from "../../lib/errors.ts";
import { encryptHiddenOption, isDisplacedPath } from "../../lib/reserved-names.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { requireComplete } from "../errors.ts";
import type { Conditional, ReadOptions } from "../types.ts";
import { below } from "./keys.ts";
import { flagReader } from "./options.ts";
import type { ObjectProperties } from "./properties.ts";
import { type Head, objectFingerprint, withMtime } from "./responses.ts";
import { convertSectors, sectorBytes } from "./sector-cipher.ts";
import { type Download, ObjectStore, type PutOptions } from "./store.ts";

/** Returns the cluster's key for hidden objects. */
export type HiddenKey = () => Promise<string>;

/** A copy reads ranges of this size, so that no download is open while its upload waits. */
const copyRangeBytes = 4 * 1024 ** 2;
/** Nothing else ends a stalled copy: a rename has no timeout, and a request's ends with its headers. */
const idleTimeoutMs = 30_000;

/** Adds encryption to a store, unless there is no key or the mount's options turn it off. */
export function withEncryption(
  store: ObjectStore,
  hiddenKey: HiddenKey | undefined,
  options: Readonly<Record<string, string>>,
  refuse: (reason: string) => WeirError,
): ObjectStore {
  const isWanted = flagReader(options, refuse)(encryptHiddenOption, true);
  return isWanted && hiddenKey !== undefined ? new EncryptingStore(store, hiddenKey) : store;
}

class EncryptingStore extends ObjectStore {
  readonly root;
  readonly options;
  readonly properties;
  readonly hasBatchDelete;
  override readonly history;
  readonly #inner: ObjectStore;
  readonly #hiddenKey: HiddenKey;

  constructor(inner: ObjectStore, hiddenKey: HiddenKey) {
    super();
    this.#inner = inner;
    this.#hiddenKey = hiddenKey;
    this.root = inner.root;
    this.options = inner.options;
    this.properties = inner.properties;
    this.hasBatchDelete = inner.hasBatchDelete;
    this.history = inner.history;
  }

  head: ObjectStore["head"] = (...all) => this.#inner.head(...all);
  override describe: ObjectStore["describe"] = (...all) => this.#inner.describe(...all);
  listPage: ObjectStore["listPage"] = (...all) => this.#inner.listPage(...all);
  putEmpty: ObjectStore["putEmpty"] = (...all) => this.#inner.putEmpty(...all);
  delete: ObjectStore["delete"] = (...all) => this.#inner.delete(...all);
  override deleteMany: ObjectStore["deleteMany"] = (...all) => this.#inner.deleteMany(...all);
  toError: ObjectStore["toError"] = (...all) => this.#inner.toError(...all);
  checkWritable = (operation: string) => this.#inner.checkWritable(operation);
  override hasStorageClass: ObjectStore["hasStorageClass"] = (...all) =>
    this.#inner.hasStorageClass(...all);
  override abortUpload: ObjectStore["abortUpload"] = (...all) => this.#inner.abortUpload(...all);
  override enforces: ObjectStore["enforces"] = (condition) => this.#inner.enforces(condition);
  override mayHaveDirectories = () => this.#inner.mayHaveDirectories();
  override describesDownloads = () => this.#inner.describesDownloads();
  override unsafeNames = () => this.#inner.unsafeNames();
  override learnNames = async (path: string, operation: string) =>
    this.#inner.learnNames?.(path, operation);
  override pruneDirectories: Required<ObjectStore>["pruneDirectories"] = async (...all) =>
    this.#inner.pruneDirectories?.(...all);
  override listsEmptyPrefixes = async (operation: string) =>
    this.#inner.listsEmptyPrefixes?.(operation) ?? false;
  override requireListable = async (key: string, operation: string) =>
    this.#inner.requireListable?.(key, operation);
  override isVersioned = async (key: string, operation: string) =>
    this.#inner.isVersioned?.(key, operation) ?? false;
  override listSnapshot: Required<ObjectStore>["listSnapshot"] = async (...all) =>
    this.#inner.listSnapshot?.(...all);
  close = () => this.#inner.close();

  override describeWithChecksum(key: string, operation: string) {
    // The store's checksum is that of the encrypted bytes.
    return this.#encryptedPath(key) === undefined
      ? this.#inner.describeWithChecksum(key, operation)
      : this.#inner.describe(key, operation);
  }

  async get(key: string, wanted: ReadOptions): Promise<Download | undefined> {
    const path = this.#encryptedPath(key);
    if (path === undefined) return this.#inner.get(key, wanted);
    const secret = await this.#hiddenKey();
    const skipped = wanted.offset % sectorBytes;
    const offset = wanted.offset - skipped;
    const whole = Math.ceil((skipped + wanted.length) / sectorBytes) * sectorBytes;
    const body = await this.#inner.get(key, { ...wanted, offset, length: whole, into: undefined });
    if (body === undefined) return undefined;
    const length = Math.max(0, Math.min(wanted.length, body.length - skipped));
    const stored = completeChunks(body, `Cannot read "${key}"`);
    const plain = convertSectors("decrypt", { secret, path, offset }, stored);
    return { ...body, length, chunks: sliced(plain, { from: skipped, to: skipped + length }) };
  }

  async put(
    key: string,
    source: AsyncIterable<Uint8Array>,
    options: PutOptions,
    operation: string,
  ): Promise<string> {
    const path = this.#encryptedPath(key);
    const stored =
      path === undefined
        ? source
        : convertSectors("encrypt", { secret: await this.#hiddenKey(), path, offset: 0 }, source);
    // Each key has its own cipher stream, so encrypted parts cannot be copied, and have other checksums.
    const { base, digest }: Partial<PutOptions> = path === undefined ? options : {};
    return this.#inner.put(key, stored, { ...options, base, digest }, operation);
  }

  async copy(
    source: string,
    target: string,
    head: Head,
    operation: string,
    given?: ObjectProperties,
    options: Conditional = {},
  ): Promise<string | undefined> {
    const size = head.ContentLength ?? 0;
    if (size === 0 || this.#encryptedPath(source) === this.#encryptedPath(target))
      return this.#inner.copy(source, target, head, operation, given, options);
    const own = given ?? (await this.properties.of({ key: source, head }, operation));
    const properties = { ...own, Metadata: withMtime(head, own.Metadata) };
    const fingerprint = objectFingerprint(head);
    const contentId = JSON.stringify([source, fingerprint, head.LastModified]);
    const { signal, permit, expected, onWritten, onProgress } = options;
    const content = this.#ranges(
      source,
      { length: size, fingerprint, signal },
      onProgress,
      operation,
    );
    // Each part is downloaded first.
    const pace = (bytes = 0) => options.pace?.(2 * bytes);
    const upload = { signal, permit, pace, expected, onWritten, size, properties, contentId };
    return this.put(target, content, upload, operation);
  }

  async *#ranges(
    key: string,
    whole: Omit<ReadOptions, "offset">,
    onProgress: Conditional["onProgress"],
    operation: string,
  ) {
    for (let offset = 0; offset < whole.length; offset += copyRangeBytes) {
      const length = Math.min(copyRangeBytes, whole.length - offset);
      yield await this.#range(key, { ...whole, offset, length }, operation);
      onProgress?.(Math.floor((offset + length) / 1024 ** 2));
    }
  }

  async #range(key: string, wanted: ReadOptions, operation: string): Promise<Uint8Array> {
    for (let retry: Retry | undefined; ;) {
      const idle = new AbortController();
      const timer = setTimeout(() => idle.abort(), idleTimeoutMs);
      const signal = wanted.signal ? AbortSignal.any([wanted.signal, idle.signal]) : idle.signal;
      try {
        const chunks: Uint8Array[] = [];
        for await (const chunk of (await this.get(key, { ...wanted, signal }))?.chunks ?? []) {
          chunks.push(chunk);
          timer.refresh();
        }
        const bytes = Buffer.concat(chunks);
        requireComplete(wanted.length - bytes.length, operation);
        return bytes;
      } catch (thrown) {
        const error = idle.signal.aborted
          ? new WeirError("Unavailable", `${operation}: the download has stalled`)
          : this.toError(thrown, operation, wanted.signal);
        retry ??= new Retry(policies.download);
        if (error.code !== "Unavailable" || !(await retry.again())) throw error;
      } finally {
        clearTimeout(timer);
      }
    }
  }

  /** Returns the key's path below the mount's root, if its object is encrypted. */
  #encryptedPath(key: string): string | undefined {
    const path = key.slice(below(this.root).length);
    return isDisplacedPath(path) ? path : undefined;
  }
}

/** Fails if a download ends early, because part of a sector would decrypt to other bytes. */
async function* completeChunks({ chunks, length }: Download, operation: string) {
  let missing = length;
  for await (const chunk of chunks) {
    missing -= chunk.length;
    yield chunk;
  }
  requireComplete(missing, operation);
}

async function* sliced(chunks: AsyncIterable<Uint8Array>, range: { from: number; to: number }) {
  let offset = 0;
  for await (const chunk of chunks) {
    const piece = chunk.subarray(Math.max(0, range.from - offset), Math.max(0, range.to - offset));
    offset += chunk.length;
    if (piece.length > 0) yield piece;
  }
}
