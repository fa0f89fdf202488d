/**
 * Attributes and names as this client last saw them. With the change feed entries live until a change invalidates
 * them, at most `feedLifetimeMs`; without it for `blindLifetimeMs`, and absences are not kept at all.
 *
 * Invariants
 * 1. What is answered was true at some time within the last `blindLifetimeMs`: either it was asked for then, or the feed
 *    was confirmed then. It is checked as it is asked for, so no timer that is late makes it older. An answer may be as
 *    old as its question, however long it was in flight.
 * 2. An answer that reflects log index i is not kept when a change of the same key at an index above i is known, or an
 *    answer that reflects one. What a command at i answered does not reflect the rest of its entry: it is not kept when a change
 *    at i is known either.
 * 3. The number of entries is bounded; the oldest go first.
 * 4. The feed tells no names. Of one that is known it tells when its inode gets or loses a name; that a name is absent is
 *    known until any comes or goes in that directory.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import { RecentMap } from "../../lib/collections/recent-map.ts";
import type { PostOpAttributes, FileStatus } from "../../rpc/protocol/namespace.ts";
import { type ChangeListener, feedSilenceMs } from "./change-feed.ts";
import { type ChangeTime, LastChanges } from "./last-changes.ts";
import type { PostOpAttributesListener } from "../session.ts";

/** A second bound, should a change ever be missed. */
const feedLifetimeMs = 10_000;
const blindLifetimeMs = feedSilenceMs;

/** What an answer reflects. */
export interface AnswerTime {
  /** Of a read: all changes up to this log index. Of a command: those before its entry, and what it did itself. */
  readonly index: number;
  /** Everything acknowledged before this time of the monotonic clock: that of the question, or earlier. */
  readonly askedMs: number;
}

interface Held<T> {
  readonly value: T;
  /** Changes up to this log index are in it. */
  readonly index: number;
  readonly askedMs: number;
  /** Of an absence, whose answer has no index: how many changes were heard of before the question. */
  readonly heard?: number;
}

/** The moment before a question. */
export interface Mark {
  /** How many changes were heard of. */
  readonly heard: number;
  readonly askedMs: number;
}

export class MetadataCache implements ChangeListener {
  readonly #clock: Clock;
  readonly #statuses: RecentMap<InodeId, Held<FileStatus>>;
  /** `parent/name` → inode, or undefined for a name that is known to be absent. */
  readonly #names: RecentMap<string, Held<InodeId | undefined>>;
  /** Changes of inodes, and of names (`parent/name`) that this client made. */
  readonly #changed: LastChanges<InodeId | string>;
  /** When inodes last got or lost a name, and when a name last came or went in directories. */
  readonly #renamed: LastChanges<InodeId>;
  readonly #relisted: LastChanges<InodeId>;
  #heard = 0;
  #live = false;
  /** The feed was complete up to this time. */
  #confirmedMs = Number.NEGATIVE_INFINITY;

  constructor(clock: Clock, capacity = 100_000) {
    this.#clock = clock;
    this.#statuses = new RecentMap(capacity);
    this.#names = new RecentMap(capacity);
    this.#changed = new LastChanges(capacity);
    this.#renamed = new LastChanges(capacity);
    this.#relisted = new LastChanges(capacity);
  }

  onChange(change: Parameters<ChangeListener["onChange"]>[0]): void {
    const { index, inodes, links = [] } = change;
    for (const inode of inodes) this.invalidateStatus(inode, index);
    for (const [parent, child] of links) {
      const at = this.#hear(index);
      this.#renamed.note(child, at);
      this.#relisted.note(parent, at);
    }
  }

  /** The feed came or went: either way what is held may have missed changes. */
  onLive(live: boolean, index: number): void {
    this.#live = live;
    this.#confirmedMs = Number.NEGATIVE_INFINITY;
    this.onGap(index);
  }

  /** All that was acknowledged before `atMs` of the monotonic clock has been heard of. */
  onConfirmed(atMs: number): void {
    this.#confirmedMs = Math.max(this.#confirmedMs, atMs);
  }

  /** Changes up to `index` are not all known: forgets everything. */
  onGap(index: number): void {
    this.#statuses.clear();
    this.#names.clear();
    const at = this.#hear(index);
    for (const changes of [this.#changed, this.#renamed, this.#relisted]) changes.noteAll(at);
  }

  /** To be taken before the question whose answer is put. */
  mark(): Mark {
    return { heard: this.#heard, askedMs: this.#clock.monotonicMs() };
  }

  status(inode: InodeId): FileStatus | undefined {
    return this.#fresh(this.#statuses, inode)?.value;
  }

  /** The inode of a name, "absent", or undefined when it is not known. */
  name(parent: InodeId, name: string): InodeId | "absent" | undefined {
    const key = nameKey(parent, name);
    const held = this.#fresh(this.#names, key);
    if (held === undefined) return undefined;
    const { value, index, heard = 0 } = held;
    const isKnown =
      value === undefined
        ? this.#relisted.of(parent).heard <= heard
        : this.#renamed.of(value).index <= index;
    if (isKnown) return value ?? "absent";
    this.#names.delete(key);
    return undefined;
  }

  /** Keeps what a read answered. */
  putStatus(status: FileStatus, { index, askedMs }: AnswerTime): void {
    if (status.attributesPending === true) return;
    if (index < this.#changed.of(status.inode).index) return;
    if (index < (this.#statuses.get(status.inode)?.index ?? 0)) return;
    this.#statuses.set(status.inode, { value: status, index, askedMs });
  }

  putName(parent: InodeId, name: string, inode: InodeId, { index, askedMs }: AnswerTime): void {
    const key = nameKey(parent, name);
    if (index < this.#changed.of(key).index) return;
    if (index < (this.#names.get(key)?.index ?? 0)) return;
    this.#names.set(key, { value: inode, index, askedMs });
  }

  /** Keeps that a name is absent, which answers tell without an index: unless it changed since `mark`. */
  putAbsence(parent: InodeId, name: string, { heard, askedMs }: Mark): void {
    const key = nameKey(parent, name);
    if (this.#live && this.#changed.of(key).heard <= heard) {
      this.#names.set(key, { value: undefined, index: 0, askedMs, heard });
    }
  }

  /**
   * Keeps what a command of this client answered. Commands of others in the same entry may have come after it, so the
   * feed's word on that entry counts, whether it comes later or has come before.
   */
  putResult(status: FileStatus, { index, askedMs }: AnswerTime): void {
    const isNews = index > this.#changed.of(status.inode).index;
    this.invalidateStatus(status.inode, index);
    if (status.attributesPending === true) return;
    // What is held reflects the whole entry.
    if (!isNews || this.#statuses.get(status.inode) !== undefined) return;
    this.#statuses.set(status.inode, { value: status, index: index - 1, askedMs });
  }

  putNameResult(parent: InodeId, name: string, inode: InodeId, at: AnswerTime): void {
    const { index, askedMs } = at;
    const key = nameKey(parent, name);
    const isNews = index > this.#changed.of(key).index;
    this.invalidateName(parent, name, index);
    if (!isNews || this.#names.get(key) !== undefined) return;
    this.#names.set(key, { value: inode, index: index - 1, askedMs });
  }

  /** Keeps what the masters told of the state behind commands of this client. */
  putPostOpAttributes(
    { appliedIndex: index, statuses, named }: PostOpAttributes,
    { commands, results, askedMs }: Parameters<PostOpAttributesListener>[1],
  ): void {
    const at = { index, askedMs };
    for (const status of statuses) this.putStatus(status, at);
    for (const place of named) {
      const command = commands[place];
      const result = results[place];
      if (command === undefined || !("parent" in command) || !("name" in command)) continue;
      if (result?.ok === true && result.status !== undefined) {
        this.putName(command.parent, command.name, result.status.inode, at);
      }
    }
  }

  /** A change committed at `index`, by this client or another. */
  invalidateStatus(inode: InodeId, index: number): void {
    this.#changed.note(inode, this.#hear(index));
    const held = this.#statuses.get(inode);
    if (held !== undefined && held.index < index) this.#statuses.delete(inode);
  }

  /** Something has changed, at an index that is not known. */
  forgetStatus(inode: InodeId): void {
    this.#statuses.delete(inode);
  }

  forgetName(parent: InodeId, name: string): void {
    this.#names.delete(nameKey(parent, name));
  }

  invalidateName(parent: InodeId, name: string, index: number): void {
    const key = nameKey(parent, name);
    this.#changed.note(key, this.#hear(index));
    const held = this.#names.get(key);
    if (held !== undefined && held.index < index) this.#names.delete(key);
  }

  #fresh<K, T>(map: RecentMap<K, Held<T>>, key: K): Held<T> | undefined {
    const held = map.get(key);
    if (held === undefined) return undefined;
    const nowMs = this.#clock.monotonicMs();
    const ageMs = nowMs - held.askedMs;
    const lifetimeMs = this.#live ? feedLifetimeMs : blindLifetimeMs;
    if (ageMs >= lifetimeMs) {
      map.delete(key);
      return undefined;
    }
    const isConfirmed = this.#live && nowMs - this.#confirmedMs < blindLifetimeMs;
    const isAbsence = held.value === undefined;
    return isConfirmed || (ageMs < blindLifetimeMs && !isAbsence) ? held : undefined;
  }

  /** The time of a change that is heard of now. */
  #hear(index: number): ChangeTime {
    return { index, heard: ++this.#heard };
  }
}

function nameKey(parent: InodeId, name: string): string {
  return `${String(parent)}/${name}`;
}
