/**
 * Runs the tests in parallel by file, and ends with one line of totals. The exit status is 0 only
 * if nothing failed and nothing was left out except what `WEIR_TEST_WITHOUT` names.
 *
 * Usage: node --import tsx scripts/run-tests.ts [PHASE …]
 */
import { availableParallelism, constants } from "node:os";
import { s3Server } from "../test/support/servers/s3-server.ts";
import { readCommandLine, refuse } from "./command-line.ts";
import { runCommand, runMocha } from "./tests/execute.ts";
import { type Need, needs, needsOf, probeNeeds, switchedOff } from "./tests/needs.ts";
import { type Phase, phases, testFilesOf } from "./tests/phases.ts";
import { addTally, emptyTally, type Tally, totalsLine } from "./tests/tally.ts";

/** A test file may run a whole cluster, with memory tiers in /dev/shm. */
const maxJobs = 4;

const known = phases.map((phase) => phase.name).join(", ");
const usage = `Usage: npm test -- [PHASE …]
  PHASE   one of ${known} (default: all)
  WEIR_TEST_WITHOUT=LIST in the environment leaves out, by name, the tests that need some of ${needs.join(", ")}
`;
const { positionals: asked } = readCommandLine("run the tests", usage, { allowPositionals: true });
const unknown = asked.find((name) => !phases.some((phase) => phase.name === name));
if (unknown !== undefined) {
  refuse(`Cannot run phase "${unknown}": wanted one of ${known}`, usage);
}
const chosen = phases.filter((phase) => asked.length === 0 || asked.includes(phase.name));

const off = needsSwitchedOff();
const files = chosen.flatMap(testFilesOf);
const unmet = probeNeeds(needsOf(files).filter((need) => !off.includes(need)));
if (unmet.length > 0) {
  for (const { need, problem, hint } of unmet) {
    process.stderr.write(
      `Cannot run the tests that need ${need}: ${problem}. Hint: ${hint}; or leave them out by name: ` +
        `WEIR_TEST_WITHOUT=${[...off, need].join(",")}\n`,
    );
  }
  process.exit(1);
}

let interruptedBy: NodeJS.Signals | undefined;
for (const signal of ["SIGINT", "SIGTERM"] as const) {
  process.on(signal, () => {
    interruptedBy ??= signal;
  });
}

let total: Tally = emptyTally;
const processors = availableParallelism();
const left = chosen.flatMap(jobsOf);
// Starting the S3 server takes longer than most test files, so they all share one.
if (needsOf(files).includes("s3") && !off.includes("s3")) {
  process.env["WEIR_TEST_S3"] = (await s3Server()).endpoint;
}
await Promise.all(Array.from({ length: Math.min(processors, maxJobs) }, runWhatIsLeft));
if (off.length > 0 && total.skipped > 0) {
  process.stdout.write(
    `\nLeft out by WEIR_TEST_WITHOUT=${off.join(",")}: ${String(total.skipped)}\n`,
  );
}
process.stdout.write(`\n${totalsLine(total)}\n`);
if (interruptedBy !== undefined) {
  process.stdout.write(`Interrupted by ${interruptedBy}\n`);
  process.exitCode = 128 + constants.signals[interruptedBy];
} else {
  process.exitCode = total.failed === 0 && total.passed > 0 ? 0 : 1;
}

async function runWhatIsLeft(): Promise<void> {
  for (let job = left.shift(); job !== undefined; job = left.shift()) {
    if (interruptedBy !== undefined) return;
    const startedMs = performance.now();
    const tally = await job.run();
    total = addTally(total, tally);
    const seconds = ((performance.now() - startedMs) / 1000).toFixed(1);
    process.stdout.write(`== ${job.name}: ${totalsLine(tally)} in ${seconds} s\n`);
  }
}

function jobsOf(phase: Phase): { name: string; run: () => Promise<Tally> }[] {
  const { name, command, budgetMs } = phase;
  if (command !== undefined) return [{ name, run: () => runCommand({ name, command, budgetMs }) }];
  const specs = testFilesOf(phase);
  const options = { without: off, budgetMs };
  if (phase.sharesProcesses === true) {
    return [{ name, run: () => runMocha({ ...options, specs, jobs: processors }) }];
  }
  return specs.map((file) => ({ name: file, run: () => runMocha({ ...options, specs: [file] }) }));
}

function needsSwitchedOff(): Need[] {
  try {
    return switchedOff(process.env["WEIR_TEST_WITHOUT"]);
  } catch (error) {
    return refuse((error as Error).message, usage);
  }
}
