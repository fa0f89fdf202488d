/** Checks on invented files which ones a CI run takes after its fixed ones, and what it reports. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { closenessOf, readChanges } from "../../scripts/tests/changes.ts";
import type { Group } from "../../scripts/tests/groups.ts";
import { forecast, Plan } from "../../scripts/tests/plan.ts";
import { coverageText } from "../../scripts/tests/report.ts";
import { selectForCi } from "../../scripts/tests/selection.ts";
import type { Suite } from "../../scripts/tests/suites.ts";
import { withTempDir } from "../support/temp-dir.ts";

const dayMs = 86_400_000;
const rotating: Suite = { name: "rotating", summary: "", schedule: "rotating" };
const required: Suite = { name: "required", summary: "", schedule: "required" };

function groupOf(name: string, seconds = 100, suite = rotating, count = 1): Group {
  const file = `test/${name}.test.ts`;
  return { name, suite, file, origin: suite.name, count, needs: [], excludedCount: 0, seconds };
}

/** Times are in days after the record began, on day 1. */
function passesOf(days: Record<string, number>) {
  const passedMs = new Map(Object.entries(days).map(([name, day]) => [name, day * dayMs]));
  return { sinceMs: dayMs, passedMs };
}

function startsOf(
  groups: readonly Group[],
  { passed = {}, changed = {}, headDay = 1, deadlineSeconds = 10_000, cores = 1 } = {},
) {
  const changedMs = new Map(
    Object.entries<number>(changed).map(([path, day]) => [path, day * dayMs]),
  );
  const selection = selectForCi(groups, passesOf(passed), { headMs: headDay * dayMs, changedMs });
  return forecast(new Plan(selection, { cores, maxJobs: 4, deadlineSeconds }), 0);
}

const orderOf = (...args: Parameters<typeof startsOf>) =>
  startsOf(...args).flatMap(({ job }) => job.groups.map(({ name }) => name));

describe("the files that take turns in CI", () => {
  const abcd = ["a", "b", "c", "d"].map((name) => groupOf(name));

  it("go by their last pass, and one without a pass counts as the oldest", () => {
    assert.deepEqual(orderOf(abcd, { passed: { a: 4, b: 2, d: 3 } }), ["c", "b", "d", "a"]);
  });

  it("start with changed files, then related ones, unless they have passed since", () => {
    const passed = { a: 2, b: 6, c: 3, d: 4 };
    const changed = { "test/d.test.ts": 5, "src/c/x.ts": 5, "test/b.test.ts": 5 };
    assert.deepEqual(orderOf(abcd, { passed, changed }), ["d", "c", "a", "b"]);
  });

  it("leave half the time to the oldest when a change touches many", () => {
    const touched = [1, 2, 3, 4, 5, 6].map((n) => groupOf(`hub/${n}`));
    const passed = Object.fromEntries(touched.map(({ name }) => [name, 2]));
    const options = { passed, changed: { "src/hub/x.ts": 3 }, deadlineSeconds: 450 };
    assert.deepEqual(orderOf([...touched, ...abcd], options), ["hub/1", "a", "hub/2", "b"]);
  });

  it("start only if they end in time, whereas required files always start", () => {
    const groups = [groupOf("long", 300), groupOf("short"), groupOf("must", 500, required)];
    const passed = { short: 2 };
    assert.deepEqual(orderOf(groups, { passed, deadlineSeconds: 800 }), ["must", "short"]);
    assert.deepEqual(orderOf(groups, { passed, deadlineSeconds: 10 }), ["must"]);
  });

  it("include nightly suites, which pay once for their set-up and may need the machine", () => {
    const nightly = { name: "n", summary: "", runsAlone: true, wrapper: [], setUpSeconds: 500 };
    const groups = [groupOf("a"), groupOf("x", 100, nightly), groupOf("y", 100, nightly)];
    assert.deepEqual(
      startsOf(groups, { cores: 2 }).map(({ job, atSeconds }) => [atSeconds, job.seconds]),
      [
        [0, 100],
        [100, 700],
      ],
    );
    assert.deepEqual(orderOf(groups, { deadlineSeconds: 850 }), ["a", "x"]);
    assert.deepEqual(orderOf(groups, { deadlineSeconds: 700 }), ["a"]);
  });

  it("all get a turn over the days, even if nobody commits the record", () => {
    const groups = abcd.map(({ name }) => groupOf(name, 1800));
    const runs = [1, 2, 3, 4, 5].map((headDay) =>
      orderOf(groups, { headDay, deadlineSeconds: 2200 }),
    );
    assert.deepEqual(runs.flat(), ["a", "b", "c", "d", "a"]);
  });

  it("are reported if left out, with the oldest pass and the run's share", () => {
    const cluster = { ...rotating, name: "cluster" };
    const all = [
      groupOf("a", 1, cluster, 3),
      groupOf("b", 1, cluster),
      groupOf("c", 1, rotating, 6),
    ];
    const textOf = (passed: Record<string, number>) =>
      coverageText({ all, leftOut: all.slice(1), passes: passesOf(passed), nowMs: 10 * dayMs });
    const text = textOf({ a: 2, b: 8, c: 5 });
    assert.match(text, /b: 1, passed 2\.0 days ago.*Oldest pass: c, passed 5\.0 days ago/s);
    assert.match(text, /npm test: 3 of 10 \(30 %\).*api tests: 3 of 4 \(75 %\)/s);
    assert.match(textOf({ b: 8 }), /c: 6, no recorded pass\nOldest pass: over 9\.0 days ago/);
  });
});

describe("the changes that CI considers", () => {
  it("touch a test through its imports, or less closely through a name", () => {
    const file = "test/scripts/selection.test.ts";
    assert.equal(closenessOf(file, ["scripts/tests/plan.ts"]), 2);
    assert.equal(closenessOf(file, ["scripts/build.sh"]), 1);
    assert.equal(closenessOf(file, ["src/lib/clock.ts", "test/scripts/other.test.ts"]), 0);
  });

  it("are commits after a time and uncommitted edits, without documents", () =>
    withTempDir(async (directory) => {
      const git = (args: string[], day = 0) => {
        const env = { ...process.env, GIT_COMMITTER_DATE: new Date(day * dayMs).toISOString() };
        const identity = ["-c", "user.name=test", "-c", "user.email=test@example.org"];
        execFileSync("git", [...identity, ...args], { cwd: directory, env, stdio: "pipe" });
      };
      const commit = (day: number, ...files: string[]) => {
        for (const file of files) writeFileSync(join(directory, file), `${day}`);
        git(["add", "."]);
        git(["commit", "--message", "change"], day);
      };
      git(["init"]);
      commit(20_001, "edited.ts");
      commit(20_002, "old.ts", "twice.ts");
      commit(20_004, "twice.ts", "notes.md");
      commit(20_005, "twice.ts");
      for (const file of ["edited.ts", "new.ts"]) writeFileSync(join(directory, file), "");
      assert.deepEqual(readChanges(20_003 * dayMs, directory), {
        headMs: 20_005 * dayMs,
        changedMs: new Map([
          ["twice.ts", 20_005 * dayMs],
          ["edited.ts", Infinity],
          ["new.ts", Infinity],
        ]),
      });
    }));
});
