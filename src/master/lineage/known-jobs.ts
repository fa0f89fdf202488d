/**
 * The leader's index of jobs with unpersisted outputs, by id and by input file.
 *
 * Invariant: each event loop iteration spends at most a few milliseconds refreshing changed jobs.
 */
import { addToSet, deleteFromSet } from "../../lib/collections/groups.ts";
import type { InodeId, LineageId, MountId } from "../../lib/ids.ts";
import type { StateEvent } from "../state/context/context.ts";
import type { PointReader } from "../metastore/types.ts";
import type { TimeSlice } from "../runtime/time-slice.ts";
import { inodeOf } from "../state/core/queries.ts";
import { lineageOf } from "../state/core/lineage-queries.ts";
import { CheckpointBatches } from "./checkpoints/batches.ts";
import { ManifestIndex } from "./manifest-index.ts";
import { type KnownJob, unpersistedJobOf } from "./checkpoints/unpersisted-jobs.ts";

/** Maximum number of ancestors that `isUrgent` examines. */
const maxAncestors = 20;

export class KnownJobs {
  readonly batches: CheckpointBatches;
  readonly #manifests: ManifestIndex;
  readonly #reader: PointReader;
  readonly #time: TimeSlice;
  readonly #jobs = new Map<LineageId, KnownJob>();
  /** Maps each input file to the indexed jobs that read it. */
  readonly #readers = new Map<InodeId, Set<LineageId>>();
  readonly #changed = new Set<LineageId>();
  readonly #changedInputs = new Set<InodeId>();
  readonly #inTransit = new Set<LineageId>();
  readonly #inTransitTo = new Map<MountId, number>();

  constructor(reader: PointReader, time: TimeSlice) {
    this.#reader = reader;
    this.#time = time;
    this.batches = new CheckpointBatches(reader);
    this.#manifests = new ManifestIndex(reader);
  }

  get all(): ReadonlyMap<LineageId, KnownJob> {
    return this.#jobs;
  }

  /** Jobs whose outputs are being persisted. */
  get inTransit(): ReadonlySet<LineageId> {
    return this.#inTransit;
  }

  /** Returns the number of jobs whose outputs are being persisted to the mount. */
  inTransitTo(mount: MountId): number {
    return this.#inTransitTo.get(mount) ?? 0;
  }

  /** Handles the events of an applied log entry. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind === "lineageRecorded" || event.kind === "lineageChanged") {
        this.#changed.add(event.lineage);
      } else if (event.kind === "inputChanged") {
        this.#changedInputs.add(event.inode);
      }
    }
  }

  /**
   * Marks the jobs whose input files changed, so that `catchUp` refreshes them. This is not done
   * while applying the log, because very many jobs may read one file.
   */
  noteChangedInputs(): void {
    for (const inode of this.#changedInputs) {
      if (this.#time.isSpent) return;
      this.#changedInputs.delete(inode);
      this.#manifests.changed(inode);
      // If the file was deleted, its readers now depend on the job that produced it.
      const producer = inodeOf(this.#reader, inode)?.lineage?.producer;
      if (producer !== undefined) this.#changed.add(producer);
      for (const id of this.#readers.get(inode) ?? []) {
        // Skip jobs that are already marked as needing an urgent checkpoint. Another input change
        // would make no difference.
        if (this.#jobs.get(id)?.isUrgent === false) this.#changed.add(id);
      }
    }
  }

  /** Refreshes changed jobs within the time budget. Returns true if none remain. */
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
    const job = unpersistedJobOf(this.#reader, id, this.batches.isInTransit(id));
    if (job === undefined) {
      this.#jobs.delete(id);
      this.batches.forget(id);
    } else this.#jobs.set(id, job);
    if (!this.#manifests.advance(id, job && lineageOf(this.#reader, id))) this.#changed.add(id);
    const inputs = new Set(job?.inputs.map(({ inode }) => inode));
    for (const { inode } of before?.inputs ?? []) {
      if (!inputs.has(inode)) this.#forgetReader(inode, id);
    }
    for (const inode of inputs) {
      addToSet(this.#readers, inode, id);
    }
    if (before?.isInTransit === true) this.#count(before, -1);
    if (job?.isInTransit === true) this.#count(job, 1);
    if (job?.isInTransit === true) this.#inTransit.add(id);
    else this.#inTransit.delete(id);
  }

  /** Returns whether any indexed job reads the file. */
  hasReaders(inode: InodeId): boolean {
    return this.#readers.has(inode) || this.#manifests.readersOf(inode).next().done !== true;
  }

  /** Yields the indexed jobs that read the file, with the version that each has recorded. */
  *readersOf(inode: InodeId): Iterable<{ job: KnownJob; version: number }> {
    for (const id of this.#readers.get(inode) ?? []) {
      const job = this.#jobs.get(id)!;
      yield { job, version: job.inputs.find((input) => input.inode === inode)!.version };
    }
    for (const { id, version } of this.#manifests.readersOf(inode)) {
      yield { job: this.#jobs.get(id)!, version };
    }
  }

  /**
   * Returns whether unpersisted outputs depend on the file, directly or through deleted
   * intermediate files. Also returns true if the time budget runs out.
   */
  isNeeded(inode: InodeId): boolean {
    const files = new Set([inode]);
    const jobs = new Set<KnownJob>();
    for (const file of files) {
      for (const { job: reader } of this.readersOf(file)) {
        const open = [reader];
        for (const job of open) {
          if (job.bytes > 0 || this.#time.isSpent) return true;
          if (jobs.has(job)) continue;
          jobs.add(job);
          for (const output of job.deleted) files.add(output);
          for (const child of job.hasDeletedParts ? this.#jobs.values() : []) {
            if (child.parents.includes(job.id)) open.push(child);
          }
        }
      }
    }
    return false;
  }

  /**
   * Returns whether the job's outputs must be persisted urgently because a file needed to recompute
   * them has changed: an input of the job, or of an upstream job whose outputs were deleted.
   */
  isUrgent(id: LineageId): boolean {
    const seen = new Set([id]);
    for (const each of seen) {
      const job = this.#jobs.get(each);
      if (job?.isUrgent === true || this.#manifests.isAtRisk(each)) return true;
      if (seen.size > maxAncestors) return false;
      for (const parent of job?.parents ?? []) {
        const { deleted = [], hasDeletedParts = false } = this.#jobs.get(parent) ?? {};
        if (deleted.length > 0 || hasDeletedParts) seen.add(parent);
      }
    }
    return false;
  }

  #count({ mounts }: KnownJob, delta: 1 | -1): void {
    for (const mount of mounts) {
      const now = this.inTransitTo(mount) + delta;
      if (now === 0) this.#inTransitTo.delete(mount);
      else this.#inTransitTo.set(mount, now);
    }
  }

  #forgetReader(inode: InodeId, id: LineageId): void {
    deleteFromSet(this.#readers, inode, id);
  }
}
