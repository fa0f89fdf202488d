/**
 * An in-memory object store that behaves like S3: equal bytes have equal ETags, times are whole
 * seconds, and a condition can name only an ETag. Hooks delay requests and lose responses.
 */
import { createHash } from "node:crypto";
import { bucketDefaults } from "../../../src/lib/default-rights.ts";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { toWeirError, WeirError } from "../../../src/lib/errors.ts";
import { requireExpected } from "../../../src/ufs/conditions.ts";
import { requirePermit } from "../../../src/ufs/errors.ts";
import { compareKeys } from "../../../src/ufs/object-store/keys.ts";
import type {
  ObjectProperties,
  PropertyRequests,
} from "../../../src/ufs/object-store/properties.ts";
import { type Head, type ListedPage, withMtime } from "../../../src/ufs/object-store/responses.ts";
import {
  type KeyRange,
  ObjectStore,
  type PutOptions,
} from "../../../src/ufs/object-store/store.ts";
import type { Conditional, ReadOptions } from "../../../src/ufs/types.ts";

export interface StoredObject {
  readonly content: Buffer;
  readonly head: Head;
}

type Method = "HEAD" | "GET" | "LIST" | "PUT" | "COPY" | "DELETE";

export class MemoryBucket extends ObjectStore {
  readonly root = "";
  readonly options = { attributes: true, defaults: bucketDefaults };
  readonly hasBatchDelete = true;
  readonly properties: PropertyRequests = {
    of: async ({ head: { ContentType, Metadata } }) => ({ ContentType, Metadata }),
    tagsOf: async () => ({}),
    setTags: async () => false,
  };
  readonly objects = new Map<string, StoredObject>();
  /** The requests that have arrived, as `METHOD key`. */
  readonly requests: string[] = [];
  /** Awaited before a change is sent. May throw. */
  beforeStep = async (): Promise<void> => undefined;
  /** Awaited while a change is on its way. It takes effect even if its sender dies meanwhile. */
  inFlight = async (): Promise<void> => undefined;
  /** Awaited after a change has taken effect. Throws to lose the response. */
  afterStep = async (): Promise<void> => undefined;
  readonly #nowMs: () => number;

  /** `nowMs` is the store's clock, which need not agree with any other. */
  constructor(nowMs: () => number) {
    super();
    this.#nowMs = nowMs;
  }

  /** Writes an object as another program does, without Weir's metadata. */
  writeFromOutside(key: string, content: string | Buffer): StoredObject {
    return this.#store(key, Buffer.from(content), {});
  }

  async head(key: string): Promise<Head | undefined> {
    this.requests.push(`HEAD ${key}`);
    return this.objects.get(key)?.head;
  }

  async get(key: string, { offset, length, fingerprint }: ReadOptions) {
    this.requests.push(`GET ${key}`);
    const { content, head } = this.#version(key, fingerprint);
    if (offset >= content.length) return undefined;
    const part = content.subarray(offset, offset + length);
    return { chunks: Readable.from([part]), length: part.length, fingerprint: head.ETag! };
  }

  async listPage({ prefix, delimiter, startAfter, token, limit }: KeyRange): Promise<ListedPage> {
    this.requests.push(`LIST ${prefix}`);
    const groupOf = (key: string) => {
      const at = delimiter === undefined ? -1 : key.indexOf(delimiter, prefix.length);
      return at < 0 ? undefined : key.slice(0, at + 1);
    };
    const matching = [...this.objects.keys()]
      .filter((key) => key.startsWith(prefix) && compareKeys(key, startAfter ?? "") > 0)
      .map((key) => groupOf(key) ?? key)
      .filter((name) => compareKeys(name, token ?? "") > 0);
    const all = [...new Set(matching)].sort(compareKeys);
    const page = all.slice(0, limit);
    const keys = page
      .filter((name) => groupOf(name) === undefined)
      .map((key) => {
        const { content, head } = this.objects.get(key)!;
        return { key, size: content.length, etag: head.ETag!, modified: head.LastModified };
      });
    const prefixes = page.filter((name) => groupOf(name) !== undefined);
    const lastKey = page.at(-1) ?? "";
    return { keys, prefixes, lastKey, token: all.length > limit ? lastKey : undefined };
  }

  async put(key: string, source: AsyncIterable<Uint8Array>, options: PutOptions): Promise<string> {
    const content = await buffer(source);
    return this.#write("PUT", key, options, () => this.#store(key, content, options.properties));
  }

  async putEmpty(key: string, Metadata: Record<string, string>): Promise<void> {
    await this.#change("PUT", key, () => this.#store(key, Buffer.alloc(0), { Metadata }));
  }

  copy(
    source: string,
    target: string,
    head: Head,
    _operation: string,
    given: ObjectProperties = head,
    options: Conditional = {},
  ): Promise<string> {
    const properties = { ...given, Metadata: withMtime(head, given.Metadata) };
    return this.#write("COPY", target, options, () =>
      this.#store(target, this.#version(source, head.ETag).content, properties),
    );
  }

  async delete(
    key: string,
    _operation: string,
    fingerprint?: string,
    onRefused?: () => void,
  ): Promise<void> {
    if (fingerprint === undefined && (await this.head(key)) === undefined) return;
    await this.#change("DELETE", key, () => {
      const etag = this.objects.get(key)?.head.ETag;
      if ((fingerprint ?? etag) === etag) this.objects.delete(key);
      else if (etag !== undefined) onRefused?.();
    });
  }

  toError(thrown: unknown, operation: string): WeirError {
    return toWeirError(thrown, operation);
  }

  checkWritable = async (): Promise<void> => undefined;
  close = (): void => undefined;

  async #write(method: Method, key: string, options: Conditional, store: () => StoredObject) {
    const operation = `Cannot write "${key}"`;
    await this.beforeStep();
    requirePermit(options, operation);
    const { head } = await this.#change(method, key, () => {
      requireExpected(options.expected, this.objects.get(key)?.head.ETag, operation);
      return store();
    });
    options.onWritten?.(Number(head.LastModified) / 1000);
    return head.ETag!;
  }

  async #change<T>(method: Method, key: string, apply: () => T): Promise<T> {
    await this.inFlight();
    this.requests.push(`${method} ${key}`);
    const result = apply();
    await this.afterStep();
    return result;
  }

  #version(key: string, etag: string | undefined): StoredObject {
    const object = this.objects.get(key);
    if (object === undefined) throw new WeirError("NotFound", `Cannot read "${key}": no such key`);
    if (etag !== undefined && etag !== object.head.ETag)
      throw new WeirError("Stale", `Cannot read "${key}": it has changed`);
    return object;
  }

  #store(key: string, content: Buffer, { ContentType, Metadata = {} }: ObjectProperties) {
    const ETag = createHash("md5").update(content).digest("hex");
    const LastModified = new Date(1000 * Math.floor(this.#nowMs() / 1000));
    const head = { ETag, LastModified, ContentLength: content.length, ContentType, Metadata };
    const object = { content, head };
    this.objects.set(key, object);
    return object;
  }
}
