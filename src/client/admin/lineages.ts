/** Records, runs and manages lineage: the jobs that compute files and can recompute them. */
import { WeirError, undefinedOn } from "../../lib/errors.ts";
import type { InodeId, LineageId, WorkerId } from "../../lib/ids.ts";
import {
  hasLabels,
  type FileStatus,
  type Job,
  type LineageInfo,
  type LineageInput,
  type LineageNode,
  type RecoveryBound,
} from "../../rpc/protocol/namespace.ts";
import type { JobStatus, LossImpact, RecoveryInfo } from "../../rpc/protocol/lineage-status.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Paths } from "../paths.ts";
import { placeholdersOf } from "./trace-placeholders.ts";

/** Timeout for an explicitly requested run or recovery. */
const jobsTimeoutMs = 24 * 3_600_000;
const pageLimit = 100;
const ifMissing = undefinedOn("NotFound", "NotDirectory");

export class Lineages {
  readonly #paths: Paths;

  constructor(paths: Paths) {
    this.#paths = paths;
  }

  /**
   * Records a job on the current input versions and creates its outputs as empty files. Waits for
   * pending write-back of the inputs.
   */
  async record(lineage: {
    inputs: readonly string[];
    outputs: readonly string[];
    /** Paths at which to create the outputs, if different from the paths that the job sees. */
    madeAt?: readonly string[];
    job: Job;
  }): Promise<LineageId> {
    const inputs = await Promise.all(lineage.inputs.map((path) => this.#inputAt(path)));
    const outputs = await Promise.all(
      lineage.outputs.map(async (path, i) => ({
        path,
        ...(await this.#paths.place(lineage.madeAt?.[i] ?? path)),
      })),
    );
    const operation = "Cannot record the lineage";
    const { id } = await this.#paths.execute(
      { kind: "recordLineage", inputs, outputs, job: lineage.job, ...this.#paths.owner },
      operation,
    );
    if (id === undefined)
      throw new WeirError("ProtocolError", `${operation}: the response has no id`);
    return id as LineageId;
  }

  /**
   * Returns the inode and version of a job's input file. First waits for any pending write-back of
   * the file, unless it is the output of another recorded job.
   */
  async #inputAt(path: string): Promise<LineageInput> {
    let status = await this.#paths.stat(path);
    if (status.persistence === "pending" && status.lineageId === undefined) {
      await this.#paths.inodes.waitPersisted(status.inode);
      status = await this.#paths.stat(path);
    }
    return { path, inode: status.inode, version: status.version };
  }

  /** Runs the job and its prerequisites to completion. @throws WeirError `JobFailed` */
  async run(lineage: LineageId, signal?: AbortSignal): Promise<LineageInfo> {
    const options = { deadlineMs: jobsTimeoutMs, idempotent: true, signal };
    return (await this.#paths.masters.call(masterApi.runLineage, { lineage }, options)).lineage;
  }

  async get(lineage: LineageId): Promise<LineageInfo> {
    return (await this.#paths.read(masterApi.lineageOf, { lineage })).lineage;
  }

  /** Yields the lineages that have all of `labels`, ordered by id. */
  async *all(labels: Readonly<Record<string, string>> = {}): AsyncGenerator<LineageInfo> {
    let after: LineageId | undefined;
    for (;;) {
      const page = await this.page({ after, limit: pageLimit, labels });
      for (const lineage of page.lineages) if (hasLabels(lineage.job, labels)) yield lineage;
      after = page.next ?? page.lineages.at(-1)?.id;
      if (!page.more || after === undefined) return;
    }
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
    const { outputs } = await this.get(lineage);
    if (outputs.every(({ hash }) => hash === undefined)) {
      return (await this.#withDependents(lineage)).reverse();
    }
    const deleted = new Set<InodeId>();
    for (const { inode } of outputs) {
      const status = await this.#paths.inodes.getStatus(inode).catch(ifMissing);
      if (status?.lineageId !== lineage) continue;
      if (status.nlink > 0) await this.#persist(status);
      else deleted.add(inode);
    }
    const all = new Set<LineageId>();
    for (const reader of deleted.size === 0 ? [] : await this.#readersOf(lineage, deleted)) {
      for (const each of await this.#release(reader)) all.add(each);
    }
    return [...all, lineage];
  }

  /** Returns the lineages that read any of these outputs. */
  async #readersOf(lineage: LineageId, files: ReadonlySet<InodeId>): Promise<LineageId[]> {
    const { nodes } = await this.#paths.read(masterApi.lineageGraph, { inode: undefined, lineage });
    const readers: LineageId[] = [];
    for (const { id, parents } of nodes) {
      if (!parents.includes(lineage)) continue;
      const { inputs } = await this.get(id);
      if (inputs.some(({ inode }) => files.has(inode))) readers.push(id);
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
   * Marks a lineage and its dependents for recomputation from the current inputs at the next read
   * or run. Returns their ids.
   */
  async invalidate(lineage: LineageId): Promise<readonly LineageId[]> {
    const all = await this.#withDependents(lineage);
    // Check all lineages first, so that a rejection does not leave only some invalidated.
    const placeholders = new Map<LineageId, string[] | undefined>();
    for (const each of all) {
      await this.#untilPersisted(each);
      placeholders.set(each, await placeholdersOf(this.#paths, await this.get(each)));
    }
    for (const each of all) {
      const { inputs, outputs } = await this.get(each);
      const command = {
        ...{ kind: "invalidateLineage" as const, lineage: each },
        inputs: await Promise.all(
          inputs.map(async (input) => (await this.#inputAt(input.path).catch(ifMissing)) ?? input),
        ),
        outputs: outputs.map(({ inode }) => inode),
        placeholders: placeholders.get(each),
      };
      await this.#paths.execute(command, `Cannot invalidate lineage ${each}`);
    }
    return all;
  }

  /** Waits for pending write-back of the outputs. */
  async #untilPersisted(lineage: LineageId): Promise<void> {
    const { outputs } = await this.get(lineage);
    for (const { inode } of outputs) {
      const status = await this.#paths.inodes.getStatus(inode).catch(ifMissing);
      if (status?.persistence === "pending") await this.#paths.inodes.waitPersisted(inode);
    }
  }

  /** Persists a file or tree, recomputing lost files first. Returns the number of files. */
  async checkpoint(path: string): Promise<number> {
    let files = 0;
    for await (const { status } of this.#paths.walk(path)) {
      if (status.kind !== "file") continue;
      await this.#persist(status);
      files++;
    }
    return files;
  }

  async #persist({ inode, persistence }: FileStatus): Promise<void> {
    if (persistence === "persisted") return;
    await this.#recover(inode);
    await this.#paths.execute({ kind: "persist", inode }, `Cannot persist inode ${inode}`);
    await this.#paths.inodes.waitPersisted(inode);
  }

  /** Recomputes a lost file. Returns the number of jobs run: 0 if it was intact. */
  async recover(path: string, signal?: AbortSignal): Promise<number> {
    return this.#recover((await this.#paths.stat(path)).inode, signal);
  }

  async #recover(inode: InodeId, signal?: AbortSignal): Promise<number> {
    const options = { deadlineMs: jobsTimeoutMs, idempotent: true, signal };
    return (await this.#paths.masters.call(masterApi.recover, { inode }, options)).jobs;
  }
}

/** Returns the `mount` setting that makes a job see its files under `point`, if given. */
export function atMountPoint(point: string | undefined): Pick<Job, "mount"> {
  return point === undefined ? {} : { mount: { point, directories: undefined } };
}
