/** Chooses the cheapest UFS requests for a name, judging by earlier lookups. Does no I/O. */
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { LookupHint } from "../../rpc/protocol/tasks.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Inode } from "../state/core/model.ts";
import { ancestorsOf, edgeOf, inodeOf, mountOf } from "../state/core/queries.ts";
import { pageLength } from "./ufs-lister.ts";

const maxTracked = 100_000;
/**
 * The number of lookups that pay for a page of a listing. The first page is cheap because most
 * directories end there. A page that loads new entries costs more than one that confirms them.
 */
const lookupsPerPage = { first: 3, firstAgain: 2, loading: 64, confirming: 16 };
/** The price of a first page where the last one at that depth did not complete its directory. */
const lookupsPerLargeFirstPage = 16;
/**
 * In a bucket, a listed name still costs a request and a log entry for its attributes. A further page
 * therefore pays off through missing names, or through prefetching if the files are read densely.
 * Any other lookup counts only this much.
 */
const weightOfFound = 1 / 16;
/** A name is expected to be a file once this many lookups at its depth have found only files. */
const minFileStreak = 8;
/**
 * Each subdirectory in use has cost a request. A few of them pay for a page of their parent's
 * recursive listing. The whole tree must fit in one message.
 */
const tree = { minUsed: 8, usedPerPage: 2, maxPages: 16 };
/** Markers may have to be read, but concurrently and only once. This many count as one page. */
export const markersPerPage = 64;

export class LookupHistory {
  readonly #reader: PointReader;
  /** Each directory's lookups since its last listing, and the cluster time of the first. */
  readonly #lookups = lru<InodeId, { count: number; readonly firstAtMs: number }>(maxTracked);
  readonly #fileStreaks = lru<string, number>(maxTracked);
  readonly #largeLevels = lru<string, true>(maxTracked);
  /** The number of each directory's subdirectories that have had lookups before any listing. */
  readonly #usedBelow = lru<InodeId, number>(maxTracked);

  constructor(reader: PointReader) {
    this.#reader = reader;
  }

  /**
   * Counts a lookup, and returns whether it is time to list instead (the ski rental rule): the next
   * page of an unloaded directory, or all of a loaded one. Lookups before `sinceMs` do not count.
   */
  paysForListing(
    directory: Inode,
    { isLarge, nowMs, sinceMs }: { isLarge: boolean; nowMs: number; sinceMs: number },
  ): boolean {
    const known = this.#lookups.get(directory.id);
    const parent = directory.link?.parent;
    if (known === undefined && !isLarge && !directory.loaded && parent !== undefined)
      this.#usedBelow.set(parent, (this.#usedBelow.get(parent) ?? 0) + 1);
    const lookups = known && known.firstAtMs >= sinceMs ? known : { count: 0, firstAtMs: nowMs };
    lookups.count += isLarge && this.#hasUnlistedKeys(directory) ? weightOfFound : 1;
    const isDue = lookups.count >= this.#priceOf(directory, isLarge);
    if (isDue) this.#lookups.delete(directory.id);
    else this.#lookups.set(directory.id, lookups);
    return isDue;
  }

  /** Counts a use of a partly listed directory that speaks for its next page; see `weightOfFound`. */
  recordDemand(directory: Inode): void {
    const lookups = this.#lookups.get(directory.id);
    if (lookups !== undefined && this.#hasUnlistedKeys(directory)) lookups.count++;
  }

  /** Learns from the first page that lookups have paid for. */
  recordFirstPage(id: InodeId): void {
    const directory = inodeOf(this.#reader, id);
    if (directory?.loaded === true) this.#largeLevels.delete(this.#levelOf(directory));
    else if (directory !== undefined) this.#largeLevels.set(this.#levelOf(directory), true);
  }

  /**
   * Returns the parent of a directory that has just been listed, if lookups have paid for loading its
   * whole tree. Assumes that the directory's siblings are like it.
   */
  paidTreeAbove(id: InodeId): { top: InodeId; maxPages: number } | undefined {
    const directory = inodeOf(this.#reader, id);
    if (directory?.loaded !== true || directory.nlink > 2 || directory.mountPoint) return undefined;
    const parent = directory.link && inodeOf(this.#reader, directory.link.parent);
    const used = (parent && this.#usedBelow.get(parent.id)) ?? 0;
    if (parent?.loaded !== true || used < tree.minUsed) return undefined;
    const maxPages = Math.min(tree.maxPages, Math.floor(used / tree.usedPerPage));
    const pages = (parent.childCount + (parent.nlink - 2) * directory.childCount) / pageLength;
    const markers = directory.hasMarker === true ? parent.nlink - 2 : 0;
    if (used < tree.usedPerPage * (pages + markers / markersPerPage)) return undefined;
    const savesRequests = pages < (parent.usage?.unloadedDirectories ?? 0);
    return pages <= maxPages && savesRequests ? { top: parent.id, maxPages } : undefined;
  }

  /** Returns what to expect under a new name, `depth` unknown directories below `directory`. */
  hintFor(directory: Inode, depth = 0): LookupHint {
    const streak = this.#fileStreaks.get(this.#levelOf(directory, depth)) ?? 0;
    const hasSubdirectories = depth === 0 && directory.nlink > 2;
    return streak >= minFileStreak && !hasSubdirectories ? "likelyFile" : "unknown";
  }

  /** Learns from what such a lookup has found. */
  record(directory: Inode, name: string): void {
    const level = this.#levelOf(directory);
    const streak = this.#fileStreaks.get(level) ?? 0;
    const kind = edgeOf(this.#reader, directory.id, name)?.kind;
    if (kind === undefined) this.#fileStreaks.set(level, streak >> 1);
    else if (kind === "directory") this.#fileStreaks.delete(level);
    else this.#fileStreaks.set(level, Math.min(streak + 1, 2 * minFileStreak));
  }

  #hasUnlistedKeys({ loaded, mountId }: Inode): boolean {
    return !loaded && capabilitiesOf(mountOf(this.#reader, mountId)).listsKeys;
  }

  #priceOf(directory: Inode, isLarge: boolean): number {
    const { mountId, loaded, childCount } = directory;
    if (isLarge) {
      const pages = Math.ceil(childCount / pageLength);
      return loaded ? pages * lookupsPerPage.confirming : lookupsPerPage.loading;
    }
    // Only in a bucket does a lookup tell more than a listing. Elsewhere a page includes the
    // attributes of its entries, and in a union a lookup takes more requests than a page.
    if (!capabilitiesOf(mountOf(this.#reader, mountId)).listsKeys) return 1;
    if (!loaded)
      return this.#largeLevels.has(this.#levelOf(directory))
        ? lookupsPerLargeFirstPage
        : lookupsPerPage.first;
    // A lookup must check the directory's rights separately, so it takes more requests than a page.
    return Math.ceil((childCount / pageLength) * lookupsPerPage.firstAgain);
  }

  #levelOf({ id, mountId }: Inode, depth = 0): string {
    return `${mountId}/${[...ancestorsOf(this.#reader, id)].length + depth}`;
  }
}
