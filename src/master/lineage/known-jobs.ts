/**
 * The recorded jobs whose outputs are in no store, as a leader knows them, and which of them read a file.
 *
 * Invariant: one turn looks at changed jobs for some milliseconds at most, however many there are; the others wait for the next.
 */
import type { InodeId, LineageId, MountId } from "../../lib/ids.ts";
import type { StateEvent } from "../state/core/context.ts";
import type { PointReader } from "../metastore/types.ts";
import type { TurnTime } from "../runtime/time-slice.ts";
import { type KnownJob, unstoredJobOf } from "./unpersisted-jobs.ts";

/** Jobs behind one that are looked at to see whether it is urgent. */
const maxBehind = 20;

export class KnownJobs {
  readonly #reader: PointReader;
  readonly #time: TurnTime;
  readonly #jobs = new Map<LineageId, KnownJob>();
  /** By file: the jobs here that read it. */
  readonly #readers = new Map<InodeId, Set<LineageId>>();
  readonly #changed = new Set<LineageId>();
  readonly #changedInputs = new Set<InodeId>();
  readonly #inTransit = new Set<LineageId>();
  readonly #inTransitTo = new Map<MountId, number>();

  constructor(reader: PointReader, time: TurnTime) {
    this.#reader = reader;
    this.#time = time;
  }

  get all(): ReadonlyMap<LineageId, KnownJob> {
    return this.#jobs;
  }

  /** Those whose outputs are on their way to a store. */
  get inTransit(): ReadonlySet<LineageId> {
    return this.#inTransit;
  }

  /** How many jobs have outputs on their way to the mount. */
  inTransitTo(mount: MountId): number {
    return this.#inTransitTo.get(mount) ?? 0;
  }

  /** Takes what an entry did. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind === "lineageRecorded" || event.kind === "lineageChanged") {
        this.#changed.add(event.lineage);
      } else if (event.kind === "inputChanged" && this.#readers.has(event.inode)) {
        this.#changedInputs.add(event.inode);
      }
    }
  }

  /** Has the next `catchUp` look at jobs whose inputs were changed: that is seldom needed soon, and there may be many of them. */
  noteChangedInputs(): void {
    for (const inode of this.#changedInputs) {
      if (this.#time.isSpent) return;
      this.#changedInputs.delete(inode);
      for (const id of this.#readers.get(inode) ?? []) {
        // Nothing new is to be seen of one that lost an input before: a file that many read may be written all the time.
        if (this.#jobs.get(id)?.isUrgent === false) this.#changed.add(id);
      }
    }
  }

  /** Looks at jobs that have changed, as far as this turn has time for it; whether none is left. */
  catchUp(): boolean {
    for (const id of this.#changed) {
      if (this.#time.isSpent) return false;
      this.refresh(id);
    }
    return true;
  }

  refresh(id: LineageId): void {
    this.#changed.delete(id);
    const before = this.#jobs.get(id);
    const job = unstoredJobOf(this.#reader, id);
    if (job === undefined) this.#jobs.delete(id);
    else this.#jobs.set(id, job);
    const inputs = new Set(job?.inputs.map(({ inode }) => inode));
    for (const { inode } of before?.inputs ?? []) {
      if (!inputs.has(inode)) this.#forgetReader(inode, id);
    }
    for (const inode of inputs) {
      const readers = this.#readers.get(inode);
      if (readers === undefined) this.#readers.set(inode, new Set([id]));
      else readers.add(id);
    }
    if (before?.isInTransit === true) this.#count(before, -1);
    if (job?.isInTransit === true) this.#count(job, 1);
    if (job?.isInTransit === true) this.#inTransit.add(id);
    else this.#inTransit.delete(id);
  }

  /** Whether one of them reads the file. */
  hasReaders(inode: InodeId): boolean {
    return this.#readers.has(inode);
  }

  *readersOf(inode: InodeId): Iterable<KnownJob> {
    for (const id of this.#readers.get(inode) ?? []) {
      const job = this.#jobs.get(id);
      if (job !== undefined) yield job;
    }
  }

  /** Whether outputs that are there and in no store were made of the file, or of what was made of it and deleted. Yes, in doubt. */
  isNeeded(inode: InodeId): boolean {
    const files = new Set([inode]);
    for (const file of files) {
      for (const { bytes, deleted } of this.readersOf(file)) {
        if (bytes > 0 || this.#time.isSpent) return true;
        for (const output of deleted) files.add(output);
      }
    }
    return false;
  }

  /** Whether an input of the job was changed or removed, or one of those behind what it reads and was deleted. */
  isUrgent(id: LineageId): boolean {
    const seen = new Set([id]);
    for (const each of seen) {
      const job = this.#jobs.get(each);
      if (job?.isUrgent === true) return true;
      if (seen.size > maxBehind) return false;
      for (const parent of job?.parents ?? []) {
        if ((this.#jobs.get(parent)?.deleted.length ?? 0) > 0) seen.add(parent);
      }
    }
    return false;
  }

  #count({ mounts }: KnownJob, more: 1 | -1): void {
    for (const mount of mounts) {
      const now = this.inTransitTo(mount) + more;
      if (now === 0) this.#inTransitTo.delete(mount);
      else this.#inTransitTo.set(mount, now);
    }
  }

  #forgetReader(inode: InodeId, id: LineageId): void {
    const readers = this.#readers.get(inode);
    readers?.delete(id);
    if (readers?.size === 0) this.#readers.delete(inode);
  }
}
