/**
 * Has the workers load a model's weights as soon as a program reads a tensor. A loader reads all of
 * them, but by page faults, in the order of its modules, and often from several processes. By the time
 * that read-ahead.ts or load-ahead.ts has seen enough of this, many round trips have passed. Weights are
 * therefore recognized by their file names, and the shards of a model share one account.
 *
 * Invariants
 * 1. A footer and a scan that starts like `head` load nothing, and a header only those of the next shards.
 * 2. Loading stops at `loadRatio` times the bytes of tensors that were read.
 * 3. No page is requested twice while its shard stays open.
 */
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { ReadRange } from "../file-system.ts";
import { type LoadSource, regionBytes } from "./load-ahead.ts";
import { PageSet } from "./page-set.ts";
import type { ReadBudget } from "./read-budget.ts";
import { jitterBytes } from "./streams.ts";
import { maxWindowBytes } from "./window-size.ts";

const MiB = 1024 * 1024;
const weightsPaths = [
  /\.(?:safetensors|gguf|distcp|pt|pth|ckpt|onnx(?:[._]data(?:_\d+)?)?)$/,
  /(?:pytorch_model|(?:^|\/)ggml-)[^/]*\.bin$/,
  // The caches of the Hugging Face Hub and of Ollama name their files by their hashes.
  /(?:^|\/)models--[^/]+\/blobs\/[^/]+$/,
  /(?:^|\/)blobs\/sha256-[\da-f]{64}$/,
];
/** The part of a path in which the shards of one model differ. */
const shardNumber = /\d+(?=-of-\d+\.\w+$)|__\d+_\d+(?=\.distcp$)|(?<=\/blobs\/)[^/]+$/;
/** Only these shards are known to follow each other. */
const numberedPath = /-of-\d+\.\w+$/;
/** The kernel's read-ahead extends a read of a header, or of a zip file's directory, this far. */
const edgeBytes = 4 * MiB;
/** The kernel starts with less for a small read(2), and with at least this for a page fault. */
const minFaultBytes = 128 * 1024;
/** The kernel reads two windows ahead of one thread. More bytes in flight mean several threads. */
const maxKernelBytes = 5 * MiB;
const loadRatio = 16;
/** A cloud serves each request slowly. This is half of what a worker sends to one UFS. */
const maxRequests = 128;
/**
 * The first round of requests is for single pages, so that the reader soon goes on. Later ones are larger,
 * because `maxRequests` would otherwise limit the speed, and each costs the worker as much as a MiB.
 */
const requestSizes = [
  { untilBytes: maxRequests * pageBytes, pages: 1 },
  { untilBytes: 64 * MiB, pages: MiB / pageBytes },
  { untilBytes: Infinity, pages: (2 * MiB) / pageBytes },
];
const headersAhead = 4;
const headerRequestPages = 2;
/** After this time without a read of a tensor, the load of a model is over. */
const idleMs = 5000;

export interface ShardSource extends LoadSource {
  /** Opens the file with the next name, if finding that is cheap. Never rejects. */
  openNext(): Promise<NextShard | undefined>;
}

interface NextShard {
  readonly layout: FileLayout;
  readonly source: ShardSource;
}

type Limits = Pick<ReadBudget, "clock" | "cacheBytes">;

/** The models that a client has read lately. */
export class ModelLoads {
  readonly #models = lru<string, Model>(16);
  readonly #limits: Limits;

  constructor(limits: Limits) {
    this.#limits = limits;
  }

  /** Returns a new state for a file, if it has weights. */
  open(layout: FileLayout): Shard | undefined {
    const key = modelKeyOf(layout);
    if (key === undefined) return undefined;
    const model = this.#models.get(key) ?? new Model(key, this.#limits);
    this.#models.set(key, model);
    return model.open(layout);
  }
}

function modelKeyOf({ ufs }: FileLayout): string | undefined {
  if (ufs === undefined || !weightsPaths.some((each) => each.test(ufs.path))) return undefined;
  return `${ufs.mountId} ${ufs.path.replace(shardNumber, "")}`;
}

/** The state of one version of a file of weights, which its open handles share. */
export class Shard {
  readonly inode: InodeId;
  readonly version: number;
  readonly #size: number;
  readonly #model: Model;
  readonly #tensors = new PageSet();
  /** The pages that were read, fetched or loaded. */
  readonly #requested = new PageSet();
  /** How far each handle has read, as long as it reads like `head`. After that, -Infinity. */
  readonly #scans = new WeakMap<ShardSource, number>();
  #latest: { readonly position: number; readonly source: ShardSource } | undefined;
  #hasOpenedNext = false;
  /** The stripe around which the last search has found nothing to load. */
  #exhausted: number | undefined;

  /** `source` is for a shard that no program has opened yet. */
  constructor(model: Model, { inode, version, size }: FileLayout["status"], source?: ShardSource) {
    this.#latest = source && { position: 0, source };
    this.#model = model;
    this.inode = inode;
    this.version = version;
    this.#size = size;
  }

  get hasReadTensors(): boolean {
    return this.#tensors.bytes > 0;
  }

  /** Whether the handle that has read last can still load. */
  get isOpen(): boolean {
    return this.#latest?.source.partEnd(this.#latest.position, pageBytes) !== undefined;
  }

  /** Records a part that a handle fetches for itself. */
  onFetch(range: ReadRange): void {
    this.#requested.addTouched(range);
  }

  /** Records a read, and starts loads. `concurrentBytes` is the most that reads have waited for at once. */
  onRead(range: ReadRange, concurrentBytes: number, source: ShardSource): void {
    const { offset, length } = range;
    this.#requested.addTouched(range);
    const scanned =
      this.#scans.get(source) ?? (offset === 0 && length < minFaultBytes ? 0 : -Infinity);
    const isHead = offset <= scanned + jitterBytes && concurrentBytes <= maxKernelBytes;
    this.#scans.set(source, isHead ? Math.max(scanned, offset + length) : -Infinity);
    if (isHead) return;
    if (offset + length <= edgeBytes) void this.#model.onHeader(range, source);
    const before = this.#tensors.bytes;
    const [from, to] = [
      Math.max(offset, edgeBytes),
      Math.min(offset + length, this.#size - edgeBytes),
    ];
    this.#tensors.addRounded({ offset: from, length: to - from });
    this.#latest = { position: offset, source };
    this.#model.onRead(this, this.#tensors.bytes - before);
  }

  /** Loads the start of a range, unless that was requested before. */
  loadHeader({ offset, length }: ReadRange, source: LoadSource): void {
    const gap = this.#requested.gapIn(offset, offset + length);
    const end = gap && source.partEnd(gap.offset, offset + length - gap.offset);
    if (gap === undefined || end === undefined) return;
    const range = { offset: gap.offset, length: end - gap.offset };
    this.#requested.addTouched(range);
    void source.load(range, headerRequestPages);
  }

  /** Opens the next file, the first time that it is called. */
  openNext(): ReturnType<ShardSource["openNext"]> | undefined {
    if (this.#hasOpenedNext) return undefined;
    this.#hasOpenedNext = true;
    return this.#latest!.source.openNext();
  }

  /** Marks the nearest unrequested range after the latest read, or else before it, as requested. */
  takeGap(reachBytes: number): { range: ReadRange; source: LoadSource } | undefined {
    const { position, source } = this.#latest!;
    const stripe = Math.floor(position / stripeBytes);
    if (stripe === this.#exhausted) return undefined;
    const gap =
      this.#requested.gapIn(position, Math.min(this.#size, position + reachBytes)) ??
      this.#requested.gapIn(position - reachBytes, position);
    if (gap === undefined) this.#exhausted = stripe;
    const end = gap && source.partEnd(gap.offset, gap.length);
    if (gap === undefined || end === undefined) return undefined;
    const range = { offset: gap.offset, length: end - gap.offset };
    this.#requested.addTouched(range);
    return { range, source };
  }
}

class Model {
  readonly #key: string;
  readonly #limits: Limits;
  /** Those that loads may go to, in the order of their first reads. */
  readonly #shards = new Set<Shard>();
  /** The files of which tensors were read. */
  readonly #begun = new Set<InodeId>();
  /** The shards that were opened ahead of the program. */
  readonly #unopened = new Map<InodeId, Shard>();
  #current: Shard | undefined;
  #readBytes = 0;
  #loadedBytes = 0;
  #readAtMs = 0;
  #requests = 0;
  /** After a load has failed or was declined, none starts until this many bytes were read. */
  #pausedUntilBytes = 0;

  constructor(key: string, limits: Limits) {
    this.#key = key;
    this.#limits = limits;
  }

  open({ status }: FileLayout): Shard {
    this.#endIfIdle();
    const shard = this.#unopened.get(status.inode) ?? new Shard(this, status);
    this.#unopened.delete(status.inode);
    return shard;
  }

  onRead(shard: Shard, tensorBytes: number): void {
    this.#endIfIdle();
    // The header of the next shard continues a load. That of an earlier one belongs to another program.
    if (!shard.hasReadTensors && this.#begun.has(shard.inode)) return;
    if (tensorBytes > 0) {
      this.#readBytes += tensorBytes;
      this.#readAtMs = this.#limits.clock.monotonicMs();
      this.#begun.add(shard.inode);
    }
    if (!this.#shards.has(shard))
      for (const each of this.#shards) if (!each.isOpen) this.#shards.delete(each);
    this.#shards.add((this.#current = shard));
    this.#advance();
  }

  /** transformers reads the headers of all shards in turn before any tensor, with a round trip for each. */
  async onHeader(range: ReadRange, first: ShardSource): Promise<void> {
    this.#endIfIdle();
    if (this.#readBytes > 0 || !numberedPath.test(this.#key)) return;
    // These are left from programs that have read no tensor.
    if (this.#unopened.size > 2 * headersAhead) this.#unopened.clear();
    for (let [source, left] = [first, headersAhead]; left > 0; left--) {
      const next = await source.openNext();
      if (next === undefined || modelKeyOf(next.layout) !== this.#key) return;
      ({ source } = next);
      if (!this.#isKnown(next)) this.#ahead(next).loadHeader(range, source);
    }
  }

  /** Returns whether the program has a shard already, or loads go to it. */
  #isKnown({ layout: { status } }: NextShard): boolean {
    const isLoading = this.#shards.values().some(({ inode }) => inode === status.inode);
    return isLoading || this.#begun.has(status.inode);
  }

  #ahead({ layout: { status }, source }: NextShard): Shard {
    return this.#unopened.getOrInsertComputed(status.inode, () => new Shard(this, status, source));
  }

  #endIfIdle(): void {
    const isIdle = this.#limits.clock.monotonicMs() - this.#readAtMs > idleMs;
    if (!isIdle || this.#requests > 0 || this.#readBytes === 0) return;
    this.#readBytes = this.#loadedBytes = this.#pausedUntilBytes = 0;
    for (const shard of this.#unopened.values()) this.#shards.delete(shard);
    this.#unopened.clear();
    this.#begun.clear();
  }

  #advance(): void {
    if (this.#readBytes < this.#pausedUntilBytes) return;
    const cacheBytes = this.#limits.cacheBytes();
    const reachBytes = Math.min(maxWindowBytes, cacheBytes / 2);
    // A host that has a part of the ranks never reads the rest, so only the cache limits that.
    this.#fill(this.#current!, reachBytes, cacheBytes);
    for (const shard of this.#shards) this.#fill(shard, reachBytes, reachBytes);
    if (this.#mayLoad(reachBytes) && numberedPath.test(this.#key))
      for (const shard of this.#shards) void this.#openAfter(shard);
  }

  #mayLoad(maxUnreadBytes: number): boolean {
    const maxBytes = Math.min(loadRatio * this.#readBytes, this.#readBytes + maxUnreadBytes);
    return this.#requests < maxRequests && this.#loadedBytes < maxBytes;
  }

  #fill(shard: Shard, reachBytes: number, maxUnreadBytes: number): void {
    while (this.#mayLoad(maxUnreadBytes)) {
      const gap = shard.takeGap(reachBytes);
      if (gap === undefined) return;
      void this.#load(gap.range, gap.source);
    }
  }

  /** Most loaders open a shard only when they have finished the one before it. */
  async #openAfter(earlier: Shard): Promise<void> {
    const next = await earlier.openNext();
    if (next === undefined || modelKeyOf(next.layout) !== this.#key || this.#isKnown(next)) return;
    this.#shards.add(this.#ahead(next));
    this.#advance();
  }

  async #load(range: ReadRange, source: LoadSource): Promise<void> {
    const requestPages = requestSizes.find((each) => this.#loadedBytes < each.untilBytes)!.pages;
    const requests = Math.ceil(range.length / (requestPages * pageBytes));
    this.#loadedBytes += range.length;
    this.#requests += requests;
    const isLoaded = await source.load(range, requestPages);
    this.#requests -= requests;
    if (isLoaded) this.#advance();
    else this.#pausedUntilBytes = this.#readBytes + regionBytes;
  }
}
