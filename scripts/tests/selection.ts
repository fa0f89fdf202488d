/**
 * Decides which files every CI run has, and in which order the others get the remaining time. The
 * result depends only on the commit and on the recorded durations and passes.
 */
import { type Changes, closenessOf } from "./changes.ts";
import type { Group } from "./groups.ts";
import { guardedBy } from "./guards.ts";
import type { Passes } from "./passes.ts";
import { isRequired, setUpSecondsOf } from "./suites.ts";

/** The minute of `.ci/run` by which a file must be expected to end, or it is not started. */
export const deadlineMinute = 55;
const quickPropertySeconds = 60;
const dayMs = 86_400_000;
/** About the work that a run has time for after its fixed files. */
const turnSeconds = 30 * 60;

export interface Selection {
  /** The groups that run however long they take, each with its reason. */
  readonly fixed: ReadonlyMap<Group, string>;
  /** Of the other groups, those whose own file has changed since their last pass. */
  readonly changed: readonly Group[];
  /** Those that another change touches, the closest first. */
  readonly related: readonly Group[];
  /** All the other groups, including the two kinds above, by the age of their last pass. */
  readonly oldest: readonly Group[];
}

/** Whether a group is in one of the two suites of which every run has half the tests. */
export function isOnCluster({ suite }: Group): boolean {
  return suite.name === "cluster" || suite.name === "api";
}

export function countOf(groups: readonly Group[]): number {
  return groups.reduce((sum, { count }) => sum + count, 0);
}

/** Returns the selection of a run that has all of these groups. */
export function selectAll(groups: readonly Group[]): Selection {
  const fixed = new Map(groups.map((group) => [group, "requested"]));
  return { fixed, changed: [], related: [], oldest: [] };
}

/** Returns the selection of a CI run. */
export function selectForCi(groups: readonly Group[], passes: Passes, changes: Changes): Selection {
  const fixed = fixedOf(groups);
  const passedMsOf = ({ name }: Group) => passes.passedMs.get(name) ?? 0;
  const costOf = ({ seconds, suite }: Group) => seconds + setUpSecondsOf(suite);
  // Among files of the same age, such as those without a recorded pass, the cheap ones go first.
  const byAge = groups
    .filter((group) => !fixed.has(group))
    .toSorted((a, b) => passedMsOf(a) - passedMsOf(b) || costOf(a) - costOf(b));
  const changedFor = (group: Group) => {
    const sinceMs = passedMsOf(group) || passes.sinceMs;
    return [...changes.changedMs].filter(([, ms]) => ms > sinceMs).map(([path]) => path);
  };
  const changed = byAge.filter((group) => changedFor(group).includes(group.file));
  const byCloseness = Map.groupBy(
    byAge.filter((group) => !changed.includes(group)),
    (group) => closenessOf(group.file, changedFor(group)),
  );
  return {
    fixed,
    changed,
    related: [...(byCloseness.get(2) ?? []), ...(byCloseness.get(1) ?? [])],
    oldest: rotated(byAge, unrecordedDaysOf(passes, changes) * turnSeconds),
  };
}

/**
 * Returns the whole days from the newest recorded pass to the commit. If nobody commits the record,
 * the same files stay the oldest. Each such day therefore starts one run's worth further on.
 */
export function unrecordedDaysOf({ sinceMs, passedMs }: Passes, { headMs }: Changes): number {
  return Math.max(0, Math.floor((headMs - Math.max(sinceMs, ...passedMs.values())) / dayMs));
}

function fixedOf(groups: readonly Group[]): Map<Group, string> {
  const fixed = new Map<Group, string>();
  for (const group of groups) {
    const { suite, file, seconds } = group;
    const guarded = guardedBy(file);
    if (isRequired(suite)) fixed.set(group, "required");
    else if (guarded !== undefined) fixed.set(group, `guards ${guarded}`);
    else if (suite.name === "properties" && seconds <= quickPropertySeconds) {
      fixed.set(group, "quick properties");
    }
  }
  // Taking the half with the fewest seconds per test leaves the most time for all other files.
  const onCluster = groups.filter(isOnCluster);
  let missing = countOf(onCluster) / 2 - countOf(onCluster.filter((group) => fixed.has(group)));
  for (const group of onCluster.toSorted((a, b) => a.seconds / a.count - b.seconds / b.count)) {
    if (missing <= 0 || fixed.has(group)) continue;
    fixed.set(group, "half of cluster and api");
    missing -= group.count;
  }
  return fixed;
}

/** Moves the groups that fill the first `seconds` to the end, as often as it takes. */
function rotated(groups: readonly Group[], seconds: number): Group[] {
  let left = seconds % groups.reduce((sum, group) => sum + group.seconds, 0);
  const start = groups.findIndex((group) => (left -= group.seconds) < 0);
  return [...groups.slice(start), ...groups.slice(0, start)];
}
