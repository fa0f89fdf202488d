/**
 * Plans the recovery of lost files. Walks the lineage graph upstream through missing files until it
 * reaches available data or jobs that are already running.
 */
import { toWeirError, undefinedOn, WeirError } from "../../../lib/errors.ts";
import type { InodeId, LineageId } from "../../../lib/ids.ts";
import { buildGraph, type LineageNode } from "../../../lineage/graph-algorithms/graph.ts";
import { type Plan, planRecovery, type PlanStep } from "../../../lineage/graph-algorithms/plan.ts";
import type { InputFile } from "../../../rpc/protocol/lineage/inputs.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";
import { type FileLayout, layoutPageExtents } from "../../../rpc/protocol/types/layouts.ts";
import type { LineageInput } from "../../../rpc/protocol/lineage/jobs.ts";
import { inodeOf, isDeleted, may, pathOf } from "../../state/core/queries.ts";
import {
  canBeRecomputed,
  isAsRecorded,
  isProducedBy,
  isUncomputed,
  lineageOf,
} from "../../state/core/lineage-queries.ts";
import { callerOf } from "../../state/lineage/input-commands.ts";
import { contentHashOf } from "../../state/lineage/input-hashes.ts";
import { resolvePath } from "../../state/namespace/path-walk.ts";
import { boundInputsOf, fileInputsOf, inputFilesOf } from "../../state/lineage/inputs.ts";
import { TreeWalk } from "../../reads/tree-walk.ts";
import type { Inode } from "../../state/core/model.ts";
import type { Lineage } from "../../state/core/records/lineage.ts";
import type { StateReader } from "../../metastore/types.ts";
import { shownPath } from "../attempt-verdict.ts";
import type { PinnedObject } from "../../../rpc/protocol/lineage/bucket-versions.ts";
import { isVisible } from "../../state/access/visibility.ts";
import { recordedVersionOf } from "../../state/lineage/input-versions.ts";
import type { InputVersions } from "../inputs/versions.ts";

const filesPerRest = 16;
const walkPageSize = 500;
const changedInputHint =
  "Hint: put the recorded content back at its path, or repeat weir run or run weir repro to use the present files";

export interface RecoverySurveyOptions {
  readonly reader: StateReader;
  /** Yields to the event loop if the survey has run for too long. */
  readonly rest: () => Promise<void>;
  /** Returns whether any part of the file is absent from all live workers and the UFS. */
  readonly isMissing: (inode: InodeId, first?: FileLayout) => Promise<boolean>;
  /**
   * For an input that has changed since its job was recorded, returns the layout of the version
   * that the job used, or undefined if that version is unavailable.
   */
  readonly formerLayoutOf: (
    inode: InodeId,
    input: { readonly version: number },
    max: number,
  ) => FileLayout | undefined;
  /** Syncs a job's inputs with the UFS, and hashes those that may have been written again. */
  readonly compareInputs?: (record: Lineage) => Promise<unknown>;
  readonly versions?: Pick<InputVersions, "check" | "faultOf">;
}

/**
 * Returns the maximum number of extents to send to a worker for each job input. The inputs share
 * the limit `layoutPageExtents` equally.
 */
export function extentsPerInput({ inputs }: Pick<Lineage, "inputs">): number {
  return Math.max(1, Math.floor(layoutPageExtents / inputs.length));
}

/** The recovery plan for a set of files. */
export interface Survey {
  /** True if no data is missing. */
  readonly isWhole: boolean;
  /** Jobs to run, in topological order. Their dependencies may include running jobs. */
  readonly steps: readonly PlanStep[];
  /** Already running jobs that produce the requested files. */
  readonly joined: readonly LineageId[];
}

/** Waits until the known locations of a file's data are up to date. */
type Confirm = (inode: InodeId) => Promise<void>;

type Substitute = { readonly twin: Inode } | { readonly pinned: PinnedObject };

interface MissingInput extends LineageInput {
  readonly reason?: string;
}

interface Walk {
  readonly plan: Plan;
  readonly reasons: ReadonlyMap<InodeId, string>;
  readonly awaited: ReadonlyMap<InodeId, LineageId>;
  readonly nodes: ReadonlyMap<LineageId, LineageNode>;
  readonly names: ReadonlyMap<InodeId, string>;
  /** The jobs that would read old versions from a bucket. */
  readonly pinning: ReadonlySet<LineageId>;
}

export class RecoverySurvey {
  readonly #reader: StateReader;
  readonly #options: RecoverySurveyOptions;
  #examined = 0;

  constructor(options: RecoverySurveyOptions) {
    this.#reader = options.reader;
    this.#options = options;
  }

  /**
   * Plans the recovery of `requested`. The walk stops at lineages for which `isInFlight` is true.
   * If a recorded input is gone, looks for the same content at its path and tests its version in the
   * bucket, unless `isQuick` forbids reading from the UFS.
   * @throws WeirError `Lost`, with the reason
   */
  async plan(
    requested: readonly InodeId[],
    isInFlight: (lineage: LineageId) => boolean = () => false,
    { isQuick = false } = {},
  ): Promise<Survey> {
    const compared = new Set<LineageId>();
    for (;;) {
      const { plan, ...found } = await this.#walk(requested, isInFlight);
      const needs = ({ inputs }: LineageNode) => !plan.ok && inputs.includes(plan.inode);
      const doubtful = [...found.nodes.values()]
        .filter((job) => !compared.has(job.id) && (needs(job) || found.pinning.has(job.id)))
        .map(({ id }) => id);
      if (isQuick || doubtful.length === 0) {
        if (plan.ok) return this.#surveyOf(requested, plan.steps, found);
        throw this.#cannotRebuild(plan, found);
      }
      for (const id of doubtful) {
        compared.add(id);
        await this.compareInputs(lineageOf(this.#reader, id));
      }
    }
  }

  /**
   * Prepares for `substituteOf`, and tests the recorded versions that it would return. Without
   * such versions it ignores errors, because recovery then reports the missing input.
   * @throws WeirError `Unavailable` if the permission to read a version cannot be confirmed
   */
  async compareInputs(record: Lineage | undefined): Promise<void> {
    if (record === undefined) return;
    const { compareInputs, versions } = this.#options;
    let failure: WeirError | undefined;
    await compareInputs?.(record).catch((thrown: unknown) => {
      failure = toWeirError(thrown, "Cannot sync a job's inputs");
    });
    const objects: PinnedObject[] = [];
    for (const input of inputFilesOf(this.#reader, record)) {
      await this.#pace();
      if (input.versionId === undefined || (await this.#twinOf(record, input))) continue;
      const version = recordedVersionOf(this.#reader, record, input);
      if (typeof version !== "string") objects.push(version);
    }
    if (failure !== undefined && objects.length > 0) {
      // Report only the code. The message may name UFS addresses, which are not for all users.
      const reason = `their paths could not be synced with the UFS (${failure.code})`;
      const code = failure.code === "NotLeader" ? "NotLeader" : "Unavailable";
      throw new WeirError(code, `Cannot use the recorded versions of a job's inputs: ${reason}`);
    }
    await versions?.check(objects).catch(() => undefined);
  }

  /** Returns whether the job would read any input from a bucket's old versions. */
  async readsVersions(id: LineageId, record: Lineage): Promise<boolean> {
    const pinning = new Set<LineageId>();
    for (const { versionId } of inputFilesOf(this.#reader, record)) {
      await this.#pace();
      if (versionId === undefined) continue;
      await this.#missingInputs(id, record, pinning);
      break;
    }
    return pinning.size > 0;
  }

  /**
   * Finds an input's recorded content after its file has changed or gone: in another file, or else
   * in a bucket's version. Returns the reason if there is neither.
   */
  async substituteOf(record: Lineage, input: InputFile): Promise<Substitute | string> {
    await this.#pace();
    const twin = await this.#twinOf(record, input);
    if (twin !== undefined) return { twin };
    const pinned = recordedVersionOf(this.#reader, record, input);
    if (typeof pinned === "string") return pinned;
    return this.#options.versions?.faultOf(pinned) ?? { pinned };
  }

  /**
   * Returns the file at an input's path, or the recorded file wherever it is now, if it is
   * available, the job's owner may read it, and it is known to have the recorded content.
   */
  async #twinOf(record: Lineage, { path, inode, hash }: InputFile): Promise<Inode | undefined> {
    if (hash === undefined) return undefined;
    const [reader, caller] = [this.#reader, callerOf(this.#reader, record)];
    const at = resolvePath(reader, path, { caller, follow: true });
    for (const file of [at.found ? at.inode : undefined, inodeOf(reader, inode)]) {
      if (file?.kind !== "file" || file.nlink === 0 || contentHashOf(reader, file) !== hash)
        continue;
      const isOpen = caller === "superuser" || isVisible(reader, caller, file);
      const mayRead = isOpen && may(reader, caller, file, permission.read);
      if (mayRead && !(await this.isMissing(file.id))) return file;
    }
    return undefined;
  }

  #surveyOf(
    requested: readonly InodeId[],
    planned: readonly PlanStep[],
    { awaited, nodes }: Pick<Walk, "awaited" | "nodes">,
  ): Survey {
    const producersOf = (inodes: readonly InodeId[]) =>
      new Set(inodes.flatMap((inode) => awaited.get(inode) ?? []));
    const steps = planned.map(({ lineage, after }) => {
      return { lineage, after: [...after, ...producersOf(nodes.get(lineage)!.inputs)] };
    });
    const joined = [...producersOf(requested)];
    return { isWhole: steps.length === 0 && joined.length === 0, steps, joined };
  }

  /**
   * Returns whether the file needs recomputing. `first` is the start of its layout (block
   * locations), if the caller has already fetched it.
   */
  async isMissing(inode: InodeId, first?: FileLayout): Promise<boolean> {
    await this.#pace();
    const found = inodeOf(this.#reader, inode);
    if (found === undefined || isUncomputed(this.#reader, found)) return true;
    return (await this.#options.isMissing(inode, first).catch(undefinedOn("NotFound"))) ?? true;
  }

  /**
   * Selects the files that recovery has to plan for. One missing file per job is enough, because
   * rerunning the job restores all its outputs. Also selects the first missing file that cannot be
   * recomputed.
   */
  async missingAmong(
    inodes: Iterable<InodeId> | AsyncIterable<InodeId>,
    confirm?: Confirm,
  ): Promise<InodeId[]> {
    const byJob = new Map<LineageId | undefined, InodeId>();
    for await (const inode of inodes) {
      const job = this.producerOf(inode);
      if (byJob.has(job)) await this.#pace();
      else {
        await confirm?.(inode);
        if (await this.isMissing(inode)) byJob.set(job, inode);
      }
    }
    return [...byJob.values()];
  }

  /** Returns the job that could supply the file's content, if there is one. */
  producerOf(inode: InodeId): LineageId | undefined {
    const file = inodeOf(this.#reader, inode);
    if (file?.lineage?.producer === undefined) return undefined;
    const hasNotRun = lineageOf(this.#reader, file.lineage?.producer)?.committed === false;
    return hasNotRun || canBeRecomputed(this.#reader, file) ? file.lineage?.producer : undefined;
  }

  /** Yields those of the outputs that have been neither deleted nor overwritten. */
  async *remainingOutputs(id: LineageId, outputs: Iterable<{ readonly inode: InodeId }>) {
    for (const { inode } of outputs) {
      await this.#pace();
      const file = inodeOf(this.#reader, inode);
      if (file?.lineage?.producer === id && file.nlink > 0) yield inode;
    }
  }

  /** Returns the files to plan for: a file itself, or the missing readable files of a directory. */
  async targetsOf(inode: InodeId, caller: Actor, confirm?: Confirm): Promise<InodeId[]> {
    const root = inodeOf(this.#reader, inode);
    if (root?.kind === "directory") return this.missingAmong(this.#treeOf(root, caller), confirm);
    await confirm?.(inode);
    return [inode];
  }

  async *#treeOf(root: Inode, caller: Actor): AsyncGenerator<InodeId> {
    const isHidden = (node: Inode) => {
      const search = node.kind === "directory" ? permission.execute : 0;
      return !may(this.#reader, caller, node, permission.read | search);
    };
    if (isHidden(root)) return;
    yield root.id;
    const walk = new TreeWalk(this.#reader, root.id, isHidden);
    for (let page = await walk.next(walkPageSize); page; page = await walk.next(walkPageSize)) {
      for (const { node } of page.found) yield node.id;
    }
  }

  /**
   * Returns the layout of the recorded version of a changed input. Planning and starting a job must
   * agree on its availability, or the job would be planned again forever.
   */
  formerLayoutOf(record: Lineage, input: InputFile): FileLayout | undefined {
    return this.#options.formerLayoutOf(input.inode, input, extentsPerInput(record));
  }

  #pace(): Promise<void> | undefined {
    return ++this.#examined % filesPerRest === 0 ? this.#options.rest() : undefined;
  }

  /** Returns the file's quoted path, for messages. */
  shownFile(inode: InodeId): string {
    const path = pathOf(this.#reader, inode);
    return path === undefined ? "a removed file" : shownPath(path);
  }

  /**
   * Walks the lineage graph upstream. Returns the recovery plan, the reason for each unrecoverable
   * file, and the running jobs that are already producing missing files.
   */
  async #walk(
    requested: readonly InodeId[],
    isInFlight: (lineage: LineageId) => boolean,
  ): Promise<Walk> {
    const reader = this.#reader;
    const missing = new Set<InodeId>();
    const reasons = new Map<InodeId, string>();
    const awaited = new Map<InodeId, LineageId>();
    const nodes = new Map<LineageId, LineageNode & { outputs: InodeId[] }>();
    const names = new Map<InodeId, string>();
    const open = new Set<InodeId>();
    const pinning = new Set<LineageId>();
    const placeholders = new Set(
      requested.filter((id) => inodeOf(reader, id)?.kind === "directory"),
    );
    for (const inode of requested) if (await this.isMissing(inode)) open.add(inode);
    for (const inode of open) {
      const file = inodeOf(reader, inode);
      const id = file?.lineage?.producer;
      const record = id === undefined ? undefined : lineageOf(reader, id);
      // This directory counted as missing only because its job had not run yet. Skip it if the job
      // has finished in the meantime.
      if (placeholders.has(inode) && record?.committed !== false) continue;
      missing.add(inode);
      if (id === undefined || record === undefined) {
        reasons.set(inode, this.#lossReason(inode));
      } else if (!isProducedBy(record, file!)) {
        reasons.set(inode, "its job now has another result. Hint: run weir repro");
      } else if (isInFlight(id)) {
        missing.delete(inode);
        awaited.set(inode, id);
      } else if (record.committed && record.history?.copies === "checkout") {
        const hint = `Hint: run weir lineage checkout ${record.history.source!}`;
        reasons.set(inode, `it is a copy of an earlier run's output. ${hint}`);
      } else if (record.committed && record.job.deterministic === false) {
        reasons.set(
          inode,
          "its job is not deterministic; remove the file and record the job again",
        );
      } else if (nodes.has(id)) {
        nodes.get(id)!.outputs.push(inode);
      } else {
        const inputs = await this.#missingInputs(id, record, pinning);
        nodes.set(id, { id, inputs: inputs.map((input) => input.inode), outputs: [inode] });
        for (const input of inputs) {
          // In messages, name the input by its recorded path. The file may have moved since, to a
          // path that the job's owner is not allowed to see.
          names.set(input.inode, shownPath(input.path));
          if (input.kind !== undefined) placeholders.add(input.inode);
          if (input.reason === undefined) open.add(input.inode);
          else {
            missing.add(input.inode);
            reasons.set(input.inode, input.reason);
          }
        }
      }
    }
    const plan = planRecovery(buildGraph(nodes.values()), requested, (inode) => missing.has(inode));
    return { plan, reasons, awaited, nodes, names, pinning };
  }

  /**
   * Like `missingAmong`, for a job's inputs. `reason` is set for an input that no job can restore.
   * Adds the job to `pinning` if it needs a bucket's old version.
   */
  async #missingInputs(
    id: LineageId,
    record: Lineage,
    pinning: Set<LineageId>,
  ): Promise<MissingInput[]> {
    // A job that is already running has its inputs, so they need not be recovered.
    if (record.running !== undefined) return [];
    const reader = this.#reader;
    const byJob = new Map<LineageId | undefined, MissingInput>();
    // Before the first successful run, directories and globs are expanded again for every run.
    for (const input of record.committed ? inputFilesOf(reader, record) : fileInputsOf(record)) {
      const found = inodeOf(reader, input.inode);
      const job = this.producerOf(input.inode);
      const hasChanged = found !== undefined && !isAsRecorded(found, input);
      if (hasChanged && this.formerLayoutOf(record, input) !== undefined) continue;
      if (!hasChanged && byJob.has(job)) await this.#pace();
      else if (hasChanged || (await this.isMissing(input.inode))) {
        const substitute = await this.substituteOf(record, input);
        if (typeof substitute !== "string") {
          if ("pinned" in substitute) pinning.add(id);
        } else if (hasChanged) {
          const reason = `it is at version ${found.version}, but the job was recorded with version ${input.version}; ${substitute}. ${changedInputHint}`;
          return [{ ...input, reason }];
        } else if (found?.lineage?.producer === undefined) {
          const reason = `${this.#lossReason(input.inode)}; ${substitute}. ${changedInputHint}`;
          byJob.set(job, { ...input, reason });
        } else byJob.set(job, input);
      }
    }
    for (const input of record.committed ? [] : boundInputsOf(record)) {
      const job = input.kind === undefined ? undefined : this.producerOf(input.inode);
      if (job === undefined || job >= id || pathOf(reader, input.inode) === undefined) continue;
      if (lineageOf(reader, job)?.committed === false) byJob.set(job, input);
    }
    return [...byJob.values()];
  }

  #lossReason(inode: InodeId): string {
    const file = inodeOf(this.#reader, inode);
    // A deleted file stays in the state until it is reaped, and an input even after that.
    return file === undefined || isDeleted(file) || file.lineage?.isHollow === true
      ? "it was deleted or replaced, through Weir or directly in the UFS"
      : "every worker that held it is lost, it is not in the UFS, and no recorded job produces it";
  }

  #cannotRebuild(
    plan: Extract<Plan, { ok: false }>,
    { reasons, names }: Record<"reasons" | "names", ReadonlyMap<InodeId, string>>,
  ): WeirError {
    const requested = this.shownFile(plan.chain[0]!);
    if (plan.reason === "cycle") {
      return new WeirError("Lost", `Cannot rebuild ${requested}: the file depends on itself`);
    }
    const reason = reasons.get(plan.inode) ?? "it cannot be recomputed";
    const needed = names.get(plan.inode) ?? this.shownFile(plan.inode);
    const through = plan.chain.length === 1 ? "" : `its job needs ${needed}, and `;
    return new WeirError("Lost", `Cannot rebuild ${requested}: ${through}${reason}`);
  }
}
