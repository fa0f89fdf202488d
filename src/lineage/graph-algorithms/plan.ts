/**
 * Plans the jobs that recompute missing files, whether lost, evicted, freed or never produced.
 *
 * A file has at most one producer, so the minimal plan is unique: the producers of the missing
 * files and, recursively, of their missing inputs.
 */
import type { InodeId, LineageId } from "../../lib/ids.ts";
import {
  buildGraph,
  type LineageGraph,
  type LineageNode,
  parentsOf,
  topologicalOrder,
} from "./graph.ts";

export interface PlanStep {
  readonly lineage: LineageId;
  /** Prerequisite steps in ascending order. Independent steps may run concurrently. */
  readonly after: readonly LineageId[];
}

export type Plan =
  | { readonly ok: true /** In topological order. */; readonly steps: readonly PlanStep[] }
  | {
      readonly ok: false;
      /** The file that cannot be recomputed. */
      readonly inode: InodeId;
      /** `noProducer`: no recorded job produces the file. `cycle`: the file depends on itself. */
      readonly reason: "noProducer" | "cycle";
      /** Dependency path from the requested file to `inode`, inclusive. */
      readonly chain: readonly InodeId[];
    };

/** Returns the minimal plan that restores `targets`. It is empty if no file is missing. */
export function planRecovery(
  graph: LineageGraph,
  targets: readonly InodeId[],
  isMissing: (inode: InodeId) => boolean,
): Plan {
  const needed = new Set<LineageId>();
  /** Maps each file to the file that needs it, or to undefined if it was requested directly. */
  const neededFor = new Map<InodeId, InodeId | undefined>();
  const open = targets.map((inode) => ({ inode, parent: undefined as InodeId | undefined }));
  for (let next = open.shift(); next !== undefined; next = open.shift()) {
    const { inode, parent } = next;
    if (neededFor.has(inode) || !isMissing(inode)) continue;
    neededFor.set(inode, parent);
    const producer = graph.producerOf.get(inode);
    if (producer === undefined) {
      return { ok: false, inode, reason: "noProducer", chain: chainTo(inode, neededFor) };
    }
    if (needed.has(producer)) continue;
    needed.add(producer);
    for (const input of graph.nodes.get(producer)!.inputs)
      open.push({ inode: input, parent: inode });
  }
  const part = buildGraph([...needed].map((id) => missingPart(graph, id, isMissing)));
  const { order, cyclic } = topologicalOrder(part);
  if (cyclic.length > 0) {
    const inode = part.nodes.get(cyclic[0]!)!.outputs.find((each) => neededFor.has(each))!;
    return { ok: false, inode, reason: "cycle", chain: chainTo(inode, neededFor) };
  }
  return { ok: true, steps: order.map((id) => ({ lineage: id, after: parentsOf(part, id) })) };
}

/**
 * Returns a job's graph node, reduced to the inputs that are missing and the outputs that still
 * belong to this job. Available inputs are left out because the job need not wait for them: their
 * content stays the same even if the job that produced them is rerun.
 */
function missingPart(
  graph: LineageGraph,
  id: LineageId,
  isMissing: (inode: InodeId) => boolean,
): LineageNode {
  const { inputs, outputs } = graph.nodes.get(id)!;
  return {
    id,
    inputs: inputs.filter(isMissing),
    outputs: outputs.filter((output) => graph.producerOf.get(output) === id),
  };
}

function chainTo(
  inode: InodeId,
  neededFor: ReadonlyMap<InodeId, InodeId | undefined>,
): readonly InodeId[] {
  const chain: InodeId[] = [];
  for (let at: InodeId | undefined = inode; at !== undefined; at = neededFor.get(at)) {
    chain.unshift(at);
  }
  return chain;
}
