/** Checks output manifests, job versions, names, runs and tags against the lineage records. Pure. */
import { addCount } from "../../lib/collections/counts.ts";
import type { InodeId } from "../../lib/ids.ts";
import { keptAttempts } from "../../rpc/protocol/lineage/saved-files.ts";
import {
  firstIdOf,
  jobNameKey,
  lineageOfKey,
  outputTreeKey,
  runTagKey,
  supersededKey,
} from "../state/core/keys.ts";
import { storedId } from "../state/core/model.ts";
import { lineage } from "../state/core/records/lineage.ts";
import {
  jobVersions,
  manifestEntry,
  outputCharge,
  outputTree,
  outputUsage,
  outputWork,
  treeTotals,
} from "../state/core/output-rows.ts";
import { originOf } from "../state/lineage/outputs.ts";
import { type CheckContext, facts, formatKey, recordOf } from "./check-context.ts";

export const outputTables = [
  "lineage/",
  "jobVersions/",
  "jobName/",
  "runTag/",
  "keptAttempts/",
  "superseded/",
  "outputWork/",
  "outputTree/",
  "outputEntry/",
  "outputCharge/",
  "outputUsage/",
] as const;

export class OutputRows {
  readonly #context: CheckContext;
  /**
   * For each item checked, the number of stored rows minus the number of expected rows. Items for
   * which the two numbers agree are omitted.
   */
  readonly #excess = new Map<string, number>();
  readonly #names = new Set<string>();
  readonly #charged: InodeId[] = [];
  readonly #unpublished = new Set<InodeId>();
  /**
   * The root of the most recently seen output directory whose files are being detached from the job
   * that produced them.
   */
  #released: InodeId | undefined;

  constructor(context: CheckContext) {
    this.#context = context;
  }

  /** `table` is an index into `outputTables`. */
  row(table: number, key: string, value: Uint8Array): void {
    const context = this.#context;
    const id = firstIdOf(key) as InodeId;
    switch (outputTables[table]!) {
      case "lineage/":
        this.#lineage(key, value);
        break;
      case "jobVersions/": {
        const { current, pending, runs = [] } = recordOf(context, jobVersions, key, value) ?? {};
        for (const each of [current, pending])
          if (each) this.#add(`version ${each} of job ${id}`, 1);
        for (const each of runs) this.#add(`run ${each} of job ${id}`, 1);
        break;
      }
      case "runTag/":
        this.#add(`${formatKey(key)} of run ${recordOf(context, storedId, key, value)}`, 1);
        break;
      case "keptAttempts/":
        recordOf(context, keptAttempts, key, value);
        break;
      case "jobName/":
        this.#add(`${formatKey(key)} of job ${recordOf(context, storedId, key, value)}`, 1);
        break;
      case "superseded/":
        this.#add(formatKey(key), 1);
        break;
      case "outputWork/":
        if (recordOf(context, outputWork, key, value)?.action !== "release") break;
        this.#released = id;
        this.#add(formatKey(outputTreeKey(id)), -1);
        break;
      case "outputTree/": {
        const tree = recordOf(context, outputTree, key, value);
        if (tree === undefined) break;
        this.#add(formatKey(key), 1);
        this.#add(`the manifest of directory ${id}`, -tree.entries);
        if (this.#released === id) context.known.add(facts.lineage(tree.lineage));
        for (const total of treeTotals) {
          if (tree[total] > 0) context.relation.add(facts.outputTotal(id, total), tree[total]);
        }
        break;
      }
      case "outputCharge/": {
        const charge = recordOf(context, outputCharge, key, value);
        for (const directory of charge?.directories ?? []) this.#addUsage(directory, charge, -1);
        this.#charged.push(id);
        break;
      }
      case "outputUsage/":
        this.#addUsage(id, recordOf(context, outputUsage, key, value), 1);
        break;
      case "outputEntry/":
        recordOf(context, manifestEntry, key, value);
        this.#add(`the manifest of directory ${id}`, 1);
    }
  }

  #lineage(key: string, value: Uint8Array): void {
    // Do not report a record that cannot be decoded, because an earlier pass already has.
    const record = recordOf({ ...this.#context, report: () => undefined }, lineage, key, value);
    if (record === undefined) return;
    const { staged, diverged, hidden, owner, name, history } = record;
    const isArchived = history?.isArchived === true;
    const outputs = isArchived ? [] : record.outputs;
    if (hidden !== undefined) this.#context.tables.covered.add(hidden);
    const unpublished = [staged, diverged].flatMap((result) => result?.outputs ?? []);
    for (const { output } of unpublished) this.#unpublished.add(output.inode);
    for (const { inode, kind } of [...outputs, ...unpublished.map(({ output }) => output)]) {
      if (kind === "directory") this.#add(formatKey(outputTreeKey(inode)), -1);
    }
    const id = lineageOfKey(key);
    const job = `of job ${originOf(id, record)}`;
    const run = history?.run;
    if (run !== undefined) this.#add(`run ${id} ${job}`, -1);
    for (const tag of run?.tags ?? [])
      this.#add(`${formatKey(runTagKey(owner, tag))} of run ${id}`, -1);
    if (record.isSuperseded === true) {
      if (!isArchived || run === undefined) this.#add(formatKey(supersededKey(id)), -1);
      return;
    }
    this.#add(`version ${id} ${job}`, -1);
    if (name !== undefined) this.#names.add(`${formatKey(jobNameKey(owner, name))} ${job}`);
  }

  #addUsage(
    directory: InodeId,
    usage: { bytes: number; inodes: number } | undefined,
    sign: 1 | -1,
  ): void {
    for (const unit of ["bytes", "inodes"] as const) {
      this.#add(`the unpublished ${unit} of directory ${directory}`, sign * (usage?.[unit] ?? 0));
    }
  }

  end(): void {
    for (const id of this.#charged) {
      if (!this.#unpublished.has(id)) this.#add(`the quota charge of output ${id}`, 1);
    }
    for (const name of this.#names) this.#add(name, -1);
    for (const [subject, excess] of this.#excess) {
      const is = `has ${Math.abs(excess)} rows too ${excess > 0 ? "many" : "few"}`;
      const wanted = "the rows that the recorded jobs refer to";
      this.#context.report({ check: "lineages", subject, is, wanted });
    }
  }

  #add(subject: string, rows: number): void {
    addCount(this.#excess, subject, rows);
  }
}
