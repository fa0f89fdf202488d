/** Turns mismatches between indexes and primary records into fsck findings. Pure. */
import type { InodeId } from "../../lib/ids.ts";
import { formatKey } from "./check-context.ts";
import type { Found } from "./finding.ts";
import type { Difference } from "./relation.ts";

/** Yields one finding per difference, in order. */
export function* describeDifferences(differences: readonly Difference[]): Generator<Found, void> {
  for (const { fact, excess } of differences) {
    const [kind, inode, ...rest] = fact.split("\0");
    const found = describe(kind!, rest, excess);
    yield { ...found, inode: Number(inode) as InodeId, subject: `inode ${inode!}` };
  }
}

function describe(
  kind: string,
  rest: readonly string[],
  excess: number,
): Pick<Found, "check" | "is" | "wanted"> {
  if (kind === "name") {
    const [parent, fileKind, mount, name] = rest as [string, string, string, string];
    const where = mount === "0" ? "" : ` on mount ${mount}`;
    const what = `the name ${formatKey(name)} as a ${fileKind}${where}`;
    return {
      check: "names",
      is:
        excess > 0
          ? `has ${what} in directory ${parent}, but no matching parent link`
          : `has ${what}, but directory ${parent} has no matching entry`,
      wanted: "matching records",
    };
  }
  if (kind === "kept") {
    const [worker, writeId] = rest as [string, string];
    const who = `worker ${worker}`;
    return {
      check: "holders",
      is:
        excess > 0
          ? `block file ${writeId} is indexed under ${who}, but does not list that holder`
          : `block file ${writeId} lists ${who} as a holder, but the index row is missing`,
      wanted: "matching records",
    };
  }
  if (kind === "short") {
    const [count, writeId] = rest as [string, string];
    return {
      check: "holders",
      is:
        excess > 0
          ? `block file ${writeId} is wrongly indexed as under-replicated with ${count} holders`
          : `block file ${writeId} has only ${count} holders, but is not indexed as under-replicated`,
      wanted: "matching records",
    };
  }
  if (kind === "lease" || kind === "draft") {
    const who = `session ${rest[0]!}`;
    return {
      check: "leases",
      is:
        excess > 0
          ? `does not record the ${kind} that ${who} holds`
          : `records a ${kind} that ${who} does not hold`,
      wanted: "matching records",
    };
  }
  if (kind === "locker" || kind === "lockWait") {
    const what = kind === "locker" ? "holds or awaits a lock" : "awaits a byte-range lock";
    const who = `session ${rest[0]!}`;
    return {
      check: "leases",
      is:
        excess > 0
          ? `${who} ${what} according to the session, but not the lock table`
          : `${who} ${what} according to the lock table, but not the session`,
      wanted: "matching records",
    };
  }
  if (kind === "usage") {
    const part = rest[0]!;
    return {
      check: "usage",
      is: `records ${Math.abs(excess)} ${excess > 0 ? "more" : "fewer"} ${part} than there are`,
      wanted: "the total of its children",
    };
  }
  if (kind === "reader") {
    return {
      check: "lineages",
      is:
        excess > 0
          ? `has a count of reading jobs that is ${excess} too low`
          : `has a count of reading jobs that is ${-excess} too high`,
      wanted: "the number of jobs with this input",
    };
  }
  return {
    check: "holds",
    is:
      excess > 0
        ? `has a hold count that is ${excess} too low`
        : `has a hold count that is ${-excess} too high`,
    wanted: "the number of sessions that hold it",
  };
}
