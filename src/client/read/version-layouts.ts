/** The block locations of the file version that one reader reads. */
import pMap from "p-map";
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import { sourceOf } from "../../blocks/read/layout-reader.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { type FileLayout, layoutWindowBytes } from "../../rpc/protocol/types/layouts.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { firstIn, isMoved, type Layouts, objectWindow, segmentAt, segmentEnd } from "./layouts.ts";
import { blockOffsetOf } from "./block-ranges.ts";

/**
 * Limit on how much of a file's block locations are fetched in advance, in ranges of
 * `layoutWindowBytes`. Locations beyond that are fetched on demand, which switches the reader to
 * the file's latest version.
 */
const maxWindows = 256;
/** Number of concurrent layout requests. The leader serves them with one quorum round trip. */
const windowsAtOnce = 8;

export class VersionLayouts {
  readonly #layouts: Layouts;
  #status: FileStatus;
  /**
   * The block locations of this version, keyed by window (a fixed-size range of the file). They are
   * kept after the file changes, so that this version stays readable.
   */
  readonly #windows = new Map<number, FileLayout>();
  /** The request for each window of this version, unless it has failed. */
  readonly #fetching = new Map<number, Promise<void>>();
  #relocating: Promise<void> = Promise.resolve();
  #closed = false;

  constructor(layouts: Layouts, status: FileStatus) {
    this.#layouts = layouts;
    this.#status = status;
  }

  get status(): FileStatus {
    return this.#status;
  }

  /** The layouts that are known, in the order in which they were first needed. */
  get windows(): ReadonlyMap<number, FileLayout> {
    return this.#windows;
  }

  /** Switches to another version, or to newer attributes of the same one. */
  adopt(status: FileStatus): void {
    if (status.version !== this.#status.version) {
      this.#windows.clear();
      this.#fetching.clear();
    }
    this.#status = status;
  }

  /** Records this version's layout of the window that contains `position`. */
  set(position: number, layout: FileLayout): void {
    this.#windows.set(Math.floor(position / layoutWindowBytes), layout);
  }

  close(): void {
    this.#closed = true;
  }

  /** Whether all blocks are known, so that this version stays readable after an overwrite. */
  get isLocated(): boolean {
    if (this.#wholeObject !== undefined) return true;
    for (let at = 0; at < this.#status.size; at += layoutWindowBytes) {
      if (this.known(at) === undefined) return false;
    }
    return true;
  }

  /** Fetches all block locations (up to `maxWindows` ranges). Stops if the file changes. */
  async locateAll(): Promise<void> {
    const { version, size } = this.#status;
    const count = this.#wholeObject ? 0 : Math.min(Math.ceil(size / layoutWindowBytes), maxWindows);
    const starts = Array.from({ length: count }, (_, window) => window * layoutWindowBytes);
    let isGone = false;
    const locate = async (position: number) => {
      if (isGone || this.#closed || this.#wholeObject || this.known(position)) return;
      await this.#fetchWindow(position);
      isGone ||= this.#status.version !== version || this.known(position) === undefined;
    };
    await pMap(starts, locate, { concurrency: windowsAtOnce });
  }

  /**
   * Refreshes the cached locations of data that has moved to other block files. Does nothing unless
   * `now`, the file's latest status, has the version being read.
   */
  relocate(now: FileStatus): Promise<void> {
    const run = this.#relocating.then(async () => {
      for (const [window, layout] of this.#windows) {
        if (this.#closed || this.#status.version !== now.version) return;
        if (!isMoved(layout, now)) continue;
        const offset = window * layoutWindowBytes;
        const found =
          this.#layouts.cached(now, offset) ?? (await this.#layouts.fetch(now.inode, offset));
        if (found.status.version !== this.#status.version) return;
        this.#windows.set(window, found);
      }
    });
    this.#relocating = run.catch(() => undefined);
    return run;
  }

  /**
   * Returns the next data or hole offset in this reader's version, or undefined if there is none.
   * The end of the file counts as a hole.
   */
  async seek(offset: number, whence: "data" | "hole"): Promise<number | undefined> {
    await this.locateAll();
    const { size } = this.#status;
    if (offset >= size) return undefined;
    for (let at = offset; at < size;) {
      const layout = this.known(at);
      if (layout === undefined) return this.#layouts.seek(this.#status, at, whence);
      const to = Math.min(size, (Math.floor(at / layoutWindowBytes) + 1) * layoutWindowBytes);
      const found = firstIn(layout.segments, { from: at, to }, whence);
      if (found !== undefined) return found;
      at = to;
    }
    return whence === "hole" ? size : undefined;
  }

  /** Returns the workers that have the parts of [from, to) that are not in the UFS. */
  dirtyHolders(from: number, to: number): WorkerId[] {
    const layout = this.known(from);
    return (layout?.segments ?? []).flatMap(({ fileOffset, length, block, locations }) => {
      const overlaps = fileOffset < to && from < fileOffset + length;
      return overlaps && block && sourceOf(layout!, block) === undefined ? locations : [];
    });
  }

  /** The first window's layout, if it says that this version is all of one UFS object. */
  get #wholeObject(): FileLayout | undefined {
    const layout = this.known(0);
    return layout?.objectHolders === undefined ? undefined : layout;
  }

  known(position: number): FileLayout | undefined {
    const window = Math.floor(position / layoutWindowBytes);
    const own = this.#windows.get(window);
    if (own !== undefined) return own;
    const whole = window > 0 ? this.#wholeObject : undefined;
    const cached = whole
      ? objectWindow(whole, position)
      : this.#layouts.cached(this.#status, position);
    if (cached !== undefined) this.#windows.set(window, cached);
    return cached;
  }

  /** Fetches this version's layout at `position`. It stays unknown if the version is gone. */
  #fetchWindow(position: number): Promise<void> {
    const { inode, version } = this.#status;
    const window = Math.floor(position / layoutWindowBytes);
    const fetch = async () => {
      const found = await this.#layouts.fetch(inode, position);
      if (this.#status.version !== version || found.status.version !== version) return;
      this.#windows.set(window, found);
    };
    const fetching = this.#fetching.get(window) ?? fetch();
    // Keep the result, so that read-ahead does not ask again and again for a version that is gone.
    this.#fetching.set(window, fetching);
    return fetching.catch((error: unknown) => {
      this.#fetching.delete(window);
      throw error;
    });
  }

  /** Ends a part at a page boundary, and no later than its stripe and its segment. */
  partEnd(position: number, maxBytes: number): number | undefined {
    if (position >= this.#status.size) return undefined;
    const layout = this.known(position);
    if (layout === undefined) {
      this.#fetchWindow(position).catch(() => undefined);
      return undefined;
    }
    const segment = segmentAt(layout, position);
    const offset = segment?.block ? blockOffsetOf({ layout, segment, position }).offset : 0;
    const length = Math.min(maxBytes - (offset % pageBytes), stripeBytes - (offset % stripeBytes));
    return Math.min(position + length, segmentEnd(layout, position));
  }
}
