/** Checks the GitHub workflows without running them. */
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { parse } from "yaml";

interface Workflow {
  readonly permissions: unknown;
  readonly jobs: Record<string, Job>;
}

interface Job {
  readonly permissions?: unknown;
  readonly steps?: readonly Step[];
  readonly strategy?: { readonly matrix: { readonly script?: readonly string[] } };
}

interface Step {
  readonly run?: string;
  readonly uses?: string;
  readonly with?: Record<string, unknown>;
}

const directory = ".github/workflows";
const files = readdirSync(directory).map((name) => join(directory, name));
const read = (path: string) => readFileSync(path, "utf8");
const workflows = files.map((file) => parse(read(file)) as Workflow);
const jobs = workflows.flatMap((workflow) => Object.values(workflow.jobs));
const manifest = JSON.parse(read("package.json")) as { scripts: object };
const checkoutsOf = ({ steps = [] }: Job) =>
  steps.filter(({ uses }) => uses?.startsWith("actions/checkout@"));

describe("the GitHub workflows", () => {
  it("pass actionlint, and their shell code passes ShellCheck", () => {
    const install = ["scripts/conda.sh", "actionlint", "actionlint=1.7.12", "shellcheck=0.11.0"];
    const bin = join(execFileSync("sh", install, { encoding: "utf8" }).trim(), "bin");
    const args = [`-shellcheck=${bin}/shellcheck`, ...files];
    const { status, stdout, stderr } = spawnSync(`${bin}/actionlint`, args, { encoding: "utf8" });
    assert.equal(status, 0, stdout + stderr);
  }).timeout(600_000);

  it("call only scripts that exist", () => {
    const code = jobs.flatMap(({ steps = [] }) => steps.map(({ run }) => run)).join("\n");
    const paths = code.match(/(scripts|\.ci|clients)\/[\w./-]+/g)!;
    assert.deepEqual(
      paths.filter((path) => !existsSync(path)),
      [],
    );
    const names = [
      ...code.match(/(?<=npm run )\w\S*/g)!,
      ...jobs.flatMap(({ strategy }) => strategy?.matrix.script ?? []),
    ];
    assert.deepEqual(
      names.filter((name) => !(name in manifest.scripts)),
      [],
    );
  });

  it("fetch the history for the tests that build released commits", () => {
    const testing = jobs.filter(({ steps = [] }) =>
      steps.some(({ run = "" }) => /^(\.ci\/run|npm test)/.test(run)),
    );
    assert.deepEqual(
      testing.flatMap(checkoutsOf).map((step) => step.with?.["fetch-depth"]),
      [0, 0],
    );
  });

  it("give write permissions only to jobs that do not check out the code", () => {
    for (const { permissions } of workflows) assert.deepEqual(permissions, { contents: "read" });
    assert.deepEqual(jobs.filter(({ permissions }) => permissions).flatMap(checkoutsOf), []);
    for (const step of jobs.flatMap(checkoutsOf)) {
      assert.equal(step.with?.["persist-credentials"], false);
    }
  });
});
