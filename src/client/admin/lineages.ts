/** Recorded jobs: how files are made of others, and how they are made again. */
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, LineageId } from "../../lib/ids.ts";
import { hasLabels } from "../../rpc/protocol/job-labels.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type {
  FileStatus,
  Job,
  LineageInfo,
  LineageInput,
  LineageNode,
} from "../../rpc/protocol/namespace.ts";
import type { RecoveryBound } from "../../rpc/protocol/recovery-bound.ts";
import type { Paths } from "../paths.ts";
import { placeholdersOf } from "./trace-placeholders.ts";

/** Longest wait for the jobs of a recovery or a lineage that a caller asked for. */
const jobsTimeoutMs = 24 * 3_600_000;
const pageLimit = 100;

export class Lineages {
  readonly #paths: Paths;

  constructor(paths: Paths) {
    this.#paths = paths;
  }

  /**
   * Records how outputs are made of inputs, as these are now; makes the outputs as empty files. Inputs that are on their way to a
   * store are waited for.
   */
  async record(lineage: {
    inputs: readonly string[];
    outputs: readonly string[];
    /** Where the outputs are made, if not at the paths by which the job knows them. */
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
      throw new WeirError("ProtocolError", `${operation}: the answer has no id`);
    return id as LineageId;
  }

  /** A file as an input, in its store if it is on the way there. */
  async #inputAt(path: string): Promise<LineageInput> {
    let status = await this.#paths.stat(path);
    if (status.persistence === "pending" && status.lineageId === undefined) {
      await this.#paths.inodes.waitPersisted(status.inode);
      status = await this.#paths.stat(path);
    }
    return { path, inode: status.inode, version: status.version };
  }

  /** Runs the job, and what it needs first; answers when the outputs are there. @throws WeirError `JobFailed` */
  async run(lineage: LineageId, signal?: AbortSignal): Promise<LineageInfo> {
    const options = { deadlineMs: jobsTimeoutMs, idempotent: true, signal };
    return (await this.#paths.masters.call(masterApi.runLineage, { lineage }, options)).lineage;
  }

  async get(lineage: LineageId): Promise<LineageInfo> {
    return (await this.#paths.read(masterApi.lineageOf, { lineage })).lineage;
  }

  /** By id, page by page; with `labels` those that have all of them. */
  async *all(labels: Readonly<Record<string, string>> = {}): AsyncGenerator<LineageInfo> {
    let after: LineageId | undefined;
    for (;;) {
      const page = await this.#paths.read(masterApi.lineages, { after, limit: pageLimit, labels });
      for (const lineage of page.lineages) if (hasLabels(lineage.job, labels)) yield lineage;
      after = page.next ?? page.lineages.at(-1)?.id;
      if (!page.more || after === undefined) return;
    }
  }

  /** The jobs that a file depends on, and those that depend on it: each behind those that make its inputs. */
  async graph(path: string): Promise<readonly LineageNode[]> {
    const { inode } = await this.#paths.stat(path);
    return (await this.#paths.read(masterApi.lineageGraph, { inode, lineage: undefined })).nodes;
  }

  /** The jobs that would run now to have a file again, each behind those that it waits for. */
  async plan(path: string): Promise<readonly LineageNode[]> {
    const { inode } = await this.#paths.stat(path);
    return (await this.#paths.read(masterApi.recoveryPlan, { inode })).steps;
  }

  /** How long it would take, at most, to have outputs again that are in no store, and how long it may take. */
  async bound(): Promise<RecoveryBound> {
    return (await this.#paths.read(masterApi.recoveryBound, {})).bound;
  }

  /**
   * Forgets a recorded job; what it has made stays. With `cascade` that is persisted first, and jobs that wait for what it never
   * made, or that read what was deleted of it, are forgotten with it. Answers all that were forgotten.
   * @throws WeirError `NotEmpty` without `cascade`, where something could not be made without it
   */
  async delete(
    lineage: LineageId,
    { cascade = false }: { readonly cascade?: boolean } = {},
  ): Promise<readonly LineageId[]> {
    const all = cascade ? await this.#release(lineage) : [lineage];
    for (const each of all) {
      const operation = `Cannot delete lineage ${String(each)}`;
      await this.#paths.execute({ kind: "deleteLineage", lineage: each }, operation);
    }
    return all;
  }

  /** Sees to it that a lineage may go, and answers which must go before it, and itself. */
  async #release(lineage: LineageId): Promise<readonly LineageId[]> {
    const { outputs } = await this.get(lineage);
    if (outputs.every(({ hash }) => hash === undefined)) {
      return (await this.#withDependents(lineage)).reverse();
    }
    const deleted = new Set<InodeId>();
    for (const { inode } of outputs) {
      const status = await this.#paths.inodes.getStatus(inode).catch(ifMissing);
      if (status?.lineageId !== lineage) continue;
      if (status.nlink > 0) await this.#store(status);
      else deleted.add(inode);
    }
    const all = new Set<LineageId>();
    for (const reader of deleted.size === 0 ? [] : await this.#readersOf(lineage, deleted)) {
      for (const each of await this.#release(reader)) all.add(each);
    }
    return [...all, lineage];
  }

  /** The lineages that have one of these outputs of a lineage as an input. */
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

  /** A lineage and all that read what it makes, directly or through others, in an order in which they can run. */
  async #withDependents(lineage: LineageId): Promise<LineageId[]> {
    const { nodes } = await this.#paths.read(masterApi.lineageGraph, { inode: undefined, lineage });
    const found = new Set([lineage]);
    for (const { id, parents } of nodes) {
      if (parents.some((parent) => found.has(parent))) found.add(id);
    }
    return [...found];
  }

  /**
   * Has all that a lineage made, and what was made of that, made anew of the inputs as they are now: when it is read, or run. Answers
   * the lineages that this is about.
   */
  async invalidate(lineage: LineageId): Promise<readonly LineageId[]> {
    const all = await this.#withDependents(lineage);
    // One that is refused would leave those before it invalidated, and those behind it as they are.
    const placeholders = new Map<LineageId, string[] | undefined>();
    for (const each of all) {
      await this.#untilStored(each);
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
      await this.#paths.execute(command, `Cannot invalidate lineage ${String(each)}`);
    }
    return all;
  }

  /** Waits for outputs that are on their way to their stores. */
  async #untilStored(lineage: LineageId): Promise<void> {
    const { outputs } = await this.get(lineage);
    for (const { inode } of outputs) {
      const status = await this.#paths.inodes.getStatus(inode).catch(ifMissing);
      if (status?.persistence === "pending") await this.#paths.inodes.waitPersisted(inode);
    }
  }

  /** Has a file, or all files below a directory, in their store, made again where they are lost; answers their number. */
  async checkpoint(path: string): Promise<number> {
    let files = 0;
    for await (const { status } of this.#paths.walk(path)) {
      if (status.kind !== "file") continue;
      await this.#store(status);
      files++;
    }
    return files;
  }

  async #store({ inode, persistence }: FileStatus): Promise<void> {
    if (persistence === "persisted") return;
    await this.#recover(inode);
    await this.#paths.execute({ kind: "persist", inode }, `Cannot persist inode ${String(inode)}`);
    await this.#paths.inodes.waitPersisted(inode);
  }

  /** Rebuilds a lost file; answers the number of jobs that were run: 0 when it was whole. */
  async recover(path: string): Promise<number> {
    return this.#recover((await this.#paths.stat(path)).inode);
  }

  async #recover(inode: InodeId): Promise<number> {
    const options = { deadlineMs: jobsTimeoutMs, idempotent: true };
    return (await this.#paths.masters.call(masterApi.recover, { inode }, options)).jobs;
  }
}

/** What a job says to find its files at a mount point; nothing without one. */
export function atMountPoint(point: string | undefined): Pick<Job, "mount"> {
  return point === undefined ? {} : { mount: { point, directories: undefined } };
}

function ifMissing(error: unknown): undefined {
  if (!hasCode(error, "NotFound", "NotDirectory")) throw error;
}
