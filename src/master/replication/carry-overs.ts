/**
 * Keeps the cache of an edited file through its write-back. The new object gets a new write id, so
 * that nothing cached can be mistaken for it. Heartbeat responses tell the workers in which ranges it
 * equals the old one, along with the announcement that the old one is obsolete. They then move those
 * pages to the new id (worker/storage/carry-overs.ts). Runs for one leader term.
 *
 * A carry-over states a fact about two immutable objects, so it may be repeated at any time. A worker
 * that was down gets the recent ones. Losing one costs only downloads.
 *
 * Not even an append can keep the write id. A replica may have uncommitted bytes beyond its old
 * end, and after a restore the same id would name different bytes.
 */
import { pageBytes } from "../../blocks/pages.ts";
import type { InodeId } from "../../lib/ids.ts";
import { type FileLayout, unchangedRanges } from "../../rpc/protocol/types/layouts.ts";
import type { CarryOver } from "../../rpc/protocol/worker/heartbeats.ts";
import type { PointReader } from "../metastore/types.ts";
import type { StateEvent } from "../state/context/context.ts";
import { sourceOf } from "../state/core/file-states.ts";
import { inodeOf } from "../state/core/queries.ts";

/** The ranges of all remembered carry-overs, which must fit in one response. */
const maxRanges = 10_000;

export class CarryOvers {
  readonly #reader: PointReader;
  readonly #wakeWorkers: () => void;
  /** The uploads whose results are on their way into the log. */
  readonly #committing = new Map<InodeId, Set<{ layout: FileLayout; fingerprint: string }>>();
  /** In log order. */
  readonly #recent: { readonly index: number; readonly carryOver: CarryOver }[] = [];
  #rangeCount = 0;

  constructor(reader: PointReader, wakeWorkers: () => void) {
    this.#reader = reader;
    this.#wakeWorkers = wakeWorkers;
  }

  /** Runs `commit`, which records that the object `fingerprint` has exactly the bytes of `layout`. */
  async around(layout: FileLayout, fingerprint: string, commit: () => Promise<void>) {
    const [{ inode }, upload] = [layout.status, { layout, fingerprint }];
    const uploads = this.#committing.get(inode) ?? new Set();
    this.#committing.set(inode, uploads.add(upload));
    try {
      await commit();
    } finally {
      uploads.delete(upload);
      if (uploads.size === 0) this.#committing.delete(inode);
    }
  }

  /** Handles the events of an applied log entry. */
  applied(events: readonly StateEvent[], index: number): void {
    for (const event of events) {
      if (event.kind !== "objectDropped") continue;
      const { inode, writeId: from } = event;
      for (const { layout, fingerprint } of this.#committing.get(inode) ?? []) {
        const source = sourceOf(inodeOf(this.#reader, inode));
        if (layout.ufs?.writeId !== from || source?.fingerprint !== fingerprint) continue;
        const { writeId: to, size } = source;
        const ranges = unchangedRanges(layout).filter((each) => each.to - each.from >= pageBytes);
        if (ranges.length > 0) this.#add(index, { inode, from, to, size, ranges });
      }
    }
  }

  /** Returns the remembered carry-overs after log index `after`, the oldest first. */
  since(after = 0): CarryOver[] {
    const first = this.#recent.findLastIndex(({ index }) => index <= after) + 1;
    return this.#recent.slice(first).map(({ carryOver }) => carryOver);
  }

  #add(index: number, carryOver: CarryOver): void {
    this.#recent.push({ index, carryOver });
    this.#rangeCount += carryOver.ranges.length;
    while (this.#rangeCount > maxRanges)
      this.#rangeCount -= this.#recent.shift()!.carryOver.ranges.length;
    // Readers may ask for the new object at once.
    this.#wakeWorkers();
  }
}
