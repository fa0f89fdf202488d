import assert from "node:assert/strict";
import {
  appendFileSync,
  copyFileSync,
  readdirSync,
  readFileSync,
  truncateSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { type BenchResult, runBench } from "../../../src/cli/bench/run.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { weirIn } from "../../integration/support/weir-command.ts";
import { withTempDir } from "../../support/temp-dir.ts";

const settings = { largeSize: 2 ** 21, smallSize: 5000, smallCount: 4, parallel: 2 };

describe("weir bench", function () {
  this.timeout(30_000);

  it("measures a directory without a cluster, and leaves it as it was", () =>
    withTempDir(async (cwd) => {
      writeFileSync(join(cwd, "0"), "mine");
      const args = "bench . --large-size 1.5MB --small-size 3 --small-count 5 -p 2 --json";
      const { tests, pageCache } = JSON.parse(
        (await weirIn({ cwd }, args.split(" "))).stdout,
      ) as BenchResult;
      assert.deepEqual(
        tests.map(({ bytes }) => bytes),
        [3e6, 15, 3e6, 15, 0, 0],
      );
      assert.notEqual(pageCache, "kept");
      assert.deepEqual(readdirSync(cwd), ["0"]);
      assert.equal(readFileSync(join(cwd, "0"), "utf8"), "mine");
    }));

  it("refuses a missing directory, and files that cannot fit", () =>
    withTempDir(async (cwd) => {
      assert.match((await weirIn({ cwd }, ["bench", "none"])).stderr, /none": no such file/);
      assert.match((await weirIn({ cwd }, ["bench", ".", "--large-size", "4PB"])).stderr, /Hint/);
      assert.deepEqual(readdirSync(cwd), []);
    }));

  it("cleans up after an interruption", () =>
    withTempDir(async (directory) => {
      const controller = new AbortController();
      const onProgress = () => controller.abort(new WeirError("Cancelled", "interrupted"));
      const running = runBench(directory, settings, { signal: controller.signal, onProgress });
      await assert.rejects(running, { code: "Cancelled" });
      assert.deepEqual(readdirSync(directory), []);
    }));

  const damages: Record<string, (path: string) => void> = {
    "missing bytes": (path) => truncateSync(path, 2 ** 20),
    "extra bytes": (path) => appendFileSync(path, "x"),
    "another file's bytes": (path) => copyFileSync(join(path, "../1"), path),
  };
  for (const [name, damage] of Object.entries(damages)) {
    it(`detects ${name}, and cleans up`, () =>
      withTempDir(async (directory) => {
        const onProgress = (done: number, total: number) => {
          if (done === total / 2) damage(join(directory, readdirSync(directory)[0]!, "0"));
        };
        const { signal } = new AbortController();
        await assert.rejects(runBench(directory, settings, { signal, onProgress }), {
          code: "Corrupt",
        });
        assert.deepEqual(readdirSync(directory), []);
      }));
  }
});
