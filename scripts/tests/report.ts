/** Describes what a run has, and what it leaves out. */
import type { Group } from "./groups.ts";
import type { Passes } from "./passes.ts";
import type { Job } from "./plan.ts";
import { countOf, deadlineMinute, isOnCluster } from "./selection.ts";

/** Lists each file with its job's expected start, in minutes and seconds. */
export function forecastText(starts: readonly { job: Job; atSeconds: number }[]): string {
  const lines = starts.flatMap(({ job, atSeconds }) =>
    job.groups.map(
      ({ name, count, seconds }) =>
        `${clockOf(atSeconds)}  ${name}: ${count} in ${seconds} s (${job.reason})\n`,
    ),
  );
  const endSeconds = Math.max(0, ...starts.map(({ job, atSeconds }) => atSeconds + job.seconds));
  return `${lines.join("")}${clockOf(endSeconds)}  end\n`;
}

/** Says how many tests of each suite have a need that is switched off. */
export function excludedText(groups: readonly Group[], off: readonly string[]): string {
  const excluding = groups.filter(({ excludedCount }) => excludedCount > 0);
  const counts = [...Map.groupBy(excluding, ({ suite }) => suite.name)].map(
    ([suite, own]) => `${suite} ${own.reduce((sum, group) => sum + group.excludedCount, 0)}`,
  );
  if (counts.length === 0) return "";
  return `\nLeft out by WEIR_TEST_WITHOUT=${off.join(",")}: ${counts.join(", ")}\n`;
}

/**
 * Names the files that a CI run has no time for, the oldest pass among them, and the run's share.
 * @param all the groups of all suites, including those of `npm test`
 */
export function coverageText(options: {
  all: readonly Group[];
  leftOut: readonly Group[];
  passes: Passes;
  nowMs: number;
}): string {
  const { all, leftOut, passes, nowMs } = options;
  const shareOf = (isCounted: (group: Group) => boolean) => {
    const groups = all.filter(isCounted);
    const total = groups.reduce((sum, group) => sum + group.count + group.excludedCount, 0);
    const run = countOf(groups) - countOf(leftOut.filter(isCounted));
    return `${run} of ${total} (${Math.floor((100 * run) / (total || 1))} %)`;
  };
  const ageOf = (ms: number) => `${((nowMs - ms) / 86_400_000).toFixed(1)} days`;
  const passOf = ({ name }: Group) => {
    const ms = passes.passedMs.get(name);
    return ms === undefined ? "no recorded pass" : `passed ${ageOf(ms)} ago`;
  };
  const lines = leftOut.map((group) => `  ${group.name}: ${group.count}, ${passOf(group)}`);
  if (lines.length > 0) lines.unshift(`Left out, to end by minute ${deadlineMinute}:`);

  const [oldest] = leftOut
    .filter(({ name }) => passes.passedMs.has(name))
    .toSorted((a, b) => passes.passedMs.get(a.name)! - passes.passedMs.get(b.name)!);
  const unrecorded = leftOut.filter(({ name }) => !passes.passedMs.has(name)).length;
  if (unrecorded > 0) {
    const age = ageOf(passes.sinceMs);
    lines.push(
      `Oldest pass: over ${age} ago; files with none since the record began: ${unrecorded}`,
    );
  } else if (oldest !== undefined) {
    lines.push(`Oldest pass: ${oldest.name}, ${passOf(oldest)}`);
  }
  lines.push(`Share of all tests, with those of npm test: ${shareOf(() => true)}`);
  lines.push(`Share of the cluster and api tests: ${shareOf(isOnCluster)}`);
  return `\n${lines.join("\n")}\n`;
}

function clockOf(seconds: number): string {
  const whole = Math.round(seconds);
  return `${String(Math.floor(whole / 60)).padStart(3)}:${String(whole % 60).padStart(2, "0")}`;
}
