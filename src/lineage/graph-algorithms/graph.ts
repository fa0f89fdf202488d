/**
 * The dependency graph of lineages (recorded jobs). A job depends on the jobs that produce its
 * input files, and a file has at most one producer.
 *
 * Invariants
 * 1. Results do not depend on the order of the records, because jobs are visited in id order.
 * 2. If several records list a file as an output, the one with the highest id is its producer.
 */
import { addToGroup } from "../../lib/collections/groups.ts";
import type { InodeId, LineageId } from "../../lib/ids.ts";

export interface LineageNode {
  readonly id: LineageId;
  readonly inputs: readonly InodeId[];
  readonly outputs: readonly InodeId[];
}

export interface LineageGraph {
  /** All jobs in the graph, in ascending id order. */
  readonly nodes: ReadonlyMap<LineageId, LineageNode>;
  /** The lineage that produces each file. */
  readonly producerOf: ReadonlyMap<InodeId, LineageId>;
  /** For each file, the ids of the jobs that read it, in ascending order. */
  readonly readersOf: ReadonlyMap<InodeId, readonly LineageId[]>;
}

export function buildGraph(records: Iterable<LineageNode>): LineageGraph {
  const sorted = [...records].sort((a, b) => a.id - b.id);
  const nodes = new Map(sorted.map((node) => [node.id, node]));
  const producerOf = new Map<InodeId, LineageId>();
  const readersOf = new Map<InodeId, LineageId[]>();
  for (const node of nodes.values()) {
    for (const output of node.outputs) producerOf.set(output, node.id);
    for (const input of new Set(node.inputs)) {
      addToGroup(readersOf, input, node.id);
    }
  }
  return { nodes, producerOf, readersOf };
}

/** Returns the lineages that produce inputs of `id`, in ascending order. */
export function parentsOf(graph: LineageGraph, id: LineageId): LineageId[] {
  const parents = new Set<LineageId>();
  for (const input of graph.nodes.get(id)?.inputs ?? []) {
    const producer = graph.producerOf.get(input);
    if (producer !== undefined) parents.add(producer);
  }
  return [...parents].sort((a, b) => a - b);
}

/** Returns the ids of the jobs that read outputs of job `id`, in ascending order. */
export function childrenOf(graph: LineageGraph, id: LineageId): LineageId[] {
  const children = new Set<LineageId>();
  for (const output of graph.nodes.get(id)?.outputs ?? []) {
    if (graph.producerOf.get(output) !== id) continue;
    for (const reader of graph.readersOf.get(output) ?? []) children.add(reader);
  }
  return [...children].sort((a, b) => a - b);
}

/**
 * Sorts lineages with producers first, breaking ties by id. `cyclic` lists those that cannot be
 * sorted because they are on a cycle or depend on one.
 */
export function topologicalOrder(graph: LineageGraph): {
  readonly order: readonly LineageId[];
  readonly cyclic: readonly LineageId[];
} {
  const waiting = new Map<LineageId, number>();
  for (const id of graph.nodes.keys()) waiting.set(id, parentsOf(graph, id).length);
  const order: LineageId[] = [];
  let ready = [...waiting.keys()].filter((id) => waiting.get(id) === 0);
  while (ready.length > 0) {
    const at = ready.shift()!;
    order.push(at);
    waiting.delete(at);
    const freed: LineageId[] = [];
    for (const child of childrenOf(graph, at)) {
      const left = waiting.get(child)! - 1;
      waiting.set(child, left);
      if (left === 0) freed.push(child);
    }
    if (freed.length > 0) ready = [...ready, ...freed].sort((a, b) => a - b);
  }
  return { order, cyclic: [...waiting.keys()] };
}
