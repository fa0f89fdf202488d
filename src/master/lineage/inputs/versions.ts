/**
 * Records the version ids of jobs' inputs in versioned buckets, and finds out which of those
 * versions can still be read. Lives for one leader term.
 *
 * Invariants
 * 1. A failed lookup leaves an input without a version id, and does not fail its job.
 * 2. A bucket without versioning causes no log entry.
 */
import pMap from "p-map";
import { batchesOf } from "../../../lib/collections/batches.ts";
import { lru } from "../../../lib/collections/lru.ts";
import { toWeirError, WeirError } from "../../../lib/errors.ts";
import type { LineageId, MountId, WorkerId } from "../../../lib/ids.ts";
import { unpinFingerprint } from "../../../lib/pinned-fingerprints.ts";
import type { BucketVersion, PinnedObject } from "../../../rpc/protocol/lineage/bucket-versions.ts";
import { inputPageFiles, maxInputFiles } from "../../../rpc/protocol/lineage/inputs.ts";
import type { Layouts } from "../../reads/layouts.ts";
import { type LeaderContext, repeatWhileLeading } from "../../runtime/leader-loop.ts";
import { TimeSlice } from "../../runtime/time-slice.ts";
import type { Inode } from "../../state/core/model.ts";
import { lineageOf, mountsOf } from "../../state/core/queries.ts";
import { fileToPin, mayBeVersioned, storesRightsOf } from "../../state/lineage/input-versions.ts";
import { inputPageCount, inputPageOf, producersOf } from "../../state/lineage/inputs.ts";
import type { TaskDispatcher } from "../../workers/task-dispatcher.ts";
import { unpersistedJobOf } from "../checkpoints/unpersisted-jobs.ts";
import { groupBy } from "../../../lib/collections/groups.ts";

const sliceMs = 10;
const tasksAtOnce = 4;
const pollMs = 1000;
const jobsPerPoll = 200;
/**
 * A copy of an object onto itself, as for a chmod, makes the known version an old one. Lifecycle
 * rules keep those for at least a day.
 */
const maxLookupAgeMs = 12 * 3_600_000;

export interface InputVersionsOptions extends LeaderContext {
  readonly layouts: Pick<Layouts, "objectOf">;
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

export class InputVersions {
  readonly #options: InputVersionsOptions;
  readonly #time: TimeSlice;
  /** The jobs to examine, each with whether it is known to have read unpersisted outputs. */
  readonly #watched = new Map<LineageId, boolean>();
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
  async record(id: LineageId): Promise<void> {
    if (!this.#hasBuckets()) return;
    const { leaderTerm, logger } = this.#options;
    if (this.#awaitsOutputs(id)) this.#watched.set(id, true);
    const unversioned = new Set<MountId>();
    const run = async (batch: Batch) => {
      if (!(await this.#recordBatch(id, batch))) unversioned.add(batch.mountId);
    };
    try {
      await pMap(this.#batchesOf(id, unversioned), run, { concurrency: tasksAtOnce });
    } catch (thrown) {
      if (leaderTerm.signal.aborted) return;
      const { message } = toWeirError(thrown, "Cannot look up version ids");
      logger.warn({ lineage: id, error: message }, "input versions could not be recorded");
    }
  }

  /** Takes over a job for which a previous leader may have been waiting. */
  resume(id: LineageId): void {
    if (this.#hasBuckets() && !this.#watched.has(id)) this.#watched.set(id, false);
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
    return mountsOf(this.#options.reader).some(mayBeVersioned);
  }

  #awaitsOutputs(id: LineageId): boolean {
    const { reader } = this.#options;
    const record = lineageOf(reader, id);
    if (record === undefined || record.history?.isArchived === true) return false;
    const isUnpersisted = (job: LineageId) =>
      (unpersistedJobOf(reader, job, false)?.bytes ?? 0) > 0;
    return producersOf(reader, record).some(isUnpersisted);
  }

  /** Examines the watched jobs in turn. */
  async #poll(): Promise<void> {
    let left = Math.min(jobsPerPoll, this.#watched.size);
    for (const [id, wasWaiting] of this.#watched) {
      if (left-- === 0) return;
      await this.#rest();
      this.#watched.delete(id);
      if (this.#awaitsOutputs(id)) this.#watched.set(id, true);
      else if (wasWaiting) await this.record(id);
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
      for (const [mountId, ofMount] of groupBy(all, (file) => file.mountId)) {
        for (const files of batchesOf(ofMount, inputPageFiles)) {
          if (!skipped.has(mountId)) yield { page, mountId, files };
        }
      }
    }
  }

  /** Returns false if the mount's bucket keeps no versions. */
  async #recordBatch(lineage: LineageId, { page, mountId, files }: Batch): Promise<boolean> {
    const { layouts, propose, leaderTerm } = this.#options;
    const known = new Set(files.filter((file) => this.#isKnown(file)));
    const wanted = files.flatMap((file) => {
      const object = known.has(file) ? undefined : layouts.objectOf(file);
      // The files of a mount of old versions never change.
      const isLive = object && unpinFingerprint(object.fingerprint).versionId === undefined;
      return isLive ? { file, object } : [];
    });
    let versions: readonly (BucketVersion | undefined)[] = [];
    if (wanted.length > 0) {
      const objects = wanted.map(({ object }) => object);
      const result = await this.#run({ kind: "findVersions", mountId, objects });
      if (result.kind !== "versionsFound" || result.versions === undefined) return false;
      versions = result.versions;
    }
    const entryOf = ({ id, version }: Inode, found?: BucketVersion) => ({
      inode: id,
      version,
      found,
    });
    const entries = [
      ...Array.from(known, (file) => entryOf(file)),
      ...wanted.flatMap(({ file }, index) =>
        versions[index] ? entryOf(file, versions[index]) : [],
      ),
    ];
    const command = { kind: "recordVersions", lineage, page, files: entries } as const;
    if (entries.length > 0) await propose([command], leaderTerm.signal);
    return true;
  }

  /** Returns whether the version that was found for an earlier job will do. */
  #isKnown(file: Inode): boolean {
    const { reader, clusterTimeMs } = this.#options;
    const known = file.bucketVersion;
    if (known?.version !== file.version || clusterTimeMs() - known.foundAtMs > maxLookupAgeMs) {
      return false;
    }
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
