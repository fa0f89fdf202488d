/**
 * Remembers the lookups of single names. They pay for listings (prices.ts), and they show what kind
 * of entry the next lookup at the same depth is likely to find. Does no I/O.
 */
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { LookupHint } from "../../rpc/protocol/tasks.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Inode } from "../state/core/model.ts";
import { ancestorsOf, edgeOf, inodeOf, mountOf } from "../state/core/queries.ts";
import type { LoadState } from "./cached-tree.ts";
import { costOfPartlySavedLookup, Ledger, paidTreePages, prices } from "./prices.ts";

const maxLevels = 100_000;
/** A name is expected to be a file once this many lookups at its depth have found only files. */
const minFileStreak = 8;

/** A level is one depth in one mount. The directories of a data set's level tend to be alike. */
export class LookupHistory {
  readonly #reader: PointReader;
  readonly #clusterTimeMs: () => number;
  /** Pays for each directory's next listing, and is closed when that starts. */
  readonly #listings = new Ledger();
  /** Pays for each directory's tree. A subdirectory is charged at its first lookup, if unlisted. */
  readonly #trees = new Ledger();
  readonly #fileStreaks = lru<string, number>(maxLevels);
  readonly #largeLevels = lru<string, true>(maxLevels);

  constructor(reader: PointReader, clusterTimeMs: () => number) {
    this.#reader = reader;
    this.#clusterTimeMs = clusterTimeMs;
  }

  /**
   * Charges a lookup, and returns whether it is time to list instead: the next page of an unloaded
   * directory, or all of a loaded one. Lookups before cluster time `sinceMs` do not count.
   */
  chargeLookup(directory: Inode, state: LoadState, sinceMs: number): boolean {
    const { id, link, childCount } = directory;
    if (state === "unlisted" && link !== undefined && !this.#listings.accounts.has(id))
      this.#trees.open(link.parent).charge(1);
    const listsKeys = this.#listsKeys(directory);
    const isLargeLevel = state === "unlisted" && this.#largeLevels.has(this.#levelOf(directory));
    const price = {
      unlisted: prices.firstPage({ listsKeys, isLargeLevel }),
      partial: prices.nextPage,
      loaded: prices.directory(childCount, { listsKeys }),
    }[state];
    const cost = state === "partial" && listsKeys ? costOfPartlySavedLookup : 1;
    const account = this.#listings.open(id).expire(sinceMs, this.#clusterTimeMs());
    const isPaid = account.charge(cost).covers(price);
    if (isPaid) this.#listings.accounts.delete(id);
    return isPaid;
  }

  /**
   * Charges a use that the next page of a directory in a bucket would have served: a missing name,
   * or the first use of a listed file. See `costOfPartlySavedLookup`.
   */
  chargeDemand(directory: Inode): void {
    if (!directory.loaded && this.#listsKeys(directory))
      this.#listings.accounts.get(directory.id)?.charge(1);
  }

  /** Learns whether the first page that lookups have paid for has completed its directory. */
  noteFirstPage(id: InodeId): void {
    const directory = inodeOf(this.#reader, id);
    if (directory?.loaded === true) this.#largeLevels.delete(this.#levelOf(directory));
    else if (directory !== undefined) this.#largeLevels.set(this.#levelOf(directory), true);
  }

  /**
   * Returns the parent of a directory that has just been listed, if lookups have paid for loading its
   * whole tree. The tree's size is estimated from this directory, as if its siblings were like it.
   * That is hopeless if it has subdirectories (`nlink` is their number plus 2).
   */
  paidTreeAbove(id: InodeId): { top: InodeId; maxPages: number } | undefined {
    const directory = inodeOf(this.#reader, id);
    if (directory?.loaded !== true || directory.nlink > 2 || directory.mountPoint) return undefined;
    const parent = directory.link && inodeOf(this.#reader, directory.link.parent);
    const account = parent && this.#trees.accounts.get(parent.id);
    if (parent?.loaded !== true || account === undefined) return undefined;
    const price = prices.treeLoad({
      names: parent.childCount + (parent.nlink - 2) * directory.childCount,
      markers: directory.hasMarker === true ? parent.nlink - 2 : 0,
      unloadedDirectories: parent.usage?.unloadedDirectories ?? 0,
    });
    return account.covers(price) ? { top: parent.id, maxPages: paidTreePages(account) } : undefined;
  }

  /** Returns what to expect under a new name, `depth` unknown directories below `directory`. */
  hintFor(directory: Inode, depth = 0): LookupHint {
    const streak = this.#fileStreaks.get(this.#levelOf(directory, depth)) ?? 0;
    const hasSubdirectories = depth === 0 && directory.nlink > 2;
    return streak >= minFileStreak && !hasSubdirectories ? "likelyFile" : "unknown";
  }

  /** Learns from the result of a new name's lookup, once that is in the metastore. */
  noteResult(directory: Inode, name: string): void {
    const level = this.#levelOf(directory);
    const streak = this.#fileStreaks.get(level) ?? 0;
    const kind = edgeOf(this.#reader, directory.id, name)?.kind;
    if (kind === undefined) this.#fileStreaks.set(level, streak >> 1);
    else if (kind === "directory") this.#fileStreaks.delete(level);
    else this.#fileStreaks.set(level, Math.min(streak + 1, 2 * minFileStreak));
  }

  #listsKeys({ mountId }: Inode): boolean {
    return capabilitiesOf(mountOf(this.#reader, mountId)).listsKeys;
  }

  #levelOf({ id, mountId }: Inode, depth = 0): string {
    return `${mountId}/${[...ancestorsOf(this.#reader, id)].length + depth}`;
  }
}
