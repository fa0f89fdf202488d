/**
 * Finds pending cleanup work for jobs' output directories, and for old job versions that a newer
 * version has superseded.
 */
import type { Command } from "../../rpc/protocol/commands.ts";
import type { StateReader } from "../metastore/types.ts";
import { inodeAtEnd, lineageOfKey, outputWorkRange, supersededRange } from "../state/core/keys.ts";
import { lineageOf } from "../state/core/queries.ts";
import { reasonToKeep } from "../state/lineage/outputs.ts";

const pageSize = 32;

export class OutputCleanup {
  readonly #reader: StateReader;
  /**
   * The key at which the search for unneeded old job versions resumes. Some versions stay needed
   * indefinitely, so a search that always began at the first key might never get past them.
   */
  #from = supersededRange.from;

  constructor(reader: StateReader) {
    this.#reader = reader;
  }

  /** Returns the next commands, each of which needs a log entry of its own. */
  async next(): Promise<Command[]> {
    const reader = this.#reader;
    const work = await reader.iterate(outputWorkRange, pageSize);
    const commands = work.map(([key]): Command => ({ kind: "stepOutputs", root: inodeAtEnd(key) }));
    const page = await reader.iterate({ ...supersededRange, from: this.#from }, pageSize);
    this.#from = page[pageSize - 1]?.[0] ?? supersededRange.from;
    for (const [key] of page) {
      const lineage = lineageOfKey(key);
      const record = lineageOf(reader, lineage);
      if (record === undefined || reasonToKeep(reader, lineage, record) !== undefined) continue;
      commands.push({ kind: "deleteLineage", lineage });
    }
    return commands;
  }
}
