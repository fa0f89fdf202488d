/**
 * Reads a range within one segment of a file from the workers that routes.ts chooses. Data that is
 * in the UFS is read in place from the pages of a co-located worker, and dirty data from its leased
 * block file. Everything else is streamed.
 */
import { allowsRead } from "../../blocks/access.ts";
import { copyBytes, recycle } from "../../lib/memory/buffer-pool.ts";
import { maxGetBytes } from "../../blocks/read/get.ts";
import { readLayout, sourceOf } from "../../blocks/read/layout-reader.ts";
import type { BlockClient } from "../../blocks/types.ts";
import type { StripeAt } from "../../rpc/placement.ts";
import { isJoinableSize } from "../../rpc/protocol/bulk-reads.ts";
import type { FileLayout, Segment } from "../../rpc/protocol/namespace.ts";
import type { PageRange } from "../../rpc/protocol/worker-api.ts";
import type { BytesTaker } from "../file-system.ts";
import type { LocalStorage } from "../short-circuit/local-storage.ts";
import type { Workers } from "../workers.ts";
import type { BlockOffset, LocatedPages } from "./located-pages.ts";
import type { Owners } from "./owners.ts";
import type { ReplicaChoice } from "./replica-choice.ts";
import { chooseRoutes, type Route, type RoutedRead } from "./routes.ts";
import { blockInodeOf } from "../../blocks/pages.ts";

export interface SegmentSources {
  readonly local: LocalStorage;
  readonly pages: LocatedPages;
  readonly workers: Workers;
  readonly owners: Owners;
  readonly blocks: BlockClient;
  readonly replicas: ReplicaChoice;
}

/** A file offset, and the segment that contains it. The segment is not a hole. */
export interface Cursor {
  readonly layout: FileLayout;
  readonly segment: Segment;
  readonly position: number;
}

/** While `get` keeps missing, it is tried only once in this many reads. */
const maxStreamsBetweenGets = 64;

export class SegmentReader {
  readonly #sources: SegmentSources;
  /** Once a known place was stale, so may the others be, and read-ahead asks for each again. */
  #trustsPlaces = true;
  /** A `get` of data that is cold or local is wasted, so this many streams must come first. */
  #streamsBeforeGet = 4;
  #missesInRow = 0;
  #hasMissed = false;

  constructor(sources: SegmentSources) {
    this.#sources = sources;
  }

  /** Reads into the start of `target` if that needs no load. Returns the byte count, or 0. */
  async readLocally(cursor: Cursor, target: Uint8Array): Promise<number> {
    // Prefer a leased file, because passthrough of a large one needs it to have been verified.
    const isLeased = this.#leased(cursor, target.length) !== undefined;
    const count = isLeased ? 0 : await this.#sources.pages.read(blockOffsetOf(cursor), target);
    if (count === undefined) this.#trustsPlaces = false;
    else if (count > 0) return count;
    const file = await this.#lease(cursor, target.length);
    return (await file?.read(target, inBlockFile(cursor))) === true ? target.length : 0;
  }

  /** Offers a range for a zero-copy read; see `FileHandle.readInPlace`. */
  readInPlace(cursor: Cursor, length: number, take: BytesTaker): boolean {
    const isRead = this.#leased(cursor, length)?.readInPlace(inBlockFile(cursor), length, take);
    return isRead ?? this.#sources.pages.readInPlace(blockOffsetOf(cursor), length, take);
  }

  #leased(cursor: Cursor, length: number) {
    const open = this.#sources.local.opened(blockOffsetOf(cursor).blockFile);
    return open !== undefined && open.length >= inBlockFile(cursor) + length ? open : undefined;
  }

  /** Returns the block file with `length` bytes at `cursor` if it is open, or local and dirty. */
  async #lease(cursor: Cursor, length: number) {
    const { local } = this.#sources;
    const { layout, segment } = cursor;
    const { blockFile } = blockOffsetOf(cursor);
    const end = inBlockFile(cursor) + length;
    const open = this.#leased(cursor, length);
    if (open !== undefined || sourceOf(layout, segment.block!) !== undefined) return open;
    return local.open(blockFile, segment.locations, end, { promote: layout.promote });
  }

  /**
   * Makes a range within one stripe readable by `readLocally`, loading it if necessary. Returns
   * false if no worker on this machine has it or will cache it.
   */
  async makeLocal(cursor: Cursor, length: number, { isAhead = false } = {}): Promise<boolean> {
    const { pages, owners } = this.#sources;
    const { layout, segment } = cursor;
    const range = { ...blockOffsetOf(cursor), blockLength: segment.block!.length, length };
    if (this.#trustsPlaces && pages.has(range, length)) return true;
    if ((await this.#lease(cursor, length)) !== undefined) return true;
    const source = sourceOf(layout, segment.block!);
    if (source === undefined) return false;
    await owners.ready();
    const { promote, cache, status } = layout;
    const mayBeJoined = status.isImmutable === true && isJoinableSize(status.size);
    for (const { worker, loads, holders } of this.#routes("inPlace", cursor, mayBeJoined)) {
      const shared = await owners.shared(worker);
      if (shared === undefined) continue;
      const load = { ...range, ufs: cache === false ? undefined : source, holders };
      const options = loads && { tokens: await this.#tokensFor(layout, load), isAhead };
      await pages.locate(shared, [loads ? load : range], { promote, ...options });
      // Only one worker is asked to load. If it declines, the caller streams the range.
      if (loads || pages.has(range, length)) return pages.has(range, length);
    }
    return false;
  }

  /**
   * Has the worker that will serve a range within one stripe fetch it from the UFS. Returns false if
   * there is nothing to fetch, or no worker keeps it.
   */
  async load(cursor: Cursor, length: number): Promise<boolean> {
    const { blocks, owners } = this.#sources;
    const { layout, segment } = cursor;
    const [ufs, holders] = [sourceOf(layout, segment.block!), segment.locations];
    if (ufs === undefined || layout.cache === false) return false;
    if (await this.makeLocal(cursor, length, { isAhead: true })) return true;
    const owner = owners.first(stripeOf(cursor));
    if (owner === undefined || holders.some((id) => owners.isNear(id))) return false;
    const blockLength = segment.block!.length;
    const range = { ...blockOffsetOf(cursor), blockLength, length, ufs, holders, cache: true };
    const token = layout.tokens?.find((each) => allowsRead(each, range, layout.blockSizeBytes));
    const [kept] = (await blocks.readBatch?.(owner, { reads: [range], token, keep: "hint" })) ?? [];
    return typeof kept === "object" && kept[0] === 1;
  }

  async #tokensFor({ tokens, blockSizeBytes }: FileLayout, range: PageRange) {
    const token = tokens?.find((each) =>
      allowsRead(each, { ...range, cache: true }, blockSizeBytes),
    );
    return token && [(await this.#sources.blocks.currentToken?.(token)) ?? token];
  }

  /** Returns whether `get` is worth trying. */
  mayGet({ layout }: Cursor, length: number): boolean {
    return this.#streamsBeforeGet <= 0 && length <= maxGetBytes && layout.promote !== true;
  }

  /** Fills `target` with one request for cached data. Returns false if it takes a stream. */
  async get(cursor: Cursor, target: Uint8Array): Promise<boolean> {
    const { blocks, replicas } = this.#sources;
    const { tokens, blockSizeBytes } = cursor.layout;
    const { blockFile, blockIndex, offset } = blockOffsetOf(cursor);
    const request = { blockFile, blockIndex, offset, length: target.length, token: tokens?.[0] };
    request.token = tokens?.find((each) => allowsRead(each, request, blockSizeBytes));
    const worker = this.#routes("get", cursor)[0]?.worker;
    if (worker === undefined) return false;
    const bytes = await blocks.get?.(worker, request, (giveUp) => replicas.whenLate(giveUp));
    if (bytes === undefined) {
      this.#hasMissed = true;
      this.#streamsBeforeGet = Math.min(2 ** this.#missesInRow++, maxStreamsBetweenGets);
      return false;
    }
    this.#missesInRow = 0;
    target.set(bytes);
    return true;
  }

  #routes(kind: RoutedRead["kind"], cursor: Cursor, mayBeJoined = false): Route[] {
    const { block, locations: holders } = cursor.segment;
    const stripe = sourceOf(cursor.layout, block!) && stripeOf(cursor);
    const read = { kind, holders, stripe, mayBeJoined, hasMissed: this.#hasMissed };
    return chooseRoutes(read, this.#sources);
  }

  /** Yields a range within one stripe over the network, from its holders or its owner. */
  async *stream(cursor: Cursor, length: number, signal: AbortSignal): AsyncGenerator<Uint8Array> {
    const { blocks: client, replicas, owners } = this.#sources;
    const { layout, segment, position: offset } = cursor;
    this.#streamsBeforeGet--;
    await owners.ready();
    const routes = this.#routes("stream", cursor);
    const { cache = true, promote } = layout;
    const { reader } = owners;
    const sources = { client, replicas, routes, reader, signal, cache, promote };
    yield* readLayout({ ...layout, segments: [segment] }, { offset, length }, sources);
  }

  async readRemotely(cursor: Cursor, target: Uint8Array): Promise<void> {
    let at = 0;
    for await (const chunk of this.stream(cursor, target.length, new AbortController().signal)) {
      copyBytes(chunk, target, at);
      at += chunk.length;
      recycle(chunk);
    }
  }
}

export function blockOffsetOf({ layout, segment, position }: Cursor): BlockOffset {
  const { writeId, blockIndex, offset } = segment.block!;
  const blockFile = { inode: blockInodeOf(layout), writeId };
  return { blockFile, blockIndex, offset: offset + position - segment.fileOffset };
}

function stripeOf(cursor: Cursor): StripeAt {
  const { blockSizeBytes } = cursor.layout;
  return { inode: blockInodeOf(cursor.layout), offset: inBlockFile(cursor), blockSizeBytes };
}

function inBlockFile({ layout, segment: { block, fileOffset }, position }: Cursor): number {
  return block!.blockIndex * layout.blockSizeBytes + block!.offset + position - fileOffset;
}
