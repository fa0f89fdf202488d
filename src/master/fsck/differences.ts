/** Turns mismatches between indexes and primary records into fsck findings. Pure. */
import type { InodeId } from "../../lib/ids.ts";
import { formatKey } from "./check-context.ts";
import { describeCodeDifference } from "./code-rows.ts";
import { describeMultipartDifference } from "./multipart-rows.ts";
import type { Found } from "./finding.ts";
import type { Difference } from "./relation.ts";
import { describeRetentionDifference } from "./retention-rows.ts";

/** Yields one finding per difference, in order. */
export function* describeDifferences(differences: readonly Difference[]): Generator<Found, void> {
  for (const { fact, excess } of differences) {
    const [kind, inode, ...rest] = fact.split("\0");
    if (kind === "code") {
      yield describeCodeDifference(inode!, rest[0]!, excess);
      continue;
    }
    if (kind === "multipart") {
      yield describeMultipartDifference(inode!, excess);
      continue;
    }
    if (kind === "retention") {
      yield describeRetentionDifference(inode!, excess);
      continue;
    }
    const found = describe(kind!, rest, excess);
    yield { ...found, inode: Number(inode) as InodeId, subject: `inode ${inode!}` };
  }
}

function describe(
  kind: string,
  rest: readonly string[],
  excess: number,
): Pick<Found, "check" | "is" | "wanted"> {
  const mismatch = (check: Found["check"], onlyInIndex: string, onlyInRecord: string) => {
    return { check, is: excess > 0 ? onlyInIndex : onlyInRecord, wanted: "matching records" };
  };
  if (kind === "name") {
    const [parent, fileKind, mount, name] = rest as [string, string, string, string];
    const where = mount === "0" ? "" : ` on mount ${mount}`;
    const what = `the name ${formatKey(name)} as a ${fileKind}${where}`;
    return mismatch(
      "names",
      `has ${what} in directory ${parent}, but no matching parent link`,
      `has ${what}, but directory ${parent} has no matching entry`,
    );
  }
  if (kind === "dirty") {
    const [worker, writeId] = rest as [string, string];
    const who = `worker ${worker}`;
    return mismatch(
      "holders",
      `block file ${writeId} is indexed under ${who}, but does not list that holder`,
      `block file ${writeId} lists ${who} as a holder, but the index row is missing`,
    );
  }
  if (kind === "short") {
    const [count, writeId] = rest as [string, string];
    return mismatch(
      "holders",
      `block file ${writeId} is wrongly indexed as under-replicated with ${count} holders`,
      `block file ${writeId} has only ${count} holders, but is not indexed as under-replicated`,
    );
  }
  if (kind === "lease" || kind === "draft") {
    const who = `session ${rest[0]!}`;
    return mismatch(
      "leases",
      `does not record the ${kind} that ${who} holds`,
      `records a ${kind} that ${who} does not hold`,
    );
  }
  if (kind === "locker" || kind === "lockWait") {
    const what = kind === "locker" ? "holds or awaits a lock" : "awaits a lock";
    const who = `session ${rest[0]!}`;
    return mismatch(
      "leases",
      `${who} ${what} according to the session, but not the lock table`,
      `${who} ${what} according to the lock table, but not the session`,
    );
  }
  if (kind === "usage") {
    const part = rest[0]!;
    return {
      check: "usage",
      is: `records ${Math.abs(excess)} ${excess > 0 ? "more" : "fewer"} ${part} than there are`,
      wanted: "the total of its children",
    };
  }
  const error = `${Math.abs(excess)} too ${excess > 0 ? "low" : "high"}`;
  if (kind === "outputTotal") {
    const is = "is a job output with a wrong count of unpersisted or deleted files";
    return { check: "lineages", is, wanted: "the totals of the files in its manifest" };
  }
  if (kind === "reader") {
    const is = `has a count of reading jobs that is ${error}`;
    return { check: "lineages", is, wanted: "the number of jobs with this input" };
  }
  const is = `has a hold count that is ${error}`;
  return { check: "holds", is, wanted: "the number of sessions that hold it" };
}
