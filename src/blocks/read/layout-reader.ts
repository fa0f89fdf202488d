/**
 * Reads a file using its layout, which maps byte ranges to blocks and workers. Tries a local
 * replica, then other workers, resuming at the byte where the last attempt failed.
 * The layout types are redeclared here to avoid importing the RPC layer.
 */
import { type ErrorCode, hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { isRefusal } from "../../lib/ufs-failures.ts";
import { type Replicas, type ReadSource, hedgedRead } from "./hedged-read.ts";
import type { BlockClient, BlockFileId, ReadControl, UfsSource } from "../types.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import { allowsRead } from "../access.ts";
import { blockInodeOf } from "../pages.ts";

/** The subset of the RPC type `FileLayout` needed for reading. */
export interface Layout {
  readonly status: {
    readonly inode: InodeId;
    readonly size: number;
    readonly isImmutable?: boolean | undefined;
  };
  readonly blockInode?: InodeId | undefined;
  readonly blockSizeBytes: number;
  readonly segments: readonly LayoutSegment[];
  readonly tokens?: readonly BlockToken[] | undefined;
  readonly ufs?: (Omit<UfsSource, "blockOffset"> & { readonly writeId: WriteId }) | undefined;
}

export interface LayoutSegment {
  readonly fileOffset: number;
  readonly length: number;
  /** Undefined if the segment is a hole, which reads as zeros. */
  readonly block?:
    | {
        readonly writeId: WriteId;
        readonly blockIndex: number;
        readonly offset: number;
        readonly length: number;
        readonly staged?: Omit<UfsSource, "blockOffset"> | undefined;
      }
    | undefined;
  readonly locations: readonly WorkerId[];
}

/** A worker to ask for a range. */
export interface LayoutRoute {
  readonly worker: WorkerId;
  /** Whether the worker may fetch the range from the UFS. Otherwise it serves only what it has. */
  readonly loads: boolean;
  /** The holders that the worker probes, in this order, before it loads the range. */
  readonly holders: readonly WorkerId[];
}

export interface LayoutSources {
  /** Reads 1 to `length` bytes locally, or returns undefined if they are not available. */
  readonly local?: (
    blockFile: BlockFileId,
    blockIndex: number,
    offset: number,
    length: number,
  ) => Promise<Uint8Array | undefined>;
  readonly client: Pick<BlockClient, "read">;
  /** The hedging policy. Default: try one worker at a time. */
  readonly replicas?: Replicas;
  /**
   * The workers to ask, best first, for a range within one segment and stripe. The first one that
   * loads is the stripe's owner. Default: each segment's holders, in the order of the layout.
   */
  readonly routes?: readonly LayoutRoute[];
  /** See `BlockRead.reader`. Default: reads are not redirected. */
  readonly reader?: number;
  readonly signal: AbortSignal;
  /** Whether the worker caches data that it reads from the UFS. Default: true. */
  readonly cache?: boolean;
  /** Whether the worker moves the blocks that are read to its fastest tier. */
  readonly promote?: boolean | undefined;
}

const zeros = new Uint8Array(256 * 1024);

/**
 * Yields bytes [offset, offset + length), clamped to the file size, in chunks of any size.
 * @throws WeirError `Unavailable` if no source can serve a range; `Corrupt` if all replicas are
 *   corrupt; `Stale` if the UFS object has changed and a new layout is needed; `PermissionDenied`
 *   if the UFS denies every worker, as it does for an archived object; `UfsRejected` if it refuses
 *   them for another reason
 */
export async function* readLayout(
  layout: Layout,
  { offset, length }: { readonly offset: number; readonly length: number },
  sources: LayoutSources,
): AsyncIterable<Uint8Array> {
  const end = Math.min(offset + length, layout.status.size);
  let at = offset;
  for (const segment of layout.segments) {
    const segmentEnd = segment.fileOffset + segment.length;
    if (at >= end) return;
    if (segmentEnd <= at || segment.block === undefined) continue;
    const range = {
      from: Math.min(Math.max(at, segment.fileOffset), end),
      to: Math.min(segmentEnd, end),
    };
    if (range.from > at) yield* hole(range.from - at);
    if (range.to > range.from) yield* readSegment(layout, segment, range, sources);
    at = range.to;
  }
  if (at < end) yield* hole(end - at);
}

/** Yields `length` zero bytes in shared chunks that must not be modified. */
export function* hole(length: number): Iterable<Uint8Array> {
  for (let left = length; left > 0; left -= zeros.length) {
    yield zeros.subarray(0, Math.min(left, zeros.length));
  }
}

/**
 * Returns the location of a block in the UFS, if any: either the file's own object or a temporary
 * (staging) object.
 */
export function sourceOf(
  { ufs, blockSizeBytes, status }: Pick<Layout, "ufs" | "blockSizeBytes" | "status">,
  { writeId, blockIndex, staged }: NonNullable<LayoutSegment["block"]>,
): UfsSource | undefined {
  const object = ufs?.writeId === writeId ? ufs : staged;
  if (object === undefined) return undefined;
  const { mountId, path, fingerprint } = object;
  const source = { mountId, path, fingerprint, blockOffset: blockIndex * blockSizeBytes };
  return object === ufs && status.isImmutable === true
    ? { wholeBytes: status.size, ...source }
    : source;
}

/**
 * Returns the sources that replace an owner that has redirected a read. A probe of the owner hedges
 * a slow relay. The owner serves the read after all if the relay fails.
 */
function redirected(
  { worker, ufs }: ReadSource,
  relay: WorkerId,
  { replicas }: LayoutSources,
): ReadSource[] {
  const owner = { worker, ufs };
  if (replicas?.avoids(relay) === true) return [owner];
  return [{ worker: relay, ufs, isRedirected: true }, { worker, ufs: undefined }, owner];
}

async function* readSegment(
  layout: Layout,
  segment: LayoutSegment,
  range: { readonly from: number; readonly to: number },
  sources: LayoutSources,
): AsyncIterable<Uint8Array> {
  const block = segment.block!;
  const { inode } = layout.status;
  const blockFile = { inode: blockInodeOf(layout), writeId: block.writeId };
  let at = range.from;
  const offsetInBlock = (): number => block.offset + at - segment.fileOffset;

  if (sources.local !== undefined) {
    while (at < range.to) {
      const bytes = await sources.local(
        blockFile,
        block.blockIndex,
        offsetInBlock(),
        range.to - at,
      );
      if (bytes === undefined || bytes.length === 0) break;
      at += bytes.length;
      yield bytes;
    }
  }

  const source = sourceOf(layout, block);
  const routes =
    sources.routes ?? segment.locations.map((worker) => ({ worker, loads: false, holders: [] }));
  const owner = source && routes.find(({ loads }) => loads);
  const holders = owner?.holders ?? [];
  const origins = routes.map((route): ReadSource => {
    const reader = route === owner ? sources.reader : undefined;
    return { worker: route.worker, ufs: route.loads ? source : undefined, reader };
  });
  /** Set once the UFS object is known to have changed. Only cached data can help then. */
  let stale: WeirError | undefined;
  const read = (origin: ReadSource, control: ReadControl): AsyncIterable<Uint8Array> => {
    const request = {
      blockFile,
      blockIndex: block.blockIndex,
      blockLength: block.length,
      offset: offsetInBlock(),
      length: range.to - at,
      ufs: stale ? undefined : origin.ufs,
      cache: sources.cache ?? true,
      reader: origin.reader,
      isRedirected: origin.isRedirected,
      ...(origin.ufs !== undefined && holders.length > 0 && { holders }),
      ...(origin.ufs === undefined && source !== undefined && { purpose: "probe" as const }),
      ...(sources.promote === true ? { promote: true } : {}),
    };
    const token = layout.tokens?.find((each) => allowsRead(each, request, layout.blockSizeBytes));
    return sources.client.read(origin.worker, token ? { ...request, token } : request, control);
  };
  let failures: WeirError[] = [];
  for (let left = origins; left.length > 0;) {
    const before = at;
    const damaged: ReadSource[] = [];
    failures = [];
    const onFailure = (origin: ReadSource, error: unknown): void => {
      if (!(error instanceof WeirError) || sources.signal.aborted) throw error;
      if (error.redirectTo !== undefined && origin.reader !== undefined) {
        left.unshift(...redirected(origin, error.redirectTo, sources));
        return;
      }
      // The owner is asked next, and its answer counts.
      if (origin.isRedirected === true) return;
      if (hasCode(error, "Stale")) stale ??= error;
      if (stale && !left.some(({ ufs }) => ufs === undefined)) throw stale;
      // A probe was only a guess, so its failure says nothing about the data.
      if (origin.ufs !== undefined || owner === undefined) failures.push(error);
      if (hasCode(error, "Corrupt")) damaged.push(origin);
    };
    const { signal, replicas } = sources;
    while (left.length > 0) {
      if (at >= range.to) return;
      signal.throwIfAborted();
      for await (const chunk of hedgedRead(left, { read, signal, replicas, onFailure })) {
        at += chunk.length;
        yield chunk;
      }
    }
    // A corrupt replica may be intact at later offsets, so retry it once the read has advanced.
    left = at > before ? damaged : [];
  }
  if (at >= range.to) return;
  if (stale) throw stale;
  const [first] = failures;
  const areAll = (...codes: ErrorCode[]) =>
    first !== undefined && failures.every((error) => hasCode(error, ...codes));
  const isRefused = source !== undefined && first !== undefined && failures.every(isRefusal);
  const refusal = areAll("PermissionDenied", "NotPermitted") ? "PermissionDenied" : "UfsRejected";
  throw new WeirError(
    isRefused ? refusal : areAll("Corrupt") ? "Corrupt" : "Unavailable",
    `Cannot read bytes ${at} to ${range.to} of inode ${inode}: ${
      first === undefined
        ? "no worker has them"
        : `${failures.length} sources failed, first: ${first.message}`
    }`,
    { cause: first },
  );
}
