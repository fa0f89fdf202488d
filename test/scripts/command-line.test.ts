import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { join } from "node:path";
import { needs } from "../../scripts/tests/needs.ts";

const root = join(import.meta.dirname, "../..");
const programs = {
  "test/mutation/main.ts": "Cannot plant bugs",
  "scripts/run-tests.ts": "Cannot run the tests",
  "bench/main.ts": "Cannot run a bench",
  "jepsen-like/main.ts": "Cannot run a workload",
  "test/programs/main.ts": "Cannot run programs",
  "test/sim/main.ts": "Cannot simulate",
};

function run(program: string, args: readonly string[], env: NodeJS.ProcessEnv = {}) {
  return spawnSync(process.execPath, ["--import", "tsx", program, ...args], {
    cwd: root,
    encoding: "utf8",
    env: { ...process.env, ...env },
  });
}

describe("development scripts", () => {
  for (const [program, sentence] of Object.entries(programs)) {
    it(`${program} prints its usage for --help and for an unknown option`, () => {
      const help = run(program, ["--help"]);
      assert.deepEqual([help.status, help.stderr], [0, ""]);
      assert.match(help.stdout, /^Usage: npm /);
      const unknown = run(program, ["--nope"]);
      assert.deepEqual([unknown.status, unknown.stdout], [64, ""]);
      assert.equal(unknown.stderr, `${sentence}: Unknown option '--nope'\n\n${help.stdout}`);
    }).timeout(60_000);
  }

  it("scripts/run-tests.ts rejects an unknown WEIR_TEST_WITHOUT value before running tests", () => {
    const ended = run("scripts/run-tests.ts", ["check"], { WEIR_TEST_WITHOUT: "fuze" });
    assert.deepEqual([ended.status, ended.stdout], [64, ""]);
    assert.match(
      ended.stderr,
      new RegExp(`^Cannot leave out "fuze" .*: expected one or more of ${needs.join(", ")}\n`),
    );
  }).timeout(60_000);
});
