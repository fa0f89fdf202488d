/**
 * Moves pieces of many files with few requests per worker. It never retries: a piece that fails is
 * left to the ordinary reader.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { allowsRead } from "../../blocks/access.ts";
import { blockInodeOf, stripeBytes } from "../../blocks/pages.ts";
import { sourceOf } from "../../blocks/read/layout-reader.ts";
import { readRange } from "../../blocks/read/whole-range.ts";
import type { BlockRange } from "../../blocks/types.ts";
import { hasCode, redirectOf } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { Slots } from "../../lib/slots.ts";
import { isSilence } from "../../rpc/leader-discovery/outages.ts";
import { maxLocatedFiles } from "../../rpc/protocol/bulk-reads.ts";
import type { FileLayout } from "../../rpc/protocol/namespace.ts";
import type { ReadType } from "../../rpc/protocol/path-policy.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import { objectWindow, readAs, segmentAt, segmentEnd } from "./layouts.ts";
import { chooseRoutes, type Route } from "./routes.ts";
import {
  blockOffsetOf,
  type Cursor,
  SegmentReader,
  type SegmentSources,
} from "./segment-reader.ts";
import type { ColocatedWorker } from "../short-circuit/colocated-workers.ts";
import type { ClientTraffic } from "../traffic.ts";

const localReadsAtOnce = 4;
/** A hint covers this much of a file. Read-ahead has a large window by then. */
export const maxHintedBytes = 64 * 1024 * 1024;

/** A range within one stripe of a block file. */
export interface Piece {
  readonly layout: FileLayout;
  readonly range: BlockRange & { readonly holders: readonly WorkerId[] };
  /** Set once the piece has succeeded. It is empty after a hint or a load. */
  content?: Uint8Array | undefined;
  /** Whether a worker had no space to keep it. */
  isDeclined?: boolean;
}

type Keeping = Pick<BlockRange, "keep" | "loadId">;
type Sources = SegmentSources & Pick<ClientTraffic, "readBytes" | "byMount">;

export function pieceAt(cursor: Cursor, length: number): Piece {
  const { layout, segment } = cursor;
  const [block, holders] = [segment.block!, segment.locations];
  const source = { ufs: sourceOf(layout, block), holders, cache: layout.cache !== false };
  return {
    layout,
    range: { ...blockOffsetOf(cursor), blockLength: block.length, length, ...source },
  };
}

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
      const cursor = { layout, segment, position };
      size = Math.min(size, stripeBytes - (blockOffsetOf(cursor).offset % stripeBytes));
      yield pieceAt(cursor, size);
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
  readonly #localReads = new Slots(localReadsAtOnce);
  /** The calls that will be sent at the end of this turn of the event loop, by worker and token. */
  readonly #locating = new Map<string, { ranges: BlockRange[]; done: Promise<unknown> }>();

  constructor(sources: Sources) {
    this.#sources = sources;
  }

  /** Sets the `content` of the pieces that it can read. */
  async read(pieces: readonly Piece[]): Promise<void> {
    await this.#sources.owners.ready();
    await Promise.all(pieces.map((piece) => this.#read(piece)));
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

  /** Has the owner cache a piece that is in a UFS. Returns the owner if it does. */
  async keep(piece: Piece, keeping: Keeping): Promise<WorkerId | undefined> {
    const { owners } = this.#sources;
    await owners.ready();
    const owner = owners.first(stripeOf(piece));
    if (owner !== undefined)
      await this.request(owner, piece, { ...keeping, reader: owners.reader });
    return piece.content && owner;
  }

  routesOf(piece: Piece, kind: "batch" | "prefetch"): Route[] {
    const { ufs, holders } = piece.range;
    return chooseRoutes({ kind, holders, stripe: ufs && stripeOf(piece) }, this.#sources);
  }

  /** Learns where a co-located worker has a piece. Concurrent calls share a request. */
  async locate(worker: ColocatedWorker, piece: Piece, { loads = false } = {}): Promise<void> {
    const { pages, blocks } = this.#sources;
    const token = loads ? tokenOf(piece) : undefined;
    const key = [worker.id, loads, token?.signature].join();
    const send = async (ranges: BlockRange[]) => {
      await nextTurn();
      if (this.#locating.get(key)?.ranges === ranges) this.#locating.delete(key);
      const tokens = token && [(await blocks.currentToken?.(token)) ?? token];
      await pages.locate(worker, ranges, { tokens });
    };
    let call = this.#locating.get(key);
    if (call === undefined || call.ranges.length === maxLocatedFiles) {
      const ranges: BlockRange[] = [];
      this.#locating.set(key, (call = { ranges, done: send(ranges) }));
    }
    call.ranges.push(loads ? piece.range : { ...piece.range, ufs: undefined });
    await call.done;
  }

  /** Asks a worker for a piece over the network, with `fields` in place of its own. Never rejects. */
  async request(worker: WorkerId, piece: Piece, fields: Partial<BlockRange>): Promise<void> {
    const { blocks, replicas } = this.#sources;
    if (replicas.isDown(worker)) return;
    const request = { ...piece.range, ...fields, token: tokenOf(piece) };
    if (request.ufs === undefined) request.purpose = "probe";
    const read = replicas.begin(worker);
    try {
      piece.content = await readRange(blocks, worker, request);
      read.ended("done");
    } catch (error) {
      piece.isDeclined = hasCode(error, "NoSpace");
      read.ended(isSilence(error) ? "failed" : "done");
      const relay = redirectOf(error);
      if (relay === undefined || request.isRedirected === true) return;
      await this.request(relay, piece, { ...fields, ufs: piece.range.ufs, isRedirected: true });
    }
  }

  async #read(piece: Piece): Promise<void> {
    const { owners, readBytes, byMount } = this.#sources;
    const { layout, range } = piece;
    await this.#readLocated(piece);
    let hasLoader = false;
    for (const { worker, loads, transport } of piece.content ? [] : this.routesOf(piece, "batch")) {
      // Only the first co-located worker is asked to load.
      if (transport === "inPlace" && hasLoader) continue;
      const shared = transport === "network" ? undefined : await owners.shared(worker);
      if (shared !== undefined) {
        hasLoader ||= transport === "inPlace";
        await this.locate(shared, piece, { loads: loads && range.cache });
        await this.#readLocated(piece);
      } else if (transport !== "inPlace") {
        const ufs = loads ? range.ufs : undefined;
        await this.request(worker, piece, { ufs, reader: owners.reader });
        readBytes.remote += piece.content?.length ?? 0;
      }
      if (piece.content !== undefined) break;
    }
    if (piece.content === undefined || layout.ufs?.writeId !== range.blockFile.writeId) return;
    const counts = byMount.of(layout.ufs.mountId);
    counts.readBytes += range.length;
    counts.readRequests++;
  }

  async #readLocated(piece: Piece): Promise<void> {
    const { pages, readBytes } = this.#sources;
    const { range } = piece;
    if (!pages.has(range, range.length)) return;
    await this.#localReads.run(async () => {
      const target = Buffer.allocUnsafeSlow(range.length);
      if ((await pages.read(range, target)) !== target.length) return;
      piece.content = target;
      readBytes.local += target.length;
    });
  }
}

function tokenOf({ layout: { tokens, blockSizeBytes }, range }: Piece): BlockToken | undefined {
  const isOnly = tokens?.length === 1;
  return isOnly ? tokens[0] : tokens?.find((each) => allowsRead(each, range, blockSizeBytes));
}

function stripeOf({ layout, range }: Piece) {
  const { blockSizeBytes } = layout;
  const offset = range.blockIndex * blockSizeBytes + range.offset;
  return { inode: blockInodeOf(layout), offset, blockSizeBytes, wholeBytes: range.ufs?.wholeBytes };
}
