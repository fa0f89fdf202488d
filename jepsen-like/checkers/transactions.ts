/**
 * Transactions append unique elements to lists and read whole lists. The longest read of a list
 * gives its version order, and every other read must be a prefix of it.
 *
 * Source: K. Kingsbury, P. Alvaro, Elle: Inferring Isolation Anomalies from Experimental
 * Observations (2020).
 */
import { type Timed } from "../history.ts";

/** Elements of a list, in order. */
export interface Entry {
  readonly key: string;
  readonly elements: readonly string[];
}

/** Operations that take effect atomically. */
export interface Transaction extends Timed {
  readonly outcome: "ok" | "unknown" | "failed";
  readonly appends: readonly Entry[];
  readonly reads: readonly Entry[];
}

/** An anomaly, named as in the literature where possible. */
export interface Anomaly<Of extends Transaction> {
  readonly name: string;
  readonly explanation: string;
  readonly transactions: readonly Of[];
}

export interface Versions<Of extends Transaction> {
  /** All elements that a read showed, by list, in order. */
  readonly orders: ReadonlyMap<string, readonly string[]>;
  /** The transaction that appended each element, keyed by `wordOf`. */
  readonly writers: ReadonlyMap<string, Of>;
}

export function wordOf(key: string, element: string): string {
  return `${key} ${element}`;
}

export function versionsOf<Of extends Transaction>(transactions: readonly Of[]): Versions<Of> {
  const orders = new Map<string, readonly string[]>();
  for (const { key, elements } of transactions.flatMap(({ reads }) => reads)) {
    if (elements.length >= (orders.get(key)?.length ?? 0)) orders.set(key, elements);
  }
  const writers = new Map<string, Of>();
  for (const transaction of transactions) {
    for (const { key, elements } of transaction.appends) {
      for (const element of elements) writers.set(wordOf(key, element), transaction);
    }
  }
  return { orders, writers };
}

/** Finds anomalies that are evident from a single read. */
export function wrongReads<Of extends Transaction>(
  transactions: readonly Of[],
  versions: Versions<Of>,
): Anomaly<Of>[] {
  return transactions.flatMap((transaction) =>
    transaction.reads.flatMap((read) => {
      const found = validationErrorOf(read, transaction, versions);
      return found === undefined ? [] : [found];
    }),
  );
}

function validationErrorOf<Of extends Transaction>(
  { key, elements }: Entry,
  reader: Of,
  { orders, writers }: Versions<Of>,
): Anomaly<Of> | undefined {
  const writerOf = (element: string) => writers.get(wordOf(key, element));
  const anomaly = (name: string, explanation: string, ...others: Of[]) => ({
    name,
    explanation: `a read of ${key} ${explanation}`,
    transactions: [reader, ...others],
  });
  const strange = elements.find((element) => writerOf(element) === undefined);
  if (strange !== undefined) return anomaly("garbage", `has "${strange}", which nobody appended`);
  const before = new Set<string>();
  const twice = elements.find((element) => before.size === before.add(element).size);
  if (twice !== undefined) return anomaly("duplicate", `has "${twice}" twice`, writerOf(twice)!);
  const aborted = elements.find((element) => writerOf(element)!.outcome === "failed");
  if (aborted !== undefined) {
    return anomaly("G1a", `has "${aborted}", whose append had failed`, writerOf(aborted)!);
  }
  const order = orders.get(key)!;
  const i = elements.findIndex((element, at) => element !== order[at]);
  if (i >= 0) {
    return anomaly("incompatible order", `has "${elements[i]!}" where another has "${order[i]!}"`);
  }
  const last = elements.at(-1);
  const writer = last === undefined ? undefined : writerOf(last)!;
  const whole = writer?.appends.find((entry) => entry.key === key)?.elements;
  if (writer !== reader && whole !== undefined && whole.at(-1) !== last) {
    return anomaly("G1b", `ends in the middle of an append, at "${last!}"`, writer!);
  }
  return undefined;
}

/** Finds non-monotonic reads, in which a client saw less than before. */
export function shrinkingReads<Of extends Transaction>(transactions: readonly Of[]): Anomaly<Of>[] {
  const anomalies: Anomaly<Of>[] = [];
  for (const own of Map.groupBy(transactions, ({ client }) => client).values()) {
    const seen = new Map<string, { readonly length: number; readonly by: Of }>();
    for (const transaction of own.toSorted((a, b) => Number(a.calledNs - b.calledNs))) {
      for (const { key, elements } of transaction.reads) {
        const before = seen.get(key);
        if (before !== undefined && elements.length < before.length) {
          const lengths = `${elements.length} elements of ${key} after ${before.length}`;
          anomalies.push({
            name: "non-monotonic read",
            explanation: `a client read ${lengths}`,
            transactions: [transaction, before.by],
          });
        } else seen.set(key, { length: elements.length, by: transaction });
      }
    }
  }
  return anomalies;
}
