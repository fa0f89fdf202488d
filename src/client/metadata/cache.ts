/**
 * The client's cache of file attributes and name lookups. The masters send invalidations over the
 * change feed. While it watches their topics, entries live for up to `feedLifetimeMs`. Otherwise they
 * live for `blindLifetimeMs`, and "not found" results (negative entries) are not cached.
 * Directories under a lease are cached in ../directory-leases/ instead, without these lifetimes.
 *
 * Invariants
 * 1. A cache hit is at most `blindLifetimeMs` out of date: within that time, either the value was
 *    requested or the feed was confirmed to be current. Age is checked on access, not by a timer.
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
import type { InodeId } from "../../lib/ids.ts";
import { type Lru, lru } from "../../lib/collections/lru.ts";
import type { PostOpAttributes, FileStatus } from "../../rpc/protocol/namespace.ts";
import { type ChangeListener, feedSilenceMs } from "./change-feed.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import { directoryTopic, inodeTopic } from "../../rpc/protocol/master/feed.ts";
import type { Watch, Watches } from "./watches.ts";

/**
 * Maximum age of a cache entry, even while invalidations are being received. Entries must expire,
 * because the masters look for changes in the UFS only when a client asks for the path.
 */
const feedLifetimeMs = 10_000;
const blindLifetimeMs = feedSilenceMs;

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
}

export type PostOpAttributesListener = (
  postOpAttributes: PostOpAttributes,
  params: {
    readonly commands: readonly ClientCommand[];
    readonly results: readonly CommandResult[];
    readonly requestedAtMs: number;
  },
) => void;

interface CacheEntry<T> {
  readonly value: T;
  /** The value reflects changes up to this log index. */
  readonly index: number;
  readonly requestedAtMs: number;
  readonly watch: Watch;
  /** For a status that is watched through a directory: the log index at which it was linked there. */
  readonly linkedAtIndex?: number;
  /** Only for "not found" entries: how many changes the cache had seen when the lookup was sent. */
  readonly changeCount?: number;
}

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
  /**
   * Receives every status that was read from the masters, with its log index. Returns true if the
   * status need not be cached here.
   */
  onStatus: ((status: FileStatus, index: number) => boolean) | undefined;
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
  readonly #places: Lru<InodeId, { readonly parent: InodeId; readonly index: number }>;
  readonly #watches: Pick<Watches, "forOpen" | "forCache">;
  /** The highest log index that this client has heard of. */
  #latestIndex = 0;
  #changeCount = 0;
  #live = false;
  /** The change feed has delivered every change made before this monotonic time. */
  #confirmedMs = Number.NEGATIVE_INFINITY;

  constructor(clock: Clock, capacity = 100_000, watches?: Watches) {
    this.#clock = clock;
    this.#watches = watches ?? { forOpen: () => undefined, forCache: () => allTopics };
    this.#places = lru(capacity);
    this.#statuses = lru(capacity);
    this.#names = lru(capacity);
    this.#changed = new LastChanges(capacity);
    this.#renamed = new LastChanges(capacity);
    this.#relisted = new LastChanges(capacity);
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

  /** Clears the cache when the feed connects or disconnects, since changes may be missed. */
  onLive(live: boolean, index: number): void {
    this.#live = live;
    this.#confirmedMs = Number.NEGATIVE_INFINITY;
    this.onGap(index);
  }

  /** Records that all changes acknowledged before monotonic time `atMs` have been received. */
  onConfirmed(atMs: number, index = 0): void {
    this.#latestIndex = Math.max(this.#latestIndex, index);
    this.#confirmedMs = Math.max(this.#confirmedMs, atMs);
  }

  /** Clears the cache because changes up to `index` were missed. */
  onGap(index: number): void {
    this.#statuses.clear();
    this.#names.clear();
    this.#places.clear();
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
    const entry = this.#statuses.peek(inode);
    const index = entry?.value.version === version && entry.value.nlink > 0 ? entry.index : 0;
    this.#watches.forOpen(inodeTopic(inode), Math.max(index, since));
  }

  status(inode: InodeId): FileStatus | undefined {
    const entry = this.#fresh(this.#statuses, inode);
    const isMoved =
      entry?.linkedAtIndex !== undefined && this.#renamed.get(inode).index > entry.linkedAtIndex;
    return isMoved ? undefined : entry?.value;
  }

  /** Returns a file's status, the log index of that read, and the directory of its only name. */
  placedStatus(inode: InodeId): { status: FileStatus; index: number; parent: InodeId } | undefined {
    const status = this.status(inode);
    if (status === undefined) return undefined;
    const place = this.#onlyPlaceOf(status);
    return place && { status, index: this.#statuses.peek(inode)!.index, parent: place.parent };
  }

  #onlyPlaceOf({ inode, kind, nlink }: FileStatus) {
    const place = kind !== "directory" && nlink === 1 ? this.#places.peek(inode) : undefined;
    return place !== undefined && this.#renamed.get(inode).index <= place.index ? place : undefined;
  }

  /** Returns the log index at which a cached name was read, or 0 if it is not cached. */
  indexOfName(parent: InodeId, name: string): number {
    return this.#names.peek(nameKey(parent, name))?.index ?? 0;
  }

  /**
   * The inode of a name, "absent", or undefined when it is not known. With `keepsAbsence`, a
   * negative entry ends only by an invalidation, however old it is.
   */
  name(
    parent: InodeId,
    name: string,
    { keepsAbsence = false }: { readonly keepsAbsence?: boolean | undefined } = {},
  ): InodeId | "absent" | undefined {
    const key = nameKey(parent, name);
    const entry = this.#fresh(this.#names, key, keepsAbsence);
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
    if (status.movedIndex !== undefined) this.forgetNames(status.inode, status.movedIndex);
    if (status.attributesPending === true) return;
    if (this.onStatus?.(status, index) === true) return;
    if (index < this.#changed.get(status.inode).index) return;
    if (index < (this.#statuses.get(status.inode)?.index ?? 0)) return;
    this.#setStatus(status, { index, requestedAtMs });
  }

  #setStatus(value: FileStatus, { index, requestedAtMs }: ResponseFreshness): void {
    const { inode } = value;
    const place = this.#onlyPlaceOf(value);
    if (place !== undefined) {
      const watch = this.#watches.forCache(directoryTopic(place.parent), index);
      // Otherwise the file may have left the directory before the watch began.
      if (watch.since <= place.index) {
        this.#statuses.set(inode, {
          value,
          index,
          requestedAtMs,
          watch,
          linkedAtIndex: place.index,
        });
        return;
      }
    }
    const watch = this.#watches.forCache(inodeTopic(inode), index);
    this.#statuses.set(inode, { value, index, requestedAtMs, watch });
  }

  #setName(parent: InodeId, name: string, value: InodeId, at: ResponseFreshness): void {
    const { index, requestedAtMs } = at;
    const watch = this.#watches.forCache(directoryTopic(parent), index);
    this.#names.set(nameKey(parent, name), { value, index, requestedAtMs, watch });
    this.#places.set(value, { parent, index });
  }

  putName(
    parent: InodeId,
    name: string,
    inode: InodeId,
    { index, requestedAtMs }: ResponseFreshness,
  ): void {
    const key = nameKey(parent, name);
    if (index < this.#changed.get(key).index) return;
    if (index < (this.#names.get(key)?.index ?? 0)) return;
    this.#setName(parent, name, inode, { index, requestedAtMs });
  }

  /** Caches that a name does not exist, unless the name has changed since the lookup was sent. */
  putAbsence(parent: InodeId, name: string, { changeCount, requestedAtMs, index }: Mark): void {
    const key = nameKey(parent, name);
    if (this.#live && this.#changed.get(key).changeCount <= changeCount) {
      const watch = this.#watches.forCache(directoryTopic(parent), index);
      this.#names.set(key, { value: undefined, index, requestedAtMs, changeCount, watch });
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
    for (const place of named) {
      const command = commands[place];
      const result = results[place];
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
    keepsAbsence = false,
  ): CacheEntry<T> | undefined {
    const entry = map.get(key);
    if (entry === undefined) return undefined;
    const nowMs = this.#clock.monotonicMs();
    const ageMs = nowMs - entry.requestedAtMs;
    const lifetimeMs = this.#live ? feedLifetimeMs : blindLifetimeMs;
    const isAbsence = entry.value === undefined;
    if (ageMs >= lifetimeMs && !(isAbsence && keepsAbsence)) {
      map.delete(key);
      return undefined;
    }
    const isConfirmed = this.#live && nowMs - this.#confirmedMs < blindLifetimeMs;
    const { state, since } = entry.watch;
    // A watch that was refused starts again from a later index.
    const isCovered = since <= Math.min(entry.index, entry.linkedAtIndex ?? Infinity);
    if (isConfirmed && state === "active" && isCovered) return entry;
    const willBeWatched = isConfirmed && state !== "refused";
    return ageMs < blindLifetimeMs && (!isAbsence || willBeWatched) ? entry : undefined;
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

interface ChangeTime {
  /** Log index of the change. */
  readonly index: number;
  /** The client's change counter when the change was seen. */
  readonly changeCount: number;
}

/**
 * Remembers when each key last changed, in bounded memory. For a key that was evicted, it returns a
 * time that may be too late but is never too early.
 */
class LastChanges<K extends string | number> {
  readonly #known: Lru<K, ChangeTime>;
  /** The latest change time among evicted entries. It is assumed for every key not in `#known`. */
  #floor: ChangeTime = { index: 0, changeCount: 0 };

  constructor(capacity: number) {
    this.#known = lru(capacity, (at) => this.#raiseFloor(at));
  }

  get(key: K): ChangeTime {
    return this.#known.peek(key) ?? this.#floor;
  }

  note(key: K, { index, changeCount }: ChangeTime): void {
    const known = this.#known.peek(key)?.index ?? 0;
    this.#known.set(key, { index: Math.max(known, index), changeCount });
  }

  /** Treats every key as changed at `at`. */
  noteAll(at: ChangeTime): void {
    this.#known.clear();
    this.#raiseFloor(at);
  }

  #raiseFloor({ index, changeCount }: ChangeTime): void {
    this.#floor = {
      index: Math.max(this.#floor.index, index),
      changeCount: Math.max(this.#floor.changeCount, changeCount),
    };
  }
}
