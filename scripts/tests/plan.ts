/** Decides from recorded durations which tests a CI run has, and how they are put in processes. */
import type { Group } from "./groups.ts";
import type { Suite } from "./suites.ts";

/** The number of shares into which the rotating suites are divided. */
export const shareCount = 32;
/** Long enough to amortise the start of a process, and short enough to keep all cores busy. */
const batchSeconds = 30;

/** The work of one process. */
export interface Job {
  readonly name: string;
  readonly suite: Suite;
  readonly groups: readonly Group[];
}

/** Returns the sum of the groups' durations. */
export function secondsOf(groups: readonly Group[]): number {
  return groups.reduce((sum, { seconds }) => sum + seconds, 0);
}

/**
 * Returns the groups of a CI run: those that always run, one of the alternating ones, and the share
 * `share % shareCount` of the rotating ones. Each rotating group is in exactly one share, and all
 * shares take about as long.
 */
export function groupsInShare(groups: readonly Group[], share: number): Group[] {
  const shares = Array.from({ length: shareCount }, (): Group[] => []);
  const rotating = groups.filter(({ suite }) => suite.schedule === "rotating");
  for (const group of rotating.toSorted((a, b) => b.seconds - a.seconds)) {
    shares.reduce((a, b) => (secondsOf(b) < secondsOf(a) ? b : a)).push(group);
  }
  const index = share % shareCount;
  const alternating = groups.filter(({ suite }) => suite.schedule === "alternating");
  const own = [...shares[index]!, alternating[index % alternating.length]];
  return groups.filter(
    (group) =>
      group.suite.schedule === "default" ||
      group.suite.schedule === "required" ||
      own.includes(group),
  );
}

/** Returns the jobs, the longest first, so that no core idles at the end. */
export function jobsOf(groups: readonly Group[]): Job[] {
  const batches: Group[][] = [];
  for (const group of groups) {
    const last = batches.at(-1) ?? [];
    const canJoin = group.suite.sharesProcesses && last[0]?.suite === group.suite;
    if (canJoin && secondsOf([...last, group]) <= batchSeconds) last.push(group);
    else batches.push([group]);
  }
  return batches
    .sort((a, b) => secondsOf(b) - secondsOf(a))
    .map((batch) => {
      const { name, suite } = batch[0]!;
      return {
        name: batch.length > 1 ? `${name} to ${batch.at(-1)!.file}` : name,
        suite,
        groups: batch,
      };
    });
}
