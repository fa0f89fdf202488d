/**
 * Builds the dependency graph. Nodes are transaction indexes, and each edge records why one
 * transaction precedes another. See transactions.ts for the source.
 */
import { type Transaction, type Versions, wordOf } from "./transactions.ts";

/**
 * For an edge from A to B: `ww`, B appended directly after A; `wr`, B's read ended with A's append;
 * `rw`, A's read missed B's append; `real-time`, B started after A returned.
 */
export type Dependency = "ww" | "wr" | "rw" | "real-time";

export interface Edge {
  readonly from: number;
  readonly to: number;
  readonly kind: Dependency;
  /** The list that causes the dependency. */
  readonly key?: string;
}

/** Outgoing edges by transaction index. */
export type Graph = readonly (readonly Edge[])[];

export function dependenciesOf<Of extends Transaction>(
  transactions: readonly Of[],
  { orders, writers }: Versions<Of>,
): Graph {
  const graph: Edge[][] = transactions.map(() => []);
  const places = new Map(transactions.map((transaction, i) => [transaction, i]));
  const placeOf = (key: string, element: string | undefined) =>
    element === undefined ? undefined : places.get(writers.get(wordOf(key, element))!);
  const add = (edge: Omit<Edge, "from" | "to">, from: number | undefined, to?: number) => {
    if (from !== undefined && to !== undefined && from !== to)
      graph[from]!.push({ ...edge, from, to });
  };
  const unseen = unseenAppends(transactions, orders);
  for (const [key, order] of orders) {
    for (let i = 1; i < order.length; i++) {
      add({ kind: "ww", key }, placeOf(key, order[i - 1]), placeOf(key, order[i]));
    }
    for (const to of unseen.get(key) ?? []) {
      add({ kind: "ww", key }, placeOf(key, order.at(-1)), to);
    }
  }
  for (const [i, { reads }] of transactions.entries()) {
    for (const { key, elements } of reads) {
      add({ kind: "wr", key }, placeOf(key, elements.at(-1)), i);
      const order = orders.get(key)!;
      if (elements.length < order.length) {
        add({ kind: "rw", key }, i, placeOf(key, order[elements.length]));
      } else for (const to of unseen.get(key) ?? []) add({ kind: "rw", key }, i, to);
    }
  }
  addRealTime(transactions, graph);
  return graph;
}

/** Finds acknowledged appends that no read saw. They must follow all observed appends. */
function unseenAppends(
  transactions: readonly Transaction[],
  orders: ReadonlyMap<string, readonly string[]>,
): ReadonlyMap<string, readonly number[]> {
  const seen = new Set(
    [...orders].flatMap(([key, order]) => order.map((element) => wordOf(key, element))),
  );
  const unseen = new Map<string, number[]>();
  for (const [i, { outcome, appends }] of transactions.entries()) {
    if (outcome !== "ok") continue;
    for (const { key, elements } of appends) {
      if (elements.every((element) => seen.has(wordOf(key, element)))) continue;
      unseen.set(key, [...(unseen.get(key) ?? []), i]);
    }
  }
  return unseen;
}

/**
 * Adds the transitive reduction of real-time order. A transaction without a response may take
 * effect at any later time, so it precedes nothing.
 */
function addRealTime(transactions: readonly Transaction[], graph: Edge[][]): void {
  const moments = transactions
    .flatMap(({ calledNs, returnedNs, outcome }, i) => [
      { at: calledNs, i, isCall: true },
      ...(outcome === "ok" ? [{ at: returnedNs, i, isCall: false }] : []),
    ])
    .toSorted((a, b) => Number(a.at - b.at) || Number(b.isCall) - Number(a.isCall));
  const latest = new Set<number>();
  const before = new Map<number, readonly number[]>();
  for (const { i, isCall } of moments) {
    if (isCall) {
      before.set(i, [...latest]);
      for (const from of latest) graph[from]!.push({ from, to: i, kind: "real-time" });
    } else {
      for (const each of before.get(i)!) latest.delete(each);
      before.delete(i);
      latest.add(i);
    }
  }
}
