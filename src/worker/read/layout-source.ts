/**
 * Reads a file on a worker, given its block locations (its layout). Tries this worker's block
 * service first, which asks a stripe's owner on a miss, and then the holders.
 */
import { hole, type Layout, readLayout, sourceOf } from "../../blocks/read/layout-reader.ts";
import { type BlockClient, type BlockRead, minThreadBytes } from "../../blocks/types.ts";
import { lru } from "../../lib/collections/lru.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { WorkerId, WriteId } from "../../lib/ids.ts";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";
import type { FileLayout, Segment } from "../../rpc/protocol/types/layouts.ts";
import { type AskForLayout, laterPage, layoutPages } from "./layout-pages.ts";
import { ObjectPieces, type Outcome, pieceBytes } from "./object-pieces.ts";
import { type OwnRead, PieceMemory } from "./piece-memory.ts";
import { shareEventLoop } from "../../lib/event-loop.ts";
import { isForThread } from "../../ufs/transfers/movers.ts";
import type { ByteRange } from "../../ufs/types.ts";

export interface LayoutSourceOptions {
  /** Reads through this worker's block service. */
  readonly read: OwnRead;
  readonly client: BlockClient;
  readonly worker: () => WorkerId | undefined;
  /** Fetches further pages of a partial layout. */
  readonly ask: AskForLayout;
  /** Receives large pieces. Each is then valid only until the next one is requested. */
  readonly memory?: PieceMemory;
}

/**
 * Number of 64 KiB ranges to cache for small reads. Each checksum covers 64 KiB, so without a cache
 * every tiny read would fetch and verify that much again.
 */
const unitsKept = 64;
/** Small chunks are coalesced up to this size. */
const gatheredBytes = 256 * 1024;

/**
 * Reads a whole file, given the first page of its layout. To salvage a damaged file, set `lost` to
 * the id of the write whose data is lost. Its unreadable bytes are then returned as zeros.
 * With `readObject`, the ranges of the UFS object come from there instead of any cache. Otherwise,
 * the sorted ranges `omitted` of the first page are skipped. With `isLent`, data threads read large
 * chunks into shared memory, where each is valid only until the next one is requested.
 * @throws WeirError as `readLayout`; `Stale` if the file's version changes between layout pages
 */
export async function* readWholeFile(
  layout: FileLayout,
  options: LayoutSourceOptions,
  signal: AbortSignal,
  lost?: WriteId,
  omitted: readonly ByteRange[] = [],
  readObject?: ReadObject,
  isLent = false,
): AsyncIterable<Uint8Array> {
  using memory = isLent ? new PieceMemory() : undefined;
  const sources = memory ? { ...options, memory } : options;
  async function* pieces() {
    let offset = 0;
    for await (const page of layoutPages(layout, options.ask, signal)) {
      if ((lost ?? readObject) !== undefined) {
        yield* readBySegment(page, { lost, readObject }, sources, signal);
        continue;
      }
      const end = page.end ?? page.status.size;
      for (const { from, to } of [...(page === layout ? omitted : []), { from: end, to: end }]) {
        if (from > offset)
          yield* readRangeOf(page, { offset, length: from - offset }, sources, signal);
        offset = to;
      }
    }
  }
  yield* coalesce(pieces());
}

export type ReadObject = (range: { offset: number; length: number }) => AsyncIterable<Uint8Array>;

async function* readBySegment(
  page: FileLayout,
  { lost, readObject }: { lost: WriteId | undefined; readObject: ReadObject | undefined },
  options: LayoutSourceOptions,
  signal: AbortSignal,
): AsyncIterable<Uint8Array> {
  for (const segment of page.segments) {
    const range = { offset: segment.fileOffset, length: segment.length };
    // Unmodified bytes never change their offset.
    if (readObject !== undefined && segment.block?.writeId === page.ufs!.writeId) {
      yield* readObject(range);
      continue;
    }
    let leftBytes = segment.length;
    try {
      const layout = { ...page, segments: [segment] };
      for await (const piece of readRangeOf(layout, range, options, signal)) {
        leftBytes -= piece.length;
        yield piece;
      }
    } catch (error) {
      const isLost = lost !== undefined && segment.block?.writeId === lost;
      if (!isLost || !hasCode(error, "Unavailable", "Corrupt")) throw error;
      yield* hole(leftBytes);
    }
  }
}

/** Coalesces the many small chunks of a fragmented file. */
async function* coalesce(source: AsyncIterable<Uint8Array>): AsyncIterable<Uint8Array> {
  let small: Uint8Array[] = [];
  let smallBytes = 0;
  for await (const piece of source) {
    // The consumer may hash the data, and holes are read without any I/O.
    if (!isForThread(piece)) await shareEventLoop(piece.length);
    const isSmall = piece.length < unitBytes;
    if (isSmall) {
      small.push(piece);
      smallBytes += piece.length;
    }
    if (small.length > 0 && (!isSmall || smallBytes >= gatheredBytes)) {
      yield Buffer.concat(small);
      small = [];
      smallBytes = 0;
    }
    if (!isSmall) yield piece;
  }
  if (small.length > 0) yield Buffer.concat(small);
}

/** Reads any range of a file, given the first page of its layout. @throws WeirError as `readWholeFile` */
export async function* readFileRange(
  first: FileLayout,
  range: { readonly offset: number; readonly length: number },
  options: LayoutSourceOptions,
  signal: AbortSignal,
): AsyncIterable<Uint8Array> {
  for (let { offset, length } = range; length > 0;) {
    const isCovered = offset < (first.end ?? Infinity);
    const page = isCovered
      ? first
      : await laterPage(first, { offset, length }, options.ask, signal);
    const covered = Math.min(length, (page.end ?? Infinity) - offset);
    yield* readRangeOf(page, { offset, length: covered }, options, signal);
    [offset, length] = [offset + covered, length - covered];
  }
}

/** Reads a range that `layout` covers. */
export async function* readRangeOf(
  layout: FileLayout,
  range: { readonly offset: number; readonly length: number },
  options: LayoutSourceOptions,
  signal: AbortSignal,
): AsyncIterable<Uint8Array> {
  const own = options.worker();
  const blocks = new Map<string, Segment>();
  for (const segment of layout.segments) {
    const { block } = segment;
    if (block !== undefined) blocks.set(`${block.writeId}.${block.blockIndex}`, segment);
  }
  const others: Layout = {
    ...layout,
    segments: layout.segments.map((segment) => ({
      ...segment,
      locations: segment.locations.filter((worker) => worker !== own),
    })),
  };
  // A single segment reads no unit twice, and a cache is costly to create for each small file.
  const units = layout.segments.length > 1 ? lru<string, Uint8Array>(unitsKept) : undefined;
  /** The error of the latest local or UFS read. */
  let failure: unknown;
  const pieces = new ObjectPieces(layout, range, (request) => readHere(request, options, signal));
  /** Bytes before an error are valid. The caller fetches the rest elsewhere. */
  const bytesOf = ({ bytes, error }: Outcome) => {
    signal.throwIfAborted();
    if (hasCode(error, "Stale")) throw error;
    failure = error;
    return bytes.length === 0 ? undefined : bytes;
  };
  const here = async (request: BlockRead) => bytesOf(await readHere(request, options, signal));
  const bytes = readLayout(others, range, {
    client: options.client,
    signal,
    local: async (blockFile, blockIndex, offset, length) => {
      failure = undefined;
      const block = `${blockFile.writeId}.${blockIndex}`;
      const { block: found, locations: holders } = blocks.get(block) ?? {};
      if (found === undefined) return undefined;
      const blockLength = found.length;
      const source = sourceOf(layout, found);
      const base = { blockFile, blockIndex, blockLength, ufs: source, cache: true, holders };
      const early = await pieces.read({ ...base, offset, length });
      // If the object has changed or is gone, the cache may still have just these bytes.
      if (early !== undefined && !hasCode(early.error, "Stale", "NotFound")) return bytesOf(early);
      if (length >= unitBytes) {
        const piece = { ...base, offset, length: Math.min(length, pieceBytes) };
        const { memory, read } = options;
        if (memory === undefined || length < minThreadBytes) return here(piece);
        return bytesOf(await memory.fill(piece, read, signal));
      }
      const start = offset - (offset % unitBytes);
      const name = `${block}.${start}`;
      let unit = units?.get(name);
      if (unit === undefined) {
        const whole = { ...base, offset: start, length: Math.min(unitBytes, blockLength - start) };
        unit = await here(whole);
        if (unit === undefined) return undefined;
        units?.set(name, unit);
      }
      const piece = unit.subarray(offset - start, offset - start + length);
      return piece.length === 0 ? undefined : piece;
    },
  });
  try {
    yield* bytes;
  } catch (error) {
    if (!hasCode(error, "Unavailable") || !(failure instanceof Error)) throw error;
    // Include the local error, or a UFS failure would look like missing replicas.
    const text = `${error.message}; reading on this worker also failed: ${failure.message}`;
    throw new WeirError("Unavailable", text, { cause: failure });
  }
}

/** Reads a range through this worker's block service. Never rejects. */
async function readHere(
  request: BlockRead,
  { read }: LayoutSourceOptions,
  signal: AbortSignal,
): Promise<Outcome> {
  const parts: Uint8Array[] = [];
  try {
    for await (const part of read(request, signal)) parts.push(part);
    return { bytes: parts.length === 1 ? parts[0]! : Buffer.concat(parts) };
  } catch (error) {
    return { bytes: Buffer.concat(parts), error };
  }
}
