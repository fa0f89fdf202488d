/**
 * Shows that fault runs can be trusted: builds Weir with a known bug in it, once for each, and looks how long a workload needs to see
 * it. Prints a table in Markdown; exit status 1 when a bug is not found within five minutes of its workload.
 */
import { spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { readCommandLine, refuse } from "../../scripts/command-line.ts";
import { misplaced, plant } from "../../test/mutation/mutant.ts";
import { copyTree } from "../../test/mutation/tree.ts";
import { type PlantedBug, plantedBugs } from "./bugs.ts";

const root = resolve(import.meta.dirname, "../..");
/** Runs of a workload, each with faults of its own, in seconds: most bugs show soon, some need luck. Five minutes in all. */
const runSeconds = [20, 40, 60, 90, 90];
/** Of output that says why a run could not be made. */
const toldBytes = 2000;

const usage = `Usage: npm run planted -- [options]
  --only TEXT   bugs whose name contains it; may be given again, for more
  --seed N      of the faults of the first run; the others follow (default: 1)
  --list        names the bugs, with what is to find each, and ends
`;
const { values } = readCommandLine("plant bugs", usage, {
  options: {
    only: { type: "string", multiple: true, default: [""] },
    seed: { type: "string", default: "1" },
    list: { type: "boolean", default: false },
  },
});
const seed = Number(values.seed);
if (!Number.isSafeInteger(seed)) {
  refuse(`Cannot use the seed "${values.seed}": wanted a whole number`, usage);
}
const chosen = plantedBugs.filter(({ bug }) => values.only.some((text) => bug.name.includes(text)));
if (chosen.length === 0) {
  refuse(`Cannot plant "${values.only.join(", ")}": no bug is called so`, usage);
}
if (values.list) {
  for (const { bug, workload, nemesis } of chosen) {
    process.stdout.write(`${workload} (${nemesis}): ${bug.name}\n`);
  }
  process.exit(0);
}
const wrong = chosen.flatMap(({ bug }) => misplaced(root, bug));
if (wrong.length > 0) {
  process.stderr.write(`${wrong.join("\n")}\n`);
  process.exit(1);
}

const place = mkdtempSync(join(tmpdir(), "weir-planted-"));
let running: ReturnType<typeof spawn> | undefined;
process.on("exit", () => rmSync(place, { recursive: true, force: true }));
for (const signal of ["SIGINT", "SIGTERM"] as const) {
  process.on(signal, () => {
    // It takes along what it started.
    running?.once("exit", () => process.exit(143)).kill("SIGTERM");
    if (running === undefined) process.exit(143);
  });
}
copyTree(root, place);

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

/** What the workload said of the bug, and for how long it had run; undefined when all its runs were good. */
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
        ...["--time", String(time), "--seed", String(seed + i), "--out", join(place, "runs")],
      ]);
      if (status === 0) continue;
      const lines = output.split("\n");
      const verdict = lines.findIndex((line) => line.startsWith("✗ "));
      if (verdict < 0) throw new Error(`Cannot judge "${bug.name}": ${output.slice(-toldBytes)}`);
      // A cluster that does not start, or a fault that cannot be made, shows nothing of a bug.
      if (!/ \d+ violations; /.test(lines[verdict]!)) {
        process.stderr.write(`${lines[verdict]!}\n`);
        continue;
      }
      return { seconds, by: lines[verdict + 1]!.trim() };
    }
    return undefined;
  } finally {
    planted.undo();
  }
}

async function run(script: readonly string[]) {
  const child = spawn("sh", script, {
    cwd: place,
    env: { ...process.env, WEIR_TEST_DIST: "1" },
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
