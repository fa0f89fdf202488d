/**
 * Records the version ids of jobs' inputs in versioned buckets, and finds out which of those
 * versions can still be read. Lives for one leader term.
 *
 * Taking the ids from uploads would cost every file some metadata, and listings do not have them. A
 * version is the last resort for an input. A worker first reads one byte of it, so an expired
 * version fails the plan instead of the job.
 *
 * Invariants
 * 1. A failed lookup does not fail its job. After a few retries, the input stays without an id.
 * 2. A bucket without versioning causes no log entry.
 */
import pMap from "p-map";
import { batchesOf } from "../../../lib/collections/batches.ts";
import { lru } from "../../../lib/collections/lru.ts";
import { toWeirError, WeirError } from "../../../lib/errors.ts";
import type { InodeId, LineageId, MountId, WorkerId } from "../../../lib/ids.ts";
import { unpinFingerprint } from "../../../lib/pinned-fingerprints.ts";
import type { BucketVersion, PinnedObject } from "../../../rpc/protocol/lineage/bucket-versions.ts";
import { inputPageFiles, maxInputFiles } from "../../../rpc/protocol/lineage/inputs.ts";
import type { UfsObject } from "../../../rpc/protocol/types/layouts.ts";
import type { LayoutBuilder } from "../../reads/layouts.ts";
import { type LeaderContext, repeatWhileLeading } from "../../runtime/leader-loop.ts";
import { TimeSlice } from "../../runtime/time-slice.ts";
import type { Inode } from "../../state/core/model.ts";
import { inodeOf, mountsOf } from "../../state/core/queries.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { fileToPin, storesRightsOf } from "../../state/lineage/input-versions.ts";
import {
  fileInputsOf,
  inputPageCount,
  inputPageOf,
  producersOf,
} from "../../state/lineage/inputs.ts";
import type { TaskDispatcher } from "../../workers/task-dispatcher.ts";
import { unpersistedJobOf } from "../checkpoints/unpersisted-jobs.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";

const sliceMs = 10;
const tasksAtOnce = 4;
const pollMs = 1000;
const jobsPerPoll = 200;
/** A lookup misses its object while write-back renames it, for example. */
const maxRetries = 5;
/**
 * A copy of an object onto itself, as for a chmod, makes the known version an old one. Lifecycle
 * rules keep those for at least a day.
 */
const maxLookupAgeMs = 12 * 3_600_000;

export interface InputVersionsOptions extends LeaderContext {
  readonly layouts: Pick<LayoutBuilder, "objectOf">;
  readonly dispatcher: Pick<TaskDispatcher, "run">;
  readonly clusterTimeMs: () => number;
  /** Returns the live workers that respond. */
  readonly workers: () => readonly WorkerId[];
}

/** Files of one mount that are listed on one page of a job's inputs. */
interface Batch {
  readonly page: number;
  readonly mountId: MountId;
  readonly files: readonly Inode[];
}

interface Watch {
  /** The last result of `#awaitedCount`. Absent for a job of a previous leader. */
  readonly awaited?: number;
  /** How many more times failed lookups are repeated. */
  readonly retries: number;
}

export class InputVersions {
  readonly #options: InputVersionsOptions;
  readonly #time: TimeSlice;
  /** The jobs whose inputs may get version ids later. */
  readonly #watched = new Map<LineageId, Watch>();
  /** The error codes of the versions whose last check has failed. */
  readonly #unreadable = lru<string, string>(2 * maxInputFiles);
  #tasks = 0;

  constructor(options: InputVersionsOptions) {
    this.#options = options;
    this.#time = new TimeSlice(options.clock, sliceMs);
    void repeatWhileLeading(options, {
      operation: "Cannot record the versions of persisted inputs",
      pauseMs: pollMs,
      step: () => this.#poll(),
    });
  }

  /**
   * Records the version ids of a job's persisted inputs. Those of other jobs' outputs follow once
   * the outputs are persisted. Never rejects.
   */
  async record(id: LineageId, retries = maxRetries): Promise<void> {
    if (!this.#hasBuckets()) return;
    const { leaderTerm, logger } = this.#options;
    const awaited = this.#awaitedCount(id);
    const unversioned = new Set<MountId>();
    let hasMissed = false;
    const run = async (batch: Batch) => {
      const result = await this.#recordBatch(id, batch);
      if (result === "unversioned") unversioned.add(batch.mountId);
      hasMissed ||= result === "missed";
    };
    try {
      await pMap(this.#batchesOf(id, unversioned), run, { concurrency: tasksAtOnce });
    } catch (thrown) {
      if (leaderTerm.signal.aborted) return;
      const { message } = toWeirError(thrown, "Cannot look up version ids");
      logger.warn({ lineage: id, error: message }, "input versions could not be recorded");
      hasMissed = true;
    }
    const watch = { awaited, retries: hasMissed ? retries : 0 };
    if (watch.awaited > 0 || watch.retries > 0) this.#watched.set(id, watch);
  }

  /** Takes over a job for which a previous leader may have been waiting. */
  resume(id: LineageId): void {
    if (this.#hasBuckets() && !this.#watched.has(id)) this.#watched.set(id, { retries: 0 });
  }

  /** Finds out which of these versions have expired or are forbidden. */
  async check(all: readonly PinnedObject[]): Promise<void> {
    const run = async (objects: readonly PinnedObject[]) => {
      const result = await this.#run({ kind: "checkVersions", objects });
      for (const [index, code] of result.kind === "versionsChecked"
        ? result.errors.entries()
        : []) {
        if (code === undefined) this.#unreadable.delete(keyOf(objects[index]!));
        else this.#unreadable.set(keyOf(objects[index]!), code);
      }
    };
    await pMap(batchesOf(all, inputPageFiles), run, { concurrency: tasksAtOnce });
  }

  /** Explains why a version was unreadable at its last check, if it was. */
  faultOf(object: PinnedObject): string | undefined {
    const code = this.#unreadable.get(keyOf(object));
    if (code === undefined) return undefined;
    const version = `its recorded version ${unpinFingerprint(object.fingerprint).versionId!}`;
    return code === "Stale" || code === "NotFound"
      ? `${version} has expired, or was deleted from the bucket`
      : `the bucket refuses to serve ${version} (${code}). Hint: the mount needs the permission s3:GetObjectVersion, and archived objects must be restored`;
  }

  #hasBuckets(): boolean {
    return mountsOf(this.#options.reader).some((mount) => capabilitiesOf(mount).hasVersions);
  }

  /** Counts the producers and file inputs that are unpersisted, or returns 0 if no producer is. */
  #awaitedCount(id: LineageId): number {
    const { reader } = this.#options;
    const record = lineageOf(reader, id);
    if (record === undefined || record.history?.isArchived === true) return 0;
    const isUnpersisted = (job: LineageId) =>
      (unpersistedJobOf(reader, job, false)?.bytes ?? 0) > 0;
    const producers = producersOf(reader, record).filter(isUnpersisted);
    if (producers.length === 0) return 0;
    const files = fileInputsOf(record).map(({ inode }) => inodeOf(reader, inode));
    return producers.length + files.filter((file) => file?.writeback.kind !== "persisted").length;
  }

  /** Examines the watched jobs in turn. */
  async #poll(): Promise<void> {
    let left = Math.min(jobsPerPoll, this.#watched.size);
    for (const [id, { awaited, retries }] of this.#watched) {
      if (left-- === 0) return;
      await this.#rest();
      this.#watched.delete(id);
      const now = this.#awaitedCount(id);
      if (now !== (awaited ?? now)) await this.record(id);
      else if (retries > 0) await this.record(id, retries - 1);
      else if (now > 0) this.#watched.set(id, { awaited: now, retries: 0 });
    }
  }

  async *#batchesOf(id: LineageId, skipped: ReadonlySet<MountId>): AsyncGenerator<Batch> {
    const { reader } = this.#options;
    for (let page = 0; ; page++) {
      await this.#rest();
      const record = lineageOf(reader, id);
      if (record === undefined || page >= inputPageCount(record)) return;
      const all = inputPageOf(reader, record, page).flatMap(
        (each) => fileToPin(reader, each) ?? [],
      );
      for (const [mountId, ofMount] of Map.groupBy(all, (file) => file.mountId)) {
        for (const files of batchesOf(ofMount, inputPageFiles)) {
          if (!skipped.has(mountId)) yield { page, mountId, files };
        }
      }
    }
  }

  async #recordBatch(
    lineage: LineageId,
    { page, mountId, files }: Batch,
  ): Promise<"recorded" | "missed" | "unversioned"> {
    const { layouts, propose, leaderTerm } = this.#options;
    const entries: { inode: InodeId; version: number; found: BucketVersion | undefined }[] = [];
    const add = ({ id, version }: Inode, found?: BucketVersion) =>
      entries.push({ inode: id, version, found });
    const wanted: { file: Inode; object: UfsObject }[] = [];
    for (const file of files) {
      const object = layouts.objectOf(file);
      if (object === undefined) continue;
      if (this.#isKnown(file, object)) add(file);
      else wanted.push({ file, object });
    }
    if (wanted.length > 0) {
      const objects = wanted.map(({ object }) => object);
      const result = await this.#run({ kind: "findVersions", mountId, objects });
      if (result.kind !== "versionsFound" || result.versions === undefined) return "unversioned";
      for (const [index, found] of result.versions.entries()) {
        if (found !== undefined) add(wanted[index]!.file, found);
      }
    }
    const command = { kind: "recordVersions", lineage, page, files: entries } as const;
    if (entries.length > 0) await propose([command], leaderTerm.signal);
    return entries.length === files.length ? "recorded" : "missed";
  }

  /** Returns whether the version that was found for an earlier job will do. */
  #isKnown(file: Inode, { path }: UfsObject): boolean {
    const { reader, clusterTimeMs } = this.#options;
    const known = file.lineage?.bucketVersion;
    if (known?.version !== file.version || clusterTimeMs() - known.foundAtMs > maxLookupAgeMs) {
      return false;
    }
    // A rename leaves that version at the former key, where it expires before the file does.
    if (known.found.path !== path) return false;
    return file.attributesPending === true || storesRightsOf(reader, file, known.found.rights);
  }

  /** Chooses one worker, because a task for any worker would wait forever while there is none. */
  async #run(task: Parameters<TaskDispatcher["run"]>[0]) {
    const { dispatcher, workers, leaderTerm } = this.#options;
    const live = workers();
    const only = live[this.#tasks++ % live.length];
    if (only === undefined) throw new WeirError("Unavailable", "No worker is live");
    const result = await dispatcher.run(task, { only, urgent: false }, leaderTerm.signal);
    if (result.kind === "failed") throw new WeirError("Unavailable", result.message);
    return result;
  }

  #rest(): Promise<void> {
    return this.#time.rest(this.#options.leaderTerm.signal);
  }
}

function keyOf({ mountId, path, fingerprint }: PinnedObject): string {
  return `${mountId} ${fingerprint} ${path}`;
}
