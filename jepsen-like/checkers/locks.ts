/**
 * Checks mutual exclusion. A client certainly holds a lock from the grant until the start of its
 * last successful operation in that session, because masters reject requests from expired sessions.
 * These intervals must not overlap for conflicting locks.
 */
import { type Operation, type Violation } from "../history.ts";

export interface WantedLock {
  readonly file: string;
  readonly family: "flock" | "fcntl";
  readonly isExclusive: boolean;
  /** The bytes [from, to). */
  readonly from: number;
  readonly to: number;
}

/** Each lock acquisition has a unique id. */
export type LocksInput =
  | ({ readonly kind: "lock"; readonly hold: string } & WantedLock)
  /** An operation in the lock's session. */
  | { readonly kind: "use"; readonly hold: string }
  | { readonly kind: "unlock"; readonly hold: string };

export type LocksOutput =
  | { readonly kind: "done" }
  /** Another client holds the lock. */
  | { readonly kind: "refused"; readonly code: string };

type Op = Operation<LocksInput, LocksOutput>;

/** A lock that was certainly held during [fromNs, toNs]. */
interface Hold extends WantedLock {
  readonly fromNs: bigint;
  readonly toNs: bigint;
  readonly acquired: Op;
  readonly last: Op;
}

export function checkLocks(history: readonly Op[]): Violation<Op>[] {
  const holds = [...Map.groupBy(history, ({ input }) => input.hold).values()].flatMap(holdOf);
  const violations: Violation<Op>[] = [];
  for (const ofFile of Map.groupBy(holds, ({ file, family }) => `${family} ${file}`).values()) {
    let present: Hold[] = [];
    for (const hold of ofFile.toSorted((a, b) => Number(a.fromNs - b.fromNs))) {
      present = present.filter(({ toNs }) => toNs > hold.fromNs);
      const other = present.find((each) => exclude(each, hold));
      if (other !== undefined) {
        const explanation = `two clients had locks on ${hold.file} that exclude each other`;
        const operations = [hold.acquired, other.acquired, other.last];
        violations.push({ explanation, operations });
      }
      present.push(hold);
    }
  }
  return violations;
}

function holdOf(operations: readonly Op[]): Hold[] {
  const done = operations.filter(
    ({ result }) => result.kind === "ok" && result.output.kind === "done",
  );
  const acquired = done.find(({ input }) => input.kind === "lock");
  if (acquired?.input.kind !== "lock") return [];
  const last = done.reduce((a, b) => (b.calledNs > a.calledNs ? b : a));
  if (last === acquired) return [];
  const { file, family, isExclusive, from, to } = acquired.input;
  const between = { fromNs: acquired.returnedNs, toNs: last.calledNs };
  return [{ file, family, isExclusive, from, to, ...between, acquired, last }];
}

function exclude(a: WantedLock, b: WantedLock): boolean {
  return (a.isExclusive || b.isExclusive) && a.from < b.to && b.from < a.to;
}
