/**
 * The entries of `MetadataCache` that are valid by a lease. They are grouped by directory, because
 * they end together with its lease and are never evicted singly.
 *
 * A full cache gives up only idle directories. With LRU, a random scan of a larger data set would
 * fetch a page for each file.
 *
 * Invariants
 * 1. A listing is loaded in name order. It has exactly the directory's names up to the name `upTo`,
 *    or all of them if it is complete.
 * 2. `covered` returns only entries whose attributes the lease protects: those of the directory
 *    itself and of its non-directory children with one link.
 * 3. Attributes are never replaced by older ones, as ordered by Raft log position.
 */
import { type InodeId, positionOf } from "../../lib/ids.ts";
import { type FileStatus, maxNameBytes } from "../../rpc/protocol/namespace.ts";
import { LeasedInode } from "./leased-inode.ts";
import { LeasedLookups } from "./leased-lookups.ts";

/**
 * Returns a position for ordering a read against changes. A read served at Raft log entry `index`
 * sorts after every command in that entry and before those in the next.
 */
export function positionOfRead(index: number): number {
  return positionOf(index + 1, 0) - 0.5;
}

export class Entry extends LeasedInode {
  readonly listing: Listing;
  readonly name: string;

  constructor(listing: Listing, name: string, status: FileStatus, position: number) {
    super(status, position);
    this.listing = listing;
    this.name = name;
  }
}

export class Listing {
  readonly directory: InodeId;
  /** Every cached entry reflects all changes up to this Raft log position. */
  readonly since: number;
  readonly self: Entry;
  readonly entries = new Map<string, Entry>();
  upTo = "";
  isComplete = false;
  /**
   * The cached result of `names`. The array is never modified in place, so callers can keep
   * iterating over it while the directory changes.
   */
  sorted: readonly string[] | undefined;

  constructor(status: FileStatus, since: number) {
    this.directory = status.inode;
    this.since = since;
    this.self = new Entry(this, ".", status, since);
  }

  /** The names in byte order. */
  get names(): readonly string[] {
    return (this.sorted ??= [...this.entries.keys()].sort());
  }

  /** Returns the inode of a name, "absent", or undefined if the listing cannot tell. */
  child(name: string): InodeId | "absent" | undefined {
    if (name === "." || name === ".." || name.length > maxNameBytes) return undefined;
    if (!this.decides(name)) return undefined;
    return this.entries.get(name)?.inode ?? "absent";
  }

  /** Returns whether enough of the directory has been loaded to tell whether `name` exists. */
  decides(name: string): boolean {
    return this.isComplete || name <= this.upTo;
  }
}

export class Listings {
  /** The names that are cached without a listing. They share the capacity. */
  readonly lookups = new LeasedLookups();
  readonly #listings = new Map<InodeId, Listing>();
  readonly #covered = new Map<InodeId, Entry>();
  readonly #onCovered: (entry: Entry) => void;
  #size = 0;

  /** `onCovered` is called when a lease begins to protect an inode's attributes. */
  constructor(onCovered: (entry: Entry) => void = () => undefined) {
    this.#onCovered = onCovered;
  }

  /** The number of cached names. */
  get size(): number {
    return this.#size + this.lookups.size;
  }

  of(directory: InodeId): Listing | undefined {
    return this.#listings.get(directory);
  }

  covered(inode: InodeId): Entry | undefined {
    return this.#covered.get(inode);
  }

  /** Starts a directory's listing, without entries. */
  begin(status: FileStatus, position: number): Listing {
    this.drop(status.inode);
    const listing = new Listing(status, position);
    this.#listings.set(status.inode, listing);
    this.#cover(listing.self);
    return listing;
  }

  set(listing: Listing, name: string, status: FileStatus, position: number): void {
    const known = listing.entries.get(name);
    if (known?.inode === status.inode && this.#covered.get(known.inode) === known) {
      this.update(status.inode, status, position);
      return;
    }
    if (known?.inode === status.inode && position < known.position) return;
    this.remove(listing, name);
    const entry = new Entry(listing, name, status, position);
    listing.entries.set(name, entry);
    listing.sorted = undefined;
    this.#size++;
    if (status.kind !== "directory" && status.nlink === 1) this.#cover(entry);
  }

  #cover(entry: Entry): void {
    this.#covered.set(entry.inode, entry);
    this.#onCovered(entry);
  }

  remove(listing: Listing, name: string): void {
    const entry = listing.entries.get(name);
    if (entry === undefined) return;
    listing.entries.delete(name);
    listing.sorted = undefined;
    this.#size--;
    if (this.#covered.get(entry.inode) === entry) this.#covered.delete(entry.inode);
  }

  /** Updates or invalidates an inode's cached attributes, if a directory lease protects them. */
  update(inode: InodeId, status: FileStatus | undefined, position: number): void {
    this.lookups.of(inode)?.update(status, position);
    const entry = this.#covered.get(inode);
    if (entry === undefined) return;
    entry.update(status, position);
    if (status && status.kind !== "directory" && status.nlink !== 1) this.#covered.delete(inode);
  }

  drop(directory: InodeId): void {
    const listing = this.#listings.get(directory);
    if (listing === undefined) return;
    for (const name of listing.entries.keys()) this.remove(listing, name);
    this.#listings.delete(directory);
    this.#covered.delete(directory);
  }

  /** Drops everything that the lease on a directory covers. */
  dropLeased(directory: InodeId): void {
    this.lookups.dropLeased(directory);
    this.drop(directory);
  }

  clear(): void {
    for (const directory of this.#listings.keys()) this.drop(directory);
  }
}
