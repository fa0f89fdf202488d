/** Builds file layouts by joining extents with the locations of their replicas. */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, MountId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { unlinkedPath } from "../../lib/reserved-names.ts";
import {
  type Extent,
  type FileLayout,
  layoutPageExtents,
  type Segment,
  type UfsObject,
} from "../../rpc/protocol/types/layouts.ts";
import { type ByteRange, endOf, wholeBlocks, withSource } from "../state/extents/extents.ts";
import { statusForOpen } from "../state/context/immutable.ts";
import { writebackOpKey } from "../state/core/keys.ts";
import type { Inode } from "../state/core/model.ts";
import { type WritebackOp, writebackOp } from "../state/core/records/writeback.ts";
import { nearestValue } from "../state/core/path-policies.ts";
import { clusterOf, inodeOf, statusOf, workerOf, treeOf } from "../state/core/queries.ts";
import { blockFileOf, visibleSource } from "../state/core/block-file-queries.ts";
import { hasFormer, isUncomputed } from "../state/core/lineage-queries.ts";
import { pathInUfs } from "../state/core/op-queries.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import type { StateReader } from "../metastore/types.ts";
import { extentsOf } from "./listings.ts";
import type { Locations } from "../workers/locations.ts";
import type { CacheLookup } from "../workers/cache-lookup.ts";
import { withCachedLocations } from "./cached-locations.ts";
import { beforeOverwrite, previousOf } from "../state/extents/previous-content.ts";
import { silentAfterMs } from "../../rpc/protocol/worker-silence.ts";
import { pagesOf } from "../../lib/collections/pages.ts";
import { formerOf, type Location, type Source, sourceOf } from "../state/core/file-states.ts";
import type { QueuedMoves } from "./move-index.ts";
import type { PointReader } from "../metastore/types.ts";

/** Minimum extents per page when a read is retried because the file changed meanwhile. */
const minPageExtents = 500;
const maxLoggedRanges = 1000;

export class LayoutBuilder {
  readonly #reader: StateReader;
  readonly #locations: Locations;
  readonly #movesOf: (mount: MountId) => QueuedMoves;
  readonly #silentMs: (worker: WorkerId) => number;
  readonly #lookup: Pick<CacheLookup, "find"> | undefined;

  constructor(options: {
    reader: StateReader;
    locations: Locations;
    movesOf: (mount: MountId) => QueuedMoves;
    silentMs: (worker: WorkerId) => number;
    /** Only the leader can ask the workers. */
    lookup?: Pick<CacheLookup, "find">;
  }) {
    this.#lookup = options.lookup;
    this.#reader = options.reader;
    this.#locations = options.locations;
    this.#movesOf = options.movesOf;
    this.#silentMs = options.silentMs;
  }

  /**
   * Returns the layout of bytes [offset, offset + length), clipped to the file size. The layout
   * ends early after `max` extents or `max` blocks. It describes the current version, unless
   * `version` is the one before an unfinished overwrite.
   * @throws WeirError `NotFound`, `IsDirectory`, `InvalidArgument` (not a regular file); `Stale` if
   *   that earlier version is no longer kept
   */
  async layoutOf(
    inode: InodeId,
    offset = 0,
    length = Number.MAX_SAFE_INTEGER,
    max?: number,
    version?: number,
  ): Promise<FileLayout> {
    const file = this.#fileOf(inode, version);
    const { blockSizeBytes } = clusterOf(this.#reader)!;
    const from = Math.min(offset, file.size);
    const asked = Math.min(file.size, from + Math.min(length, file.size - from));
    const ufs = this.objectOf(file);
    // The file may change while its extents are read. `isSameContent` below detects that.
    const reach =
      max === undefined ? asked : Math.min(asked, from + Math.max(1, max) * blockSizeBytes);
    const range = { from, to: reach, limit: max };
    const stored = file.content.kind === "object" ? [] : await this.#clippedExtents(file, range);
    const last = stored[stored.length - 1];
    const to = last !== undefined && stored.length === max ? endOf(last) : reach;
    const extents = withSource(stored, visibleSource(file), { from, to, blockSizeBytes });
    if (!isSameContent(this.#fileOf(inode, version), file)) {
      // The file changed while its extents were read. Retry with a smaller page, which is read
      // faster and so is less likely to race with another change.
      const fewer = max === undefined ? undefined : Math.max(Math.ceil(max / 2), minPageExtents);
      return this.layoutOf(inode, offset, length, fewer, version);
    }
    const isPart = from < to && to - from < file.size;
    const isObject =
      ufs !== undefined && file.content.kind === "object" && sourceOf(file)?.size === file.size;
    const layout = {
      status: statusForOpen(this.#reader, file),
      blockSizeBytes,
      segments: this.#segmentsOf(file, extents, { from, to }, ufs && sourceOf(file)),
      ufs,
      ...cacheFlagsOf(this.#reader, inode),
      end: to < asked ? to : undefined,
      ...(isPart &&
        isObject && { objectHolders: this.#inOrder(sourceOf(file)?.lastHolders ?? []) }),
    };
    // If the object is gone, the caches decide whether the data is lost.
    return sourceOf(file) !== undefined && ufs === undefined ? await this.verified(layout) : layout;
  }

  /**
   * Replaces the last holders of the data in the UFS with what the workers say they cache. With
   * `anyChance`, a worker is also listed if it has only part of a segment, or does not answer.
   */
  async verified(layout: FileLayout, { anyChance = false } = {}): Promise<FileLayout> {
    const isInUfs = (writeId: WriteId) => {
      const record = blockFileOf(this.#reader, layout.status.inode, writeId);
      return record === undefined || record.staged !== undefined;
    };
    const lookup = this.#lookup;
    return lookup ? await withCachedLocations(layout, { lookup, isInUfs, anyChance }) : layout;
  }

  /**
   * Returns the layout of a virtual file that concatenates the given block file extents.
   * @throws WeirError `NotFound`
   */
  packedLayoutOf(inode: InodeId, extents: readonly Extent[]): FileLayout {
    const file = this.#fileOf(inode);
    let size = 0;
    const packed = extents.map((extent) => {
      size += extent.length;
      return { ...extent, fileOffset: size - extent.length };
    });
    return {
      status: { ...statusOf(file), size },
      blockSizeBytes: clusterOf(this.#reader)!.blockSizeBytes,
      segments: this.#segmentsOf(file, packed, { from: 0, to: size }),
      ufs: undefined,
      cache: undefined,
      end: undefined,
    };
  }

  /**
   * Returns the layout of the previous version of a job's input file. After the file is modified,
   * that version stays readable in the UFS until write-back replaces it. Returns undefined if that
   * version is gone or has more than `max` blocks.
   */
  formerLayoutOf(
    inode: InodeId,
    input: { readonly version: number },
    max: number,
  ): FileLayout | undefined {
    const file = inodeOf(this.#reader, inode);
    if (file === undefined || !hasFormer(file, input)) return undefined;
    const { writeId, fingerprint, size } = formerOf(file)!;
    const { blockSizeBytes } = clusterOf(this.#reader)!;
    const path = this.#locationInUfs(file);
    if (path === undefined || size > max * blockSizeBytes) return undefined;
    return {
      status: { ...statusOf(file), size, version: input.version },
      blockSizeBytes,
      segments: wholeBlocks({ writeId, size, blockSizeBytes }).map((extent) => {
        const { fileOffset, length, blockIndex } = extent;
        const locations = this.#workersWith(inode, extent, fileOffset, sourceOf(file));
        return { fileOffset, length, block: { writeId, blockIndex, offset: 0, length }, locations };
      }),
      ufs: { mountId: file.mountId, path, fingerprint, writeId },
      ...cacheFlagsOf(this.#reader, inode),
      end: undefined,
    };
  }

  /**
   * Returns the first page of the layout of the file that a queued upload must write, or undefined
   * if the file is gone. The upload's UFS path is still valid, because renames queued later wait
   * for the upload to finish.
   * @throws WeirError `Lost` if some data is not readable anywhere; `Busy` if `awaitsSuspect`
   */
  async layoutToPersist(
    { action, arrival }: WritebackOp,
    logger?: Logger,
  ): Promise<FileLayout | undefined> {
    if (action.kind !== "persist") return undefined;
    const file = inodeOf(this.#reader, action.inode);
    if (file?.kind !== "file") return undefined;
    // Choose the UFS path that supplies the file's unmodified bytes. That is normally the object
    // being replaced. A new hard link has no object yet, so the bytes come from the path in
    // `action.reads`.
    const reads = arrival === undefined ? action.path : action.reads;
    // The upload needs the caches if the object has been replaced outside Weir.
    const anyChance = action.salvage === true || file.conflictIndex !== undefined;
    const found =
      action.salvage === true && clusterOf(this.#reader)!.version >= 18
        ? await this.#layoutToSalvage(action, logger)
        : await this.#layoutToCopy(action, reads);
    const layout = await this.verified(found, { anyChance });
    const isDerived = inodeOf(this.#reader, action.inode)?.lineage?.producer !== undefined;
    const hasMore = isDerived && layout.end !== undefined;
    if (this.isLost(layout) || (hasMore && (await this.isMissing(action.inode)))) {
      const { path } = action;
      throw new WeirError("Lost", `Cannot persist "${path}": no live worker has all of its bytes`);
    }
    if (this.awaitsSuspect(layout)) {
      const reason = "the worker that has its bytes does not respond";
      throw new WeirError("Busy", `Cannot persist "${action.path}" yet: ${reason}`);
    }
    return layout;
  }

  /**
   * Returns the layout of a shorter file, which has only the ranges that were written through Weir. The
   * others were in an object that is gone. Anything in their place would be bytes that nobody wrote.
   */
  async #layoutToSalvage(
    { inode, version, path }: { inode: InodeId; version: number; path: string },
    logger: Logger | undefined,
  ): Promise<FileLayout> {
    const layout = await this.layoutOf(inode, 0, undefined, undefined, version);
    const lost = sourceOf(this.#fileOf(inode, version))?.writeId;
    const kept = layout.segments.filter(({ block }) => !block || block.writeId !== lost);
    const ranges: { from: number; to: number }[] = [];
    let size = 0;
    const segments = kept.map((segment) => {
      const { fileOffset: from, length } = segment;
      if (ranges.at(-1)?.to === from) ranges.at(-1)!.to += length;
      else ranges.push({ from, to: from + length });
      size += length;
      return { ...segment, fileOffset: size - length };
    });
    logger?.warn(
      { path, rangeCount: ranges.length, ranges: ranges.slice(0, maxLoggedRanges) },
      "a conflict copy gets only these byte ranges of its file",
    );
    return { ...layout, status: { ...layout.status, size }, segments, ufs: undefined };
  }

  async #layoutToCopy(
    { inode, version }: { readonly inode: InodeId; readonly version: number },
    reads: string | undefined,
  ): Promise<FileLayout> {
    const layout = await this.layoutOf(inode, 0, undefined, layoutPageExtents, version);
    const file = this.#fileOf(inode, version);
    const source = sourceOf(file);
    if (reads === undefined || source === undefined) return layout;
    const { fingerprint, writeId } = source;
    return { ...layout, ufs: { mountId: file.mountId, path: reads, fingerprint, writeId } };
  }

  /**
   * Returns true if some of the file's data is neither on a live worker nor in the UFS.
   * @param first The file's current first layout page, if the caller has it.
   * @param without A worker to treat as lost.
   */
  async isMissing(inode: InodeId, first?: FileLayout, without?: WorkerId): Promise<boolean> {
    const file = inodeOf(this.#reader, inode);
    if (file === undefined || file.kind !== "file") return false;
    if (isUncomputed(this.#reader, file)) return true;
    const isLost = (worker: WorkerId) => worker === without;
    if (first !== undefined && first.end === undefined) return hasLostBytes(first, isLost);
    for await (const layout of this.pages(inode)) if (hasLostBytes(layout, isLost)) return true;
    return false;
  }

  /** Yields a file's whole layout, page by page. */
  pages(inode: InodeId): AsyncGenerator<FileLayout, void> {
    const fetch = (from = 0) => this.layoutOf(inode, from, undefined, layoutPageExtents);
    return pagesOf(fetch, ({ end }) => end);
  }

  /** Returns true if a segment is unreadable, or the file is a job output not yet produced. */
  isLost(layout: FileLayout): boolean {
    const file = inodeOf(this.#reader, layout.status.inode);
    return (file !== undefined && isUncomputed(this.#reader, file)) || hasLostBytes(layout);
  }

  /** Returns true if no data is lost, but some is only on suspect workers. */
  awaitsSuspect(layout: FileLayout): boolean {
    const isSuspect = (worker: WorkerId) => workerOf(this.#reader, worker)?.isSuspect === true;
    return !hasLostBytes(layout) && hasLostBytes(layout, isSuspect);
  }

  #fileOf(inode: InodeId, version?: number): Inode {
    const file = inodeOf(this.#reader, inode);
    if (file === undefined) {
      throw new WeirError("NotFound", `Cannot locate inode ${inode}: it does not exist`);
    }
    if (file.kind !== "file") {
      throw new WeirError(
        file.kind === "directory" ? "IsDirectory" : "InvalidArgument",
        `Cannot locate inode ${inode}: it is a ${file.kind}`,
      );
    }
    const previous = previousOf(file);
    if (previous === undefined || previous.version !== version) return file;
    if (previous.isReadable || previous.isWrittenBack) return beforeOverwrite(file);
    throw new WeirError("Stale", `Cannot read inode ${inode}: it is being overwritten`);
  }

  /** Builds the segments for bytes [from, to), filling the gaps between extents with holes. */
  #segmentsOf(
    file: Inode,
    extents: readonly Extent[],
    { from, to }: ByteRange,
    source?: Source,
  ): Segment[] {
    const { blockSizeBytes } = clusterOf(this.#reader)!;
    const blockFileSizes = new Map<WriteId, number>();
    const segments: Segment[] = [];
    let at = from;
    for (const extent of extents) {
      if (extent.fileOffset > at) segments.push(hole(at, extent.fileOffset));
      const { writeId, blockIndex } = extent;
      const size = blockFileSizes.get(writeId) ?? this.#sizeOf(file, writeId);
      blockFileSizes.set(writeId, size);
      const blockStart = blockIndex * blockSizeBytes;
      const staged = blockFileOf(this.#reader, file.id, writeId)?.staged;
      const locations = this.#workersWith(file.id, extent, blockStart, source);
      segments.push({
        fileOffset: extent.fileOffset,
        length: extent.length,
        block: {
          writeId,
          blockIndex,
          offset: extent.offset,
          length: Math.max(
            extent.offset + extent.length,
            Math.min(blockSizeBytes, size - blockStart),
          ),
          ...(staged === undefined ? {} : { staged }),
        },
        locations,
      });
      at = extent.fileOffset + extent.length;
    }
    if (at < to) segments.push(hole(at, to));
    return segments;
  }

  async #clippedExtents(
    file: Inode,
    range: { readonly from: number; readonly to: number; readonly limit: number | undefined },
  ): Promise<Extent[]> {
    const { from, to } = range;
    if (from >= to) return [];
    const extents: Extent[] = [];
    for (const extent of await extentsOf(this.#reader, file.id, range, file)) {
      const start = Math.max(extent.fileOffset, from);
      const end = Math.min(extent.fileOffset + extent.length, to);
      if (start >= end) continue;
      const offset = extent.offset + (start - extent.fileOffset);
      extents.push({ ...extent, fileOffset: start, length: end - start, offset });
    }
    return extents;
  }

  /**
   * Returns the file's UFS object. If the file was renamed and the rename is not written back yet,
   * the object still has its old path.
   */
  objectOf(file: Inode): UfsObject | undefined {
    if (file.content.kind === "cached") return undefined;
    const path = this.#locationInUfs(file);
    if (path === undefined) return undefined;
    const { fingerprint, writeId } = file.content.source;
    return { mountId: file.mountId, path, fingerprint, writeId };
  }

  #locationInUfs(file: Inode): string | undefined {
    const { location } = file;
    const pending = this.#movesOf(file.mountId);
    switch (location?.kind) {
      case undefined:
      case "detached": {
        const path = ufsPathOf(this.#reader, file);
        return path === undefined ? undefined : pathInUfs(path, pending.renamesTo(path));
      }
      case "unlinked":
        return unlinkedPath(file.id, location.owner);
      case "inherited": {
        const heir = inodeOf(this.#reader, location.heir);
        return heir && this.#locationInUfs(heir);
      }
      case "left":
        return this.#leftPath(location, pending);
      case "removing":
        return this.#removedPath(writebackOpKey(file.mountId, location.op), pending);
    }
  }

  /** Returns the present path of the object that the operation at `key` will remove. */
  #removedPath(key: string, pending: QueuedMoves): string | undefined {
    const removal = this.#reader.read(writebackOp, key);
    if (removal === undefined) return undefined;
    const { action } = removal;
    const path = action.kind === "rename" ? action.to : action.path;
    return pathInUfs(path, pending.renamesTo(path, removal.id));
  }

  #leftPath({ parent, path }: Extract<Location, { kind: "left" }>, pending: QueuedMoves): string {
    const directory = inodeOf(this.#reader, parent);
    const above = directory && ufsPathOf(this.#reader, directory);
    if (!above) return path;
    return pathInUfs(above, pending.renamesTo(above)) + path.slice(path.lastIndexOf("/"));
  }

  #sizeOf(file: Inode, writeId: WriteId): number {
    const source = sourceOf(file);
    if (source?.writeId === writeId) return source.size;
    return blockFileOf(this.#reader, file.id, writeId)?.size ?? 0;
  }

  /**
   * Returns the workers that have the extent's data: first its holders, then those with a released
   * replica. For data of `source`, returns the last holders, which may have evicted it.
   */
  #workersWith(
    inode: InodeId,
    extent: Extent,
    blockStart: number,
    source: Source | undefined,
  ): WorkerId[] {
    const { writeId, blockIndex, offset, length } = extent;
    const reach = blockStart + offset + length;
    const record = blockFileOf(this.#reader, inode, writeId);
    const holders = record?.holders ?? (source?.writeId === writeId ? source.lastHolders : []);
    const reported = this.#locations.workersWith(inode, writeId, blockIndex, reach);
    return this.#inOrder([...new Set([...(holders ?? []), ...reported])]);
  }

  /** Returns the live ones of `workers`, those that are unresponsive last. */
  #inOrder(workers: readonly WorkerId[]): WorkerId[] {
    const live = workers.filter((worker) => workerOf(this.#reader, worker)?.state === "live");
    const isSilent = (worker: WorkerId) => this.#silentMs(worker) > silentAfterMs;
    return [...live.filter((worker) => !isSilent(worker)), ...live.filter(isSilent)];
  }
}

/**
 * Returns whether a layout is still valid. Comparing versions is not enough, because write-back,
 * compaction and garbage collection move data without changing the version.
 */
function isSameContent(now: Inode | undefined, before: Inode): boolean {
  return (
    now?.version === before.version &&
    now.content.kind === before.content.kind &&
    sourceOf(now)?.writeId === sourceOf(before)?.writeId &&
    now.cleared?.generation === before.cleared?.generation &&
    now.compaction?.done === before.compaction?.done &&
    now.placement === before.placement
  );
}

function hole(from: number, to: number): Segment {
  return { fileOffset: from, length: to - from, block: undefined, locations: [] };
}

function hasLostBytes(layout: FileLayout, isLost = (_: WorkerId) => false): boolean {
  return layout.segments.some(
    ({ block, locations }) =>
      block !== undefined &&
      locations.every(isLost) &&
      block.staged === undefined &&
      layout.ufs?.writeId !== block.writeId,
  );
}

/**
 * Returns the caching flags that the file's `readType` policy sets. If there is no such policy,
 * they are undefined and the client chooses.
 */
export function cacheFlagsOf(
  reader: PointReader,
  inode: InodeId,
): Pick<FileLayout, "cache" | "promote"> {
  const hasAny = (treeOf(reader)?.transfers ?? 0) > 0;
  switch (hasAny ? nearestValue(reader, inode, "readType") : undefined) {
    case "NO_CACHE":
      return { cache: false };
    case "CACHE_PROMOTE":
      return { cache: undefined, promote: true };
    case "CACHE":
      return { cache: true };
    case undefined:
      return { cache: undefined };
  }
}
