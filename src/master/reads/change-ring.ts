/** A ring buffer of the changes of recent log entries, and their selection by topic. */
import { bisect } from "../../lib/collections/sorted-ids.ts";
import type { InodeId, Position, SessionId } from "../../lib/ids.ts";
import type { LeaseRecall } from "../../rpc/protocol/directory-leases.ts";
import {
  type Change,
  directoryTopic,
  inodeTopic,
  leaseRecallsTopic,
  sessionTopic,
  type Topic,
} from "../../rpc/protocol/master/feed.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Changes } from "../state/context/context.ts";
import { inodeOf, primaryLinkOf } from "../state/core/queries.ts";

/** Ring capacity in log entries and in change records (up to about 50 bytes each). */
const maxEntries = 8192;
const maxRecords = 256 * 1024;

/** The changes of one log entry, with the directories and sessions that they concerned then. */
export interface RingEntry {
  readonly index: number;
  readonly changes: Changes;
  readonly inodes: readonly InodeId[];
  /** For each of `inodes`: itself if it is a directory, or else the parent of its primary link. */
  readonly directories: readonly (InodeId | undefined)[];
  /** For each recalled write lease, its holder. */
  readonly writers: readonly (SessionId | undefined)[];
}

/** Describes the changes of the log entry that has just been applied to `reader`. */
export function ringEntryOf(reader: PointReader, index: number, changes: Changes): RingEntry {
  const { inodes, recalled = [] } = changes;
  const directories = inodes.map((id) => {
    const inode = inodeOf(reader, id);
    if (inode === undefined || inode.kind === "directory") return id;
    return inode.nlink === 0 ? undefined : (inode.link ?? primaryLinkOf(reader, id))?.parent;
  });
  const writers = recalled.map((id) => inodeOf(reader, id)?.lease?.session);
  return { index, changes, inodes, directories, writers };
}

/** Collects the records that belong to watched topics. */
export class Selection {
  readonly #inodes = new Set<InodeId>();
  readonly #links: [InodeId, InodeId][] = [];
  readonly #recalled: InodeId[] = [];
  readonly #endedWaits: Position[] = [];
  readonly #leaseRecalls: LeaseRecall[] = [];

  get size(): number {
    const notices = this.#recalled.length + this.#endedWaits.length + this.#leaseRecalls.length;
    return this.#inodes.size + this.#links.length + notices;
  }

  /** Adds an entry's records. If `isWatched` always returns false, it sees each of their topics. */
  add(entry: RingEntry, isWatched: (topic: Topic) => boolean): this {
    const {
      links,
      recalled = [],
      endedWaits = [],
      waiters = [],
      leaseRecalls = [],
    } = entry.changes;
    for (const [i, id] of entry.inodes.entries()) {
      const directory = entry.directories[i];
      if (isWatched(inodeTopic(id)) || (directory && isWatched(directoryTopic(directory))))
        this.#inodes.add(id);
    }
    for (const [parent, child] of links) {
      if (isWatched(directoryTopic(parent))) {
        this.#links.push([parent, child]);
        // The child's later changes may belong to another directory's topic.
        this.#inodes.add(child);
      } else if (isWatched(directoryTopic(child))) {
        // Do not name the parent, which may be hidden from the user.
        this.#links.push([child, child]);
      }
    }
    for (const [i, id] of recalled.entries()) {
      const writer = entry.writers[i];
      if (writer !== undefined && isWatched(sessionTopic(writer))) this.#recalled.push(id);
    }
    for (const [i, wait] of endedWaits.entries())
      if (isWatched(sessionTopic(waiters[i]!))) this.#endedWaits.push(wait);
    for (const recall of leaseRecalls) {
      if (isWatched(sessionTopic(recall.session)) || isWatched(leaseRecallsTopic))
        this.#leaseRecalls.push(recall);
    }
    return this;
  }

  toChange(index: number): Change {
    return {
      index,
      inodes: [...this.#inodes],
      links: this.#links,
      ...(this.#recalled.length > 0 && { recalled: this.#recalled }),
      ...(this.#endedWaits.length > 0 && { endedWaits: this.#endedWaits }),
      ...(this.#leaseRecalls.length > 0 && { leaseRecalls: this.#leaseRecalls }),
    };
  }
}

export class ChangeRing {
  /** All changes after this index are in the ring. */
  knownAfter: number;
  readonly #ring = new Array<RingEntry | undefined>(maxEntries).fill(undefined);
  /** Ring position of the oldest entry. */
  #head = 0;
  #length = 0;
  #records = 0;

  constructor(knownAfter: number) {
    this.knownAfter = knownAfter;
  }

  push(entry: RingEntry): void {
    this.#records += entry.changes.size;
    while (this.#length > 0 && (this.#length === maxEntries || this.#records > maxRecords)) {
      const { index, changes } = this.#at(0);
      this.knownAfter = index;
      this.#records -= changes.size;
      this.#ring[this.#head] = undefined;
      this.#head = (this.#head + 1) % maxEntries;
      this.#length--;
    }
    this.#ring[(this.#head + this.#length++) % maxEntries] = entry;
  }

  /** Yields the entries after log index `index`. The ring must not change meanwhile. */
  *after(index: number): Iterable<RingEntry> {
    const first = bisect(this.#length, (at) => this.#at(at).index <= index);
    for (let position = first; position < this.#length; position++) yield this.#at(position);
  }

  #at(position: number): RingEntry {
    return this.#ring[(this.#head + position) % maxEntries]!;
  }
}
