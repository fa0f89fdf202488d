/**
 * The client's cache of attributes, names and listings. Each entry is valid by time, by the change
 * feed or by a lease (validity.ts). All users share it, so callers must check permissions.
 *
 * Invariants
 * 1. A response is stored once: in `listings` if a valid lease covers it, and otherwise singly. The
 *    other invariants concern the single entries.
 * 2. A response is not cached if a change or response with a higher log index is known for its key.
 *    For a command's result, a change at the same index also counts, because it may come from a
 *    later command in the same log entry.
 * 3. The number of entries is bounded; the oldest are evicted first.
 * 4. The feed identifies inodes, not names. A cached name is invalidated when its inode gains or
 *    loses a link, and a negative entry when its directory gains or loses any entry.
 * 5. A name is watched through its directory, and so is the status of a file that is known to have
 *    its only link there. Any other status has a topic of its own.
 */
import type { Clock } from "../../lib/clock.ts";
import { type InodeId, isDataSetId } from "../../lib/ids.ts";
import { type Lru, lru } from "../../lib/collections/lru.ts";
import type { PostOpAttributes, FileStatus } from "../../rpc/protocol/namespace.ts";
import type { ChangeListener } from "./change-feed.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import { directoryTopic, inodeTopic } from "../../rpc/protocol/master/feed.ts";
import { type ChangeTime, LastChanges } from "./last-changes.ts";
import type { LeasedLookup } from "./leased-lookups.ts";
import { type Entry, type Listing, Listings, positionOfRead } from "./listings.ts";
import { type CacheEntry, type Leases, Validity } from "./validity.ts";
import type { Watch, Watches } from "./watches.ts";

/** Describes how recent a master's response is, so that the cache can reject outdated ones. */
export interface ResponseFreshness {
  /**
   * Log index of the response. A read reflects the whole log entry at this index. A command result
   * does not reflect later commands in the same entry.
   */
  readonly index: number;
  /**
   * Monotonic time at which the request was sent. The response reflects every change that was
   * acknowledged before then.
   */
  readonly requestedAtMs: number;
  /** The time from then until the response's names are due for a sync with the UFS. */
  readonly freshForMs?: number | undefined;
}

export type PostOpAttributesListener = (
  postOpAttributes: PostOpAttributes,
  params: {
    readonly commands: readonly ClientCommand[];
    readonly results: readonly CommandResult[];
    readonly requestedAtMs: number;
  },
) => void;

/** Recorded just before a request is sent, to tell later whether its response is outdated. */
export interface Mark {
  /** Number of changes seen so far. */
  readonly changeCount: number;
  readonly requestedAtMs: number;
  /** A log index that the response will reflect. */
  readonly index: number;
}

/** For a listener that is told of every change. */
const allTopics: Watch = { since: 0, state: "active" };

export class MetadataCache implements ChangeListener {
  readonly listings = new Listings((entry) => this.#onCovered(entry));
  readonly #validity: Validity;
  readonly #clock: Clock;
  readonly #statuses: Lru<InodeId, CacheEntry<FileStatus>>;
  /** `parent/name` → inode, or undefined for a name that is known to be absent. */
  readonly #names: Lru<string, CacheEntry<InodeId | undefined>>;
  /** When each inode last changed, and when this client last changed each `parent/name`. */
  readonly #changed: LastChanges<InodeId | string>;
  /**
   * `#renamed` records when each inode last gained or lost a name, and `#relisted` when each
   * directory's entries last changed.
   */
  readonly #renamed: LastChanges<InodeId>;
  readonly #relisted: LastChanges<InodeId>;
  /** The directory in which each inode was last found, and the log index of that read. */
  readonly #parents: Lru<InodeId, { readonly parent: InodeId; readonly index: number }>;
  readonly #watches: Pick<Watches, "forOpen" | "forCache">;
  /** The highest log index that this client has heard of. */
  #latestIndex = 0;
  #changeCount = 0;

  constructor(clock: Clock, capacity = 100_000, watches?: Watches) {
    this.#clock = clock;
    this.#validity = new Validity(clock);
    this.#watches = watches ?? { forOpen: () => undefined, forCache: () => allTopics };
    this.#parents = lru(capacity);
    this.#statuses = lru(capacity);
    this.#names = lru(capacity);
    this.#changed = new LastChanges(capacity);
    this.#renamed = new LastChanges(capacity);
    this.#relisted = new LastChanges(capacity);
  }

  /** Lets entries be valid by these leases. Their holder fills and drops the listings. */
  useLeases(leases: Leases): void {
    this.#validity.leases = leases;
  }

  #onCovered(entry: Entry): void {
    this.#statuses.delete(entry.inode);
    if (entry === entry.listing.self) this.#validity.leases?.onListing(entry.listing);
  }

  onChange(change: Parameters<ChangeListener["onChange"]>[0]): void {
    const { index, inodes, links = [] } = change;
    for (const inode of inodes) this.invalidateStatus(inode, index);
    for (const [parent, child] of links) {
      const at = this.#countChange(index);
      this.#renamed.note(child, at);
      this.#relisted.note(parent, at);
    }
  }

  /** Whether the client is connected to the masters' change feed. */
  get isFeedLive(): boolean {
    return this.#validity.isFeedLive;
  }

  /** Clears single entries when the feed connects or disconnects, since changes may be missed. */
  onLive(live: boolean, index: number): void {
    this.#validity.isFeedLive = live;
    this.#validity.confirmedMs = Number.NEGATIVE_INFINITY;
    this.onGap(index);
  }

  /** Records that all changes acknowledged before monotonic time `atMs` have been received. */
  onConfirmed(atMs: number, index = 0): void {
    this.#latestIndex = Math.max(this.#latestIndex, index);
    this.#validity.confirmedMs = Math.max(this.#validity.confirmedMs, atMs);
  }

  /** Clears single entries because changes up to `index` were missed. */
  onGap(index: number): void {
    this.#statuses.clear();
    this.#names.clear();
    this.#parents.clear();
    const at = this.#countChange(index);
    for (const changes of [this.#changed, this.#renamed, this.#relisted]) changes.noteAll(at);
  }

  /**
   * Records the current time and change count, to detect later whether a response is outdated. Call
   * it before sending a request whose response will be cached.
   */
  mark(): Mark {
    const requestedAtMs = this.#clock.monotonicMs();
    return { changeCount: this.#changeCount, requestedAtMs, index: this.#latestIndex };
  }

  /** Watches a file that was opened with `status`, which reflects at least log index `since`. */
  watchOpened({ inode, version }: FileStatus, since: number): void {
    if (isDataSetId(inode)) return;
    const entry = this.#statuses.peek(inode);
    const index = entry?.value.version === version && entry.value.nlink > 0 ? entry.index : 0;
    this.#watches.forOpen(inodeTopic(inode), Math.max(index, since));
  }

  status(inode: InodeId): FileStatus | undefined {
    return (this.leased(inode) ?? this.lookedUp(inode))?.status ?? this.#singleStatus(inode)?.value;
  }

  /** Returns how long the present result of `status` may be relied on without asking again. */
  statusMs(inode: InodeId): number {
    const entry =
      (this.leased(inode) ?? this.lookedUp(inode)) ? "leased" : this.#singleStatus(inode);
    return entry === undefined ? 0 : this.#validity.recentMs(entry);
  }

  /** Returns an inode's entry if it is valid by a lease. */
  leased(inode: InodeId): Entry | undefined {
    const entry = this.listings.covered(inode);
    return entry !== undefined && this.#validity.byLease(entry) ? entry : undefined;
  }

  /** Like `leased`, for an inode that was looked up singly. */
  lookedUp(inode: InodeId): LeasedLookup | undefined {
    const lookup = this.#validity.ifValid(this.listings.lookups.of(inode));
    return lookup?.state === "current" ? lookup : undefined;
  }

  /** Returns a name that was looked up singly, if it is valid by a lease. */
  lookedUpName(parent: InodeId, name: string): LeasedLookup | undefined {
    return this.#validity.ifValid(this.listings.lookups.at(parent, name));
  }

  /** Returns a directory's listing if its names are valid. */
  listing(directory: InodeId): Listing | undefined {
    const listing = this.listings.of(directory);
    if (listing === undefined || this.#validity.listingMs(listing) === 0) return undefined;
    return listing;
  }

  #singleStatus(inode: InodeId): CacheEntry<FileStatus> | undefined {
    const entry = this.#fresh(this.#statuses, inode);
    const isMoved =
      entry?.linkedAtIndex !== undefined && this.#renamed.get(inode).index > entry.linkedAtIndex;
    return isMoved ? undefined : entry;
  }

  /**
   * Returns the status of a file outside all listings, the log index of that read, the directory of
   * its only name, and the time until the entry expires.
   */
  statusWithParent(
    inode: InodeId,
  ): { status: FileStatus; index: number; parent: InodeId; leftMs: number } | undefined {
    const entry = this.#singleStatus(inode);
    const parent = entry && this.#onlyLinkOf(entry.value)?.parent;
    if (entry === undefined || parent === undefined) return undefined;
    return {
      status: entry.value,
      index: entry.index,
      parent,
      leftMs: this.#validity.leftMs(entry),
    };
  }

  /** Returns the time until a name expires and the masters must be asked again, or 0. */
  nameLeftMs(parent: InodeId, name: string): number {
    const listing = this.listing(parent);
    if (listing?.child(name) !== undefined) return this.#validity.listingMs(listing);
    const entry = this.#names.peek(nameKey(parent, name));
    return entry === undefined ? 0 : this.#validity.leftMs(entry);
  }

  #onlyLinkOf({ inode, kind, nlink }: FileStatus) {
    const link = kind !== "directory" && nlink === 1 ? this.#parents.peek(inode) : undefined;
    return link !== undefined && this.#renamed.get(inode).index <= link.index ? link : undefined;
  }

  /** Returns the log index at which a cached name was read, or 0 if it is not cached. */
  indexOfName(parent: InodeId, name: string): number {
    return this.#names.peek(nameKey(parent, name))?.index ?? 0;
  }

  /** Returns the inode of a name, "absent", or undefined when it is not known. */
  name(parent: InodeId, name: string): InodeId | "absent" | undefined {
    const listing = this.listing(parent);
    const listed = listing?.child(name) ?? this.lookedUpName(parent, name)?.inode;
    if (listed !== undefined) return listed;
    const key = nameKey(parent, name);
    const entry = this.#fresh(this.#names, key);
    if (entry === undefined) return undefined;
    const { value, index, changeCount = 0 } = entry;
    const isKnown =
      value === undefined
        ? this.#relisted.get(parent).changeCount <= changeCount
        : this.#renamed.get(value).index <= index;
    if (isKnown) return value ?? "absent";
    this.#names.delete(key);
    return undefined;
  }

  /** Caches the status returned by a read. */
  putStatus(status: FileStatus, { index, requestedAtMs }: ResponseFreshness): void {
    this.#latestIndex = Math.max(this.#latestIndex, index);
    if (isDataSetId(status.inode)) return;
    if (status.movedIndex !== undefined) this.forgetNames(status.inode, status.movedIndex);
    if (status.attributesPending === true) return;
    const { listings } = this;
    listings.update(status.inode, status, positionOfRead(index));
    if (index < this.#changed.get(status.inode).index) return;
    if (index < (this.#statuses.get(status.inode)?.index ?? 0)) return;
    this.#setStatus(status, { index, requestedAtMs });
  }

  #setStatus(value: FileStatus, { index, requestedAtMs }: ResponseFreshness): void {
    const { inode } = value;
    if ((this.leased(inode) ?? this.lookedUp(inode)) !== undefined) {
      this.forgetStatus(inode);
      return;
    }
    const link = this.#onlyLinkOf(value);
    if (link !== undefined) {
      const watch = this.#watches.forCache(directoryTopic(link.parent), index);
      // Otherwise the file may have left the directory before the watch began.
      if (watch.since <= link.index) {
        this.#statuses.set(inode, {
          value,
          index,
          requestedAtMs,
          watch,
          linkedAtIndex: link.index,
        });
        return;
      }
    }
    const watch = this.#watches.forCache(inodeTopic(inode), index);
    this.#statuses.set(inode, { value, index, requestedAtMs, watch });
  }

  #setName(parent: InodeId, name: string, value: InodeId, at: ResponseFreshness): void {
    if ((this.listing(parent)?.child(name) ?? this.lookedUpName(parent, name)?.inode) === value) {
      this.forgetName(parent, name);
      return;
    }
    const { index, requestedAtMs, freshForMs } = at;
    const watch = this.#watches.forCache(directoryTopic(parent), index);
    this.#names.set(nameKey(parent, name), { value, index, requestedAtMs, freshForMs, watch });
    this.#parents.set(value, { parent, index });
  }

  /** Caches the result of a lookup. */
  putLookup(parent: InodeId, name: string, status: FileStatus, at: ResponseFreshness): void {
    this.putName(parent, name, status.inode, at);
    this.putStatus(status, at);
  }

  putName(parent: InodeId, name: string, inode: InodeId, at: ResponseFreshness): void {
    const key = nameKey(parent, name);
    if (at.index < this.#changed.get(key).index) return;
    if (at.index < (this.#names.get(key)?.index ?? 0)) return;
    this.#setName(parent, name, inode, at);
  }

  /** Caches that a name does not exist, unless the name has changed since the lookup was sent. */
  putAbsence(parent: InodeId, name: string, mark: Mark, freshForMs?: number): void {
    const key = nameKey(parent, name);
    if (this.#validity.isFeedLive && this.#changed.get(key).changeCount <= mark.changeCount) {
      const watch = this.#watches.forCache(directoryTopic(parent), mark.index);
      this.#names.set(key, { value: undefined, ...mark, freshForMs, watch });
    }
  }

  /**
   * Caches the file status returned by a command. A later command in the same log entry may have
   * changed the file again. The status is therefore discarded if the change feed reports a change
   * to the file in that log entry, whether before or after this call.
   */
  putResult(status: FileStatus, { index, requestedAtMs }: ResponseFreshness): void {
    const isNews = index > this.#changed.get(status.inode).index;
    this.invalidateStatus(status.inode, index);
    if (status.attributesPending === true) return;
    // Do not replace a status that survived the invalidation: it is at least as new as this one.
    if (!isNews || this.#statuses.get(status.inode) !== undefined) return;
    this.#setStatus(status, { index: index - 1, requestedAtMs });
  }

  putNameResult(parent: InodeId, name: string, inode: InodeId, at: ResponseFreshness): void {
    const { index, requestedAtMs } = at;
    const key = nameKey(parent, name);
    const isNews = index > this.#changed.get(key).index;
    this.invalidateName(parent, name, index);
    if (!isNews || this.#names.get(key) !== undefined) return;
    this.#setName(parent, name, inode, { index: index - 1, requestedAtMs });
  }

  /** Caches the updated file attributes that the master attaches to a command's response. */
  putPostOpAttributes(
    { appliedIndex: index, statuses, named }: PostOpAttributes,
    { commands, results, requestedAtMs }: Parameters<PostOpAttributesListener>[1],
  ): void {
    const at = { index, requestedAtMs };
    for (const link of named) {
      const command = commands[link];
      const result = results[link];
      if (command === undefined || !("parent" in command) || !("name" in command)) continue;
      if (result?.ok === true && result.status !== undefined) {
        this.putName(command.parent, command.name, result.status.inode, at);
      }
    }
    for (const status of statuses) this.putStatus(status, at);
  }

  /** Records a change committed at `index` by any client. */
  invalidateStatus(inode: InodeId, index: number): void {
    this.#changed.note(inode, this.#countChange(index));
    const entry = this.#statuses.get(inode);
    if (entry !== undefined && entry.index < index) this.#statuses.delete(inode);
  }

  /** Evicts an inode's cached status. Used when the log index of the change is not known. */
  forgetStatus(inode: InodeId): void {
    this.#statuses.delete(inode);
  }

  /** Forgets the names that an inode had before a rename, whose notification may be on its way. */
  forgetNames(inode: InodeId, index: number): void {
    if (this.#renamed.get(inode).index < index) this.#renamed.note(inode, this.#countChange(index));
  }

  forgetName(parent: InodeId, name: string): void {
    this.#names.delete(nameKey(parent, name));
  }

  invalidateName(parent: InodeId, name: string, index: number): void {
    const key = nameKey(parent, name);
    this.#changed.note(key, this.#countChange(index));
    const entry = this.#names.get(key);
    if (entry !== undefined && (entry.value === undefined || entry.index < index))
      this.#names.delete(key);
  }

  #fresh<K extends string | number, T>(
    map: Lru<K, CacheEntry<T>>,
    key: K,
  ): CacheEntry<T> | undefined {
    const entry = map.get(key);
    if (entry === undefined) return undefined;
    if (this.#validity.leftMs(entry) > 0)
      return this.#validity.byTimeOrFeed(entry) ? entry : undefined;
    map.delete(key);
    return undefined;
  }

  /** Counts a newly seen change and returns its logical time. */
  #countChange(index: number): ChangeTime {
    this.#latestIndex = Math.max(this.#latestIndex, index);
    return { index, changeCount: ++this.#changeCount };
  }
}

function nameKey(parent: InodeId, name: string): string {
  return `${parent}/${name}`;
}
