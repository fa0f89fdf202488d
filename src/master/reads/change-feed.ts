/**
 * A ring buffer of recently applied changes. Clients subscribe to it to invalidate their caches.
 *
 * Invariants
 * 1. A subscriber receives every change after its start index in order, or a gap marker for changes
 *    that have left the ring.
 * 2. A slow subscriber uses no extra memory, because all subscribers read from the same ring.
 * 3. The feed carries inode ids but no file names. `visibleChanges` filters it for users.
 * 4. Changes are batched for a lagging subscriber, so that it can catch up.
 * 5. Waking subscribers takes at most a few milliseconds per event loop iteration. Subscribers that
 *    are woken later receive larger batches.
 */
import { bisect } from "../../lib/collections/sorted-ids.ts";
import type { InodeId, Position } from "../../lib/ids.ts";
import { RateLimitedCalls } from "../../lib/event-loop.ts";
import type { Changes } from "../state/core/context.ts";
import type { LeaseRecall } from "../../rpc/protocol/directory-leases.ts";

export interface Change {
  readonly index: number;
  readonly inodes: readonly InodeId[];
  readonly links: readonly (readonly [InodeId, InodeId])[];
  readonly recalled?: readonly InodeId[] | undefined;
  readonly endedWaits?: readonly Position[] | undefined;
  readonly leaseRecalls?: readonly LeaseRecall[] | undefined;
}

export type FeedItem = ({ readonly kind: "change" } & Change) | { kind: "gap"; index: number };

/** Ring capacity in log entries and in change records (up to about 50 bytes each). */
const maxEntries = 8192;
const maxRecords = 256 * 1024;
/** Maximum change records per batch. A larger log entry is sent on its own. */
const maxItemRecords = 4096;

interface RingEntry {
  readonly index: number;
  readonly changes: Changes;
}

export class ChangeFeed {
  readonly #ring = new Array<RingEntry | undefined>(maxEntries).fill(undefined);
  /** Ring position of the oldest entry. */
  #head = 0;
  #length = 0;
  #records = 0;
  /** All changes after this index are in the ring. */
  #knownAfter: number;
  #lastIndex: number;
  #lastPublished: number;
  readonly #waiting = new Set<() => void>();
  readonly #woken = new RateLimitedCalls();

  /** Starts the feed after `appliedIndex`. */
  constructor(appliedIndex: number) {
    this.#knownAfter = appliedIndex;
    this.#lastIndex = appliedIndex;
    this.#lastPublished = appliedIndex;
  }

  /** Index of the last published change. Later entries changed nothing that clients can see. */
  get lastPublished(): number {
    return this.#lastPublished;
  }

  /** Publishes an applied entry's changes. Entries without visible changes may be skipped. */
  publish(index: number, changes: Changes): void {
    this.#lastIndex = index;
    if (changes.size === 0) return;
    this.#lastPublished = index;
    this.#records += changes.size;
    while (this.#length > 0 && (this.#length === maxEntries || this.#records > maxRecords)) {
      this.#forgetOldest();
    }
    this.#ring[(this.#head + this.#length) % maxEntries] = { index, changes };
    this.#length++;
    this.#wake();
  }

  #forgetOldest(): void {
    const { index, changes } = this.#at(0);
    this.#knownAfter = index;
    this.#records -= changes.size;
    this.#ring[this.#head] = undefined;
    this.#head = (this.#head + 1) % maxEntries;
    this.#length--;
  }

  /** Discards the history after a snapshot at `index` replaced the state. */
  reset(index: number): void {
    this.#ring.fill(undefined);
    this.#head = this.#length = this.#records = 0;
    this.#knownAfter = index;
    this.#lastIndex = index;
    this.#lastPublished = index;
    this.#wake();
  }

  /** Yields changes after index `after` (0 means from now on) until `signal` is aborted. */
  async *subscribe(after: number, signal: AbortSignal): AsyncGenerator<FeedItem, void, undefined> {
    let seen = after === 0 ? this.#lastIndex : after;
    while (!signal.aborted) {
      if (seen < this.#knownAfter) {
        seen = this.#lastIndex;
        yield { kind: "gap", index: seen };
        continue;
      }
      const change = this.#changeFrom(this.#firstAfter(seen));
      if (change === undefined) {
        await this.#nextChange(signal);
        continue;
      }
      seen = change.index;
      yield { kind: "change", ...change };
    }
  }

  /** Merges the entry at a ring position with as many following entries as fit in one batch. */
  #changeFrom(position: number): Change | undefined {
    if (position === this.#length) return undefined;
    let { index, changes } = this.#at(position);
    const inodes = [...changes.inodes];
    const links = [...changes.links];
    const recalled = [...(changes.recalled ?? [])];
    const endedWaits = [...(changes.endedWaits ?? [])];
    const leaseRecalls = [...(changes.leaseRecalls ?? [])];
    let records = changes.size;
    while (++position < this.#length) {
      const next = this.#at(position);
      records += next.changes.size;
      if (records > maxItemRecords) break;
      ({ index, changes } = next);
      inodes.push(...changes.inodes);
      links.push(...changes.links);
      recalled.push(...(changes.recalled ?? []));
      leaseRecalls.push(...(changes.leaseRecalls ?? []));
      endedWaits.push(...(changes.endedWaits ?? []));
    }
    return {
      ...{ index, inodes, links },
      ...(recalled.length === 0 ? {} : { recalled }),
      ...(endedWaits.length === 0 ? {} : { endedWaits }),
      ...(leaseRecalls.length === 0 ? {} : { leaseRecalls }),
    };
  }

  /** Returns the ring position of the first entry after `index`, or the length if there is none. */
  #firstAfter(index: number): number {
    return bisect(this.#length, (at) => this.#at(at).index <= index);
  }

  #at(position: number): RingEntry {
    return this.#ring[(this.#head + position) % maxEntries]!;
  }

  #nextChange(signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const done = () => {
        this.#waiting.delete(done);
        signal.removeEventListener("abort", done);
        resolve();
      };
      this.#waiting.add(done);
      signal.addEventListener("abort", done, { once: true });
    });
  }

  #wake(): void {
    const waiting = [...this.#waiting];
    this.#waiting.clear();
    this.#woken.add(waiting);
  }
}
