/** Checks list-append transactions for strict serializability and classifies anomalies. */
import { cyclesIn, nameOf } from "./cycles.ts";
import { dependenciesOf, type Edge } from "./dependencies.ts";
import {
  type Anomaly,
  shrinkingReads,
  type Transaction,
  versionsOf,
  wordOf,
  wrongReads,
} from "./transactions.ts";

/** Returns the anomalies in a history, or none if it is strictly serializable. */
export function checkAppends<Of extends Transaction>(history: readonly Of[]): Anomaly<Of>[] {
  const versions = versionsOf(history);
  const wrong = [...wrongReads(history, versions), ...shrinkingReads(history)];
  const seen = new Set(
    [...versions.orders].flatMap(([key, order]) => order.map((element) => wordOf(key, element))),
  );
  // A transaction with an unknown outcome counts only if a read observed it.
  const effective = history.filter(
    ({ outcome, appends }) =>
      outcome === "ok" ||
      (outcome === "unknown" &&
        appends.some(({ key, elements }) =>
          elements.some((element) => seen.has(wordOf(key, element))),
        )),
  );
  const cycles = cyclesIn(dependenciesOf(effective, versions));
  return [
    ...wrong,
    ...cycles.map((cycle) => ({
      name: nameOf(cycle),
      explanation: cycle.map((edge, i) => reasonOf(edge, i, cycle.length)).join("; "),
      transactions: cycle.map(({ from }) => effective[from]!),
    })),
  ];
}

/** Explains why a transaction in the cycle precedes the next. The text numbers them from 1. */
function reasonOf({ kind, key }: Edge, i: number, length: number): string {
  const [one, next] = [`(${i + 1})`, `(${((i + 1) % length) + 1})`];
  const list = key ?? "";
  switch (kind) {
    case "ww":
      return `${next} appended to ${list} behind ${one}`;
    case "wr":
      return `${next} read what ${one} had appended to ${list}`;
    case "rw":
      return `${one} did not see what ${next} appended to ${list}`;
    case "real-time":
      return `${one} had returned before ${next} was called`;
  }
}
