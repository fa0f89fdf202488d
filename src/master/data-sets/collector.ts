/**
 * Removes the generations that nothing uses, and the rows that a mount had before it became a data set.
 * The previous generation is only closed (state/mounts/rollback.ts). Runs for one leader term.
 *
 * Opening a file of a data set asks no master, so clients report the generations that they use, a few
 * times in each grace period. Only the leader's memory has those times. A new leader therefore starts
 * every grace period again.
 */
import type { InodeId, LineageId } from "../../lib/ids.ts";
import { recordsOf } from "../lineage/graph.ts";
import type { StateReader } from "../metastore/types.ts";
import { namesBelow } from "../reads/listings.ts";
import { type LeaderContext, repeatWhileLeading } from "../runtime/leader-loop.ts";
import { dataSetsOf, type GenerationOf } from "../state/core/data-sets.ts";
import { clusterOf, inodeOf } from "../state/core/queries.ts";
import { lineageOf } from "../state/core/lineage-queries.ts";
import { replacedGenerations } from "../state/mounts/generations.ts";
import { isKeptForRollback } from "../state/mounts/rollback.ts";
import { maxHiddenEntries } from "../state/commands/removal/hidden-entries.ts";
import { GenerationReaders } from "./readers.ts";

const maxPauseMs = 10_000;

export class GenerationCollector {
  readonly readers: GenerationReaders;
  readonly #options: LeaderContext;
  readonly #graceMs: number;
  /** When each replaced generation, or root with hidden rows, was first seen or last used. */
  #usedMs = new Map<InodeId, number>();
  /** For a replaced generation: a run that has read it. It saves a scan of all runs at each step. */
  #runs = new Map<InodeId, LineageId>();

  constructor(options: LeaderContext, graceMs: number) {
    this.#options = options;
    this.#graceMs = graceMs;
    this.readers = new GenerationReaders(options.clock, graceMs);
    void repeatWhileLeading(options, {
      operation: "Cannot remove unused generations",
      pauseMs: Math.min(maxPauseMs, Math.max(100, graceMs / 4)),
      step: () => this.#step(),
    });
  }

  use(firsts: readonly InodeId[]): void {
    const nowMs = this.#options.clock.monotonicMs();
    for (const first of firsts) if (this.#usedMs.has(first)) this.#usedMs.set(first, nowMs);
  }

  async #step(): Promise<void> {
    const { reader, propose, clock, leaderTerm } = this.#options;
    const isKept = (found: GenerationOf) =>
      clusterOf(reader)!.version >= 18 && isKeptForRollback(found);
    const replaced = replacedGenerations(reader).filter(
      (found) => !isKept(found) || found.generation.isClosed !== true,
    );
    const converted = dataSetsOf(reader).filter(
      ({ root }) => inodeOf(reader, root)!.childCount > 0,
    );
    const ids = [
      ...replaced.map((each) => each.generation.first),
      ...converted.map(({ root }) => root),
    ];
    this.#usedMs = new Map(ids.map((id) => [id, this.#usedMs.get(id) ?? clock.monotonicMs()]));
    const isIdle = (id: InodeId) => clock.monotonicMs() - this.#usedMs.get(id)! >= this.#graceMs;
    const isFree = (first: InodeId) => {
      const run = this.#runs.get(first);
      return isIdle(first) && (run === undefined || lineageOf(reader, run) === undefined);
    };
    if (replaced.some(({ generation }) => isFree(generation.first))) {
      this.#runs = await runsByGeneration(reader);
      for (const found of replaced) {
        const { mount, generation } = found;
        const kind = isKept(found) ? "closeGeneration" : "dropGeneration";
        const command = { kind, mount: mount.id, number: generation.number } as const;
        if (isFree(generation.first)) await propose([command], leaderTerm.signal);
      }
    }
    for (const { id: mount, root } of converted) {
      for (let isLeft = isIdle(root); isLeft;) {
        const names = (await namesBelow(reader, root, maxHiddenEntries)).map(({ name }) => name);
        const command = { kind: "dropHiddenEntries", mount, names } as const;
        isLeft = names.length > 0 && (await propose([command], leaderTerm.signal))[0]!.ok;
      }
    }
  }
}

/** Returns one recorded run for each generation that any has read. */
export async function runsByGeneration(reader: StateReader): Promise<Map<InodeId, LineageId>> {
  const runs = new Map<InodeId, LineageId>();
  for await (const [id, { inputs }] of recordsOf(reader))
    for (const { indexed } of inputs) if (indexed !== undefined) runs.set(indexed.first, id);
  return runs;
}
