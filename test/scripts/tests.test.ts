import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { existsSync, mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { withEnvironment } from "../../scripts/tests/environment.ts";
import { countTests, runCommand, runMocha } from "../../scripts/tests/execute.ts";
import { needsOf, patternOf, switchedOff } from "../../scripts/tests/needs.ts";
import { rotated } from "../../scripts/tests/rotation.ts";
import { suites, testFilesOf } from "../../scripts/tests/suites.ts";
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
  it("unmounts [slow]", () => undefined);
});
`;

describe("the test runner", () => {
  it("ends with totals that mention skipped tests only if there are any", () => {
    assert.equal(totalsLine({ passed: 3, failed: 0, skipped: 0 }), "3 passed, 0 failed");
    assert.equal(totalsLine({ passed: 3, failed: 1, skipped: 2 }), "3 passed, 1 failed, 2 skipped");
  });

  it("counts passed, failed and explicitly excluded tests", () =>
    withTempDir(async (directory) => {
      const file = join(directory, "sample.test.cjs");
      writeFileSync(file, sample);
      let printed = "";
      const print = (text: string) => void (printed += text);
      const all = await runMocha({ specs: [file], without: [], budgetMs: 60_000, print });
      assert.deepEqual(all, { passed: 3, failed: 1, skipped: 1 });
      const without = await runMocha({ specs: [file], without: ["fuse"], budgetMs: 60_000, print });
      assert.deepEqual(without, { passed: 1, failed: 1, skipped: 3 });
      assert.match(printed, /✗ a suite fails/);
      const options = { specs: [file], without: [], budgetMs: 60_000, print };
      const fast = await runMocha({ ...options, speed: "fast" });
      assert.deepEqual(fast, { passed: 2, failed: 1, skipped: 1 });
      const slow = await runMocha({ ...options, speed: "slow" });
      assert.deepEqual(slow, { passed: 1, failed: 0, skipped: 0 });
    })).timeout(60_000);

  it("requires the suites that protect data", () => {
    const required = suites.filter(({ isRequired }) => isRequired).map(({ name }) => name);
    assert.deepEqual(required.sort(), ["api", "faults", "mount", "properties", "scenarios"]);
  });

  it("gives every job an early turn over a series of commits", () => {
    const jobs = Array.from({ length: 100 }, (_, i) => ({ name: `job ${i}` }));
    const orders = Array.from({ length: 30 }, (_, i) => rotated(jobs, `commit ${i}`));
    assert.equal(new Set(orders.flatMap((order) => order.slice(0, 33))).size, jobs.length);
    assert.deepEqual(rotated(jobs.toReversed(), "commit 0"), orders[0]);
  });

  it("counts the tests that the time limit left out as skipped", () => {
    const args = ["--import=tsx", "scripts/run-tests.ts", "tooling", "--start-within=0"];
    const { stdout } = spawnSync(process.execPath, args, { encoding: "utf8" });
    const files = testFilesOf(suites.find(({ name }) => name === "tooling")!);
    const count = countTests(files);
    assert.ok(count > files.length);
    assert.ok(stdout.endsWith(`\n0 passed, 0 failed, ${count} skipped\n`), stdout);
  }).timeout(180_000);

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
      const tally = await runMocha({ specs: [file], without: [], budgetMs: 60_000, print });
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
        (await runMocha({ specs: [crash], without: [], budgetMs: 60_000, print })).failed,
        1,
      );
      assert.equal(
        (await runMocha({ specs: [hang], without: [], budgetMs: 4000, print })).failed,
        1,
      );
      const command = ["sh", "-c", "exit 3"];
      assert.equal((await runCommand({ name: "x", command, budgetMs: 60_000, print })).failed, 1);
      assert.match(printed, /longer than its budget/);
    })).timeout(60_000);

  it("finds requirement tags in titles and rejects unknown exclusions", () =>
    withTempDir(async (directory) => {
      mkdirSync(join(directory, "a"));
      const file = join(directory, "a", "b.test.ts");
      writeFileSync(file, sample);
      assert.deepEqual(needsOf([file]), ["fuse"]);
      assert.deepEqual(switchedOff(" fuse, s3 "), ["fuse", "s3"]);
      assert.deepEqual(switchedOff(undefined), []);
      assert.throws(
        () => switchedOff("fuze"),
        /Cannot leave out "fuze".*root, fuse, programs, s3, netns/,
      );
      assert.match("x [needs: s3] y", new RegExp(patternOf(["fuse", "s3"])));
    }));
});
