/**
 * Plans the recovery of lost files. Walks the lineage graph upstream through missing files until it
 * reaches available data or jobs that are already running.
 */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, LineageId } from "../../lib/ids.ts";
import { buildGraph, type LineageNode } from "../../lineage/graph.ts";
import { type Plan, planRecovery, type PlanStep } from "../../lineage/plan.ts";
import { type FileLayout, layoutPageExtents } from "../../rpc/protocol/namespace.ts";
import { inodeOf, isAsRecorded, isUncomputed, lineageOf, pathOf } from "../state/core/queries.ts";
import type { Lineage } from "../state/core/model.ts";
import type { StateReader } from "../metastore/types.ts";
import { shownPath } from "./attempt-verdict.ts";

export interface RecoverySurveyOptions {
  readonly reader: StateReader;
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

export class RecoverySurvey {
  readonly #reader: StateReader;
  readonly #options: RecoverySurveyOptions;

  constructor(options: RecoverySurveyOptions) {
    this.#reader = options.reader;
    this.#options = options;
  }

  /**
   * Plans the recovery of `requested`. The walk stops at lineages for which `isInFlight` is true.
   * @throws WeirError `Lost`, with the reason
   */
  async plan(
    requested: readonly InodeId[],
    isInFlight: (lineage: LineageId) => boolean = () => false,
  ): Promise<Survey> {
    const { plan, reasons, awaited } = await this.#walk(requested, isInFlight);
    if (!plan.ok) throw this.#cannotRebuild(plan, reasons);
    const producersOf = (inodes: readonly InodeId[]) =>
      new Set(inodes.flatMap((inode) => awaited.get(inode) ?? []));
    const steps = plan.steps.map(({ lineage, after }) => {
      const inputs = lineageOf(this.#reader, lineage)?.inputs ?? [];
      return { lineage, after: [...after, ...producersOf(inputs.map(({ inode }) => inode))] };
    });
    const joined = [...producersOf(requested)];
    return { isWhole: steps.length === 0 && joined.length === 0, steps, joined };
  }

  /**
   * Returns whether the file needs recomputing. `first` is the start of its layout (block
   * locations), if the caller has already fetched it.
   */
  async isMissing(inode: InodeId, first?: FileLayout): Promise<boolean> {
    const found = inodeOf(this.#reader, inode);
    if (found === undefined || isUncomputed(this.#reader, found)) return true;
    return this.#options.isMissing(inode, first);
  }

  /** Returns the file's quoted path, or its inode number, for messages. */
  shownFile(inode: InodeId): string {
    const path = pathOf(this.#reader, inode);
    return path === undefined ? `file ${inode}` : shownPath(path);
  }

  /**
   * Walks the lineage graph upstream. Returns the recovery plan, the reason for each unrecoverable
   * file, and the running jobs that are already producing missing files.
   */
  async #walk(
    requested: readonly InodeId[],
    isInFlight: (lineage: LineageId) => boolean,
  ): Promise<{
    plan: Plan;
    reasons: ReadonlyMap<InodeId, string>;
    awaited: ReadonlyMap<InodeId, LineageId>;
  }> {
    const reader = this.#reader;
    const missing = new Set<InodeId>();
    const reasons = new Map<InodeId, string>();
    const awaited = new Map<InodeId, LineageId>();
    const nodes = new Map<LineageId, LineageNode>();
    const seen = new Set<InodeId>();
    const open: InodeId[] = [...requested];
    for (let inode = open.shift(); inode !== undefined; inode = open.shift()) {
      if (seen.has(inode)) continue;
      seen.add(inode);
      if (!(await this.isMissing(inode))) continue;
      const id = inodeOf(reader, inode)?.lineageId;
      if (id !== undefined && isInFlight(id)) {
        awaited.set(inode, id);
        continue;
      }
      missing.add(inode);
      const record = id === undefined ? undefined : lineageOf(reader, id);
      if (id === undefined || record === undefined) {
        reasons.set(inode, this.#lossReason(inode));
        continue;
      }
      if (record.committed && record.job.deterministic === false) {
        reasons.set(
          inode,
          "its job is not deterministic; remove the file and record the job again",
        );
        continue;
      }
      if (nodes.has(id)) continue;
      // A job that is already running has its inputs, so they need not be recovered.
      const inputs = record.running === undefined ? record.inputs : [];
      nodes.set(id, {
        id,
        inputs: inputs.map((input) => input.inode),
        outputs: record.outputs
          .map((output) => output.inode)
          .filter((output) => inodeOf(reader, output)?.lineageId === id),
      });
      for (const input of inputs) {
        const found = inodeOf(reader, input.inode);
        if (found !== undefined && !isAsRecorded(found, input)) {
          // Use the same limit on extents as the code that starts the job. Otherwise a planned job
          // could fail to start and be planned again forever.
          const max = extentsPerInput(record);
          if (this.#options.formerLayoutOf(input.inode, input, max) !== undefined) continue;
          missing.add(input.inode);
          seen.add(input.inode);
          reasons.set(
            input.inode,
            `it is at version ${found.version}, but the job was recorded with version ${input.version}`,
          );
        }
        open.push(input.inode);
      }
    }
    const plan = planRecovery(buildGraph(nodes.values()), requested, (inode) => missing.has(inode));
    return { plan, reasons, awaited };
  }

  #lossReason(inode: InodeId): string {
    const file = inodeOf(this.#reader, inode);
    return file === undefined || file.isHollow === true
      ? "it was deleted"
      : "every worker that held it is lost, it is not in the UFS, and no recorded job produces it";
  }

  #cannotRebuild(
    plan: Extract<Plan, { ok: false }>,
    reasons: ReadonlyMap<InodeId, string>,
  ): WeirError {
    const requested = this.shownFile(plan.chain[0]!);
    if (plan.reason === "cycle") {
      return new WeirError("Lost", `Cannot rebuild ${requested}: the file depends on itself`);
    }
    const reason = reasons.get(plan.inode) ?? "it cannot be recomputed";
    const through =
      plan.chain.length === 1 ? "" : `its job needs ${this.shownFile(plan.inode)}, and `;
    return new WeirError("Lost", `Cannot rebuild ${requested}: ${through}${reason}`);
  }
}
