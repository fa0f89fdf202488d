/**
 * Fetches and caches file layouts, which map byte ranges to blocks and workers. A layout is fetched
 * for one 256 MiB range of the file (a window) at a time. One version per file is cached.
 */
import type { Clock } from "../../lib/clock.ts";
import { bisect } from "../../lib/collections/sorted-ids.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { type Lru, lru } from "../../lib/collections/lru.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import {
  type FileLayout,
  layoutPageExtents,
  layoutWindowBytes,
  type Segment,
} from "../../rpc/protocol/types/layouts.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { ReadType } from "../../rpc/protocol/path-policy.ts";
import type { MetadataCache } from "../metadata/cache.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import { permission } from "../../rpc/inode-rules/access.ts";

const maxFiles = 10_000;

/**
 * How long the first layout request waits for a lost file. It is short, so that the reader soon
 * learns that the file is being recomputed.
 */
const firstWaitMs = 3000;

interface Known {
  readonly version: number;
  readonly windows: Map<number, FileLayout>;
}

/** Progress of a read that is waiting for lineage recovery of the file `inode`. */
export interface RecoveryWait {
  readonly inode: InodeId;
  /** Human-readable progress, such as the number of remaining jobs. */
  readonly progress: string;
}

interface LayoutsOptions {
  readonly masters: MasterConnection;
  readonly clock: Clock;
  readonly cache: MetadataCache;
  /** Lowers the number of files whose layouts are cached. */
  readonly cacheEntries?: number;
  readonly operationTimeoutMs: number;
  readonly recoveryWaitMs: number;
  readonly onRecoveryWait?: ((wait: RecoveryWait) => void) | undefined;
  readonly onFetched?: (layout: FileLayout) => void;
  /** Default for files whose path policy sets no read type. */
  readonly readType: ReadType;
  /** The masters that serve opens. Default: the leader. */
  readonly reads?: "leader" | "any";
  /** See `masterApi.layout`. */
  readonly version?: number;
}

/** A block file that contains unpersisted data. */
export interface DirtyBlockFile {
  /** The workers that have a replica of it, whether dirty or only cached. */
  readonly holders: ReadonlySet<WorkerId>;
  /** Offset in the block file just past the last byte that is still referenced. */
  readonly end: number;
  readonly token?: BlockToken | undefined;
}

export class Layouts {
  readonly #options: LayoutsOptions;
  readonly #known: Lru<InodeId, Known>;
  #blockSizeBytes: number | undefined;

  /** Pass `known` to share the cache of another instance. */
  constructor(options: LayoutsOptions, known?: Lru<InodeId, Known>) {
    this.#options = options;
    this.#known = known ?? lru(Math.min(maxFiles, options.cacheEntries ?? maxFiles));
  }

  /** Returns a `Layouts` that shares this cache, but asks as another user through `masters`. */
  through(masters: MasterConnection): Layouts {
    return new Layouts({ ...this.#options, masters }, this.#known);
  }

  /** Returns a `Layouts` that still finds `version` during an overwrite, and has its own cache. */
  ofPrevious(version: number): Layouts {
    return new Layouts({ ...this.#options, version }, lru(1));
  }

  /** Forgets all layouts, and thus their block tokens. */
  clear(): void {
    this.#known.clear();
  }

  /** Returns the cluster's block size in bytes, from the layout of any file. */
  async blockSizeBytes(inode: InodeId): Promise<number> {
    return (
      this.#blockSizeBytes ?? (await this.#request({ inode, offset: 0, length: 0 })).blockSizeBytes
    );
  }

  /**
   * Returns the cached layout of the range that contains `offset`, if it is still valid for
   * `status`. Does not check permissions.
   */
  cached(status: FileStatus, offset: number): FileLayout | undefined {
    const { inode, version } = status;
    const known = this.#known.get(inode);
    if (known?.version !== version) return undefined;
    const layout = known.windows.get(Math.floor(offset / layoutWindowBytes));
    return layout === undefined || isMoved(layout, status) ? undefined : layout;
  }

  /**
   * Fetches the current layout of the range that contains `offset`. If the file is lost, waits a
   * limited time for it to be recomputed.
   *
   * If the UFS object no longer matches its fingerprint, pass that fingerprint as `changed` to make
   * the master check the UFS again. `opening` makes the master check read permission, and `access`
   * adds other permissions to check.
   * @throws WeirError `Lost` with a hint; `PermissionDenied`
   */
  async fetch(
    inode: InodeId,
    offset: number,
    {
      opening = false,
      changed,
      access,
    }: { opening?: boolean; changed?: string | undefined; access?: number | undefined } = {},
  ): Promise<FileLayout> {
    const window = Math.floor(offset / layoutWindowBytes);
    const { clock, recoveryWaitMs, operationTimeoutMs } = this.#options;
    const endMs = clock.monotonicMs() + Math.max(recoveryWaitMs, operationTimeoutMs);
    for (let isRecovering = false; ; isRecovering = true) {
      const leftMs = Math.max(0, endMs - clock.monotonicMs());
      // Wait only a third of the RPC deadline, which leaves time to retry after a leader change.
      const longestMs = isRecovering ? leftMs : firstWaitMs;
      const attemptTimeoutMs = Math.ceil(Math.min(longestMs, operationTimeoutMs / 3));
      try {
        const range = { offset: window * layoutWindowBytes, length: layoutWindowBytes };
        const layout = await inPages(range, (page) =>
          this.#request({ inode, opened: !opening, changed, access, attemptTimeoutMs, ...page }),
        );
        this.#keep(inode, window, layout);
        this.#options.onFetched?.(layout);
        return layout;
      } catch (error) {
        // Recomputing a lost file may take longer than one request. After a timeout, ask again
        // until the overall deadline; the new request waits for the same recovery. Each new
        // leader restarts the wait, so a few elections in a row can use up an RPC deadline.
        const mayRetry =
          hasCode(error, "DeadlineExceeded") || (isRecovering && hasCode(error, "Unavailable"));
        if (!mayRetry || clock.monotonicMs() >= endMs) throw error;
      }
    }
  }

  /**
   * Implements SEEK_DATA and SEEK_HOLE: returns the offset of the next data or hole, if any. The
   * end of the file counts as a hole. If the file has changed since the given version, no other
   * holes are reported.
   */
  async seek(
    { inode, version, size }: FileStatus,
    offset: number,
    whence: "data" | "hole",
  ): Promise<number | undefined> {
    const length = Number.MAX_SAFE_INTEGER;
    for (let at = offset; at < size;) {
      const page = { inode, opened: true, offset: at, length, max: layoutPageExtents };
      const { status, segments, end = size } = await this.#request(page);
      if (status.version !== version) return whence === "data" ? at : size;
      const found = firstIn(segments, { from: at, to: end }, whence);
      if (found !== undefined) return found;
      at = end;
    }
    return whence === "hole" ? size : undefined;
  }

  /** Returns the block files that hold the file's current unpersisted data. */
  async dirtyBlockFiles(inode: InodeId): Promise<{
    readonly status: FileStatus;
    readonly blockFiles: ReadonlyMap<WriteId, DirtyBlockFile>;
  }> {
    const all = { offset: 0, length: Number.MAX_SAFE_INTEGER };
    const layout = await inPages(all, (page) => this.#request({ inode, opened: true, ...page }));
    const { status, segments, ufs, blockSizeBytes, tokens = [] } = layout;
    type Found = { holders: Set<WorkerId>; end: number; token?: BlockToken };
    const blockFiles = new Map<WriteId, Found>();
    if (status.persistence === "persisted") return { status, blockFiles };
    for (const { block, length, locations } of segments) {
      if (block === undefined || block.writeId === ufs?.writeId) continue;
      if (block.staged !== undefined) continue;
      const known = blockFiles.get(block.writeId) ?? { holders: new Set(), end: 0 };
      blockFiles.set(block.writeId, known);
      for (const worker of locations) known.holders.add(worker);
      known.end = Math.max(known.end, block.blockIndex * blockSizeBytes + block.offset + length);
    }
    for (const token of tokens) {
      for (const { writeId } of token.grants) {
        const known = blockFiles.get(writeId);
        if (known !== undefined) known.token = token;
      }
    }
    return { status, blockFiles };
  }

  /** Caches the layout of a file's first window, which came with a listing or a lookup. */
  adopt(layout: FileLayout): void {
    this.#keep(layout.status.inode, 0, readAs(layout, this.#options.readType));
  }

  /** Evicts the file's layout, unless it belongs to `version`. */
  forget(inode: InodeId, version?: number): void {
    if (this.#known.get(inode)?.version !== version) this.#known.delete(inode);
  }

  /**
   * Sends one layout request to the masters.
   * @throws WeirError `DeadlineExceeded` if the request times out, or if the file is still being
   *   recomputed after `attemptTimeoutMs`
   */
  async #request(
    request: Omit<Infer<typeof masterApi.layout.request>, "consistency" | "caller">,
  ): Promise<FileLayout> {
    const { requestedAtMs } = this.#options.cache.mark();
    const from =
      request.opened === false && (request.access ?? permission.read) === permission.read
        ? this.#options.reads
        : "leader";
    const { layout, appliedIndex, waitsFor } = await this.#options.masters.call(
      masterApi.layout,
      { ...request, version: this.#options.version, consistency: "linearizable" },
      { deadlineMs: this.#options.operationTimeoutMs, idempotent: true, from },
    );
    if (waitsFor !== undefined) {
      this.#options.onRecoveryWait?.({ inode: request.inode, progress: waitsFor });
      throw new WeirError(
        "DeadlineExceeded",
        `Cannot read inode ${request.inode} yet: it was lost and is being recomputed, and ${waitsFor}`,
      );
    }
    this.#blockSizeBytes = layout.blockSizeBytes;
    if (this.#options.version === undefined) {
      this.#options.cache.putStatus(layout.status, { index: appliedIndex, requestedAtMs });
    }
    return readAs(layout, this.#options.readType);
  }

  #keep(inode: InodeId, window: number, layout: FileLayout): void {
    const { version } = layout.status;
    let known = this.#known.get(inode);
    if (known?.version !== version) known = { version, windows: new Map() };
    known.windows.set(window, layout);
    this.#known.set(inode, known);
  }
}

/** Derives the window that contains `offset` from another layout with `objectHolders`. */
export function objectWindow(layout: FileLayout, offset: number): FileLayout {
  const { status, blockSizeBytes, ufs, objectHolders } = layout;
  const from = offset - (offset % layoutWindowBytes);
  const to = Math.min(status.size, from + layoutWindowBytes);
  const segments: Segment[] = [];
  for (let at = from - (from % blockSizeBytes); at < to; at += blockSizeBytes) {
    const length = Math.min(blockSizeBytes, status.size - at);
    const block = { writeId: ufs!.writeId, blockIndex: at / blockSizeBytes, offset: 0, length };
    segments.push({ fileOffset: at, length, block, locations: objectHolders! });
  }
  return { ...layout, segments };
}

/** Returns whether data has moved to other block files since the layout was fetched. */
export function isMoved(layout: FileLayout, now: FileStatus): boolean {
  return (layout.status.placement ?? 0) < (now.placement ?? 0);
}

/** Applies the client's read type to a layout, unless a path policy has set one. */
export function readAs(layout: FileLayout, readType: ReadType): FileLayout {
  if (readType === "CACHE" || (layout.cache ?? layout.promote) !== undefined) return layout;
  return readType === "NO_CACHE" ? { ...layout, cache: false } : { ...layout, promote: true };
}

/** A byte range and the maximum number of extents to return. */
interface Page {
  readonly offset: number;
  readonly length: number;
  readonly max: number | undefined;
}

/** Assembles the layout of a range from paged responses. */
export async function inPages(
  { offset, length }: { readonly offset: number; readonly length: number },
  ask: (page: Page) => Promise<FileLayout>,
): Promise<FileLayout> {
  for (let retry: Retry | undefined, max: number | undefined = layoutPageExtents; ;) {
    const first = await ask({ offset, length, max });
    const segments = [...first.segments];
    const tokens = first.tokens?.slice();
    let last = first;
    while (last.end !== undefined && isSame(first, last)) {
      last = await ask({ offset: last.end, length: offset + length - last.end, max });
      for (const segment of last.segments) segments.push(segment);
      tokens?.push(...(last.tokens ?? []));
    }
    // Data may have moved to other block files while the pages were fetched. `placement` counts
    // such moves, so use its value from the first page: the layout is then recognized as outdated.
    const status = { ...last.status, placement: first.status.placement };
    if (isSame(first, last)) return { ...last, status, segments, ...(tokens && { tokens }) };
    // The file has changed, so start over. If it keeps changing, fetch the layout in one request.
    retry ??= new Retry(policies.costlyRace);
    if (!(await retry.again())) max = undefined;
  }
}

/** Returns whether two pages describe the same content at the same UFS location. */
function isSame(a: FileLayout, b: FileLayout): boolean {
  return (
    a.status.version === b.status.version &&
    a.ufs?.fingerprint === b.ufs?.fingerprint &&
    a.ufs?.path === b.ufs?.path
  );
}

/** Returns the index of the first segment that ends after `offset`. */
function segmentIndexAt(segments: readonly Segment[], offset: number): number {
  return bisect(segments.length, (i) => segments[i]!.fileOffset + segments[i]!.length <= offset);
}

/** The segment of `layout` that holds byte `offset`; undefined where nothing was ever written. */
export function segmentAt({ segments }: FileLayout, offset: number): Segment | undefined {
  const segment = segments[segmentIndexAt(segments, offset)];
  return segment !== undefined && segment.fileOffset <= offset ? segment : undefined;
}

/** Returns the first data or hole offset in a range. */
export function firstIn(
  segments: readonly Segment[],
  { from, to }: { readonly from: number; readonly to: number },
  whence: "data" | "hole",
): number | undefined {
  let at = from;
  for (let index = segmentIndexAt(segments, from); index < segments.length; index++) {
    const { fileOffset, length, block } = segments[index]!;
    if (fileOffset >= to) break;
    // Gaps between segments are holes.
    if (whence === "hole" && (block === undefined || fileOffset > at)) return at;
    if (whence === "data" && block !== undefined) return Math.max(at, fileOffset);
    at = fileOffset + length;
  }
  return whence === "hole" && at < to ? at : undefined;
}

/** Returns the end of the segment or the gap that contains `offset`, within its window. */
export function segmentEnd({ segments, status }: FileLayout, offset: number): number {
  const { fileOffset = Infinity, length = 0 } = segments[segmentIndexAt(segments, offset)] ?? {};
  const windowEnd = offset - (offset % layoutWindowBytes) + layoutWindowBytes;
  return Math.min(fileOffset > offset ? fileOffset : fileOffset + length, windowEnd, status.size);
}

/** Returns whether two layouts map [offset, end) to the same blocks. */
export function sameLocations(
  before: FileLayout,
  after: FileLayout,
  offset: number,
  end: number,
): boolean {
  return locationsOf(before, offset, end) === locationsOf(after, offset, end);
}

function locationsOf(layout: FileLayout, offset: number, end: number): string {
  const keys: string[] = [];
  let previous = "";
  for (const { fileOffset, length, block } of layout.segments) {
    if (fileOffset >= end || fileOffset + length <= offset || block === undefined) continue;
    const from = Math.max(fileOffset, offset);
    // Use the difference between block offset and file offset. It stays the same when a segment is
    // split, so layouts that differ only in their splits compare equal.
    const index = `${block.writeId}.${block.blockIndex}@${block.offset - fileOffset}`;
    if (index !== previous) keys.push(`${from}:${index}`);
    previous = index;
  }
  return keys.join(" ");
}
