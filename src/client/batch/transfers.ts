/**
 * Moves pieces of many files with few requests per worker. It never retries: a piece that fails is
 * left to the ordinary reader.
 */
import pMap from "p-map";
import { blockInodeOf, stripeBytes } from "../../blocks/pages.ts";
import { sourceOf } from "../../blocks/read/layout-reader.ts";
import { readRange } from "../../blocks/read/whole-range.ts";
import type { BlockClient, BlockRange } from "../../blocks/types.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import { hasCode, redirectOf } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { isSilence } from "../../rpc/leader-discovery/outages.ts";
import { maxLocatedFiles } from "../../rpc/protocol/bulk-reads.ts";
import type { FileLayout } from "../../rpc/protocol/namespace.ts";
import type { ReadType } from "../../rpc/protocol/path-policy.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import { objectWindow, readAs, segmentAt, segmentEnd } from "../read/layouts.ts";
import { chooseRoutes } from "../read/routes.ts";
import { blockOffsetOf, SegmentReader, type SegmentSources } from "../read/segment-reader.ts";
import type { ClientTraffic } from "../traffic.ts";

const localReadsAtOnce = 4;
/** A hint covers this much of a file. Read-ahead has reached its full window by then. */
export const maxHintedBytes = 64 * 1024 * 1024;
/** Limits what one list has queued at the workers, where its user's reads wait too. */
export const windowBytes = 64 * 1024 * 1024;
export const windowsAtOnce = 3;

/** A range within one stripe of a block file. */
export interface Piece {
  readonly layout: FileLayout;
  readonly range: BlockRange & { readonly holders: readonly WorkerId[] };
  /** Set once the piece has succeeded. It is empty after a hint or a load. */
  content?: Uint8Array | undefined;
  /** Whether a worker had no space to keep it. */
  isDeclined?: boolean;
}

/** A worker to ask, and whether it may load the piece from the UFS. */
interface Route {
  readonly worker: WorkerId;
  readonly isLocal: boolean;
  readonly loads: boolean;
  readonly isRedirected?: boolean;
}

type Keeping = Pick<BlockRange, "keep" | "loadId">;
type Redirect = (piece: Piece, relay: WorkerId) => void;

type Sources = SegmentSources & Pick<ClientTraffic, "readBytes" | "byMount">;

/** Yields the pieces of a range within a file, without its holes. */
export function* piecesOf(
  first: FileLayout,
  { offset, length }: { readonly offset: number; readonly length: number },
): Generator<Piece> {
  for (let position = offset; position < offset + length;) {
    const layout = first.objectHolders ? objectWindow(first, position) : first;
    const segment = segmentAt(layout, position);
    let size = Math.min(offset + length, segmentEnd(layout, position)) - position;
    if (segment?.block !== undefined) {
      const { block, locations: holders } = segment;
      const at = blockOffsetOf({ layout, segment, position });
      size = Math.min(size, stripeBytes - (at.offset % stripeBytes));
      const source = { ufs: sourceOf(layout, block), holders, cache: layout.cache !== false };
      yield { layout, range: { ...at, blockLength: block.length, length: size, ...source } };
    }
    position += size;
  }
}

/** Yields the pieces that a hint or a load covers. Data that is not in a UFS is on workers already. */
export function* piecesToKeep(layout: FileLayout, keep: BlockRange["keep"]): Generator<Piece> {
  const length = Math.min(layout.status.size, keep === "hint" ? maxHintedBytes : Infinity);
  for (const piece of piecesOf(layout, { offset: 0, length }))
    if (piece.range.ufs !== undefined) yield piece;
}

/** Completes a layout of `resolveFiles`. Returns undefined if the file needs an ordinary open. */
export function batchLayoutOf(
  found: FileLayout,
  token: BlockToken | undefined,
  readType: ReadType,
): FileLayout | undefined {
  const layout = found.objectHolders ? { ...objectWindow(found, 0), end: undefined } : found;
  if (layout.end !== undefined || layout.status.draft !== undefined) return undefined;
  return readAs({ ...layout, tokens: token && [token] }, readType);
}

export class Transfers {
  readonly #sources: Sources;
  readonly #blocks: BlockClient;

  constructor(sources: Sources, blocks: BlockClient) {
    this.#sources = sources;
    this.#blocks = blocks;
  }

  async read(pieces: readonly Piece[]): Promise<void> {
    const { owners, byMount } = this.#sources;
    await this.#readLocated(pieces);
    await owners.ready();
    const known = new Map<WorkerId, Promise<boolean>>();
    const isShared = (id: WorkerId) =>
      known.get(id) ?? known.set(id, owners.shared(id).then(Boolean)).get(id)!;
    const routes = new Map<Piece, Route[]>();
    for (const piece of pieces)
      if (piece.content === undefined) routes.set(piece, await this.#routesOf(piece, isShared));
    await this.#follow(routes);
    for (const { layout, range, content } of pieces) {
      if (content === undefined || layout.ufs?.writeId !== range.blockFile.writeId) continue;
      const counts = byMount.of(layout.ufs.mountId);
      counts.readBytes += range.length;
      counts.readRequests++;
    }
  }

  /** Reads a range of a file that is all of one UFS object. @throws WeirError as `readLayout` */
  async readObject(first: FileLayout, offset: number, length: number): Promise<Buffer> {
    const reader = new SegmentReader(this.#sources);
    const bytes = Buffer.allocUnsafeSlow(length);
    let at = 0;
    for (const { layout, range } of piecesOf(first, { offset, length })) {
      const cursor = { layout, segment: segmentAt(layout, offset + at)!, position: offset + at };
      await reader.readRemotely(cursor, bytes.subarray(at, (at += range.length)));
    }
    return bytes;
  }

  /** Has the owners cache pieces that are in a UFS. */
  async keep(
    pieces: readonly Piece[],
    keep: NonNullable<BlockRange["keep"]>,
    loadId?: string,
  ): Promise<void> {
    const { owners } = this.#sources;
    await owners.ready();
    const routesOf = (piece: Piece) => owners.of(stripeOf(piece)).slice(0, 1).map(toOwner);
    await this.#follow(new Map(pieces.map((piece) => [piece, routesOf(piece)])), { keep, loadId });
  }

  /** Learns where co-located owners have kept pieces, so that reading those needs no request. */
  async locateKept(pieces: readonly Piece[]): Promise<void> {
    const { owners, pages } = this.#sources;
    const byOwner = new Map<WorkerId, BlockRange[]>();
    for (const piece of pieces) {
      const [owner] = owners.of(stripeOf(piece));
      // The read's own request is what promotes a file.
      if (owner === undefined || piece.layout.promote === true) continue;
      if (!byOwner.has(owner)) byOwner.set(owner, []);
      byOwner.get(owner)!.push({ ...piece.range, ufs: undefined });
    }
    const locate = async ([owner, ranges]: [WorkerId, BlockRange[]]) => {
      const shared = await owners.shared(owner);
      if (shared === undefined) return;
      for (const some of batchesOf(ranges, maxLocatedFiles)) await pages.locate(shared, some);
    };
    await Promise.all(Array.from(byOwner, locate));
  }

  /** Settles which routes are read in place. Only the first co-located worker is asked to load. */
  async #routesOf(piece: Piece, isShared: (id: WorkerId) => Promise<boolean>): Promise<Route[]> {
    const { ufs, holders, cache } = piece.range;
    const read = { kind: "batch", holders, stripe: ufs && stripeOf(piece) } as const;
    const routes: Route[] = [];
    let hasLoader = false;
    for (const { worker, loads, transport } of chooseRoutes(read, this.#sources)) {
      if (transport !== "inPlace") {
        routes.push({ worker, loads, isLocal: transport === "either" && (await isShared(worker)) });
      } else if (!hasLoader && (await isShared(worker))) {
        hasLoader = true;
        routes.push({ worker, loads: cache, isLocal: true });
      }
    }
    return routes;
  }

  /** Tries each piece's routes in turn. Local pieces with the same route and token are located together. */
  async #follow(routes: ReadonlyMap<Piece, Route[]>, keeping: Keeping = {}): Promise<void> {
    const redirect: Redirect = (piece, worker) =>
      routes.get(piece)!.unshift({ ...toOwner(worker), isRedirected: true });
    for (;;) {
      const groups = new Map<string, { route: Route; pieces: Piece[] }>();
      for (const [piece, left] of routes) {
        const route = piece.content === undefined ? left.shift() : undefined;
        if (route === undefined) continue;
        const key = [
          route.worker,
          route.isLocal,
          route.loads,
          route.isRedirected,
          piece.layout.tokens?.[0]?.signature,
        ].join();
        if (!groups.has(key)) groups.set(key, { route, pieces: [] });
        groups.get(key)!.pieces.push(piece);
      }
      if (groups.size === 0) return;
      const requests = [...groups.values()].flatMap(({ route, pieces }) =>
        route.isLocal
          ? batchesOf(pieces, maxLocatedFiles).map((some) => this.#locate(route, some))
          : pieces.map((piece) => this.#request(route, piece, keeping, redirect)),
      );
      await Promise.all(requests);
    }
  }

  async #locate(route: Route, pieces: readonly Piece[]): Promise<void> {
    const { owners, pages } = this.#sources;
    const shared = await owners.shared(route.worker);
    if (shared === undefined) return;
    const token = route.loads ? pieces[0]!.layout.tokens?.[0] : undefined;
    const tokens = token && [(await this.#blocks.currentToken?.(token)) ?? token];
    await pages.locate(
      shared,
      pieces.map((piece) => rangeOf(route, piece)),
      { tokens },
    );
    await this.#readLocated(pieces);
  }

  async #readLocated(pieces: readonly Piece[]): Promise<void> {
    const { pages, readBytes } = this.#sources;
    const located = pieces.filter(({ range }) => pages.has(range, range.length));
    const read = async (piece: Piece) => {
      const target = Buffer.allocUnsafeSlow(piece.range.length);
      if ((await pages.read(piece.range, target)) !== target.length) return;
      piece.content = target;
      readBytes.local += target.length;
    };
    await pMap(located, read, { concurrency: localReadsAtOnce });
  }

  async #request(route: Route, piece: Piece, keeping: Keeping, redirect: Redirect): Promise<void> {
    const { owners, replicas, readBytes } = this.#sources;
    const { worker, isRedirected } = route;
    if (replicas.isDown(worker)) return;
    const range = rangeOf(route, piece);
    const purpose = range.ufs === undefined ? ("probe" as const) : undefined;
    const fields = {
      purpose,
      reader: owners.reader,
      isRedirected,
      token: piece.layout.tokens?.[0],
    };
    const read = replicas.begin(worker);
    try {
      piece.content = await readRange(this.#blocks, worker, { ...range, ...keeping, ...fields });
      readBytes.remote += piece.content.length;
      read.ended("done");
    } catch (error) {
      const relay = redirectOf(error);
      if (relay !== undefined) redirect(piece, relay);
      piece.isDeclined = hasCode(error, "NoSpace");
      read.ended(isSilence(error) ? "failed" : "done");
    }
  }
}

function toOwner(worker: WorkerId): Route {
  return { worker, isLocal: false, loads: true };
}

function rangeOf({ loads }: Route, { range }: Piece): BlockRange {
  return loads ? range : { ...range, ufs: undefined };
}

function stripeOf({ layout, range }: Piece) {
  const { blockSizeBytes } = layout;
  const offset = range.blockIndex * blockSizeBytes + range.offset;
  return { inode: blockInodeOf(layout), offset, blockSizeBytes, wholeBytes: range.ufs?.wholeBytes };
}
