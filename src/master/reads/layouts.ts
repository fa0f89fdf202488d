/** Where a file's bytes are: what the state says of its blocks, joined with what the workers told of their copies. */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { unlinkedPath } from "../../lib/reserved-names.ts";
import {
  type Extent,
  type FileLayout,
  layoutPageExtents,
  type Segment,
  type UfsObject,
} from "../../rpc/protocol/namespace.ts";
import { type ByteRange, endOf, wholeBlocks, withSource } from "../state/content/extents.ts";
import { statusForOpen } from "../state/policies/immutable.ts";
import { writebackOpKey } from "../state/core/keys.ts";
import { type Inode, type WritebackOp, writebackOp } from "../state/core/model.ts";
import { nearestValue } from "../state/policies/path-policies.ts";
import {
  clusterOf,
  blockFileOf,
  hasFormer,
  inodeOf,
  isUnmade,
  pathInUfs,
  shownSource,
  statusOf,
  ufsPathOf,
  workerOf,
  treeOf,
} from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { extentsOf } from "./listings.ts";
import type { Locations } from "../workers/locations.ts";

/** As many as are read as of one moment, or fewer: between two changes of a file there is time for them. */
const fewestExtents = 500;

export class Layouts {
  readonly #reader: StateReader;
  readonly #locations: Locations;
  readonly #pendingRenames: (inode: Inode) => readonly WritebackOp[];
  readonly #silentMs: (worker: WorkerId) => number;

  constructor(options: {
    reader: StateReader;
    locations: Locations;
    /** Renames of the inode's mount that the store has not seen yet, in order. */
    pendingRenames: (inode: Inode) => readonly WritebackOp[];
    silentMs: (worker: WorkerId) => number;
  }) {
    this.#reader = options.reader;
    this.#locations = options.locations;
    this.#pendingRenames = options.pendingRenames;
    this.#silentMs = options.silentMs;
  }

  /**
   * The layout of bytes [offset, offset + length) of a file, cut at its end, and where it would have more than `max`
   * extents, or as many blocks of the store's object, behind these.
   * @throws WeirError `NotFound`, `IsDirectory`, `InvalidArgument` (no file)
   */
  async layoutOf(
    inode: InodeId,
    offset = 0,
    length = Number.MAX_SAFE_INTEGER,
    max?: number,
  ): Promise<FileLayout> {
    const file = this.#fileOf(inode);
    const { blockSizeBytes } = clusterOf(this.#reader)!;
    const from = Math.min(offset, file.size);
    const asked = Math.min(file.size, from + Math.min(length, file.size - from));
    const ufs = this.#objectOf(file);
    // Everything below but the extents is read in one turn: the answer is of one version.
    const reach =
      max === undefined ? asked : Math.min(asked, from + Math.max(1, max) * blockSizeBytes);
    const range = { from, to: reach, limit: max };
    const stored = file.form === "source" ? [] : await this.#extentStretches(file, range);
    const last = stored[stored.length - 1];
    const to = last !== undefined && stored.length === max ? endOf(last) : reach;
    const stretches = withSource(stored, shownSource(file), { from, to, blockSizeBytes });
    if (!isSameContent(inodeOf(this.#reader, inode), file)) {
      // Of a file that is written all the time less can be told at once.
      const fewer = max === undefined ? undefined : Math.max(Math.ceil(max / 2), fewestExtents);
      return this.layoutOf(inode, offset, length, fewer);
    }
    return {
      status: statusForOpen(this.#reader, file),
      blockSizeBytes,
      segments: this.#segmentsOf(file, stretches, { from, to }),
      ufs,
      ...this.#readingOf(inode),
      end: to < asked ? to : undefined,
    };
  }

  /** The layout of a file that would consist of some extents of this one, in block files, one behind the other. @throws WeirError `NotFound` */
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
      ...{ ufs: undefined, cache: undefined, end: undefined },
    };
  }

  /**
   * Where the content is that a job was recorded with, of a file that has moved on: in its store, until the new content comes
   * there. Undefined where it is not, or has more than `max` blocks.
   */
  formerLayoutOf(
    inode: InodeId,
    input: { readonly version: number },
    max: number,
  ): FileLayout | undefined {
    const file = inodeOf(this.#reader, inode);
    if (file?.former === undefined || !hasFormer(file, input)) return undefined;
    const { writeId, fingerprint, size } = file.former;
    const { blockSizeBytes } = clusterOf(this.#reader)!;
    const path = this.#locationInUfs(file);
    if (path === undefined || size > max * blockSizeBytes) return undefined;
    return {
      status: { ...statusOf(file), size, version: input.version },
      blockSizeBytes,
      segments: wholeBlocks({ writeId, size, blockSizeBytes }).map((extent) => {
        const { fileOffset, length, blockIndex } = extent;
        const locations = this.#workersWith(inode, extent, fileOffset);
        return { fileOffset, length, block: { writeId, blockIndex, offset: 0, length }, locations };
      }),
      ufs: { mountId: file.mountId, path, fingerprint, writeId },
      ...this.#readingOf(inode),
      end: undefined,
    };
  }

  /**
   * The first page of the file that a persist is about, undefined where it is gone. What is to be copied lies where the operation
   * says: later renames wait for it.
   * @throws WeirError `Lost` where bytes of it can be read nowhere
   */
  async layoutToPersist({ action, arrival }: WritebackOp): Promise<FileLayout | undefined> {
    if (action.kind !== "persist") return undefined;
    if (inodeOf(this.#reader, action.inode)?.kind !== "file") return undefined;
    // What is no further name has the former content itself.
    const reads = arrival === undefined ? action.path : action.reads;
    const layout = await this.#layoutToCopy(action.inode, reads);
    const isDerived = inodeOf(this.#reader, action.inode)?.lineageId !== undefined;
    const hasMore = isDerived && layout.end !== undefined;
    if (this.isLost(layout) || (hasMore && (await this.isMissing(action.inode)))) {
      const { path } = action;
      throw new WeirError("Lost", `Cannot persist "${path}": no live worker has all of its bytes`);
    }
    return layout;
  }

  async #layoutToCopy(inode: InodeId, reads: string | undefined): Promise<FileLayout> {
    const layout = await this.layoutOf(inode, 0, undefined, layoutPageExtents);
    const file = inodeOf(this.#reader, inode);
    if (reads === undefined || file?.source === undefined) return layout;
    const { fingerprint, writeId } = file.source;
    return { ...layout, ufs: { mountId: file.mountId, path: reads, fingerprint, writeId } };
  }

  /** What a policy says of the copies that reads leave; where none does, it is the reader's to say. */
  #readingOf(inode: InodeId): Pick<FileLayout, "cache" | "promote"> {
    const hasAny = (treeOf(this.#reader)?.transfers ?? 0) > 0;
    switch (hasAny ? nearestValue(this.#reader, inode, "readType") : undefined) {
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

  /** True when some byte of the file can be read nowhere: neither from a live worker nor from the store. `first`: its first page, of now. */
  async isMissing(inode: InodeId, first?: FileLayout): Promise<boolean> {
    const file = inodeOf(this.#reader, inode);
    if (file === undefined || file.kind !== "file") return false;
    if (isUnmade(this.#reader, file)) return true;
    if (first !== undefined && first.end === undefined) return hasLostBytes(first);
    for (let from: number | undefined = 0; from !== undefined; ) {
      const layout: FileLayout = await this.layoutOf(inode, from, undefined, layoutPageExtents);
      if (hasLostBytes(layout)) return true;
      from = layout.end;
    }
    return false;
  }

  /** The first segment that can be read nowhere makes a layout lost; so does an output that was never made. */
  isLost(layout: FileLayout): boolean {
    const file = inodeOf(this.#reader, layout.status.inode);
    return (file !== undefined && isUnmade(this.#reader, file)) || hasLostBytes(layout);
  }

  #fileOf(inode: InodeId): Inode {
    const file = inodeOf(this.#reader, inode);
    if (file === undefined) {
      throw new WeirError("NotFound", `Cannot locate inode ${String(inode)}: it does not exist`);
    }
    if (file.kind !== "file") {
      throw new WeirError(
        file.kind === "directory" ? "IsDirectory" : "InvalidArgument",
        `Cannot locate inode ${String(inode)}: it is a ${file.kind}`,
      );
    }
    return file;
  }

  /** Bytes [from, to) of a file, of which `stretches` are no holes. */
  #segmentsOf(file: Inode, stretches: readonly Extent[], { from, to }: ByteRange): Segment[] {
    const { blockSizeBytes } = clusterOf(this.#reader)!;
    const blockFileSizes = new Map<WriteId, number>();
    const segments: Segment[] = [];
    let at = from;
    for (const stretch of stretches) {
      if (stretch.fileOffset > at) segments.push(hole(at, stretch.fileOffset));
      const { writeId, blockIndex } = stretch;
      const size = blockFileSizes.get(writeId) ?? this.#sizeOf(file, writeId);
      blockFileSizes.set(writeId, size);
      const blockStart = blockIndex * blockSizeBytes;
      const staged = blockFileOf(this.#reader, file.id, writeId)?.staged;
      segments.push({
        fileOffset: stretch.fileOffset,
        length: stretch.length,
        block: {
          writeId,
          blockIndex,
          offset: stretch.offset,
          length: Math.max(
            stretch.offset + stretch.length,
            Math.min(blockSizeBytes, size - blockStart),
          ),
          ...(staged === undefined ? {} : { staged }),
        },
        locations: this.#workersWith(file.id, stretch, blockStart),
      });
      at = stretch.fileOffset + stretch.length;
    }
    if (at < to) segments.push(hole(at, to));
    return segments;
  }

  async #extentStretches(
    file: Inode,
    range: { readonly from: number; readonly to: number; readonly limit: number | undefined },
  ): Promise<Extent[]> {
    const { from, to } = range;
    if (from >= to) return [];
    const stretches: Extent[] = [];
    for (const extent of await extentsOf(this.#reader, file.id, range)) {
      const start = Math.max(extent.fileOffset, from);
      const end = Math.min(extent.fileOffset + extent.length, to);
      if (start >= end) continue;
      stretches.push({
        fileOffset: start,
        length: end - start,
        writeId: extent.writeId,
        blockIndex: extent.blockIndex,
        offset: extent.offset + (start - extent.fileOffset),
      });
    }
    return stretches;
  }

  #objectOf(file: Inode): UfsObject | undefined {
    if (file.source === undefined) return undefined;
    const path = this.#locationInUfs(file);
    if (path === undefined) return undefined;
    return {
      mountId: file.mountId,
      path,
      fingerprint: file.source.fingerprint,
      writeId: file.source.writeId,
    };
  }

  #locationInUfs(file: Inode): string | undefined {
    if (file.aside === true) return unlinkedPath(file.id);
    const pending = this.#pendingRenames(file);
    const path = ufsPathOf(this.#reader, file);
    if (path !== undefined || file.removeOp === undefined) {
      return path === undefined ? undefined : pathInUfs(path, pending);
    }
    // No name leads to it any more, and the store has yet to hear of that.
    const removal = this.#reader.read(writebackOp, writebackOpKey(file.mountId, file.removeOp));
    if (removal === undefined) return undefined;
    const { action } = removal;
    const before = pending.filter(({ id }) => id < removal.id);
    return pathInUfs(action.kind === "rename" ? action.to : action.path, before);
  }

  #sizeOf(file: Inode, writeId: WriteId): number {
    if (file.source?.writeId === writeId) return file.source.size;
    return blockFileOf(this.#reader, file.id, writeId)?.size ?? 0;
  }

  /** Holders first, then cached copies; those not heard of lately last. */
  #workersWith(inode: InodeId, stretch: Extent, blockStart: number): WorkerId[] {
    const { writeId, blockIndex, offset, length } = stretch;
    const reach = blockStart + offset + length;
    const holders = blockFileOf(this.#reader, inode, writeId)?.holders ?? [];
    const cached = this.#locations.workersWith(inode, writeId, blockIndex, reach);
    const live = [...new Set([...holders, ...cached])].filter(
      (worker) => workerOf(this.#reader, worker)?.state === "live",
    );
    const isSilent = (worker: WorkerId) => this.#silentMs(worker) > 3000;
    return [...live.filter((worker) => !isSilent(worker)), ...live.filter(isSilent)];
  }
}

/** Whether a file's bytes are still where they were: persists, compactions and evacuations move them without another version. */
function isSameContent(now: Inode | undefined, before: Inode): boolean {
  return (
    now?.version === before.version &&
    now.form === before.form &&
    now.source?.writeId === before.source?.writeId &&
    now.cleared?.generation === before.cleared?.generation &&
    now.compaction?.done === before.compaction?.done &&
    now.placement === before.placement
  );
}

function hole(from: number, to: number): Segment {
  return { fileOffset: from, length: to - from, block: undefined, locations: [] };
}

function hasLostBytes(layout: FileLayout): boolean {
  return layout.segments.some(
    ({ block, locations }) =>
      block !== undefined &&
      locations.length === 0 &&
      block.staged === undefined &&
      layout.ufs?.writeId !== block.writeId,
  );
}
