/** The operations of the "leases" workload, and the rules for their results. */
import { directoryLeaseMs, revokeAfterMs } from "../../src/rpc/protocol/directory-leases.ts";
import { type Operation, type Violation } from "../history.ts";

export type Action =
  /** Gives a name new content, or removes it (null). Changes of one name never overlap. */
  | {
      readonly kind: "change";
      readonly content: string | null;
      /** True if a `defer_commits` mount was not asked to sync the change. */
      readonly isQueued: boolean;
      /** True if the name keeps its inode. */
      readonly isInPlace: boolean;
    }
  /** Creates a file with O_EXCL. The output is its content, or null for EEXIST. */
  | { readonly kind: "claim"; readonly content: string }
  /** The output is the content, or null for ENOENT. */
  | { readonly kind: "read" }
  /** The output is the empty string if the name exists, or null. */
  | { readonly kind: "stat" | "list" }
  /** Creates or opens a directory. */
  | { readonly kind: "prepare" };

export type Input = Action & { readonly path: string; readonly mount: number };
export type LeaseOperation = Operation<Input, string | null>;

const nsPerMs = 1_000_000n;
/**
 * Without a lease, a mount and its kernel may each cache a lookup for a second. Listings and the
 * content of a file never lag.
 */
export const lookupLagMs = 2000;
/**
 * A queued change is visible only as long as its mount answers recalls. For this long after the
 * change, the lease cannot have been revoked. Half of the margin is left for clock drift.
 */
const unrevokedNs = BigInt(Math.floor((revokeAfterMs - directoryLeaseMs) / 2)) * nsPerMs;

export function checkLeases(history: readonly LeaseOperation[]): Violation<LeaseOperation>[] {
  return [...Map.groupBy(history, ({ input }) => input.path).values()].flatMap((operations) => {
    return [
      ...wrongClaims(operations),
      ...operations.flatMap((each) => wrongRead(each, operations)),
    ];
  });
}

function lostRace({ input, result }: LeaseOperation): boolean {
  return input.kind === "claim" && result.kind === "ok" && result.output === null;
}

function wrongClaims(all: readonly LeaseOperation[]): Violation<LeaseOperation>[] {
  const operations = all.filter(({ input }) => input.kind === "claim");
  if (operations.length === 0 || operations.some(({ result }) => result.kind !== "ok")) return [];
  const winners = operations.filter((each) => !lostRace(each)).length;
  if (winners === 1) return [];
  return [{ explanation: `${winners} mounts created the same file with O_EXCL`, operations }];
}

function wrongRead(
  read: LeaseOperation,
  all: readonly LeaseOperation[],
): Violation<LeaseOperation>[] {
  const { input, result } = read;
  if (result.kind !== "ok" || "content" in input || input.kind === "prepare") return [];
  const changes = all.filter((each) => "content" in each.input && !lostRace(each));
  const own = all.filter((each) => each.input.mount === input.mount);
  const begun = changes.filter(({ calledNs }) => calledNs < read.returnedNs);
  const latest = begun.findLast((change) => mustSee(read, change, own));
  // A claim that failed must never replace the winner's file.
  const open =
    latest?.input.kind === "claim" ? [] : begun.slice(latest ? begun.indexOf(latest) + 1 : 0);
  // A file is empty between its creation or truncation and its first commit.
  const allowed = [contentOf(latest), ...open.flatMap((change) => [contentOf(change), ""])];
  const seen = (content: string | null) => (input.kind === "read" ? content : content && "");
  if (allowed.map(seen).includes(result.output)) return [];
  const explanation = `${input.kind} on mount ${input.mount} contradicts the last completed change`;
  return [{ explanation, operations: [read, ...begun] }];
}

function contentOf(change: LeaseOperation | undefined): string | null {
  return change !== undefined && "content" in change.input ? change.input.content : null;
}

/** `own` are all operations of the reading mount on this name. */
function mustSee(
  read: LeaseOperation,
  change: LeaseOperation,
  own: readonly LeaseOperation[],
): boolean {
  const { input, result, calledNs, returnedNs } = change;
  const isQueued = input.kind === "change" && input.isQueued;
  if (result.kind !== "ok" || (isQueued && read.returnedNs > calledNs + unrevokedNs)) return false;
  const isExact =
    read.input.kind === "list" ||
    read.input.mount === input.mount ||
    (input.kind === "change" && input.isInPlace);
  if (returnedNs >= read.calledNs) return false;
  // The kernel's timeout starts when the reply arrives, which a paused mount sends late.
  const sinceNs = read.calledNs - BigInt(lookupLagMs) * nsPerMs;
  const mayHaveCached = (each: LeaseOperation) =>
    each.calledNs < returnedNs && (returnedNs >= sinceNs || each.returnedNs >= sinceNs);
  return isExact || !own.some(mayHaveCached);
}
