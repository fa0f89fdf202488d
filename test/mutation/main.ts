/**
 * Mutation testing: plants known bugs, one at a time, in a temporary copy of the tree and runs
 * the suites that should catch them. A surviving mutant indicates a missing test.
 *
 * The suites must first pass on the unchanged copy. Exits with status 0 only if every mutant
 * is caught.
 */
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { readCommandLine, refuse } from "../../scripts/command-line.ts";
import { allMutants } from "./all.ts";
import { misplaced, plant, type Planted, unjudged } from "./mutant.ts";
import { runSuite, type Verdict } from "./suite.ts";
import { copyTree } from "./tree.ts";

const workers = 2;
const root = resolve(import.meta.dirname, "../..");

const usage = `Usage: npm run mutants -- [--only TEXT …] [--in TEXT …] [--list]
  --only TEXT   Select mutants whose name contains TEXT (repeatable)
  --in TEXT     Limit the selection to source paths that contain TEXT (repeatable)
  --list        List the selected mutants with their source files and exit
`;
const { values } = readCommandLine("plant bugs", usage, {
  options: {
    only: { type: "string", multiple: true, default: [""] },
    in: { type: "string", multiple: true, default: [""] },
    list: { type: "boolean", default: false },
  },
});
const chosen = allMutants.filter(
  ({ name, file }) =>
    values.only.some((text) => name.includes(text)) &&
    values.in.some((text) => file.includes(text)),
);
if (values.list) {
  for (const { name, file } of chosen) process.stdout.write(`${file}: ${name}\n`);
  process.exit(0);
}
const wrong = chosen.flatMap((mutant) => [...misplaced(root, mutant), ...unjudged(root, mutant)]);
if (wrong.length > 0) {
  process.stderr.write(`${wrong.join("\n")}\n`);
  process.exit(1);
}
if (chosen.length === 0) {
  const asked = [...values.only, ...values.in].filter((text) => text !== "").join(", ");
  refuse(`Cannot plant "${asked}": no mutant matches; see --list`, usage);
}

const startedMs = performance.now();
const place = mkdtempSync(join(tmpdir(), "weir-mutants-"));
process.on("exit", () => rmSync(place, { recursive: true, force: true }));
for (const signal of ["SIGINT", "SIGTERM"] as const) process.on(signal, () => process.exit(1));
const trees = Array.from({ length: workers }, (_, i) => join(place, String(i)));
for (const tree of trees) copyTree(root, tree);

const suites = [...new Set(chosen.flatMap((mutant) => mutant.suites))];
const broken: string[] = [];
await inParallel(suites, async (suite, tree) => {
  const verdict = await runSuite(tree, suite);
  if (verdict.kind !== "passed") broken.push(`${suite}: ${describeVerdict(verdict)}`);
});
if (broken.length > 0) {
  process.stderr.write(`Cannot plant bugs: these suites already fail:\n${broken.join("\n")}\n`);
  process.exit(1);
}

let caught = 0;
await inParallel(chosen, async (mutant, tree) => {
  const mutantStartedMs = performance.now();
  const planted: Planted = plant(tree, mutant);
  let verdict: Verdict = { kind: "passed" };
  for (const suite of mutant.suites) {
    verdict = await runSuite(tree, suite);
    if (verdict.kind !== "passed") break;
  }
  planted.undo();
  const isCaught = verdict.kind === "failed" || verdict.kind === "hung";
  if (isCaught) caught++;
  const seconds = ((performance.now() - mutantStartedMs) / 1000).toFixed(1).padStart(5);
  const sign = isCaught ? "caught  " : "SURVIVED";
  process.stdout.write(`${sign} ${seconds} s  ${mutant.name}\n`);
  process.stdout.write(`                   ${describeVerdict(verdict)}\n`);
});

const minutes = ((performance.now() - startedMs) / 60_000).toFixed(1);
process.stdout.write(`\n${caught}/${chosen.length} planted bugs caught, in ${minutes} min\n`);
process.exitCode = caught === chosen.length ? 0 : 1;

function describeVerdict(verdict: Verdict): string {
  switch (verdict.kind) {
    case "passed":
      return "every test passed";
    case "failed":
      return `by: ${verdict.test}`;
    case "hung":
      return "by: timeout";
    case "unusable":
      return `no test ran: ${verdict.reason}`;
  }
}

/** Processes the items in order, with one concurrent worker per tree. */
async function inParallel<T>(
  items: readonly T[],
  work: (item: T, tree: string) => Promise<void>,
): Promise<void> {
  const queue = [...items];
  await Promise.all(
    trees.map(async (tree) => {
      for (let item = queue.shift(); item !== undefined; item = queue.shift()) {
        await work(item, tree);
      }
    }),
  );
}
