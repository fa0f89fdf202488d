/**
 * Sets up and runs test suites, in parallel by file, and ends with one line of totals. Tests are
 * left out only on request (`WEIR_TEST_WITHOUT`, `--start-within`), and the output names them
 * and counts them as skipped.
 */
import { spawnSync } from "node:child_process";
import { availableParallelism, constants } from "node:os";
import pMap from "p-map";
import { s3Server } from "../test/support/servers/s3-server.ts";
import { readCommandLine, refuse } from "./command-line.ts";
import { withEnvironment } from "./tests/environment.ts";
import { countTests, runCommand, runMocha } from "./tests/execute.ts";
import { type Need, needs, needsOf, probeNeeds, switchedOff } from "./tests/needs.ts";
import { rotated } from "./tests/rotation.ts";
import { type Suite, suites, testFilesOf } from "./tests/suites.ts";
import { addTally, emptyTally, type Tally, totalsLine } from "./tests/tally.ts";

interface Job {
  readonly name: string;
  readonly suite: Suite;
  /** Empty if the job is a command, which counts as one test. */
  readonly files: readonly string[];
  run(): Promise<Tally>;
}

/** A test file may run a whole cluster, with memory tiers in /dev/shm. */
const maxJobs = 4;
/** A job that runs for longer is considered hung. */
const defaultBudgetMs = 15 * 60_000;
/** Files per job of slow unit tests: enough to amortise the start of a process. */
const batchSize = 16;

const usage = `Usage: npm test [-- SUITE …]           default: the suites marked with *
       npm run test:full [SUITE …]     default: all other suites
${suites.map((s) => `  ${s.isDefault ? "*" : s.isRequired ? "+" : " "} ${s.name.padEnd(14)}${s.summary}`).join("\n")}

  --start-within SECONDS   after this time, skip the remaining files of the unmarked suites
  --rotate SEED            run the unmarked suites' files in an order that depends on SEED
  WEIR_TEST_WITHOUT=LIST   leave out tests that need any of: ${needs.join(", ")}
`;
const { positionals: names, values } = readCommandLine("run the tests", usage, {
  allowPositionals: true,
  options: {
    full: { type: "boolean", default: false },
    "start-within": { type: "string", default: "Infinity" },
    rotate: { type: "string" },
  },
});
const unknown = names.find((name) => !suites.some((suite) => suite.name === name));
if (unknown !== undefined) refuse(`Cannot run "${unknown}": there is no such suite`, usage);
const lastStartMs = Number(values["start-within"]) * 1000;
if (Number.isNaN(lastStartMs)) refuse("Cannot use --start-within: expected seconds", usage);
const chosen = suites.filter(({ name, isDefault = false }) =>
  names.length === 0 ? isDefault !== values.full : names.includes(name),
);

const off = needsSwitchedOff();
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
const notRun: Job[] = [];
/** Repeated at the end, because a long log is often cut to its last lines. */
const failures: string[] = [];
const print = (text: string) => {
  if (text.startsWith("  ✗ ")) failures.push(text);
  process.stdout.write(text);
};
const processors = availableParallelism();
// A worker pool already occupies every core, so it runs alone.
for (const suite of chosen.filter((each) => each.sharesProcesses)) await runJob(jobsOf(suite)[0]!);
const parallelJobs = chosen
  .filter((suite) => !suite.sharesProcesses && !suite.runsAlone)
  .flatMap((suite) => jobsOf(suite));
const optionalJobs = parallelJobs.filter(({ suite }) => isOptional(suite));
const orderedJobs = [
  ...parallelJobs.filter(({ suite }) => !isOptional(suite)),
  ...(values.rotate === undefined ? optionalJobs : rotated(optionalJobs, values.rotate)),
];
await pMap(orderedJobs, runJob, { concurrency: Math.min(processors, maxJobs) });
for (const suite of chosen.filter((each) => each.runsAlone)) await runAlone(suite);
if (off.length > 0 && total.skipped > 0) {
  process.stdout.write(`\nLeft out by WEIR_TEST_WITHOUT=${off.join(",")}: ${total.skipped}\n`);
}
if (notRun.length > 0) {
  const commands = notRun.filter(({ files }) => files.length === 0);
  const skipped = commands.length + countTests(notRun.flatMap(({ files }) => files));
  process.stdout.write(`\nLeft out by the time limit: ${skipped}\n`);
  total = addTally(total, { ...emptyTally, skipped });
}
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
  if (chosen.every(({ name }) => name === "unit" || name === "check")) return;
  // The tooling tests contain tags only as sample input.
  const files = chosen.filter(({ name }) => name !== "tooling").flatMap(testFilesOf);
  const required = [
    ...new Set([...needsOf(files), ...chosen.flatMap((suite) => suite.needs ?? [])]),
  ].filter((need) => !off.includes(need));
  const flags = required.map((need) => `--${need}`);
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
  if (!process.env["NODE_V8_COVERAGE"]) process.env["WEIR_TEST_DIST"] = "1";
  process.env["WEIR_TEST_WITHOUT"] = off.join(",");
  // Starting the S3 server takes longer than most test files, so they all share one.
  if (required.includes("s3")) process.env["WEIR_TEST_S3"] = (await s3Server()).endpoint;
}

function isOptional({ isDefault, isRequired }: Suite): boolean {
  return !isDefault && !isRequired;
}

function runScript(...command: string[]): void {
  if (spawnSync("sh", command, { stdio: "inherit" }).status !== 0) process.exit(1);
}

async function runAlone(suite: Suite): Promise<void> {
  const runJobs = async (environment?: NodeJS.ProcessEnv) => {
    for (const job of jobsOf(suite, environment)) await runJob(job);
  };
  const isLeftOut =
    interruptedBy !== undefined ||
    performance.now() > lastStartMs ||
    suite.needs?.some((need) => off.includes(need));
  // Jobs that are left out need no set-up, but still report themselves.
  if (suite.wrapper === undefined || isLeftOut) return runJobs();
  if (await withEnvironment(suite.wrapper, runJobs)) return;
  print(`  ✗ ${suite.name}: the set-up or the clean-up failed\n`);
  total = addTally(total, { ...emptyTally, failed: 1 });
}

async function runJob(job: Job): Promise<void> {
  if (interruptedBy !== undefined) return;
  const startedMs = performance.now();
  if (startedMs > lastStartMs && isOptional(job.suite)) {
    notRun.push(job);
    process.stdout.write(`== ${job.name}: NOT RUN, the time limit has passed\n`);
    return;
  }
  const tally = await job.run();
  total = addTally(total, tally);
  const seconds = ((performance.now() - startedMs) / 1000).toFixed(1);
  process.stdout.write(`== ${job.name}: ${totalsLine(tally)} in ${seconds} s\n`);
}

function jobsOf(suite: Suite, environment?: NodeJS.ProcessEnv): Job[] {
  const { name, command, speed, launcher, budgetMs = defaultBudgetMs } = suite;
  if (command !== undefined) {
    return [{ name, suite, files: [], run: () => runCommand({ name, command, budgetMs, print }) }];
  }
  const files = testFilesOf(suite);
  const job = (title: string, specs: string[], jobs = 1): Job => ({
    name: title,
    suite,
    files: specs,
    run: () =>
      runMocha({ without: off, budgetMs, speed, specs, jobs, launcher, environment, print }),
  });
  if (suite.sharesProcesses) return [job(name, files, processors)];
  if (speed !== "slow") return files.map((file) => job(`${name}: ${file}`, [file]));
  return Array.from({ length: Math.ceil(files.length / batchSize) }, (_, i) => {
    const batch = files.slice(i * batchSize, (i + 1) * batchSize);
    return job(`${name}: ${batch[0]!} to ${batch.at(-1)!}`, batch);
  });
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
