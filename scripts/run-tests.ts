/**
 * Sets up and runs test suites, in parallel by file, and ends with one line of totals. Tests are
 * left out only on request (`WEIR_TEST_WITHOUT`, `--share`), and the output says which and counts
 * them as skipped.
 */
import { spawnSync } from "node:child_process";
import { availableParallelism, constants } from "node:os";
import pMap from "p-map";
import { s3Server } from "../test/support/servers/s3-server.ts";
import { readCommandLine, refuse } from "./command-line.ts";
import { usesSources } from "./tests/compiled.ts";
import { recordDurations } from "./tests/durations.ts";
import { withEnvironment } from "./tests/environment.ts";
import { runCommand, runMocha } from "./tests/execute.ts";
import { type Group, groupsOf } from "./tests/groups.ts";
import { type Need, needs, probeNeeds, switchedOff } from "./tests/needs.ts";
import { groupsInShare, type Job, jobsOf, shareCount } from "./tests/plan.ts";
import { precompile } from "./tests/precompile.ts";
import { type Suite, suites } from "./tests/suites.ts";
import { addTally, emptyTally, type Tally, totalsLine } from "./tests/tally.ts";

/** A test file may run a whole cluster, with memory tiers in /dev/shm. */
const maxJobs = 4;
/** A job that runs for longer is considered hung. */
const budgetMs = 15 * 60_000;

const marks = { default: "*", required: "+", alternating: "/", rotating: "~", nightly: " " };
const usage = `Usage: npm test [-- SUITE …]           default: the suites marked with *
       npm run test:full [SUITE …]     default: all other suites
${suites.map((s) => `  ${marks[s.schedule ?? "nightly"]} ${s.name.padEnd(16)}${s.summary}`).join("\n")}

  --share N                run as CI does: the suites marked with +, one file of those marked
                           with /, and of those marked with ~ the share N modulo ${shareCount}
  --match PATTERN          run only the files whose "SUITE: PATH" matches this regular expression
  --list                   list the files with their recorded durations, and run nothing
  --record                 record the durations of the files that pass
  --jobs N                 run N processes at a time (default: one per core, at most ${maxJobs})
  WEIR_TEST_WITHOUT=LIST   leave out tests that need any of: ${needs.join(", ")}
`;
const { positionals: names, values } = readCommandLine("run the tests", usage, {
  allowPositionals: true,
  options: {
    full: { type: "boolean", default: false },
    share: { type: "string" },
    match: { type: "string", default: "" },
    list: { type: "boolean", default: false },
    record: { type: "boolean", default: false },
    jobs: { type: "string" },
  },
});
const unknown = names.find((name) => !suites.some((suite) => suite.name === name));
if (unknown !== undefined) refuse(`Cannot run "${unknown}": there is no such suite`, usage);
const share = integerOption("share", 0);
const concurrency = integerOption("jobs", 1) ?? Math.min(availableParallelism(), maxJobs);
const off = needsSwitchedOff();
const chosen = suites.filter(({ name, schedule }) =>
  names.length === 0 ? (schedule === "default") !== values.full : names.includes(name),
);

await precompile();
const all = (await groupsOf(chosen, off)).filter(({ name }) => name.match(values.match));
const selected = share === undefined ? all : groupsInShare(all, share);
const runnable = selected.filter(({ count }) => count > 0);
if (values.list) {
  for (const { name, count, seconds } of runnable) {
    process.stdout.write(`${name}: ${count} in ${seconds} s\n`);
  }
  await new Promise((resolve) => process.stdout.write("", resolve));
  process.exit(0);
}
await setUp();
// Tests stay on this machine, and every process would spend 0.1 s loading extra certificates.
// Only a test that installs a package from a registry needs them.
process.env["WEIR_TEST_EXTRA_CA_CERTS"] = process.env["NODE_EXTRA_CA_CERTS"] ?? "";
delete process.env["NODE_EXTRA_CA_CERTS"];

let interruptedBy: NodeJS.Signals | undefined;
for (const signal of ["SIGINT", "SIGTERM"] as const) {
  process.on(signal, () => {
    interruptedBy ??= signal;
  });
}

let total: Tally = emptyTally;
/** Repeated at the end, because a long log is often cut to its last lines. */
const failures: string[] = [];
const print = (text: string) => {
  if (text.startsWith("  ✗ ")) failures.push(text);
  process.stdout.write(text);
};
await pMap(jobsOf(runnable.filter(({ suite }) => !suite.runsAlone)), (job) => runJob(job), {
  concurrency,
});
for (const suite of chosen.filter((each) => each.runsAlone)) await runAlone(suite);
const others = all.filter((group) => !selected.includes(group));
const sizeOf = ({ count, excludedCount }: Group) => count + excludedCount;
reportLeftOut(`by WEIR_TEST_WITHOUT=${off.join(",")}`, selected, (group) => group.excludedCount);
reportLeftOut(
  `for shares other than ${(share ?? 0) % shareCount}`,
  others.filter(({ suite }) => suite.schedule),
  sizeOf,
);
reportLeftOut(
  "for the nightly workflow",
  others.filter(({ suite }) => !suite.schedule),
  sizeOf,
);
if (failures.length > 0) process.stdout.write(`\nFailures:\n${failures.join("")}`);
process.stdout.write(`\n${totalsLine(total)}\n`);
if (interruptedBy !== undefined) {
  process.stdout.write(`Interrupted by ${interruptedBy}\n`);
  process.exitCode = 128 + constants.signals[interruptedBy];
} else {
  process.exitCode = total.failed === 0 && total.passed > 0 ? 0 : 1;
}

/** Installs, builds and starts what the chosen suites need. Exits if something is unavailable. */
async function setUp(): Promise<void> {
  if (runnable.every(({ suite }) => suite.name === "unit" || suite.name === "check")) return;
  const required = [...new Set(runnable.flatMap((group) => group.needs))];
  const flags = required.map((need) => `--${need}`);
  if (runnable.some(({ suite }) => suite.schedule !== "default")) flags.push("--tools");
  runScript("scripts/setup.sh", ...flags, ...(required.includes("fuse") ? [] : ["--no-fuse"]));
  const unmet = probeNeeds(required);
  for (const { need, problem, hint } of unmet) {
    process.stderr.write(
      `Cannot run the tests that need ${need}: ${problem}. Hint: ${hint}; or leave them out with ` +
        `WEIR_TEST_WITHOUT=${[...off, need].join(",")}\n`,
    );
  }
  if (unmet.length > 0) process.exit(1);
  // Built programs start faster than the sources, but coverage is measured only on the sources.
  runScript("scripts/build.sh", "programs");
  if (!usesSources) process.env["WEIR_TEST_DIST"] = "1";
  process.env["WEIR_TEST_WITHOUT"] = off.join(",");
  // Starting the S3 server takes longer than most test files, so they all share one.
  if (required.includes("s3")) process.env["WEIR_TEST_S3"] = (await s3Server()).endpoint;
}

function runScript(...command: string[]): void {
  if (spawnSync("sh", command, { stdio: "inherit" }).status !== 0) process.exit(1);
}

async function runAlone(suite: Suite): Promise<void> {
  const jobs = jobsOf(runnable.filter((group) => group.suite === suite));
  if (jobs.length === 0 || interruptedBy !== undefined) return;
  const runJobs = async (environment?: NodeJS.ProcessEnv) => {
    for (const job of jobs) await runJob(job, environment);
  };
  if (suite.wrapper === undefined) return runJobs();
  if (await withEnvironment(suite.wrapper, runJobs)) return;
  print(`  ✗ ${suite.name}: the set-up or the clean-up failed\n`);
  total = addTally(total, { ...emptyTally, failed: 1 });
}

async function runJob({ name, suite, groups }: Job, environment?: NodeJS.ProcessEnv) {
  if (interruptedBy !== undefined) return;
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
  const selection = { files, suite: groups[0]!.origin, without };
  const { launcher = [] } = suite;
  const command = suite.commands?.[files[0]!];
  let tally = await (command === undefined
    ? runMocha({ selection, launcher, budgetMs, environment, onResult, print })
    : runCommand({ name, command: [...launcher, "sh", "-c", `exec ${command}`], budgetMs, print }));
  onResult(groups.at(-1)!);

  const expected = groups.reduce((sum, { count }) => sum + count, 0);
  if (tally.failed === 0 && tally.passed + tally.skipped < expected) {
    print(`  ✗ ${name} ran fewer than its ${expected} tests\n`);
    tally = { ...tally, failed: 1 };
  }
  if (values.record && tally.failed === 0) {
    recordDurations(spentMs, (suite.estimatedSeconds ?? Infinity) < 1 ? 1000 : 0);
  }
  total = addTally(total, tally);
  const seconds = ((performance.now() - startedMs) / 1000).toFixed(1);
  process.stdout.write(`== ${name}: ${totalsLine(tally)} in ${seconds} s\n`);
}

/** Prints how many tests of each suite did not run, and counts them as skipped. */
function reportLeftOut(reason: string, groups: Group[], countOf: (group: Group) => number): void {
  const counts = chosen.flatMap((suite) => {
    const own = groups.filter((group) => group.suite === suite);
    const skipped = own.reduce((sum, group) => sum + countOf(group), 0);
    total = addTally(total, { ...emptyTally, skipped });
    return skipped === 0 ? [] : [`${suite.name} ${skipped}`];
  });
  if (counts.length > 0) process.stdout.write(`\nLeft out ${reason}: ${counts.join(", ")}\n`);
}

function integerOption(option: "share" | "jobs", min: number): number | undefined {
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
