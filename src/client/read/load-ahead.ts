/**
 * Has the workers load a file that is read densely, but not in order. A program may jump between
 * arrays, and its processes may each take a part of them, so the streams are too short to open a
 * read-ahead window. This therefore looks at the reads of all handles together. The bytes
 * stay on the workers, because it is unknown which handle will want them.
 *
 * Invariants
 * 1. Nothing is loaded unless more than half of the regions' bytes were read, counting the regions
 *    that reads have touched.
 * 2. Loading stops once twice as many pages were requested as read, including those of read-ahead.
 */
import { stripeBytes } from "../../blocks/pages.ts";
import type { ReadRange } from "../file-system.ts";
import { PageSet } from "./page-set.ts";
import type { PartSource } from "./read-ahead.ts";
import { maxWindowBytes, type WindowLimits } from "./window-size.ts";

const MiB = 1024 * 1024;
export const regionBytes = 64 * MiB;
/** How far to load after a read; and on both sides, once `wideShare` of the file was read. */
const reachBytes = { near: 64 * MiB, wide: 256 * MiB };
const wideShare = 1 / 8;
/** More run at once if the reach grows, which it does with the bytes read. */
const minLoads = 16;
/** Shorter reads say little about their pages, and are not recorded. */
const minReadBytes = 32 * 1024;
/** Limits the memory for one file. The records start again beyond this. */
const maxRegions = 1024;

export type LoadSource = Pick<PartSource, "partEnd" | "load">;

/** The state of one version of a file, which its open handles share. */
export class LoadAhead {
  readonly version: number;
  readonly #size: number;
  readonly #regions = new Set<number>();
  #read = new PageSet();
  /** The pages that were read, fetched or loaded. */
  #requested = new PageSet();
  /** The stripes from which a search has found nothing to load. */
  readonly #exhausted = new Set<number>();
  readonly #limits: Pick<WindowLimits, "cacheShareBytes">;
  #loads = 0;
  /** After a load has failed or was declined, none starts until this many bytes were read. */
  #pausedUntilBytes = 0;
  #latest: { readonly end: number; readonly source: LoadSource } | undefined;

  constructor(
    { version, size }: { readonly version: number; readonly size: number },
    limits = { cacheShareBytes: 0 },
  ) {
    this.#limits = limits;
    this.version = version;
    this.#size = size;
  }

  /** Records a part that a handle fetches for itself. */
  onFetch(range: ReadRange): void {
    if (range.length >= minReadBytes) this.#requested.addTouched(range);
  }

  /** Records a read, and starts loads. `streamBytes` is how much its stream has read so far. */
  onRead(range: ReadRange, streamBytes: number, source: LoadSource): void {
    if (range.length < minReadBytes) return;
    if (this.#regions.size === maxRegions) {
      this.#regions.clear();
      this.#exhausted.clear();
      [this.#read, this.#requested, this.#pausedUntilBytes] = [new PageSet(), new PageSet(), 0];
    }
    const end = range.offset + range.length;
    this.#regions.add(Math.floor(range.offset / regionBytes));
    this.#read.addRounded(range);
    this.#requested.addTouched(range);
    // A scan has its own window.
    const isScan = streamBytes > (3 / 4) * this.#read.bytes;
    this.#latest = isScan ? undefined : { end, source };
    this.#advance();
  }

  #advance(): void {
    const { bytes } = this.#read;
    if (2 * bytes <= this.#regions.size * regionBytes || bytes < this.#pausedUntilBytes) return;
    if (this.#latest === undefined) return;
    const { source, end: position } = this.#latest;
    const stripe = Math.floor(position / stripeBytes);
    if (this.#exhausted.has(stripe)) return;
    const farBytes = Math.min(bytes, maxWindowBytes, this.#limits.cacheShareBytes);
    const maxLoads = Math.max(minLoads, farBytes / stripeBytes);
    while (this.#loads < maxLoads && this.#requested.bytes + stripeBytes <= 2 * bytes) {
      const gap = this.#gapNear(position, farBytes);
      if (gap === undefined) this.#exhausted.add(stripe);
      const end = gap && source.partEnd(gap.offset, gap.length);
      if (gap === undefined || end === undefined) return;
      void this.#load({ offset: gap.offset, length: end - gap.offset }, source);
    }
  }

  #gapNear(position: number, farBytes: number): ReadRange | undefined {
    const gapIn = (from: number, to: number) =>
      this.#requested.gapIn(from, Math.min(to, this.#size));
    const stripe = position - (position % stripeBytes);
    const wideBytes = this.#read.bytes < wideShare * this.#size ? 0 : reachBytes.wide;
    return (
      gapIn(position, position + reachBytes.near) ??
      gapIn(stripe - wideBytes, stripe + wideBytes) ??
      gapIn(position, position + farBytes)
    );
  }

  async #load(range: ReadRange, source: LoadSource): Promise<void> {
    this.#requested.addTouched(range);
    this.#loads++;
    const isLoaded = await source.load(range);
    this.#loads--;
    if (isLoaded) this.#advance();
    else this.#pausedUntilBytes = this.#read.bytes + regionBytes;
  }
}
