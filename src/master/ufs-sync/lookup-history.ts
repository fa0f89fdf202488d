/** Chooses the cheapest UFS requests for a name, judging by earlier lookups. Does no I/O. */
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import { isObjectStoreUri } from "../../lib/s3-limits.ts";
import type { LookupHint } from "../../rpc/protocol/tasks.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Inode } from "../state/core/model.ts";
import { ancestorsOf, edgeOf, mountOf } from "../state/core/queries.ts";
import { pageLength } from "./ufs-lister.ts";

const maxTracked = 100_000;
/**
 * The number of lookups that pay for a page of a listing. The first page is cheap because most
 * directories end there. A page that loads new entries costs more than one that confirms them.
 */
const lookupsPerPage = { first: 3, firstAgain: 2, loading: 64, confirming: 16 };
/** A name is expected to be a file once this many lookups at its depth have found only files. */
const minFileStreak = 8;

export class LookupHistory {
  readonly #reader: PointReader;
  /** Each directory's lookups since its last listing, and the cluster time of the first. */
  readonly #lookups = lru<InodeId, { count: number; readonly firstAtMs: number }>(maxTracked);
  readonly #fileStreaks = lru<string, number>(maxTracked);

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
    const lookups = known && known.firstAtMs >= sinceMs ? known : { count: 0, firstAtMs: nowMs };
    const isDue = ++lookups.count >= this.#priceOf(directory, isLarge);
    if (isDue) this.#lookups.delete(directory.id);
    else this.#lookups.set(directory.id, lookups);
    return isDue;
  }

  /** Returns what to expect under a name that was not looked up before. */
  hintFor(directory: Inode): LookupHint {
    const streak = this.#fileStreaks.get(this.#levelOf(directory)) ?? 0;
    const hasSubdirectories = directory.nlink > 2;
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

  #priceOf({ mountId, loaded, childCount }: Inode, isLarge: boolean): number {
    if (isLarge) {
      const pages = Math.ceil(childCount / pageLength);
      return loaded ? pages * lookupsPerPage.confirming : lookupsPerPage.loading;
    }
    // Only in a bucket does a lookup tell more than a listing. Elsewhere a page includes the
    // attributes of its entries, and in a union a lookup takes more requests than a page.
    const mount = mountOf(this.#reader, mountId);
    const isBucket = mount !== undefined && !mount.layers && isObjectStoreUri(mount.uri);
    if (!isBucket) return 1;
    if (!loaded) return lookupsPerPage.first;
    // A lookup must check the directory's rights separately, so it takes more requests than a page.
    return Math.ceil((childCount / pageLength) * lookupsPerPage.firstAgain);
  }

  #levelOf({ id, mountId }: Inode): string {
    return `${mountId}/${[...ancestorsOf(this.#reader, id)].length}`;
  }
}
