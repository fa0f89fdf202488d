/**
 * Validates the fault tests: builds Weir with one known bug at a time and measures how long a
 * workload takes to detect it. Prints a Markdown table. Exits with status 1 if a bug is not
 * detected within five minutes. With `--soak`, does the same for the checkers of the tight soak.
 */
import { spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { readCommandLine, refuse } from "../../scripts/command-line.ts";
import { type Bug, misplaced, plant } from "../../test/mutation/mutant.ts";
import { copyTree } from "../../test/mutation/tree.ts";
import { releasedBuild } from "../../test/support/released-builds.ts";
import { oldFormat } from "../upgrade/releases.ts";
import { type PlantedBug, plantedBugs } from "./bugs.ts";
import { type SoakRun, soakRuns } from "./tight.ts";

const root = resolve(import.meta.dirname, "../..");
/** Durations of successive runs, each with a new seed. Most bugs appear in a short run. */
const runSeconds = [20, 40, 60, 90, 90];
/** Amount of output to include in the error when a run produces no verdict. */
const errorTailBytes = 2000;

const usage = `Usage: npm run planted -- [options]
  --only TEXT   Select bugs whose name contains TEXT (repeatable)
  --seed N      Set the fault seed of the first run; later runs increment it (default: 1)
  --soak        Test the soak's tight profile. Its bugs share runs, which --only selects whole
  --list        List the selected bugs with their workloads and exit
`;
const { values } = readCommandLine("plant bugs", usage, {
  options: {
    only: { type: "string", multiple: true, default: [""] },
    seed: { type: "string", default: "1" },
    soak: { type: "boolean", default: false },
    list: { type: "boolean", default: false },
  },
});
const seed = Number(values.seed);
if (!Number.isSafeInteger(seed)) {
  refuse(`Cannot use the seed "${values.seed}": expected an integer`, usage);
}
const isChosen = ({ name }: Bug) => values.only.some((text) => name.includes(text));
const chosen = values.soak ? [] : plantedBugs.filter(({ bug }) => isChosen(bug));
const chosenRuns = values.soak ? soakRuns.filter(({ bugs }) => bugs.some(isChosen)) : [];
const soakBugs = chosenRuns.flatMap(({ bugs }) => bugs);
if (chosen.length + soakBugs.length === 0) {
  refuse(`Cannot plant "${values.only.join(", ")}": no bug matches; see --list`, usage);
}
if (values.list) {
  for (const { bug, workload, nemesis } of chosen) {
    process.stdout.write(`${workload} (${nemesis}): ${bug.name}\n`);
  }
  for (const { checker, name } of soakBugs) process.stdout.write(`soak (${checker}): ${name}\n`);
  process.exit(0);
}
const wrong = [...chosen.map(({ bug }) => bug), ...soakBugs].flatMap((bug) => misplaced(root, bug));
if (wrong.length > 0) {
  process.stderr.write(`${wrong.join("\n")}\n`);
  process.exit(1);
}

const place = mkdtempSync(join(tmpdir(), "weir-planted-"));
let running: ReturnType<typeof spawn> | undefined;
process.on("exit", () => rmSync(place, { recursive: true, force: true }));
for (const signal of ["SIGINT", "SIGTERM"] as const) {
  process.on(signal, () => {
    // The child stops its own processes before it exits.
    running?.once("exit", () => process.exit(143)).kill("SIGTERM");
    if (running === undefined) process.exit(143);
  });
}
copyTree(root, place);
// The copy has no Git history, but shares the cache of released builds.
if (chosen.some(({ workload }) => workload === "upgrade"))
  process.env["WEIR_TEST_RELEASED_BUILDS"] = dirname(await releasedBuild(oldFormat));

process.stdout.write("| planted bug | workload | nemesis | found after | by |\n");
process.stdout.write("| --- | --- | --- | ---: | --- |\n");
for (const planted of chosen) {
  const { bug, workload, nemesis } = planted;
  const found = await search(planted);
  if (found === undefined) process.exitCode = 1;
  const [after, by] = found === undefined ? ["NOT FOUND", ""] : [`${found.seconds} s`, found.by];
  process.stdout.write(
    `| ${[bug.name, workload, nemesis, after, by.replaceAll("|", "\\|")].join(" | ")} |\n`,
  );
}
for (const soakRun of chosenRuns) {
  const lines = await soakWith(soakRun);
  for (const { name, checker, shows } of soakRun.bugs) {
    const by = lines.find((line) => line.startsWith(`  ${checker}: `) && shows.test(line))?.trim();
    if (by === undefined) process.exitCode = 1;
    const found = by === undefined ? ["NOT FOUND", ""] : [soakRun.time, by.slice(0, 200)];
    const cells = [name, "soak", soakRun.phases, ...found];
    process.stdout.write(`| ${cells.map((cell) => cell.replaceAll("|", "\\|")).join(" | ")} |\n`);
  }
}

/** Returns the output of the tight soak with all bugs of a run, and copies it to standard error. */
async function soakWith({ bugs, time, phases }: SoakRun): Promise<string[]> {
  const planted = bugs.map((bug) => plant(place, bug));
  try {
    const build = await run(["scripts/build.sh", "programs"]);
    if (build.status !== 0) throw new Error(`Cannot build the bugs of ${phases}: ${build.output}`);
    const { output } = await run(
      [
        ...["scripts/jepsen.sh", "--profile", "tight", "--time", time, "--phases", phases],
        ...["--timeout", "40s", "--out", mkdtempSync(join(place, "soak-"))],
      ],
      { WEIR_JEPSEN_MAIN: "jepsen-like/soak/main.ts" },
    );
    process.stderr.write(output);
    return output.split("\n");
  } finally {
    for (const each of planted.toReversed()) each.undo();
  }
}

/** Returns the first violation and the total run time, or undefined if every run passed. */
async function search({ bug, workload, nemesis }: PlantedBug) {
  const planted = plant(place, bug);
  try {
    const build = await run(["scripts/build.sh", "programs"]);
    if (build.status !== 0) throw new Error(`Cannot build "${bug.name}": ${build.output}`);
    let seconds = 0;
    for (const [i, time] of runSeconds.entries()) {
      seconds += time;
      const { status, output } = await run([
        ...["scripts/jepsen.sh", "--workload", workload, "--nemesis", nemesis],
        ...["--operations", "0"],
        ...["--time", String(time), "--seed", String(seed + i), "--out", join(place, "runs")],
      ]);
      if (status === 0) continue;
      const lines = output.split("\n");
      const verdict = lines.findIndex((line) => line.startsWith("✗ "));
      if (verdict < 0)
        throw new Error(`Cannot test "${bug.name}": ${output.slice(-errorTailBytes)}`);
      // A failure to start the cluster or inject a fault does not count as detection.
      const by = lines[verdict + 1]!.trim();
      if (!/ \d+ violations; /.test(lines[verdict]!) || by.startsWith("inconclusive")) {
        process.stderr.write(`${lines[verdict]!}\n`);
        continue;
      }
      return { seconds, by };
    }
    return undefined;
  } finally {
    planted.undo();
  }
}

async function run(script: readonly string[], environment: Record<string, string> = {}) {
  const child = spawn("sh", script, {
    cwd: place,
    env: { ...process.env, ...environment, WEIR_TEST_DIST: "1" },
    stdio: ["ignore", "pipe", "pipe"],
  });
  running = child;
  let output = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream.on("data", (chunk: Buffer) => (output += chunk.toString()));
  }
  const status = await new Promise<number | null>((done) => child.once("close", done));
  running = undefined;
  return { status, output };
}
