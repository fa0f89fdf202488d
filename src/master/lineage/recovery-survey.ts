/**
 * What it takes to have files again: walks back from them through what is missing, until it comes to data that is there or to jobs
 * that are in flight for others, and plans on what it found.
 */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, LineageId } from "../../lib/ids.ts";
import { buildGraph, type LineageNode } from "../../lineage/graph.ts";
import { type Plan, planRecovery, type PlanStep } from "../../lineage/plan.ts";
import { type FileLayout, layoutPageExtents } from "../../rpc/protocol/namespace.ts";
import { inodeOf, isAsRecorded, isUnmade, lineageOf, pathOf } from "../state/core/queries.ts";
import type { Lineage } from "../state/core/model.ts";
import type { StateReader } from "../metastore/types.ts";
import { shownPath } from "./attempt-verdict.ts";

export interface RecoverySurveyOptions {
  readonly reader: StateReader;
  /** Whether bytes of the file's content are nowhere: with no live holder, in no cache, in no store. */
  readonly isMissing: (inode: InodeId, first?: FileLayout) => Promise<boolean>;
  /** Where the content is that a job was recorded with, of a file that has moved on: undefined where a job could not be given it. */
  readonly formerLayoutOf: (
    inode: InodeId,
    input: { readonly version: number },
    max: number,
  ) => FileLayout | undefined;
}

/** How many extents of each input a job is told of at first: of all together no more than a page. */
export function extentsPerInput({ inputs }: Pick<Lineage, "inputs">): number {
  return Math.max(1, Math.floor(layoutPageExtents / inputs.length));
}

/** What is to be done for files that are wanted. */
export interface Survey {
  /** Nothing of them is missing. */
  readonly isWhole: boolean;
  /** In topological order; each is also behind jobs that are in flight and make its inputs. */
  readonly steps: readonly PlanStep[];
  /** Jobs that are in flight and make wanted files. */
  readonly joined: readonly LineageId[];
}

const nothing = () => false;

export class RecoverySurvey {
  readonly #reader: StateReader;
  readonly #isLost: RecoverySurveyOptions["isMissing"];
  readonly #formerLayoutOf: RecoverySurveyOptions["formerLayoutOf"];

  constructor({ reader, isMissing, formerLayoutOf }: RecoverySurveyOptions) {
    this.#reader = reader;
    this.#isLost = isMissing;
    this.#formerLayoutOf = formerLayoutOf;
  }

  /**
   * `isInFlight`: of a lineage whose job runs, or waits for its inputs; the walk goes no further there.
   * @throws WeirError `Lost`, with the reason
   */
  async of(
    wanted: readonly InodeId[],
    isInFlight: (lineage: LineageId) => boolean = nothing,
  ): Promise<Survey> {
    const { plan, why, awaited } = await this.#plan(wanted, isInFlight);
    if (!plan.ok) throw this.#cannotRebuild(plan, why);
    const makersOf = (inodes: readonly InodeId[]) =>
      new Set(inodes.flatMap((inode) => awaited.get(inode) ?? []));
    const steps = plan.steps.map(({ lineage, after }) => {
      const inputs = lineageOf(this.#reader, lineage)?.inputs ?? [];
      return { lineage, after: [...after, ...makersOf(inputs.map(({ inode }) => inode))] };
    });
    const joined = [...makersOf(wanted)];
    return { isWhole: steps.length === 0 && joined.length === 0, steps, joined };
  }

  /** `first` is the first page of its layout, where that is at hand. */
  async isMissing(inode: InodeId, first?: FileLayout): Promise<boolean> {
    const found = inodeOf(this.#reader, inode);
    if (found === undefined || isUnmade(this.#reader, found)) return true;
    return this.#isLost(inode, first);
  }

  /** A file as people know it. */
  shownFile(inode: InodeId): string {
    const path = pathOf(this.#reader, inode);
    return path === undefined ? `file ${inode}` : shownPath(path);
  }

  /** `why` is said of files without maker; `awaited` are files that are missing, with those in flight that make them. */
  async #plan(
    wanted: readonly InodeId[],
    isInFlight: (lineage: LineageId) => boolean,
  ): Promise<{
    plan: Plan;
    why: ReadonlyMap<InodeId, string>;
    awaited: ReadonlyMap<InodeId, LineageId>;
  }> {
    const reader = this.#reader;
    const missing = new Set<InodeId>();
    const why = new Map<InodeId, string>();
    const awaited = new Map<InodeId, LineageId>();
    const nodes = new Map<LineageId, LineageNode>();
    const seen = new Set<InodeId>();
    const open: InodeId[] = [...wanted];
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
        why.set(inode, this.#whyGone(inode));
        continue;
      }
      if (record.committed && record.job.deterministic === false) {
        why.set(inode, "its job makes other bytes each time: remove it, and record the job anew");
        continue;
      }
      if (nodes.has(id)) continue;
      // An attempt that is in flight has its inputs already.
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
          // As the job will ask: what it is not given then would be planned again and again.
          const max = extentsPerInput(record);
          if (this.#formerLayoutOf(input.inode, input, max) !== undefined) continue;
          missing.add(input.inode);
          seen.add(input.inode);
          why.set(
            input.inode,
            `its content is of version ${found.version}, the job was recorded with version ${input.version}`,
          );
        }
        open.push(input.inode);
      }
    }
    const plan = planRecovery(buildGraph(nodes.values()), wanted, (inode) => missing.has(inode));
    return { plan, why, awaited };
  }

  #whyGone(inode: InodeId): string {
    const file = inodeOf(this.#reader, inode);
    return file === undefined || file.isHollow === true
      ? "it was deleted"
      : "every worker that kept it is lost, it is in no store, and no job is recorded that makes it";
  }

  #cannotRebuild(plan: Extract<Plan, { ok: false }>, why: ReadonlyMap<InodeId, string>): WeirError {
    const wanted = this.shownFile(plan.chain[0]!);
    if (plan.reason === "cycle") {
      return new WeirError(
        "Lost",
        `Cannot rebuild ${wanted}: making it would need the file itself`,
      );
    }
    const reason = why.get(plan.inode) ?? "it cannot be made";
    const through =
      plan.chain.length === 1 ? "" : `its job needs ${this.shownFile(plan.inode)}, and `;
    return new WeirError("Lost", `Cannot rebuild ${wanted}: ${through}${reason}`);
  }
}
