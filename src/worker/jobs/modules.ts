/**
 * Keeps track of the Python modules that a job imports from outside its code snapshot
 * (lineage/import-report.ts). A run and a checkpoint store their hashes, and count only as long as the
 * modules have those hashes.
 *
 * They cannot be part of the job's definition, because they are known only after the run. A
 * snapshot of an editable package would miss its data files and extension modules.
 *
 * Invariant: the paths are the job's word, so a module is read only with the job's own rights.
 * Otherwise a job could have a guess at any file's content confirmed.
 */
import { createHash } from "node:crypto";
import { pipeline } from "node:stream/promises";
import { deflateSync, inflateSync } from "node:zlib";
import pMap from "p-map";
import { timeoutSignal } from "../../lib/clock.ts";
import { moduleHashLength, readImportReport } from "../../lineage/import-report.ts";
import type { JobAttempt, JobRunner, OpenHostFile } from "../../lineage/runner.ts";
import { pythonOf } from "../../rpc/protocol/lineage/job-python.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import { type JobUsers, userFor } from "./job-user.ts";

/** Every master stores the list with the run, at about 16 bytes for each module. */
const maxModules = 3000;
const maxListBytes = 96 * 1024;
const maxShown = 10;
const maxShownLength = 400;
const concurrency = 4;
const checkTimeoutMs = 30_000;

interface ModuleList {
  readonly entries: readonly string[];
  /** False if the job has imported more modules than fit, or may have imported some unseen. */
  readonly isComplete: boolean;
}

const pathOf = (entry: string) => entry.slice(entry.indexOf(" ") + 1);
const listOf = (stored: Uint8Array) => JSON.parse(inflateSync(stored).toString()) as ModuleList;

function shown(entries: readonly string[]): string[] {
  const paths = [...new Set(entries.map(pathOf))].slice(0, maxShown);
  return paths.map((path) => path.slice(0, maxShownLength).replace(/\p{Cc}|\p{Cs}/gu, "?"));
}

/** The modules of one attempt. */
export class AttemptModules {
  readonly #attempt: Pick<JobAttempt, "job" | "root" | "user">;
  readonly #runner: JobRunner | undefined;
  readonly #readable = new Map<string, boolean>();
  /** Those of the attempts whose checkpoint this one continues. */
  #inherited: ModuleList = { entries: [], isComplete: true };
  #isReported = true;

  /** Without `runner`, no module counts as readable. */
  constructor(attempt: Pick<JobAttempt, "job" | "root" | "user">, runner: JobRunner | undefined) {
    this.#attempt = attempt;
    this.#runner = runner;
  }

  /** Notes that the job imports modules without reporting them. */
  markIncomplete(): void {
    this.#isReported = false;
  }

  /**
   * Returns the list to store of the modules so far. `unrecordedCode` names some that the worker cannot
   * read, and so cannot check later. Each is undefined if there are none.
   */
  async summary(): Promise<{ modules?: Uint8Array | undefined; unrecordedCode?: string[] }> {
    const report = await readImportReport(this.#attempt.root);
    const all = [...new Set([...this.#inherited.entries, ...report.entries])];
    if (all.length === 0 && this.#isReported) return {};
    const [first, open] = [all.slice(0, maxModules), await this.#opener()];
    const probe = async (path: string) => {
      await using file = await open?.(path);
      this.#readable.set(path, file !== undefined);
    };
    await pMap(new Set(first.map(pathOf)).difference(this.#readable), probe, { concurrency });
    const { readable: entries = [], other } = Object.groupBy(first, (entry) =>
      this.#readable.get(pathOf(entry)) === true ? "readable" : "other",
    );
    const isListed = report.isComplete && this.#inherited.isComplete && all.length <= maxModules;
    const isComplete = isListed && this.#isReported;
    let modules = deflateSync(JSON.stringify({ entries, isComplete }));
    if (modules.length > maxListBytes)
      modules = deflateSync(JSON.stringify({ entries: [], isComplete: false }));
    return {
      modules: entries.length === 0 && this.#isReported ? undefined : modules,
      ...(other && { unrecordedCode: shown(other) }),
    };
  }

  /**
   * Returns a module that differs from the one with which a checkpoint was made. If there is none, the
   * checkpoint's modules count as this attempt's too. A module that cannot be read is no reason to give
   * up days of work: its file server may be back when the job starts.
   */
  async resumeFrom(stored: Uint8Array, signal: AbortSignal): Promise<string | undefined> {
    const list = listOf(stored);
    const { changed } = await compare(list, await this.#opener(), signal);
    if (changed.length === 0) this.#inherited = list;
    return shown(changed)[0];
  }

  async #opener(): Promise<OpenHostFile | undefined> {
    const { job, user } = this.#attempt;
    return this.#runner?.hostFilesOf?.(pythonOf(job)?.prefix, user);
  }
}

/** Repeated requests for a directory that hangs would otherwise use up the I/O threads. */
const checksInFlight = new Map<string, ReturnType<typeof compare>>();

/** @throws WeirError `NotPermitted` if this worker cannot run the owner's jobs */
export async function checkModules(
  { taskId, modules, prefix, owner }: Extract<Task, { kind: "checkModules" }>,
  options: JobUsers & { readonly runner: JobRunner },
): Promise<TaskResult> {
  const [list, user] = [listOf(modules), userFor(owner, options)];
  const key = JSON.stringify([user, prefix, list]);
  const check = async () =>
    compare(list, await options.runner.hostFilesOf?.(prefix, user), timeoutSignal(checkTimeoutMs));
  const { changed, unreadable } = await checksInFlight.getOrInsertComputed(key, () =>
    check().finally(() => checksInFlight.delete(key)),
  );
  const { isComplete } = list;
  return {
    kind: "modulesChecked",
    taskId,
    changed: shown([...changed, ...unreadable]),
    isComplete,
  };
}

/** @throws the reason of `signal` */
async function compare(
  { entries }: ModuleList,
  open: OpenHostFile | undefined,
  signal: AbortSignal,
): Promise<Record<"changed" | "unreadable", string[]>> {
  const hashOf = async (entry: string) => {
    await using file = await open?.(pathOf(entry));
    if (file === undefined) return undefined;
    const hash = createHash("sha256");
    await pipeline(file.createReadStream({ autoClose: false }), hash, { signal });
    return hash.digest("hex").slice(0, moduleHashLength);
  };
  const hashes = await pMap(entries, (entry) => hashOf(entry).catch(() => undefined), {
    concurrency,
    signal,
  });
  return {
    changed: entries.filter((entry, i) => hashes[i] && !entry.startsWith(`${hashes[i]} `)),
    unreadable: entries.filter((_, i) => hashes[i] === undefined),
  };
}
