/** Finds, reads and removes what is kept of failed attempts, even if their job's record is gone. */
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { pMapIterable } from "p-map";
import { decode } from "../../../lib/codec/schema.ts";
import { hasCode, undefinedOn, WeirError } from "../../../lib/errors.ts";
import type { LineageId, WriteId } from "../../../lib/ids.ts";
import type { SavedSet } from "../../../lib/reserved-names.ts";
import { verified, writeEntries } from "../../../rpc/saved-entries.ts";
import {
  type JobPlace,
  type KeptAttempt,
  type SavedEntry,
  savedIndex,
  savedPageBytes,
  type WithdrawnRun,
} from "../../../rpc/protocol/lineage/saved-files.ts";
import type { JobIo } from "../../../rpc/protocol/lineage/job-io.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { fromText, toText } from "../../path-names.ts";
import type { Paths } from "../../paths.ts";
import type { Lineages } from "../lineages.ts";
import type { JobLogs, LogEntry, ReadLogOptions } from "./job-logs.ts";
import { messageAt } from "../../path-errors.ts";

interface SetName {
  readonly place: JobPlace;
  readonly epoch: WriteId;
  readonly set: SavedSet;
}

/** A file or link. Its path begins with `outputs`, `work`, `home` or `checkpoint`. */
export interface FailedFile extends SavedEntry {
  readonly source: SetName;
}

export interface FailedRun extends Kept {
  readonly failure: NonNullable<KeptAttempt["failure"]>;
  readonly files: readonly FailedFile[];
  /** How many files were not kept, at least. */
  readonly omitted: number;
}

/** A failed attempt, for users. */
export interface FailureSummary {
  /** The id that the job's version had. */
  readonly job: number;
  readonly name: string | undefined;
  readonly attempt: number;
  /** In milliseconds since 1970. */
  readonly startedMs: number;
  readonly durationMs: number;
  /** Its time in I/O, if that was recorded. */
  readonly io?: JobIo | undefined;
  readonly exitCode: number | undefined;
  readonly error: string;
  /** Paths begin with `outputs`, `work`, `home` or `checkpoint`. Only a link has a `target`. */
  readonly files: { path: string; size: number; mode: number; target: string | undefined }[];
  /** At least so many files exceeded the limits, and were not kept. */
  readonly omittedFiles: number;
}

interface Kept extends KeptAttempt {
  readonly place: JobPlace;
  /** The attempt that has the checkpoint of this one. */
  readonly checkpoint: WriteId | undefined;
}

/** A lineage id, or the name of one of the caller's jobs. */
type JobReference = number | string;

const pagesAtOnce = 4;

export class FailedRuns {
  readonly #paths: Paths;
  readonly #lineages: Lineages;
  readonly #logs: JobLogs;

  constructor(paths: Paths, lineages: Lineages, logs: JobLogs) {
    this.#paths = paths;
    this.#lineages = lineages;
    this.#logs = logs;
  }

  /**
   * Returns the job's newest failed attempt, or the one with the id `attempt`.
   * @throws WeirError `NotFound`, also for another user's job; `Unavailable` without a live worker
   */
  async get(job: JobReference, attempt?: number): Promise<FailedRun> {
    const found = (await this.#kept(job)).findLast(
      ({ failure, epoch }) => failure !== undefined && epoch === (attempt ?? epoch),
    );
    if (found === undefined) {
      const reason = `you have no such job that has failed, or its files have expired (master.failedRunAgeMs)`;
      const which = attempt === undefined ? "a failed run" : `the failed attempt ${attempt}`;
      throw new WeirError("NotFound", `Cannot find ${which} of "${fromText(`${job}`)}": ${reason}`);
    }
    const { place, epoch, checkpoint } = found;
    const own = await this.#list({ place, epoch, set: "failure" }, "");
    const saved =
      checkpoint &&
      (await this.#list({ place, epoch: checkpoint, set: "checkpoint" }, "checkpoint/"));
    const files = [...own.files, ...(saved ? saved.files : [])];
    files.sort((one, other) => (one.path < other.path ? -1 : 1));
    return { ...found, failure: found.failure!, files, omitted: own.omitted };
  }

  /** Lists the newest failures that no job's record shows, as after `weir run`, newest first. */
  async withdrawn(): Promise<{ runs: readonly WithdrawnRun[]; more: boolean }> {
    return await this.#paths.read(masterApi.withdrawnRuns, {});
  }

  /** Yields a file's content. @throws WeirError `NotFound`; `Corrupt` after the last chunk */
  read(file: FailedFile): AsyncIterable<Uint8Array> {
    const { source, object, size } = file;
    const count = Math.ceil(size / savedPageBytes);
    const page = async (offset: number) => {
      const { bytes } = await this.#paths.read(masterApi.readSaved, { ...source, object, offset });
      if (bytes !== undefined) return bytes;
      throw new WeirError("NotFound", `Cannot read "${file.path}": it is no longer kept`);
    };
    const offsets = Array.from({ length: count }, (_, i) => i * savedPageBytes);
    return verified(file, pMapIterable(offsets, page, { concurrency: pagesAtOnce }));
  }

  /**
   * Copies the run's files into a local directory, and its log to `log.txt` there.
   * @throws WeirError as `read`; the system's errors, such as EEXIST, because no file is replaced
   */
  async save(run: FailedRun, directory: string): Promise<void> {
    const { lineage, epoch, place } = run;
    const texts: string[] = [];
    for await (const entry of this.#logs.read(lineage, { attempt: epoch }, place)) {
      if (entry.skippedBytes) texts.push(`[${entry.skippedBytes} bytes skipped]\n`);
      texts.push(entry.text);
    }
    await mkdir(directory, { recursive: true, mode: 0o700 });
    await writeFile(join(directory, "log.txt"), texts.join(""), { flag: "wx" });
    await writeEntries(directory, run.files, (file) => this.read(file));
  }

  /**
   * Decides whose log a job's id or name stands for: that of the recorded version, which `resolve`
   * finds, or that of a later attempt whose version is gone.
   * @throws as `resolve`
   */
  async findLog(
    job: JobReference,
    attempt: number | undefined,
    resolve: () => Promise<LineageId>,
  ): Promise<{ lineage: LineageId; attempt: number | undefined; place?: JobPlace }> {
    const find = async () => this.#lineages.get(await resolve());
    const record = await find().catch(undefinedOn("NotFound"));
    const isOwn = record?.attempts.some(({ epoch }) => epoch === attempt) === true;
    if (record && (isOwn || (attempt === undefined && idOf(job) !== undefined)))
      return { lineage: record.id, attempt };
    const kept = (await this.#kept(job)).findLast(({ epoch }) => epoch === (attempt ?? epoch));
    const isNewer = kept && (attempt !== undefined || kept.lineage > (record?.id ?? 0));
    if (isNewer && record?.state !== "running")
      return { lineage: kept.lineage, attempt: kept.epoch, place: kept.place };
    return { lineage: (record ?? (await find())).id, attempt };
  }

  /** Yields the log that `findLog` selects. @throws WeirError as `JobLogs.read` */
  async *readLog(
    job: JobReference,
    options: ReadLogOptions,
    resolve: () => Promise<LineageId>,
  ): AsyncGenerator<LogEntry> {
    const { lineage, attempt, place } = await this.findLog(job, options.attempt, resolve);
    yield* this.#logs.read(lineage, { ...options, attempt }, place);
  }

  /**
   * Removes a job's failed attempts and checkpoints, after `removeRecord` has deleted its record, if
   * there is one. Returns the ids of the removed versions.
   * @throws as `removeRecord`; WeirError `NotFound` if there was nothing to remove
   */
  async remove(
    job: JobReference,
    removeRecord?: () => Promise<readonly LineageId[]>,
  ): Promise<LineageId[]> {
    let missing: WeirError | undefined;
    const removed = await removeRecord?.().catch((error: unknown) => {
      if (!hasCode(error, "NotFound")) throw error;
      missing = error;
    });
    const kept = await this.#kept(job);
    for (const [place, attempts] of Map.groupBy(kept, (each) => each.place)) {
      const epochs = attempts.map(({ epoch }) => epoch);
      const operation = "Cannot remove the job's failed runs";
      await this.#paths.execute({ kind: "dropAttempts", place, epochs }, operation);
    }
    if (removed) return [...removed];
    if (kept.length > 0) return [...new Set(kept.map(({ lineage }) => lineage))];
    const operation = `Cannot remove the failed runs of "${fromText(`${job}`)}"`;
    throw missing ?? new WeirError("NotFound", `${operation}: none is kept`);
  }

  /** Returns the job's kept attempts, oldest first. */
  async #kept(job: JobReference): Promise<Kept[]> {
    const lineage = idOf(job);
    const name = lineage === undefined ? String(job) : undefined;
    const { jobs } = await this.#paths.read(masterApi.keptAttempts, { name, lineage });
    const all = jobs.flatMap(({ place, attempts }) =>
      attempts.map((each) => {
        const source = attempts.find((it) => it.hasCheckpoint && it.resumeKey === each.resumeKey);
        return { ...each, place, checkpoint: source?.epoch };
      }),
    );
    return all
      .filter((each) => (name === undefined ? each.lineage === lineage : each.name === name))
      .sort((one, other) => one.epoch - other.epoch);
  }

  async #list(source: SetName, prefix: string) {
    const paths = this.#paths;
    const pages = async function* () {
      for (let offset = 0, more = true; more; offset += savedPageBytes) {
        const page = await paths.read(masterApi.readSaved, {
          ...source,
          object: undefined,
          offset,
        });
        if (page.bytes !== undefined) yield page.bytes;
        more = page.more;
      }
    };
    const bytes = await buffer(pages());
    if (bytes.length === 0) return { files: [], omitted: 0 };
    const { entries, omitted } = decode(savedIndex, bytes, "the list of a job's files");
    const files = entries
      .filter(({ kind }) => kind !== "directory")
      .map((entry): FailedFile => ({ ...entry, path: prefix + entry.path, source }));
    return { files, omitted };
  }
}

/** `textOf` decodes a path. */
export function summaryOfFailure(run: FailedRun, textOf = toText): FailureSummary {
  const { error, exitCode, durationMs, io } = run.failure;
  return {
    job: run.lineage,
    name: run.name,
    attempt: run.epoch,
    startedMs: run.startedWallMs,
    durationMs,
    io,
    exitCode,
    error: messageAt(error),
    files: run.files.map(({ path, size, mode, target }) => ({
      path: textOf(path),
      size,
      mode,
      target: target && textOf(target),
    })),
    omittedFiles: run.omitted,
  };
}

function idOf(job: JobReference): LineageId | undefined {
  return /^\d{1,15}$/.test(String(job)) ? (Number(job) as LineageId) : undefined;
}
