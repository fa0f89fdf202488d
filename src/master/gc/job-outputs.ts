/**
 * Finds pending cleanup work for jobs' output directories, and for old job versions that a newer
 * version has superseded. Applies the retention policy to their kept outputs.
 */
import type { Command } from "../../rpc/protocol/commands.ts";
import type { StateReader } from "../metastore/types.ts";
import { inodeAtEnd, lineageOfKey, outputWorkRange, supersededRange } from "../state/core/keys.ts";
import { lineageOf } from "../state/core/lineage-queries.ts";
import { originOf, reasonToKeep, versionsOf } from "../state/lineage/outputs.ts";
import {
  isBeingCopied,
  isIrreplaceable,
  isPresent,
  keptOutputsOf,
  tagsOf,
} from "../state/lineage/runs.ts";
import { surplusRunsOf } from "../state/lineage/surplus-runs.ts";
import type { Lineage } from "../state/core/records/lineage.ts";
import type { LineageId } from "../../lib/ids.ts";

const pageSize = 32;

/** The default limits on the kept outputs of a job's replaced runs. */
export interface HistoryPolicy {
  readonly historyRuns: number;
  readonly historyAgeMs: number;
  /** Runs that cannot be recomputed have only this limit, and stay for `historyAgeMs` beyond it. */
  readonly historyBytes: number;
}

export class OutputCleanup {
  readonly #reader: StateReader;
  readonly #policy: HistoryPolicy;
  /**
   * The key at which the search for unneeded old job versions resumes. Some versions stay needed
   * indefinitely, so a search that always began at the first key might never get past them.
   */
  #from = supersededRange.from;
  /** By job, for one call of `next`, which may look at many runs of each. */
  readonly #surplus = new Map<LineageId, ReadonlyMap<LineageId, number>>();

  constructor(reader: StateReader, policy: HistoryPolicy) {
    this.#reader = reader;
    this.#policy = policy;
  }

  /** Returns the next commands, each of which needs a log entry of its own. */
  async next(clusterTimeMs: number): Promise<Command[]> {
    const reader = this.#reader;
    const work = await reader.iterate(outputWorkRange, pageSize);
    const commands = work.map(([key]): Command => ({ kind: "stepOutputs", root: inodeAtEnd(key) }));
    const page = await reader.iterate({ ...supersededRange, from: this.#from }, pageSize);
    this.#from = page[pageSize - 1]?.[0] ?? supersededRange.from;
    this.#surplus.clear();
    for (const [key] of page) {
      const lineage = lineageOfKey(key);
      const record = lineageOf(reader, lineage);
      const kind = record && this.#stepFor(lineage, record, clusterTimeMs);
      if (kind !== undefined) commands.push({ kind, lineage });
    }
    return commands;
  }

  #stepFor(id: LineageId, record: Lineage, nowMs: number) {
    const reader = this.#reader;
    const isTagged = tagsOf(record).length > 0;
    // An output that the next version no longer declares is still at its path, and counts as kept.
    const hasOutputs = record.outputs.some((output) => isPresent(reader, id, output));
    if (hasOutputs && (isTagged || !this.#isExpired(id, record, nowMs))) return undefined;
    if (isBeingCopied(reader, id, record)) return undefined;
    if (keptOutputsOf(reader, record).length > 0) return isTagged ? undefined : "expireRun";
    if (reasonToKeep(reader, id, record) !== undefined) return undefined;
    if (record.history?.run === undefined) return "deleteLineage";
    return record.running === undefined ? "archiveRun" : undefined;
  }

  #isExpired(id: LineageId, record: Lineage, nowMs: number): boolean {
    const reader = this.#reader;
    const { current, runs = [] } = versionsOf(reader, id, record) ?? {};
    const run = record.history?.run;
    if (current === undefined || run === undefined) return true;
    const { historyRuns, historyAgeMs } = this.#policy;
    const isUnique = isIrreplaceable(reader, record);
    if (isUnique && nowMs - this.#surplusSinceMs(id, record) >= historyAgeMs) return true;
    const {
      keepRuns = isUnique ? Infinity : historyRuns,
      keepMs = isUnique ? Infinity : historyAgeMs,
    } = lineageOf(reader, current)!.job;
    const { source, original = id } = record.history!;
    // A copy has proved that its source was whole, and one kept set of these outputs is enough.
    const copied = source && lineageOf(reader, source);
    const isSame = copied && (copied.history?.original ?? source) === original;
    if (isSame && keptOutputsOf(reader, copied).length === copied.outputs.length) return true;
    if (keepRuns === Infinity && keepMs === Infinity) return false;
    // Both limits count from the last time that these outputs, or a copy of them, were replaced.
    let { replacedAtMs = nowMs } = run;
    const newer = new Set<LineageId>();
    for (const each of runs.filter((each) => each > id && each !== current)) {
      const { history } = lineageOf(reader, each)!;
      const other = history?.original ?? each;
      if (other === original) {
        replacedAtMs = history?.run?.replacedAtMs ?? replacedAtMs;
        newer.clear();
      } else if (!this.#isTagged(each) && !this.#isTagged(other)) newer.add(other);
    }
    newer.delete(lineageOf(reader, current)!.history?.original ?? current);
    return nowMs - replacedAtMs >= keepMs || newer.size >= keepRuns;
  }

  /** Returns Infinity if the run is within the limits. */
  #surplusSinceMs(id: LineageId, record: Lineage): number {
    const job = originOf(id, record);
    const surplus =
      this.#surplus.get(job) ??
      surplusRunsOf(this.#reader, { id, record }, this.#policy.historyBytes);
    this.#surplus.set(job, surplus);
    return surplus.get(id) ?? Infinity;
  }

  #isTagged(id: LineageId): boolean {
    return tagsOf(lineageOf(this.#reader, id) ?? {}).length > 0;
  }
}
