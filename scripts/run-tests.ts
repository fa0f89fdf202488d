/**
 * Sets up and runs test suites, in parallel by file, and ends with one line of totals. Tests are
 * left out only on request (`WEIR_TEST_WITHOUT`, `--ci`), and the output says which and counts
 * them as skipped.
 */
import { availableParallelism, constants } from "node:os";
import { useDataThreads } from "../test/support/data-threads.ts";
import { readCommandLine, refuse } from "./command-line.ts";
import { readChanges } from "./tests/changes.ts";
import { recordDurations } from "./tests/durations.ts";
import { withEnvironment } from "./tests/environment.ts";
import { runCommand, runMocha } from "./tests/execute.ts";
import { type Group, groupsOf } from "./tests/groups.ts";
import { type Need, needs, switchedOff } from "./tests/needs.ts";
import { readPasses, recordPasses } from "./tests/passes.ts";
import { forecast, type Job, Plan, secondsOf } from "./tests/plan.ts";
import { precompile } from "./tests/precompile.ts";
import { coverageText, excludedText, forecastText } from "./tests/report.ts";
import { countOf, deadlineMinute, selectAll, selectForCi } from "./tests/selection.ts";
import { SetUp } from "./tests/set-up.ts";
import { estimatedSecondsOf, isRequired, suites } from "./tests/suites.ts";
import { addTally, emptyTally, type Tally, totalsLine } from "./tests/tally.ts";

/** A test file may run a whole cluster, with memory tiers in /dev/shm. */
const maxJobs = 4;
/** A process that runs for longer is considered hung. */
const budgetMs = 15 * 60_000;
/** What a new machine spends on packages and builds for the files of every CI run. */
const installSeconds = 150;

const marks = { default: "*", required: "+", rotating: "~", nightly: " " };
const usage = `Usage: npm test [-- SUITE …]           default: the suites marked with *
       npm run test:full [SUITE …]     default: all other suites
${suites.map((s) => `  ${marks[s.schedule ?? "nightly"]} ${s.name.padEnd(16)}${s.summary}`).join("\n")}

  --ci                     run as .ci/run does after npm test: the suites marked with + and the
                           other files of every run, then further files until minute ${deadlineMinute}
  --elapsed SECONDS        with --ci: the time that has passed already (default: an estimate)
  --match PATTERN          run only the files whose "SUITE: PATH" matches this regular expression
  --list                   list the files with their expected starts and durations, and run nothing
  --record                 record the durations of the files that pass, and when they passed
  --jobs N                 run N processes at a time (default: by the cores, at most ${maxJobs})
  WEIR_TEST_WITHOUT=LIST   leave out tests that need any of: ${needs.join(", ")}
`;
const { positionals: names, values } = readCommandLine("run the tests", usage, {
  allowPositionals: true,
  options: {
    full: { type: "boolean", default: false },
    ci: { type: "boolean", default: false },
    elapsed: { type: "string" },
    match: { type: "string", default: "" },
    list: { type: "boolean", default: false },
    record: { type: "boolean", default: false },
    jobs: { type: "string" },
  },
});
const unknown = names.find((name) => !suites.some((suite) => suite.name === name));
if (unknown !== undefined) refuse(`Cannot run "${unknown}": there is no such suite`, usage);
const givenSeconds = integerOption("elapsed", 0);
const jobs = integerOption("jobs", 1);
const cores = jobs ?? Math.min(availableParallelism(), maxJobs);
const off = needsSwitchedOff();
const chosen = suites.filter(({ name, schedule }) =>
  names.length === 0 ? (schedule === "default") !== values.full : names.includes(name),
);

const startedAt = new Date();
await precompile();
// A CI run reports its share of all tests, so it also has to count those of `npm test`.
const known = await groupsOf(values.ci && names.length === 0 ? suites : chosen, off);
const all = known.filter(({ name }) => name.match(values.match));
const own = all.filter(({ suite }) => chosen.includes(suite));
const runnable = own.filter(({ count }) => count > 0);
const passes = readPasses();
const selection = values.ci
  ? selectForCi(runnable, passes, readChanges(passes.sinceMs))
  : selectAll(runnable);
const plan = new Plan(selection, {
  cores,
  maxJobs: jobs ?? maxJobs,
  deadlineSeconds: deadlineMinute * 60,
});
const earlier = all.filter(({ suite }) => !chosen.includes(suite));
const elapsedSeconds =
  givenSeconds ?? (values.ci ? installSeconds + secondsOf(earlier) / cores : 0);

if (values.list) {
  const starts = forecast(plan, elapsedSeconds);
  const text = forecastText(starts) + leftOutText(starts.flatMap(({ job }) => job.groups));
  await new Promise((resolve) => process.stdout.write(text, resolve));
  process.exit(0);
}
const setUp = new SetUp(off);
if (!(await setUp.provide([...selection.fixed.keys()]))) process.exit(1);
process.env["WEIR_TEST_WITHOUT"] = off.join(",");
// Tests stay on this machine, and every process would spend 0.1 s loading extra certificates.
// Only a test that installs a package from a registry needs them.
process.env["WEIR_TEST_EXTRA_CA_CERTS"] = process.env["NODE_EXTRA_CA_CERTS"] ?? "";
delete process.env["NODE_EXTRA_CA_CERTS"];
useDataThreads();

let interruptedBy: NodeJS.Signals | undefined;
for (const signal of ["SIGINT", "SIGTERM"] as const) {
  process.on(signal, () => {
    interruptedBy ??= signal;
  });
}

let total: Tally = emptyTally;
const started: Group[] = [];
/** Repeated at the end, because a long log is often cut to its last lines. */
const failures: string[] = [];
const print = (text: string) => {
  if (text.startsWith("  ✗ ")) failures.push(text);
  process.stdout.write(text);
};
await runPlan();
const skipped =
  own.reduce((sum, group) => sum + group.count + group.excludedCount, 0) - countOf(started);
total = addTally(total, { ...emptyTally, skipped });
process.stdout.write(leftOutText(started));
if (values.ci) process.stdout.write(`Ended at minute ${(nowSeconds() / 60).toFixed(1)}\n`);
if (failures.length > 0) process.stdout.write(`\nFailures:\n${failures.join("")}`);
process.stdout.write(`\n${totalsLine(total)}\n`);
if (interruptedBy !== undefined) {
  process.stdout.write(`Interrupted by ${interruptedBy}\n`);
  process.exitCode = 128 + constants.signals[interruptedBy];
} else {
  process.exitCode = total.failed === 0 && total.passed > 0 ? 0 : 1;
}

function nowSeconds(): number {
  return elapsedSeconds + performance.now() / 1000;
}

function leftOutText(run: readonly Group[]): string {
  const leftOut = runnable.filter((group) => !run.includes(group));
  const coverage = values.ci ? coverageText({ all, leftOut, passes, nowMs: Date.now() }) : "";
  return excludedText(own, off) + coverage;
}

async function runPlan(): Promise<void> {
  const running = new Map<Job, Promise<unknown>>();
  for (;;) {
    const job = interruptedBy ? undefined : plan.take(nowSeconds(), [...running.keys()]);
    if (job !== undefined) {
      running.set(
        job,
        runJob(job).then(() => running.delete(job)),
      );
    } else if (running.size === 0) {
      return;
    } else {
      await Promise.race(running.values());
    }
  }
}

async function runJob(job: Job): Promise<void> {
  const { name, suite, groups } = job;
  const runAll = async (environment?: NodeJS.ProcessEnv) => {
    if (!suite.runsAlone) return runProcess(name, groups);
    for (const group of groups) {
      // The estimates can be wrong, so each file of a long job meets the deadline again.
      const isLate = nowSeconds() + group.seconds > deadlineMinute * 60;
      if (selection.fixed.has(group) || !isLate) await runProcess(group.name, [group], environment);
    }
  };
  if (await setUp.provide(groups)) {
    if (suite.wrapper === undefined) return runAll();
    if (await withEnvironment(suite.wrapper, runAll)) return;
  }
  print(`  ✗ ${name}: the set-up or the clean-up failed\n`);
  total = addTally(total, { ...emptyTally, failed: 1 });
}

async function runProcess(name: string, groups: readonly Group[], environment?: NodeJS.ProcessEnv) {
  if (interruptedBy !== undefined) return;
  started.push(...groups);
  const { suite, origin } = groups[0]!;
  const startedMs = performance.now();
  // The time up to a test's result counts for its file, and so includes loading and hooks.
  const spentMs = new Map<string, number>();
  let lastMs = startedMs;
  const onResult = ({ file }: { file: string }) => {
    const key = (groups.find((group) => group.file === file) ?? groups[0]!).name;
    spentMs.set(key, (spentMs.get(key) ?? 0) + performance.now() - lastMs);
    lastMs = performance.now();
  };
  const files = groups.map(({ file }) => file);
  const without = suite.repeatsWithoutRoot ? [...off, "root" as const] : off;
  const tests = { files, suite: origin, without };
  const { launcher = [] } = suite;
  const command = suite.commands?.[files[0]!];
  let tally = await (command === undefined
    ? runMocha({ selection: tests, launcher, budgetMs, environment, onResult, print })
    : runCommand({ name, command: [...launcher, "sh", "-c", `exec ${command}`], budgetMs, print }));
  onResult(groups.at(-1)!);

  const expected = countOf(groups);
  if (tally.failed === 0 && tally.passed + tally.skipped < expected) {
    print(`  ✗ ${name} ran fewer than its ${expected} tests\n`);
    tally = { ...tally, failed: 1 };
  }
  if (values.record && tally.failed === 0) {
    recordDurations(spentMs, estimatedSecondsOf(suite) < 1 ? 1000 : 0);
    const whole = groups.filter((group) => group.excludedCount === 0).map((group) => group.name);
    if (!isRequired(suite)) recordPasses(whole, startedAt);
  }
  total = addTally(total, tally);
  const seconds = ((performance.now() - startedMs) / 1000).toFixed(1);
  process.stdout.write(`== ${name}: ${totalsLine(tally)} in ${seconds} s\n`);
}

function integerOption(option: "elapsed" | "jobs", min: number): number | undefined {
  const text = values[option];
  if (text === undefined) return undefined;
  if (/^\d+$/.test(text) && Number(text) >= min) return Number(text);
  return refuse(`Cannot use --${option} "${text}": expected an integer from ${min}`, usage);
}

function needsSwitchedOff(): Need[] {
  try {
    const named = switchedOff(process.env["WEIR_TEST_WITHOUT"]);
    const ownCluster: Need[] = process.env["WEIR_TEST_KUBECONFIG"] ? [] : ["kubernetes"];
    // Only root can start the engines and create network namespaces.
    return named.includes("root")
      ? [...new Set<Need>([...named, "slurm", "dask", "netns", "docker", ...ownCluster])]
      : named;
  } catch (error) {
    return refuse((error as Error).message, usage);
  }
}
