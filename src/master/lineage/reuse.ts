/**
 * Finds an earlier run whose outputs a new version of a job can copy instead of running.
 *
 * The hashes of definition and code, and the input digests, must be equal. If the copy fails, the
 * next attempt runs the job.
 *
 * Invariants
 * 1. Only runs of the same job are considered, so results never pass between users.
 * 2. The job's owner may reach and read every file that is copied. For a kept file, its former
 *    parent directories count.
 */
import { createHash } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import type { InodeId, LineageId } from "../../lib/ids.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import type { InputFile } from "../../rpc/protocol/lineage/inputs.ts";
import type { PointReader } from "../metastore/types.ts";
import { isVisible } from "../state/access/visibility.ts";
import type { Lineage } from "../state/core/records/lineage.ts";
import { inodeOf, may } from "../state/core/queries.ts";
import { isAsRecorded, lineageOf } from "../state/core/lineage-queries.ts";
import { callerOf } from "../state/lineage/input-commands.ts";
import { contentHashOf } from "../state/lineage/input-hashes.ts";
import { inputEntriesOf } from "../state/lineage/inputs.ts";
import { entriesOf, outputFilesOf, pathBelow, versionsOf } from "../state/lineage/outputs.ts";
import { isPresent, runsOf } from "../state/lineage/runs.ts";
import { shownPath } from "./attempt-verdict.ts";
import type { RecoverySurvey } from "./recovery/survey.ts";
import type { HistoryPolicy } from "../gc/job-outputs.ts";

interface Scanner {
  readonly reader: PointReader;
  /** Yields to the event loop if the scan has run for too long. */
  rest(): Promise<void> | void;
}

/** How a first attempt gets its outputs: from `source`, or else by running the job. */
export interface AttemptPlan {
  readonly inputDigests?: readonly string[] | undefined;
  readonly source?: LineageId | undefined;
  /** The job runs although it has a `source`, and must reproduce that run's outputs. */
  readonly isRerun?: boolean | undefined;
}

/** Returns whether the modules that a run imported from its worker are known to be unchanged. */
export type HasSameModules = (run: Lineage) => Promise<boolean>;

/** Runs whose outputs cannot be copied, each with the reason. */
type Unreadable = ReadonlyMap<LineageId, string>;

/** Returns a hash of the paths and contents of `files` for each of the job's declared inputs. */
export async function inputDigestsOf(
  scanner: Scanner,
  { inputs }: Lineage,
  files: Iterable<InputFile>,
): Promise<string[]> {
  const hashes = inputs.map(() => createHash("sha256"));
  for (const [input, { path, indexed }] of inputs.entries())
    if (indexed !== undefined) hashes[input]!.update(`${path}\0${indexed.digest}`, "latin1");
  for (const file of files) {
    await scanner.rest();
    hashes[file.input]!.update(`${file.path}\0${contentOf(scanner.reader, file)}\0`, "latin1");
  }
  return hashes.map((hash) => hash.digest("base64url"));
}

/** Identifies a file's content by its hash or, if that is unknown, by its inode and version. */
function contentOf(reader: PointReader, entry: InputFile): string {
  const { inode, version, hash, isDirectory, linkedPath } = entry;
  if (linkedPath !== undefined) return `link to ${linkedPath}`;
  if (isDirectory === true) return "directory";
  const file = inodeOf(reader, inode);
  const isAsRead = file !== undefined && isAsRecorded(file, { version });
  return (isAsRead ? contentHashOf(reader, file) : undefined) ?? hash ?? `${inode}:${version}`;
}

export class Reuse {
  readonly #scanner: Scanner;
  readonly #survey: RecoverySurvey;
  readonly #hasSameModules: HasSameModules;

  constructor(scanner: Scanner, survey: RecoverySurvey, hasSameModules: HasSameModules) {
    this.#hasSameModules = hasSameModules;
    this.#scanner = scanner;
    this.#survey = survey;
  }

  /** Plans an attempt of a version that is not a checkout. */
  async plan(id: LineageId, record: Lineage): Promise<AttemptPlan> {
    const { reader } = this.#scanner;
    const { history, committed, attempts } = record;
    if (committed) return {};
    const inputDigests = await inputDigestsOf(
      this.#scanner,
      record,
      inputEntriesOf(reader, record),
    );
    // After a failed attempt, run the job: the earlier outputs may be what caused the failure.
    if (history?.copies !== "matching" || history.recipe === undefined || attempts.length > 0) {
      return { inputDigests };
    }
    const matches = this.#runs(id, record, (run) => {
      const { recipe, inputDigests: digests } = run.history!;
      const hasSameOutputs = isDeepStrictEqual(declaredOf(run), declaredOf(record));
      return (
        recipe === history.recipe && hasSameOutputs && isDeepStrictEqual(digests, inputDigests)
      );
    });
    for (const source of matches) {
      // The recipe covers only the recorded code.
      const run = lineageOf(reader, source);
      if (run === undefined || run.unrecordedCode !== undefined) continue;
      if (run.runtime?.modules !== undefined && !(await this.#hasSameModules(run))) continue;
      if (await this.#firstReadable(record, [source])) return { inputDigests, source };
    }
    return { inputDigests };
  }

  /** Returns a run whose outputs a checkout can copy now, if there is one. */
  sourceOf(id: LineageId, record: Lineage, unreadable: Unreadable): Promise<LineageId | undefined> {
    const twins = this.#twinsOf(id, record).filter((each) => !unreadable.has(each));
    return this.#firstReadable(record, twins);
  }

  /**
   * Returns the files that must be recovered before a checkout can copy them.
   * @throws WeirError `NotFound` if no run has all the outputs any more
   */
  async lostFiles(id: LineageId, record: Lineage, unreadable: Unreadable): Promise<InodeId[]> {
    if ((await this.sourceOf(id, record, unreadable)) !== undefined) return [];
    let reason: string | undefined;
    for (const twin of this.#twinsOf(id, record)) {
      const obstacle = unreadable.get(twin) ?? (await this.#obstacleOf(record, twin));
      if (obstacle === undefined) return this.#missingOf(twin);
      reason ??= obstacle;
    }
    const operation = `Cannot check out run ${record.history!.source!}`;
    throw new WeirError("NotFound", `${operation}: ${reason ?? "it was dropped from the history"}`);
  }

  /**
   * Returns whether to keep the outputs that a new version replaces. Those that are lost for good
   * are not kept, because their upload would never finish.
   */
  async keepsPrevious(id: LineageId, policy: HistoryPolicy): Promise<boolean> {
    const record = lineageOf(this.#scanner.reader, id);
    if (record?.committed !== false) return false;
    const { keepRuns = policy.historyRuns, keepMs = policy.historyAgeMs } = record.job;
    if (keepRuns === 0 || keepMs === 0) return false;
    const previous = versionsOf(this.#scanner.reader, id, record)?.current;
    if (previous === undefined || previous === id) return false;
    const missing = await this.#missingOf(previous);
    if (missing.length === 0) return true;
    if (lineageOf(this.#scanner.reader, previous)?.state !== "done") return false;
    return (await this.#survey.plan(missing).catch(undefinedOn("Lost"))) !== undefined;
  }

  /** Returns the run to check out, followed by the other runs that have the same outputs. */
  #twinsOf(id: LineageId, record: Lineage): LineageId[] {
    const source = record.history!.source!;
    const wanted = lineageOf(this.#scanner.reader, source);
    if (wanted === undefined) return [];
    const twins = this.#runs(id, record, (run) =>
      isDeepStrictEqual(resultOf(run), resultOf(wanted)),
    );
    return [...new Set([source, ...twins])];
  }

  /** Returns the matching runs of the job that are not archived, newest first. */
  #runs(id: LineageId, record: Lineage, matches: (run: Lineage) => boolean): LineageId[] {
    const { reader } = this.#scanner;
    return runsOf(reader, id, record)
      .filter((each) => {
        const run = lineageOf(reader, each)!;
        return run.committed && run.history!.isArchived !== true && matches(run);
      })
      .reverse();
  }

  async #firstReadable(record: Lineage, runs: readonly LineageId[]) {
    for (const run of runs) {
      if ((await this.#obstacleOf(record, run)) !== undefined) continue;
      if ((await this.#missingOf(run)).length === 0) return run;
    }
    return undefined;
  }

  #missingOf(id: LineageId): Promise<InodeId[]> {
    const { reader } = this.#scanner;
    const files = outputFilesOf(reader, lineageOf(reader, id)?.outputs ?? []);
    return this.#survey.missingAmong(this.#survey.remainingOutputs(id, files));
  }

  /** Returns why the owner of `record` cannot copy the outputs of run `id`, apart from lost data. */
  async #obstacleOf(record: Lineage, id: LineageId): Promise<string | undefined> {
    const { reader } = this.#scanner;
    const run = lineageOf(reader, id);
    if (run?.committed !== true || run.history?.isArchived === true) {
      return "its outputs are no longer kept";
    }
    const caller = callerOf(reader, record);
    const obstacleAt = (inode: InodeId, path: string) => {
      const node = inodeOf(reader, inode);
      if (node?.lineage?.producer !== id || node.nlink === 0)
        return `${shownPath(path)} was removed or modified`;
      const wanted = permission.read | (node.kind === "directory" ? permission.execute : 0);
      if (caller === "superuser") return undefined;
      if (may(reader, caller, node, wanted) && isVisible(reader, caller, node)) return undefined;
      return `user ${record.owner.uid} may not read ${shownPath(path)}`;
    };
    for (const output of run.outputs) {
      if (!isPresent(reader, id, output)) return `${shownPath(output.path)} is no longer kept`;
      let obstacle = obstacleAt(output.inode, output.path);
      for (const { inode, path } of output.kind === undefined ? [] : entriesOf(reader, output)) {
        if (obstacle !== undefined) break;
        await this.#scanner.rest();
        obstacle = obstacleAt(inode, pathBelow(output.path, path));
      }
      if (obstacle !== undefined) return obstacle;
    }
    return undefined;
  }
}

function declaredOf({ outputs }: Lineage) {
  return outputs.map(({ path, kind }) => [path, kind]);
}

function resultOf({ outputs }: Lineage) {
  return outputs.map(({ path, kind, hash }) => [path, kind, hash]);
}
