/** How recorded jobs hang together: those that make the inputs of one, and those that read what it makes. */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, LineageId } from "../../lib/ids.ts";
import type { LineageInfo, LineageNode } from "../../rpc/protocol/namespace.ts";
import type { Lineage } from "../state/core/model.ts";
import { inodeOf, lineageInfoOf, lineageOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { lineagesPage } from "../reads/listings.ts";

/** Some MB in an answer. */
const maxNodes = 10_000;
const pageLimit = 500;

/**
 * What a file, or all that a lineage makes, depends on, and what depends on that: ascending, each behind those that make its
 * inputs. A lineage is recorded after those that make its inputs, so one pass over the later ones finds what depends on it.
 * @throws WeirError `TooLarge`
 */
export async function graphOf(
  reader: StateReader,
  options: { readonly inode: InodeId } | { readonly lineage: LineageId },
): Promise<LineageNode[]> {
  const maker = "lineage" in options ? options.lineage : inodeOf(reader, options.inode)?.lineageId;
  const made = new Set("inode" in options ? [options.inode] : []);
  const found = new Map<LineageId, LineageNode>();
  const add = (id: LineageId, record: Lineage | LineageInfo) => {
    if (found.size >= maxNodes) {
      throw new WeirError(
        "TooLarge",
        `Cannot show the graph: it has more than ${maxNodes} jobs; that of a file which fewer read is smaller`,
      );
    }
    found.set(id, nodeOf(reader, id, record));
  };
  const open = maker === undefined ? [] : [maker];
  for (let id = open.pop(); id !== undefined; id = open.pop()) {
    const record = found.has(id) ? undefined : lineageOf(reader, id);
    if (record === undefined) continue;
    add(id, record);
    if (id === maker && "lineage" in options)
      for (const { inode } of record.outputs) made.add(inode);
    open.push(...found.get(id)!.parents);
  }
  for (let after = maker; ; ) {
    const { lineages, more } = await lineagesPage(reader, { after, limit: pageLimit });
    for (const lineage of lineages) {
      after = lineage.id;
      if (!lineage.inputs.some(({ inode }) => made.has(inode))) continue;
      add(lineage.id, lineage);
      for (const { inode } of lineage.outputs) made.add(inode);
    }
    if (!more) break;
  }
  return [...found.values()].sort((a, b) => a.id - b.id);
}

/** `parents`: those that make its inputs, unless others are given. */
export function nodeOf(
  reader: StateReader,
  id: LineageId,
  record: Lineage | LineageInfo,
  parents: readonly LineageId[] = makersOf(reader, record),
): LineageNode {
  const { state, outputs, attempts } = "running" in record ? lineageInfoOf(id, record) : record;
  const last = attempts.findLast(({ exitCode, error }) => exitCode === 0 && error === undefined);
  return {
    ...{ id, state, parents, path: outputs[0]!.path, outputs: outputs.length },
    durationMs: last?.durationMs,
  };
}

function makersOf(reader: StateReader, { inputs }: Pick<Lineage, "inputs">): LineageId[] {
  const makers = inputs.flatMap(({ inode }) => inodeOf(reader, inode)?.lineageId ?? []);
  return [...new Set(makers)].sort((a, b) => a - b);
}
