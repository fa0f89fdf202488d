import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { withEnvironment } from "../../scripts/tests/environment.ts";
import { runCommand, runMocha } from "../../scripts/tests/execute.ts";
import type { Selection } from "../../scripts/tests/mocha-main.ts";
import { needsOf, switchedOff } from "../../scripts/tests/needs.ts";
import { precompile } from "../../scripts/tests/precompile.ts";
import { suites } from "../../scripts/tests/suites.ts";
import { totalsLine } from "../../scripts/tests/tally.ts";
import { withTempDir } from "../support/temp-dir.ts";

const sample = `
const { strictEqual } = require("node:assert");
describe("a suite", () => {
  it("passes", () => undefined);
  it("fails", () => strictEqual(1, 2));
  it.skip("is left for later", () => undefined);
});
describe("another suite [needs: fuse]", () => {
  it("mounts", () => undefined);
});
it("takes long [slow]", () => undefined);
`;

describe("the test runner", () => {
  before(precompile);

  it("ends with totals that mention skipped tests only if there are any", () => {
    assert.equal(totalsLine({ passed: 3, failed: 0, skipped: 0 }), "3 passed, 0 failed");
    assert.equal(totalsLine({ passed: 3, failed: 1, skipped: 2 }), "3 passed, 1 failed, 2 skipped");
  });

  it("runs the tests of one file in the suites that their own tags select", () =>
    withTempDir(async (directory) => {
      const file = join(directory, "sample.test.cjs");
      writeFileSync(file, sample);
      let printed = "";
      const print = (text: string) => void (printed += text);
      const run = (selection: Partial<Selection>) =>
        runMocha({ selection: { files: [file], ...selection }, budgetMs: 60_000, print });
      assert.deepEqual(await run({}), { passed: 3, failed: 1, skipped: 1 });
      assert.match(printed, /✗ a suite fails.*skipped: a suite is left for later/s);
      assert.deepEqual(await run({ without: ["fuse"] }), { passed: 2, failed: 1, skipped: 1 });
      assert.deepEqual(await run({ suite: "unit" }), { passed: 1, failed: 1, skipped: 1 });
      for (const suite of ["mount", "properties"]) {
        assert.deepEqual(await run({ suite }), { passed: 1, failed: 0, skipped: 0 });
      }
    })).timeout(60_000);

  it("names the tests that it left out, and counts these as skipped", () => {
    const late = ["--ci", "--elapsed=3600"];
    const args = ["--import=tsx", "scripts/run-tests.ts", "examples", "faults", ...late];
    const env = { ...process.env, WEIR_TEST_WITHOUT: "netns" };
    const { stdout, status } = spawnSync(process.execPath, args, { encoding: "utf8", env });
    const workloads = suites.find(({ name }) => name === "faults")!.commands!;
    const count = Object.keys(workloads).length;
    assert.match(stdout, new RegExp(`WITHOUT=netns: faults ${count}\\n`));
    assert.match(stdout, /minute 55:\n {2}examples: all: 1.*Oldest pass/s);
    assert.ok(stdout.endsWith(`\n0 passed, 0 failed, ${count + 1} skipped\n`), stdout);
    assert.equal(status, 1);
  });

  it("says how to get the released commits in a checkout that lacks them [needs: netns] [needs: fuse]", () =>
    withTempDir(async (directory) => {
      spawnSync("git", ["init", directory]);
      const args = ["--import=tsx", "scripts/run-tests.ts", "upgrade"];
      const env = { ...process.env, GIT_DIR: join(directory, ".git"), WEIR_TEST_WITHOUT: "" };
      const { stderr, status } = spawnSync(process.execPath, args, { encoding: "utf8", env });
      assert.match(stderr, /lacks the released commits 9a50176cd.*git fetch --unshallow/);
      assert.equal(status, 1);
    })).timeout(300_000);

  it("fails a test that leaves a rejection unhandled", () =>
    withTempDir(async (directory) => {
      const file = join(directory, "sample.test.cjs");
      writeFileSync(
        file,
        'it("rejects", (done) => { Promise.reject(new Error()); setTimeout(done); });',
      );
      const options = { selection: { files: [file] }, budgetMs: 60_000, print: () => undefined };
      assert.notEqual((await runMocha(options)).failed, 0);
    }));

  it("counts a result that follows output without a final newline", () =>
    withTempDir(async (directory) => {
      const file = join(directory, "sample.test.cjs");
      writeFileSync(
        file,
        `it("passes", () => { process.stdout.write("one"); });
        it("fails", () => { process.stdout.write("two"); throw new Error("no"); });`,
      );
      let printed = "";
      const print = (text: string) => void (printed += text);
      const tally = await runMocha({ selection: { files: [file] }, budgetMs: 60_000, print });
      assert.deepEqual(tally, { passed: 1, failed: 1, skipped: 0 });
      assert.match(printed, /^one\ntwo\n {2}✗ fails\n/);
    })).timeout(60_000);

  it("keeps a suite's set-up for its tests, and reports a failed set-up or clean-up", () =>
    withTempDir(async (directory) => {
      const file = join(directory, "running");
      const wrapper = (script: string) => ["sh", "-c", script, file];
      const seen: unknown[] = [];
      const use = async (environment: NodeJS.ProcessEnv) => {
        seen.push(environment["PLACE"], existsSync(file));
      };
      assert.equal(await withEnvironment(wrapper("exit 0"), use), false);
      assert.ok(await withEnvironment(wrapper('touch "$0"; PLACE=here "$@"; rm "$0"'), use));
      assert.deepEqual([...seen, existsSync(file)], ["here", true, false]);
      assert.equal(await withEnvironment(wrapper('"$@"; exit 1'), use), false);
    }));

  it("counts a run that crashes, hangs or reports nothing as failed", () =>
    withTempDir(async (directory) => {
      const write = (name: string, text: string) => {
        const file = join(directory, name);
        writeFileSync(file, text);
        return file;
      };
      const crash = write(
        "crash.test.cjs",
        'it("passes", () => undefined); process.on("exit", () => process.kill(process.pid, "SIGKILL"));',
      );
      const hang = write(
        "hang.test.cjs",
        'it("hangs", () => new Promise(() => setInterval(() => undefined, 1000))).timeout(0);',
      );
      let printed = "";
      const print = (text: string) => void (printed += text);
      assert.equal(
        (await runMocha({ selection: { files: [crash] }, budgetMs: 60_000, print })).failed,
        1,
      );
      assert.equal(
        (await runMocha({ selection: { files: [hang] }, budgetMs: 4000, print })).failed,
        1,
      );
      const command = ["sh", "-c", "exit 3"];
      assert.equal((await runCommand({ name: "x", command, budgetMs: 60_000, print })).failed, 1);
      assert.match(printed, /longer than its budget/);
    })).timeout(60_000);

  it("finds requirement tags in titles and rejects unknown ones", () => {
    assert.deepEqual(needsOf("a [needs: fuse] b [needs: s3]"), ["fuse", "s3"]);
    assert.throws(() => needsOf("a [needs: fuse, s3]"), /expected one of root, fuse/);
    assert.deepEqual(switchedOff(" fuse, s3 "), ["fuse", "s3"]);
    assert.deepEqual(switchedOff(undefined), []);
    assert.throws(
      () => switchedOff("fuze"),
      /Cannot leave out "fuze".*root, fuse, programs, s3, netns/,
    );
  });
});
