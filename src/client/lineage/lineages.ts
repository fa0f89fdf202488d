/** Records, runs and manages lineage: the jobs that compute files and can recompute them. */
import pMap from "p-map";
import { hasCode, WeirError, undefinedOn } from "../../lib/errors.ts";
import type { InodeId, LineageId, WorkerId } from "../../lib/ids.ts";
import { type Caller, type FileStatus, uidOf } from "../../rpc/protocol/namespace.ts";
import {
  type ExistingOutput,
  hasLabels,
  type Job,
  type LineageInfo,
  type LineageInput,
  type LineageNode,
  type LineageOutput,
  type RecoveryBound,
} from "../../rpc/protocol/lineage/jobs.ts";
import type { JobStatus, LossImpact, RecoveryInfo } from "../../rpc/protocol/lineage/status.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Paths } from "../paths.ts";
import { declareInputs, selectorOf } from "./inputs.ts";
import { describeExisting, type FileReader, firstForeignFile } from "./existing-outputs.ts";
import type { Watch } from "./logs/watch.ts";
import { parseOutput, locateOutput, requireRecordable } from "./outputs.ts";
import { placeholdersOf } from "./trace-placeholders.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import { pagesOf } from "../../lib/collections/pages.ts";
import {
  declaredPath,
  definitionOf,
  type JobDefinition,
  recipeOf,
} from "./incremental-runs/definition.ts";
import type { InputFile } from "../../rpc/protocol/lineage/inputs.ts";

/** The longest deadline of one call. A wait for jobs, which may run longer, repeats the call. */
export const jobsTimeoutMs = 24 * 3_600_000;
const pageLimit = 100;
const concurrency = 32;
const ifMissing = undefinedOn("NotFound", "NotDirectory");

export interface LineageDefinition extends JobDefinition {
  /** Paths at which to create the outputs, if different from the paths that the job sees. */
  readonly madeAt?: readonly string[];
  /** The version to update. Its outputs stay in place until the new version has run. */
  readonly replaces?: LineageId | undefined;
  /** The result of `existingOutputs`, if the caller already has it. */
  readonly existing?: readonly (ExistingOutput | undefined)[] | undefined;
  /** Copy the kept outputs of an earlier run instead of running, if its inputs were the same. */
  readonly reuses?: boolean | undefined;
  /** Copy the outputs of this run of the job, whatever its inputs were. */
  readonly checkout?: LineageId | undefined;
  /** Give this tag to `checkout`, the current run, when the copy replaces it. */
  readonly tagsReplaced?: string | undefined;
}

/** The methods of `WeirClient` that are needed here. */
export interface LineageClient extends FileReader {
  as(caller: Caller): { readonly lineages: Lineages };
}

export class Lineages {
  readonly #paths: Paths;
  readonly #files: LineageClient;

  constructor(paths: Paths, files: LineageClient) {
    this.#paths = paths;
    this.#files = files;
  }

  /**
   * Describes, for each output, the files at its path that the job would adopt or replace. Keeps
   * the descriptions of the version `recorded` that still apply.
   */
  existingOutputs(
    { outputs, force }: Pick<LineageDefinition, "outputs" | "force">,
    recorded?: LineageInfo,
  ): Promise<(ExistingOutput | undefined)[]> {
    const known = recorded?.outputs.map(({ existing }) => existing) ?? [];
    return describeExisting(this.#asOwnerOf(recorded).#files, outputs, { force, known });
  }

  /**
   * Returns the path of a file that a checkout of `run` could replace only by force. Directories
   * are checked only if `whole` names a version that has the run's outputs, and thus its manifest.
   */
  foreignFile(run: LineageInfo, whole: LineageId | undefined): Promise<string | undefined> {
    const outputs = run.outputs.filter(({ kind }) => kind === undefined || whole !== undefined);
    return firstForeignFile(this.#asOwnerOf(run).#files, outputs.map(declaredPath), async () => {
      const hashes = new Map<string, string | undefined>();
      for await (const { path, hash } of whole === undefined ? outputs : this.manifest(whole))
        hashes.set(path, hash);
      return hashes;
    });
  }

  /** A job's owner decides where its output paths lead, so they must not get an admin's rights. */
  #asOwnerOf(record: LineageInfo | undefined): Lineages {
    if (record === undefined) return this;
    const { isAdmin, ...owner } = record.owner;
    return isAdmin || owner.uid === uidOf(this.#paths.caller)
      ? this
      : this.#files.as(owner).lineages;
  }

  /**
   * Records a job and creates empty placeholders for its outputs. Persists its input files first,
   * unless other jobs produce them.
   */
  async record(lineage: LineageDefinition): Promise<LineageId> {
    requireRecordable(lineage);
    const { job, name, replaces, reuses, checkout, tagsReplaced } = lineage;
    const history = { recipe: recipeOf(lineage), reuses, checkout, tagsReplaced };
    const inputs = await declareInputs(this.#paths, lineage.inputs, concurrency);
    const asOwner = this.#asOwnerOf(replaces && (await this.get(replaces)));
    const existing =
      lineage.existing ?? (lineage.madeAt ? [] : await asOwner.existingOutputs(lineage));
    const locate = async (path: string, i: number) => ({
      ...parseOutput(path),
      existing: existing[i],
      ...(await locateOutput(asOwner.#paths, lineage.madeAt?.[i] ?? path)),
    });
    const outputs = await pMap(lineage.outputs, locate, { concurrency });
    const operation =
      tagsReplaced === undefined ? "Cannot record the lineage" : `Cannot tag run ${checkout!}`;
    const recorded = await this.#paths.execute(
      {
        kind: "recordLineage",
        inputs,
        outputs,
        job,
        name,
        replaces,
        ...history,
        ...this.#paths.owner,
      },
      operation,
    );
    return recorded.lineage;
  }

  /** Runs the job and its prerequisites to completion. @throws WeirError `JobFailed` */
  async run(lineage: LineageId, signal?: AbortSignal, watch?: Watch): Promise<LineageInfo> {
    const { masters } = this.#paths;
    const request = { lineage, watch: watch?.id };
    try {
      const reply = await untilDone((options) =>
        masters.call(masterApi.runLineage, request, { ...options, signal }),
      );
      return reply.lineage;
    } finally {
      if (signal?.aborted !== true) await watch?.catchUp?.();
    }
  }

  async get(lineage: LineageId): Promise<LineageInfo> {
    return (await this.#paths.read(masterApi.lineageOf, { lineage })).lineage;
  }

  /**
   * Yields the files that a job produced, with their original paths, sizes and BLAKE3 hashes. With
   * `diverged`, yields the files of a rerun whose result differed from the original. Those can be
   * opened by inode.
   */
  async *manifest(
    lineage: LineageId,
    { diverged = false }: { readonly diverged?: boolean | undefined } = {},
  ): AsyncGenerator<LineageOutput> {
    const info = await this.get(lineage);
    const outputs = diverged ? info.diverged?.outputs.map(({ output }) => output) : info.outputs;
    for (const output of outputs ?? []) {
      if (output.kind === undefined) yield output;
      else yield* this.#filesOf(lineage, output.inode);
    }
  }

  /** Yields the files that a job read, with their hashes and their version ids in a bucket. */
  async *inputFiles(lineage: LineageId): AsyncGenerator<InputFile> {
    const fetch = (page = 0) => this.#paths.read(masterApi.lineageInputs, { lineage, page });
    for await (const { files } of pagesOf(fetch, ({ next }) => next)) yield* files;
  }

  /**
   * Returns a page of the files in the output directory `root`. For the next page, pass the
   * result's `next` as `from`.
   */
  manifestPage(lineage: LineageId, root: InodeId, from: number) {
    return this.#paths.read(masterApi.lineageManifest, { lineage, root, from });
  }

  async *#filesOf(lineage: LineageId, root: InodeId): AsyncGenerator<LineageOutput> {
    const fetch = (from = 0) => this.manifestPage(lineage, root, from);
    for await (const { files } of pagesOf(fetch, ({ next }) => next)) yield* files;
  }

  /**
   * Replaces a job's outputs with the result of a rerun that differed from them. Jobs that read the
   * previous outputs become stale. Returns the job's id, which does not change.
   * @throws WeirError `InvalidArgument` if no rerun has differed; `Lost` if its result is lost too;
   *   `AlreadyExists` if a file that the job did not produce would be removed
   */
  async accept(lineage: LineageId): Promise<LineageId> {
    const { diverged } = await this.get(lineage);
    if (diverged === undefined) {
      const reason = "no rerun has produced a different result";
      throw new WeirError("InvalidArgument", `Cannot accept lineage ${lineage}: ${reason}`);
    }
    const request = { lineage, epoch: diverged.epoch };
    try {
      await this.#paths.read(masterApi.acceptLineage, request, undefined, jobsTimeoutMs);
    } catch (error) {
      // After a failover, a retry is rejected if the first attempt had succeeded. Ignore the error
      // if the rerun's outputs are in place.
      const { outputs } = await this.get(lineage);
      if (diverged.outputs.some(({ index, output }) => outputs[index]?.inode !== output.inode))
        throw error;
    }
    return lineage;
  }

  /** Yields the lineages that have all of `labels`, ordered by id. */
  async *all(labels: Readonly<Record<string, string>> = {}): AsyncGenerator<LineageInfo> {
    const pages = pagesOf(
      (after?: LineageId) => this.page({ after, limit: pageLimit, labels }),
      ({ lineages, more, next }) => (more ? (next ?? lineages.at(-1)?.id) : undefined),
    );
    for await (const { lineages } of pages)
      yield* lineages.filter(({ job }) => hasLabels(job, labels));
  }

  /**
   * Scans the next `limit` jobs, and returns those that the caller may see and that have `labels`.
   */
  page(request: { after: LineageId | undefined; limit: number; labels: Job["labels"] }) {
    return this.#paths.read(masterApi.lineages, request);
  }

  /**
   * Returns the live state of the newest `limit` jobs, in topological order. `path` or `lineage`
   * selects the jobs upstream and downstream of it.
   */
  async statuses(options: {
    readonly path?: string | undefined;
    readonly lineage?: LineageId | undefined;
    readonly limit: number;
  }): Promise<{ jobs: readonly JobStatus[]; more: boolean }> {
    const { path, lineage, limit } = options;
    const inode = path === undefined ? undefined : (await this.#paths.stat(path)).inode;
    return this.#paths.read(masterApi.jobStatuses, { inode, lineage, limit });
  }

  /** Returns why a job is not running, if it is queued. The text continues "The job waits for". */
  async waitOf(id: LineageId): Promise<string | undefined> {
    const request = { ids: [id], inode: undefined, lineage: undefined, limit: 1 };
    return (await this.#paths.read(masterApi.jobStatuses, request)).jobs[0]?.waitsFor;
  }

  /** Returns the live condition of those of the jobs that exist and are not superseded. */
  async conditions(all: readonly LineageId[]): Promise<Map<LineageId, JobStatus["condition"]>> {
    const found = new Map<LineageId, JobStatus["condition"]>();
    for (const ids of batchesOf(all, 10 * pageLimit)) {
      const request = { ids, inode: undefined, lineage: undefined, limit: ids.length };
      const { jobs } = await this.#paths.read(masterApi.jobStatuses, request);
      for (const { node, condition } of jobs) found.set(node.id, condition);
    }
    return found;
  }

  /**
   * Lists recomputations of lost files: those in progress, then recent ones under the current
   * leader.
   */
  async recoveries(): Promise<readonly RecoveryInfo[]> {
    return (await this.#paths.read(masterApi.recoveries, {})).recoveries;
  }

  /** Predicts which files would be recomputed or lost if the worker died now. Superuser only. */
  lossImpact(worker: WorkerId): Promise<LossImpact> {
    return this.#paths.read(masterApi.lossImpact, { worker });
  }

  /** Returns the jobs upstream and downstream of a file, in topological order. */
  async graph(path: string): Promise<readonly LineageNode[]> {
    const { inode } = await this.#paths.stat(path);
    return (await this.#paths.read(masterApi.lineageGraph, { inode, lineage: undefined })).nodes;
  }

  /** Returns the jobs needed to recover a file now, in topological order. */
  async plan(path: string): Promise<readonly LineageNode[]> {
    const { inode } = await this.#paths.stat(path);
    return (await this.#paths.read(masterApi.recoveryPlan, { inode })).steps;
  }

  /** Returns the worst-case recovery time of unpersisted outputs and its configured limit. */
  async bound(): Promise<RecoveryBound> {
    return (await this.#paths.read(masterApi.recoveryBound, {})).bound;
  }

  /**
   * Deletes a recorded job but keeps its output files. Returns the ids of the deleted jobs. With
   * `cascade`, the outputs are persisted first. If an output was deleted or never produced, the
   * jobs that read it could not run again, so `cascade` deletes them too.
   * @throws WeirError `NotEmpty` without `cascade` if a file still needs the job
   */
  async delete(
    lineage: LineageId,
    { cascade = false }: { readonly cascade?: boolean } = {},
  ): Promise<readonly LineageId[]> {
    const all = cascade ? await this.#release(lineage) : [lineage];
    for (const each of all) {
      const operation = `Cannot delete lineage ${each}`;
      await this.#paths.execute({ kind: "deleteLineage", lineage: each }, operation);
    }
    return all;
  }

  /**
   * Prepares a cascading delete by persisting the job's outputs. Returns the jobs to delete: first
   * those that depend on an output that does not exist, then the job itself.
   */
  async #release(lineage: LineageId): Promise<readonly LineageId[]> {
    const { outputs, replacedBy, isSuperseded } = await this.get(lineage);
    const hasPendingUpdate = replacedBy !== undefined && isSuperseded !== true;
    const all = new Set(hasPendingUpdate ? await this.#release(replacedBy) : []);
    if (outputs.every(({ hash }) => hash === undefined)) {
      return [...new Set([...all, ...(await this.#withDependents(lineage)).reverse()])];
    }
    const deleted = new Map<InodeId, string>();
    await pMap(
      this.manifest(lineage),
      async ({ inode, path }) => {
        const status = await this.#paths.inodes.getStatus(inode).catch(ifMissing);
        if (status?.lineageId !== lineage) return;
        if (status.nlink > 0) await this.#persist(status);
        else deleted.set(inode, path);
      },
      { concurrency },
    );
    for (const reader of deleted.size === 0 ? [] : await this.#readersOf(lineage, deleted)) {
      for (const each of await this.#release(reader)) all.add(each);
    }
    return [...all, lineage];
  }

  /** Returns the lineages that read any of these outputs. */
  async #readersOf(lineage: LineageId, files: ReadonlyMap<InodeId, string>): Promise<LineageId[]> {
    const { nodes } = await this.#paths.read(masterApi.lineageGraph, { inode: undefined, lineage });
    const readers: LineageId[] = [];
    const mayRead = (input: LineageInput) =>
      input.kind === undefined
        ? files.has(input.inode)
        : [...files.values()].some(selectorOf(input));
    for (const { id, parents } of nodes) {
      if (!parents.includes(lineage)) continue;
      const { inputs } = await this.get(id);
      if (inputs.some(mayRead)) readers.push(id);
    }
    return readers;
  }

  /** Returns a lineage and its transitive dependents, in topological order. */
  async #withDependents(lineage: LineageId): Promise<LineageId[]> {
    const { nodes } = await this.#paths.read(masterApi.lineageGraph, { inode: undefined, lineage });
    const found = new Set([lineage]);
    for (const { id, parents } of nodes) {
      if (parents.some((parent) => found.has(parent))) found.add(id);
    }
    return [...found];
  }

  /**
   * Runs a job and its owner's dependent jobs again on the current inputs, as new versions. The
   * replaced runs enter the history. Returns the new ids.
   * @throws WeirError `NotFound`; `JobFailed`, which leaves the outputs of that job and of the
   *   remaining ones in place
   */
  async invalidate(lineage: LineageId): Promise<readonly LineageId[]> {
    const { owner, isSuperseded } = await this.get(lineage);
    if (isSuperseded === true) {
      // A run is still the job's current one if a copy has taken its place.
      const request = { lineage, before: 0 as LineageId };
      const { newest } = await this.#paths.read(masterApi.lineageRuns, request);
      if (newest && (await this.get(newest)).history?.original === lineage)
        return this.invalidate(newest);
      const reason = "a newer version has replaced it";
      throw new WeirError("NotFound", `Cannot invalidate lineage ${lineage}: ${reason}`);
    }
    const newest = new Set<LineageId>();
    for (const id of await this.#withDependents(await this.#currentOf(lineage))) {
      const { owner: other, replacedBy = id } = await this.get(id);
      // Other users decide themselves when to rerun their jobs.
      if (other.isAdmin !== owner.isAdmin || (!owner.isAdmin && other.uid !== owner.uid)) continue;
      newest.add(replacedBy);
    }
    // A job must finish before its readers are recorded, so that they refer to the new outputs.
    const renewed: LineageId[] = [];
    for (const id of newest) renewed.push(await this.#renew(await this.get(id)));
    return renewed;
  }

  /** Returns the version whose outputs other jobs read, given that version or its pending update. */
  async #currentOf(lineage: LineageId): Promise<LineageId> {
    const { committed, replaces = lineage } = await this.get(lineage);
    return committed === true ? lineage : replaces;
  }

  async #renew(record: LineageInfo): Promise<LineageId> {
    const { job } = record;
    const definition = definitionOf(record);
    const placeholders = await placeholdersOf(this.#paths, record);
    const mount = job.mount?.trace && { ...job.mount, trace: { ...job.mount.trace, placeholders } };
    const id = await this.record({
      ...definition,
      job: { ...job, mount: mount ?? job.mount },
      replaces: record.id,
      existing: await this.existingOutputs(definition, record),
    });
    await this.run(id);
    return id;
  }

  /** Persists a file or tree, recomputing lost files first. Returns the number of files. */
  async checkpoint(path: string): Promise<number> {
    let files = 0;
    // A directory output has no files to walk until its job has run.
    await this.recover(path);
    await pMap(
      this.#paths.walk(path),
      async ({ status }) => {
        if (status.kind !== "file") return;
        await this.#persist(status);
        files++;
      },
      { concurrency },
    );
    return files;
  }

  /** Persists files, which need not have a path. Recomputes lost ones first. */
  async persistFiles(inodes: readonly InodeId[], signal?: AbortSignal): Promise<void> {
    await pMap(inodes, (inode) => this.#persist({ inode, persistence: "none" }, signal), {
      concurrency,
    });
  }

  async #persist(
    { inode, persistence }: Pick<FileStatus, "inode" | "persistence">,
    signal?: AbortSignal,
  ): Promise<void> {
    if (persistence === "persisted") return;
    await this.#recover(inode, signal);
    await this.#paths.execute({ kind: "persist", inode }, `Cannot persist inode ${inode}`);
    await this.#paths.inodes.waitPersisted(inode);
  }

  /**
   * Recomputes a lost file, or the lost files of a directory. Retries the caller's failed jobs.
   * Returns the number of jobs run: 0 if nothing was lost.
   */
  async recover(path: string, signal?: AbortSignal): Promise<number> {
    return this.#recover((await this.#paths.stat(path)).inode, signal);
  }

  async #recover(inode: InodeId, signal?: AbortSignal): Promise<number> {
    const { masters } = this.#paths;
    const request = { inode, verify: true };
    return (
      await untilDone((options) => masters.call(masterApi.recover, request, { ...options, signal }))
    ).jobs;
  }
}

/** Repeats a call that waits for jobs whenever it has used up its own deadline. */
async function untilDone<T>(
  call: (options: { deadlineMs: number; idempotent: true }) => Promise<T>,
): Promise<T> {
  for (;;) {
    const startedMs = performance.now();
    try {
      return await call({ deadlineMs: jobsTimeoutMs, idempotent: true });
    } catch (error) {
      const hasWaited = performance.now() - startedMs > jobsTimeoutMs / 2;
      if (!hasWaited || !hasCode(error, "DeadlineExceeded")) throw error;
    }
  }
}

/** Returns the `mount` setting that makes a job see its files under `point`, if given. */
export function atMountPoint(point: string | undefined): Pick<Job, "mount"> {
  return point === undefined ? {} : { mount: { point, directories: undefined } };
}
