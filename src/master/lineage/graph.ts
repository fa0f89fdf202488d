/** Builds the dependency graph of the jobs upstream and downstream of a file or job. */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, LineageId } from "../../lib/ids.ts";
import type { LineageInfo, LineageNode } from "../../rpc/protocol/namespace.ts";
import type { Lineage } from "../state/core/model.ts";
import { inodeOf, lineageInfoOf, lineageOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { lineagesPage } from "../reads/listings.ts";
import { maySee, type Viewer } from "./visibility.ts";

/** Maximum number of jobs in a graph, which limits a response to a few megabytes. */
export const maxNodes = 10_000;
const pageLimit = 500;

/**
 * Returns the jobs upstream and downstream of a file or job, sorted by id. This is also dependency
 * order, because a job is recorded after the jobs that produce its inputs. The traversal stops at
 * jobs that the viewer may not see.
 * @throws WeirError `TooLarge`
 */
export async function graphOf(
  reader: StateReader,
  options: { readonly inode: InodeId } | { readonly lineage: LineageId },
  viewer: Viewer,
): Promise<LineageNode[]> {
  const producer =
    "lineage" in options ? options.lineage : inodeOf(reader, options.inode)?.lineageId;
  const downstream = new Set("inode" in options ? [options.inode] : []);
  const found = new Map<LineageId, LineageNode>();
  const add = (id: LineageId, record: Lineage | LineageInfo) => {
    if (found.size >= maxNodes) {
      throw new WeirError(
        "TooLarge",
        `Cannot show the graph: it has more than ${maxNodes} jobs; choose a file that fewer jobs read`,
      );
    }
    found.set(id, nodeOf(reader, viewer, id, record));
  };
  const open = producer === undefined ? [] : [producer];
  for (let id = open.pop(); id !== undefined; id = open.pop()) {
    const record = found.has(id) ? undefined : lineageOf(reader, id);
    if (record === undefined || !maySee(viewer, record)) continue;
    add(id, record);
    if (id === producer && "lineage" in options)
      for (const { inode } of record.outputs) downstream.add(inode);
    open.push(...found.get(id)!.parents);
  }
  for (let after = producer; ; ) {
    const { lineages, more } = await lineagesPage(reader, { after, limit: pageLimit });
    for (const lineage of lineages) {
      after = lineage.id;
      if (!maySee(viewer, lineage)) continue;
      if (!lineage.inputs.some(({ inode }) => downstream.has(inode))) continue;
      add(lineage.id, lineage);
      for (const { inode } of lineage.outputs) downstream.add(inode);
    }
    if (!more) break;
  }
  return [...found.values()].sort((a, b) => a.id - b.id);
}

/** Returns a job's graph node. `parents` defaults to the producers of its inputs. */
export function nodeOf(
  reader: StateReader,
  viewer: Viewer,
  id: LineageId,
  record: Lineage | LineageInfo,
  parents: readonly LineageId[] = producersOf(reader, record),
): LineageNode {
  const { state, outputs, attempts } = "running" in record ? lineageInfoOf(id, record) : record;
  const last = attempts.findLast(({ exitCode, error }) => exitCode === 0 && error === undefined);
  return {
    ...{ id, state, path: outputs[0]!.path, outputs: outputs.length },
    parents: parents.filter((parent) => maySee(viewer, lineageOf(reader, parent))),
    durationMs: last?.durationMs,
  };
}

function producersOf(reader: StateReader, { inputs }: Pick<Lineage, "inputs">): LineageId[] {
  const producers = inputs.flatMap(({ inode }) => inodeOf(reader, inode)?.lineageId ?? []);
  return [...new Set(producers)].sort((a, b) => a - b);
}
