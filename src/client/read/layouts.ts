/** Where the bytes of files are, as the masters last said: per inode, one version, in windows of the file. */
import type { Clock } from "../../lib/clock.ts";
import { dropOldest } from "../../lib/collections/drop-oldest.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../rpc/discovery/master-connection.ts";
import {
  type FileLayout,
  type FileStatus,
  layoutPageExtents,
  type Segment,
} from "../../rpc/protocol/namespace.ts";
import type { ReadType } from "../../rpc/protocol/path-policy.ts";
import type { MetadataCache } from "../metadata/cache.ts";

/** Bytes of a file whose layout is fetched at once. */
export const layoutWindowBytes = 256 * 1024 ** 2;
const capacity = 10_000;
/** How often another version may come while a layout is put together from several answers, before it is asked for as a whole. */
const maxRestarts = 5;

interface Known {
  readonly version: number;
  readonly windows: Map<number, FileLayout>;
}

/** A read waits until its file is made again. */
export interface RecoveryWait {
  readonly inode: InodeId;
  /** For people, such as "12 jobs have yet to end". */
  readonly progress: string;
}

interface LayoutsOptions {
  readonly masters: MasterConnection;
  readonly clock: Clock;
  readonly cache: MetadataCache;
  readonly operationTimeoutMs: number;
  readonly recoveryWaitMs: number;
  readonly onRecoveryWait?: ((wait: RecoveryWait) => void) | undefined;
  /** Of files for which no policy has one. */
  readonly readType: ReadType;
}

/** A block file with bytes of a file that no store has. */
export interface DirtyBlockFile {
  /** Its holders, and workers with a cached copy. */
  readonly holders: ReadonlySet<WorkerId>;
  /** The file has none of its bytes from here on. */
  readonly end: number;
}

export class Layouts {
  readonly #options: LayoutsOptions;
  readonly #masters: MasterConnection;
  readonly #clock: Clock;
  readonly #cache: MetadataCache;
  readonly #operationTimeoutMs: number;
  readonly #recoveryWaitMs: number;
  readonly #known: Map<InodeId, Known>;
  #blockSizeBytes: number | undefined;

  /** `known`: of another one, with which it shares what the masters said. */
  constructor(options: LayoutsOptions, known = new Map<InodeId, Known>()) {
    this.#options = options;
    this.#known = known;
    this.#masters = options.masters;
    this.#clock = options.clock;
    this.#cache = options.cache;
    this.#operationTimeoutMs = options.operationTimeoutMs;
    this.#recoveryWaitMs = options.recoveryWaitMs;
  }

  /** The same layouts, asked for through `masters`: in the name of another caller. */
  through(masters: MasterConnection): Layouts {
    return new Layouts({ ...this.#options, masters }, this.#known);
  }

  /** The cluster's block size in bytes; `inode` is any file. */
  async blockSizeBytes(inode: InodeId): Promise<number> {
    if (this.#blockSizeBytes === undefined) {
      await this.#ask({ inode, offset: 0, length: 0 });
    }
    return this.#blockSizeBytes!;
  }

  /** The window around `offset` at `version`, if it is known: for who has opened the file. */
  cached(status: FileStatus, offset: number): FileLayout | undefined {
    const { inode, version } = status;
    const known = this.#known.get(inode);
    if (known?.version !== version) return undefined;
    const layout = known.windows.get(Math.floor(offset / layoutWindowBytes));
    return layout === undefined || isMoved(layout, status) ? undefined : layout;
  }

  /**
   * The window around `offset`, linearizable. Of a lost file: waits for its recovery, at most the configured time.
   * `changed` is the fingerprint of an object that is in the store no more: as the store has it now.
   * `opening`: the caller must have the right to read now; otherwise it was found when the file was opened. `access`: what else he
   * must be permitted.
   * @throws WeirError `Lost` with what can be done; `PermissionDenied`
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
    const endMs =
      this.#clock.monotonicMs() + Math.max(this.#recoveryWaitMs, this.#operationTimeoutMs);
    for (;;) {
      const leftMs = Math.max(0, endMs - this.#clock.monotonicMs());
      // Short enough for the next leader to answer within the same call.
      const attemptTimeoutMs = Math.ceil(Math.min(leftMs, this.#operationTimeoutMs / 3));
      try {
        const range = { offset: window * layoutWindowBytes, length: layoutWindowBytes };
        const layout = await inPages(range, (page) =>
          this.#ask({ inode, opened: !opening, changed, access, attemptTimeoutMs, ...page }),
        );
        this.#keep(inode, window, layout);
        return layout;
      } catch (error) {
        // A recovery may take longer than an operation: the next call joins it.
        const isOver = this.#clock.monotonicMs() >= endMs;
        if (isOver || !hasCode(error, "DeadlineExceeded")) throw error;
      }
    }
  }

  /**
   * The first byte of a version from `offset` on that is data, or that lies in a hole, of which there is one at its end. Undefined
   * where there is none. When the masters have another version by now, all is data.
   */
  async seek(
    { inode, version, size }: FileStatus,
    offset: number,
    wanted: "data" | "hole",
  ): Promise<number | undefined> {
    const length = Number.MAX_SAFE_INTEGER;
    for (let at = offset; at < size; ) {
      const page = { inode, opened: true, offset: at, length, max: layoutPageExtents };
      const { status, segments, end = size } = await this.#ask(page);
      if (status.version !== version) return wanted === "data" ? at : size;
      const found = firstIn(segments, { from: at, to: end }, wanted);
      if (found !== undefined) return found;
      at = end;
    }
    return wanted === "hole" ? size : undefined;
  }

  /** The block files of what no store has of a file as it is now. */
  async dirtyBlockFiles(inode: InodeId): Promise<{
    readonly status: FileStatus;
    readonly blockFiles: ReadonlyMap<WriteId, DirtyBlockFile>;
  }> {
    const all = { offset: 0, length: Number.MAX_SAFE_INTEGER };
    const { status, segments, ufs, blockSizeBytes } = await inPages(all, (page) =>
      this.#ask({ inode, opened: true, ...page }),
    );
    const blockFiles = new Map<WriteId, { holders: Set<WorkerId>; end: number }>();
    if (status.persistence === "persisted") return { status, blockFiles };
    for (const { block, length, locations } of segments) {
      if (block === undefined || block.writeId === ufs?.writeId) continue;
      if (block.staged !== undefined) continue;
      const known = blockFiles.get(block.writeId) ?? { holders: new Set(), end: 0 };
      blockFiles.set(block.writeId, known);
      for (const worker of locations) known.holders.add(worker);
      known.end = Math.max(known.end, block.blockIndex * blockSizeBytes + block.offset + length);
    }
    return { status, blockFiles };
  }

  /** Forgets the file; `version` spares what is known of that version. */
  forget(inode: InodeId, version?: number): void {
    if (this.#known.get(inode)?.version !== version) this.#known.delete(inode);
  }

  /** @throws WeirError `DeadlineExceeded` also when the file is still being made again after `attemptTimeoutMs` */
  async #ask(wanted: {
    inode: InodeId;
    offset: number;
    length: number;
    opened?: boolean;
    changed?: string | undefined;
    access?: number | undefined;
    max?: number | undefined;
    attemptTimeoutMs?: number | undefined;
  }): Promise<FileLayout> {
    const { askedMs } = this.#cache.mark();
    const { layout, appliedIndex, waitsFor } = await this.#masters.call(
      masterApi.layout,
      { ...wanted, consistency: "linearizable" },
      { deadlineMs: this.#operationTimeoutMs, idempotent: true },
    );
    if (waitsFor !== undefined) {
      this.#options.onRecoveryWait?.({ inode: wanted.inode, progress: waitsFor });
      throw new WeirError(
        "DeadlineExceeded",
        `Cannot read inode ${wanted.inode} yet: it was lost and is to be made again, and ${waitsFor}`,
      );
    }
    this.#blockSizeBytes = layout.blockSizeBytes;
    this.#cache.putStatus(layout.status, { index: appliedIndex, askedMs });
    return readAs(layout, this.#options.readType);
  }

  #keep(inode: InodeId, window: number, layout: FileLayout): void {
    const { version } = layout.status;
    let known = this.#known.get(inode);
    this.#known.delete(inode);
    if (known?.version !== version) known = { version, windows: new Map() };
    known.windows.set(window, layout);
    this.#known.set(inode, known);
    dropOldest(this.#known, capacity);
  }
}

/** Whether bytes of a version have gone to other block files since its layout was made. */
export function isMoved(layout: FileLayout, now: FileStatus): boolean {
  return (layout.status.placement ?? 0) < (now.placement ?? 0);
}

/** The layout with what the client has done about copies that its reads leave, unless a policy says it. */
function readAs(layout: FileLayout, readType: ReadType): FileLayout {
  if (readType === "CACHE" || (layout.cache ?? layout.promote) !== undefined) return layout;
  return readType === "NO_CACHE" ? { ...layout, cache: false } : { ...layout, promote: true };
}

/** A part of a file, and the most extents that are to be told of. */
interface Page {
  readonly offset: number;
  readonly length: number;
  readonly max: number | undefined;
}

/** The layout of a range, put together from answers that end where they have told of many extents. */
export async function inPages(
  { offset, length }: { readonly offset: number; readonly length: number },
  ask: (page: Page) => Promise<FileLayout>,
): Promise<FileLayout> {
  for (let restarts = 0; ; restarts++) {
    const max = restarts < maxRestarts ? layoutPageExtents : undefined;
    const first = await ask({ offset, length, max });
    const segments = [...first.segments];
    let last = first;
    while (last.end !== undefined && isSame(first, last)) {
      last = await ask({ offset: last.end, length: offset + length - last.end, max });
      for (const segment of last.segments) segments.push(segment);
    }
    // Bytes may have moved between two pages: it is as old as its first one.
    const status = { ...last.status, placement: first.status.placement };
    if (isSame(first, last)) return { ...last, status, segments };
  }
}

/** Whether two parts of a layout fit together. */
function isSame(a: FileLayout, b: FileLayout): boolean {
  return a.status.version === b.status.version && a.ufs?.fingerprint === b.ufs?.fingerprint;
}

/** The place of the first segment that ends behind `offset`. */
function placeAt(segments: readonly Segment[], offset: number): number {
  let low = 0;
  let high = segments.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    const segment = segments[middle]!;
    if (segment.fileOffset + segment.length > offset) high = middle;
    else low = middle + 1;
  }
  return low;
}

/** The segment of `layout` that holds byte `offset`; undefined where nothing was ever written. */
export function segmentAt({ segments }: FileLayout, offset: number): Segment | undefined {
  const segment = segments[placeAt(segments, offset)];
  return segment !== undefined && segment.fileOffset <= offset ? segment : undefined;
}

/** The first byte of a range that is data, or that is none. */
export function firstIn(
  segments: readonly Segment[],
  { from, to }: { readonly from: number; readonly to: number },
  wanted: "data" | "hole",
): number | undefined {
  let at = from;
  for (let place = placeAt(segments, from); place < segments.length; place++) {
    const { fileOffset, length, block } = segments[place]!;
    if (fileOffset >= to) break;
    // Between segments nothing was ever written.
    if (wanted === "hole" && (block === undefined || fileOffset > at)) return at;
    if (wanted === "data" && block !== undefined) return Math.max(at, fileOffset);
    at = fileOffset + length;
  }
  return wanted === "hole" && at < to ? at : undefined;
}

/** Where the next segment behind `offset` starts, at most `end`. */
export function nextSegmentStart(layout: FileLayout, offset: number, end: number): number {
  for (const segment of layout.segments) {
    if (segment.fileOffset > offset) return Math.min(segment.fileOffset, end);
  }
  return end;
}

/** Whether two files' states agree on where the bytes [offset, end) are. */
export function samePlaces(
  before: FileLayout,
  after: FileLayout,
  offset: number,
  end: number,
): boolean {
  return placesOf(before, offset, end) === placesOf(after, offset, end);
}

function placesOf(layout: FileLayout, offset: number, end: number): string {
  const places: string[] = [];
  let previous = "";
  for (const { fileOffset, length, block } of layout.segments) {
    if (fileOffset >= end || fileOffset + length <= offset || block === undefined) continue;
    const from = Math.max(fileOffset, offset);
    // Where byte 0 of the file would lie: equal for neighbours that are cut differently.
    const place = `${String(block.writeId)}.${String(block.blockIndex)}@${String(block.offset - fileOffset)}`;
    if (place !== previous) places.push(`${String(from)}:${place}`);
    previous = place;
  }
  return places.join(" ");
}
