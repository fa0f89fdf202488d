/** Finds dependency cycles, each of which proves that no serial order exists. */
import type { Dependency, Edge, Graph } from "./dependencies.ts";

/** Which edges count. */
type Filter = (edge: Edge) => boolean;

/** Maximum number of cycles examined in the search for a short one. */
const maxStarts = 200;

/** Returns a short cycle of the most severe kind for each strongly connected component. */
export function cyclesIn(graph: Graph): readonly (readonly Edge[])[] {
  return knotsOf(graph, () => true).map((knot) => {
    const inside = new Set(knot);
    const within =
      (...kinds: Dependency[]): Filter =>
      ({ to, kind }) =>
        inside.has(to) && kinds.includes(kind);
    return (
      shortestCycle(graph, knot, within("ww", "real-time")) ??
      shortestCycle(graph, knot, within("ww", "wr", "real-time")) ??
      cycleByOneRw(graph, knot, within("ww", "wr", "real-time"), inside) ??
      shortestCycle(graph, knot, within("ww", "wr", "rw", "real-time"))!
    );
  });
}

/**
 * Classifies a cycle as G0, G1c, G-single or G2 (Adya, Elle), with `-realtime` if it violates only
 * real-time order.
 */
export function nameOf(cycle: readonly Edge[]): string {
  const count = (kind: Dependency) => cycle.filter((edge) => edge.kind === kind).length;
  const suffix = count("real-time") > 0 ? "-realtime" : "";
  if (count("rw") > 1) return `G2${suffix}`;
  if (count("rw") === 1) return `G-single${suffix}`;
  return `${count("wr") > 0 ? "G1c" : "G0"}${suffix}`;
}

function shortestCycle(
  graph: Graph,
  nodes: readonly number[],
  filter: Filter,
): readonly Edge[] | undefined {
  const inside = new Set(nodes);
  const starts = knotsOf(graph, filter, nodes).flat();
  let shortest: readonly Edge[] | undefined;
  for (const start of starts.slice(0, maxStarts)) {
    const path = pathBetween(graph, start, start, (edge) => inside.has(edge.to) && filter(edge));
    if (path !== undefined && path.length < (shortest?.length ?? Infinity)) shortest = path;
    if (shortest?.length === 2) break;
  }
  return shortest;
}

/** Finds a cycle with exactly one `rw` edge. */
function cycleByOneRw(
  graph: Graph,
  nodes: readonly number[],
  others: Filter,
  inside: ReadonlySet<number>,
): readonly Edge[] | undefined {
  const edges = nodes.flatMap((node) =>
    graph[node]!.filter(({ kind, to }) => kind === "rw" && inside.has(to)),
  );
  let shortest: readonly Edge[] | undefined;
  for (const edge of edges.slice(0, maxStarts)) {
    const back = pathBetween(graph, edge.to, edge.from, others);
    if (back !== undefined && back.length + 1 < (shortest?.length ?? Infinity)) {
      shortest = [edge, ...back];
    }
  }
  return shortest;
}

/** Finds a shortest path of at least one edge. */
function pathBetween(
  graph: Graph,
  from: number,
  to: number,
  filter: Filter,
): readonly Edge[] | undefined {
  const cameBy = new Map<number, Edge>();
  let border = [from];
  while (border.length > 0 && !cameBy.has(to)) {
    const next: number[] = [];
    for (const edge of border.flatMap((node) => graph[node]!)) {
      if (cameBy.has(edge.to) || !filter(edge)) continue;
      cameBy.set(edge.to, edge);
      next.push(edge.to);
    }
    border = next;
  }
  if (!cameBy.has(to)) return undefined;
  const path: Edge[] = [];
  let node = to;
  do {
    const edge = cameBy.get(node)!;
    path.unshift(edge);
    node = edge.from;
  } while (node !== from);
  return path;
}

/**
 * Strongly connected components of two nodes or more.
 *
 * Source: R. Tarjan, Depth-first search and linear graph algorithms (1972), without recursion:
 * histories are long.
 */
function knotsOf(graph: Graph, filter: Filter, nodes: Iterable<number> = graph.keys()): number[][] {
  const order = new Map<number, number>();
  const lowest = new Map<number, number>();
  const open: number[] = [];
  const isOpen = new Set<number>();
  const knots: number[][] = [];
  const lower = (node: number, to: number) => lowest.set(node, Math.min(lowest.get(node)!, to));
  for (const root of nodes) {
    if (order.has(root)) continue;
    const path: { readonly node: number; next: number }[] = [];
    const enter = (node: number) => {
      order.set(node, order.size);
      lowest.set(node, order.get(node)!);
      open.push(node);
      isOpen.add(node);
      path.push({ node, next: 0 });
    };
    enter(root);
    for (let top = path.at(-1); top !== undefined; top = path.at(-1)) {
      const edge = graph[top.node]![top.next++];
      if (edge === undefined) {
        path.pop();
        const above = path.at(-1);
        if (above !== undefined) lower(above.node, lowest.get(top.node)!);
        if (lowest.get(top.node) !== order.get(top.node)) continue;
        const knot = open.splice(open.lastIndexOf(top.node));
        for (const node of knot) isOpen.delete(node);
        if (knot.length > 1) knots.push(knot);
      } else if (filter(edge)) {
        if (!order.has(edge.to)) enter(edge.to);
        else if (isOpen.has(edge.to)) lower(top.node, order.get(edge.to)!);
      }
    }
  }
  return knots;
}
