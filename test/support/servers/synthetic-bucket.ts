/**
 * A read-only S3 endpoint whose objects are computed, so that data sets of any size need no
 * storage. It counts what a client costs. It checks no signature: correctness is tested on real
 * servers.
 *
 * The bucket of a `DataSet` holds the keys `d0000000/f000000000` and so on. Every 4 KiB of an object
 * start with the file's number and their own number (two little-endian uint32).
 */
import { createHash } from "node:crypto";
import { once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { pipeline } from "node:stream/promises";
import { setTimeout as sleep } from "node:timers/promises";

export interface DataSet {
  readonly files: number;
  readonly perDirectory: number;
  readonly fileBytes: number;
  /** The end of every key, such as `.npz`. */
  readonly suffix?: string;
  /** User metadata of every object, without the `x-amz-meta-` prefix. */
  readonly metadata?: Readonly<Record<string, string>>;
  /** Replaces the computed content of every object. */
  readonly content?: Buffer;
  /** Replaces the computed keys, sizes and contents. See `setOf`. */
  readonly objects?: readonly (readonly [key: string, content: Buffer])[];
  /** Is part of every ETag, so changing it replaces all objects. */
  readonly generation?: number;
  /** So many of the first objects have another ETag. */
  readonly replaced?: number;
}

export interface BucketCounts {
  list: number;
  head: number;
  get: number;
  other: number;
  /** Requests of all kinds. */
  requests: number;
  /** Object bytes sent. */
  bytes: number;
  maxInFlight: number;
}

export interface BucketOptions {
  /** The address to listen on. Default: loopback. */
  readonly host?: string;
  /** Delay before each response. */
  readonly latencyMs?: number;
  /** Rate limit of each response. */
  readonly bytesPerSecond?: number;
}

const stampEveryBytes = 4096;
const chunkBytes = 64 * stampEveryBytes;
/** read-costs/reader.py computes the same bytes. */
const filler = createHash("shake128", { outputLength: stampEveryBytes }).digest();
const modified = new Date("2024-01-01T00:00:00Z");

export class SyntheticBucket {
  readonly #options: BucketOptions;
  readonly #sets = new Map<string, DataSet>();
  readonly #server = createServer({ keepAliveTimeout: 60_000 }, (request, response) => {
    this.#counts.maxInFlight = Math.max(this.#counts.maxInFlight, ++this.#inFlight);
    void this.#serve(request, response)
      .catch(() => response.destroy())
      .finally(() => this.#inFlight--);
  });
  /** Delays a request until the returned promise resolves. `path` is its key or prefix. */
  gate: ((path: string) => Promise<unknown> | undefined) | undefined;
  #counts = noCounts();
  #inFlight = 0;
  #barrier: ((offset: number) => Promise<void> | undefined) | undefined;

  private constructor(options: BucketOptions) {
    this.#options = options;
  }

  static async start(options: BucketOptions = {}): Promise<SyntheticBucket> {
    const bucket = new SyntheticBucket(options);
    await once(bucket.#server.listen(0, options.host ?? "127.0.0.1"), "listening");
    return bucket;
  }

  get endpoint(): string {
    const { address, port } = this.#server.address() as AddressInfo;
    return `http://${address}:${port}`;
  }

  /** The options with which Weir mounts a bucket of this server. */
  get mountOptions(): Record<string, string> {
    return { endpoint: this.endpoint, anonymous: "true" };
  }

  get inFlight(): number {
    return this.#inFlight;
  }

  /** The counts since the last `takeCounts`. */
  get counts(): Readonly<BucketCounts> {
    return { ...this.#counts };
  }

  /** Serves a data set and returns the name of its bucket. */
  add(set: DataSet): string {
    const name = `set-${this.#sets.size + 1}`;
    this.#sets.set(name, set);
    return name;
  }

  /** Holds GETs from `fromOffset` on, until `count` of them with different offsets have arrived. */
  holdUntilConcurrent({ fromOffset, count }: { fromOffset: number; count: number }): void {
    const offsets = new Set<number>();
    let resolve: () => void;
    const promise = new Promise<void>((each) => (resolve = each));
    this.#barrier = (offset) => {
      if (offset < fromOffset) return undefined;
      if (offsets.add(offset).size === count) resolve();
      return promise;
    };
    void promise.then(() => (this.#barrier = undefined));
  }

  /** Returns the counts and resets them. */
  takeCounts(): BucketCounts {
    const counts = this.#counts;
    this.#counts = noCounts();
    return counts;
  }

  async close(): Promise<void> {
    this.#server.close().closeAllConnections();
    await once(this.#server, "close");
  }

  async #serve(request: IncomingMessage, response: ServerResponse): Promise<unknown> {
    const url = new URL(request.url!, this.endpoint);
    const [, name = "", key = ""] = /^\/([^/]*)\/?(.*)$/s.exec(decodeURIComponent(url.pathname))!;
    const kinds = { HEAD: "head", GET: key === "" ? "list" : "get" } as const;
    const kind = kinds[request.method as keyof typeof kinds] ?? "other";
    this.#counts[kind]++;
    this.#counts.requests++;
    await this.gate?.(url.searchParams.get("prefix") ?? key);
    if (this.#options.latencyMs) await sleep(this.#options.latencyMs);

    const xml = (status: number, body: string) =>
      response.writeHead(status, { "content-type": "application/xml" }).end(body);
    const fail = (status: number, code: string) => xml(status, tag("Error", tag("Code", code)));
    const set = this.#sets.get(name);
    if (set === undefined) return fail(404, "NoSuchBucket");
    if (request.method !== "GET" && request.method !== "HEAD") return fail(403, "AccessDenied");
    if (key === "") return xml(200, kind === "list" ? listing(name, set, url.searchParams) : "");
    const file = firstAtLeast(set, key);
    if (file >= set.files || keyOf(set, file) !== key) return fail(404, "NoSuchKey");
    const etag = etagOf(set, file);
    if ((request.headers["if-match"] ?? etag) !== etag) return fail(412, "PreconditionFailed");

    const size = sizeOf(set, file);
    const [range, first, last] = /^bytes=(\d*)-(\d*)$/.exec(request.headers.range ?? "") ?? [];
    const from = !range ? 0 : first ? Number(first) : Math.max(0, size - Number(last));
    const to = first && last ? Math.min(size, Number(last) + 1) : size;
    if (range && from >= to) return fail(416, "InvalidRange");
    await this.#barrier?.(from);
    for (const [field, value] of Object.entries(set.metadata ?? {})) {
      response.setHeader(`x-amz-meta-${field}`, value);
    }
    response.writeHead(range ? 206 : 200, {
      etag,
      "last-modified": modified.toUTCString(),
      "content-length": to - from,
      ...(range && { "content-range": `bytes ${from}-${to - 1}/${size}` }),
    });
    return pipeline(kind === "get" ? this.#body(set, file, from, to) : [], response);
  }

  async *#body(set: DataSet, file: number, from: number, to: number): AsyncIterable<Buffer> {
    const { bytesPerSecond = Number.POSITIVE_INFINITY } = this.#options;
    const beganMs = performance.now();
    for (let at = from; at < to; at += chunkBytes) {
      const earlyMs = beganMs + ((at - from) / bytesPerSecond) * 1000 - performance.now();
      if (earlyMs > 1) await sleep(earlyMs);
      const length = Math.min(chunkBytes, to - at);
      this.#counts.bytes += length;
      const content = set.objects?.[file]![1] ?? set.content;
      yield content?.subarray(at, at + length) ?? contentOf(file, at, length);
    }
  }
}

/** Returns a data set of the given contents, by their keys. */
export function setOf(contents: Readonly<Record<string, Buffer>>): DataSet {
  const objects = Object.entries(contents).sort(([a], [b]) => (a < b ? -1 : 1));
  return { files: objects.length, perDirectory: objects.length, fileBytes: 0, objects };
}

function sizeOf({ objects, fileBytes }: DataSet, file: number): number {
  return objects?.[file]![1].length ?? fileBytes;
}

export function keyOf(
  set: Pick<DataSet, "perDirectory" | "suffix" | "objects">,
  file: number,
): string {
  const { perDirectory, suffix = "", objects } = set;
  if (objects !== undefined) return objects[file]![0];
  return `d${padded(Math.floor(file / perDirectory), 7)}/f${padded(file, 9)}${suffix}`;
}

/** Returns `length` bytes of a computed object. */
export function contentOf(file: number, offset: number, length: number): Buffer {
  const skipped = offset % stampEveryBytes;
  const units = Math.ceil((skipped + length) / stampEveryBytes);
  const bytes = Buffer.allocUnsafe(units * stampEveryBytes).fill(filler);
  for (let unit = 0; unit < units; unit++) {
    bytes.writeUInt32LE(file, unit * stampEveryBytes);
    bytes.writeUInt32LE((offset - skipped) / stampEveryBytes + unit, unit * stampEveryBytes + 4);
  }
  return bytes.subarray(skipped, skipped + length);
}

/** Returns the number of the first file whose key is not less than `bound`. */
function firstAtLeast(set: DataSet, bound: string): number {
  let low = 0;
  let high = set.files;
  while (low < high) {
    const middle = Math.floor((low + high) / 2);
    if (keyOf(set, middle) < bound) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** Answers both versions of ListObjects. */
function listing(name: string, set: DataSet, query: URLSearchParams): string {
  const prefix = query.get("prefix") ?? "";
  const delimiter = query.get("delimiter");
  const limit = Math.min(1000, Number(query.get("max-keys") ?? 1000));
  const after = query.get("continuation-token") ?? query.get("start-after") ?? query.get("marker");
  let file = Math.max(firstAtLeast(set, prefix), firstAtLeast(set, `${after ?? ""}\0`));
  const hasMore = () => file < set.files && keyOf(set, file).startsWith(prefix);
  const rows: string[] = [];
  while (hasMore() && rows.length < limit) {
    const key = keyOf(set, file);
    const common = key.slice(0, delimiter ? key.indexOf(delimiter, prefix.length) + 1 : 0);
    if (common === "") {
      const fields = { Key: key, LastModified: modified.toISOString(), ETag: etagOf(set, file) };
      rows.push(tag("Contents", tags({ ...fields, Size: sizeOf(set, file++) })));
    } else {
      rows.push(tag("CommonPrefixes", tag("Prefix", common)));
      file = firstAtLeast(set, `${common}~`);
    }
  }
  const next = query.has("list-type") ? "NextContinuationToken" : "NextMarker";
  const head = { Name: name, Prefix: prefix, KeyCount: rows.length, IsTruncated: hasMore() };
  const token = hasMore() ? tag(next, keyOf(set, file - 1)) : "";
  return tag("ListBucketResult", tags(head) + token + rows.join(""));
}

function noCounts(): BucketCounts {
  return { list: 0, head: 0, get: 0, other: 0, requests: 0, bytes: 0, maxInFlight: 0 };
}

/** The ETag of a multipart upload, which no client takes for an MD5 of the content. */
function etagOf({ generation = 0, replaced = 0 }: DataSet, file: number): string {
  return `"${padded(generation, 10)}${padded(file, 20)}${file < replaced ? "cd" : "ab"}-2"`;
}

function padded(number: number, width: number): string {
  return String(number).padStart(width, "0");
}

function tag(name: string, text: string | number | boolean): string {
  return `<${name}>${text}</${name}>`;
}

function tags(fields: Readonly<Record<string, string | number | boolean>>): string {
  return Object.entries(fields)
    .map(([name, text]) => tag(name, text))
    .join("");
}
