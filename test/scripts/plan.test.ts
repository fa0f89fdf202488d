/** Checks the plan for the repository's real tests and records. selection.test.ts checks the rules. */
import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { type Group, groupsOf } from "../../scripts/tests/groups.ts";
import { guards } from "../../scripts/tests/guards.ts";
import { readPasses } from "../../scripts/tests/passes.ts";
import { coresOf, forecast, Plan } from "../../scripts/tests/plan.ts";
import { precompile } from "../../scripts/tests/precompile.ts";
import { countOf, isOnCluster, selectAll, selectForCi } from "../../scripts/tests/selection.ts";
import { suites } from "../../scripts/tests/suites.ts";

/** Of CI's 55 minutes, the rest is for installing and building, and for the files that take turns. */
const fixedMinutes = 50;
const cores = 2;

describe("the plan of a CI run", function () {
  this.timeout(300_000);
  let groups: Group[];
  let fixed: Group[];
  const namesOf = (some: readonly Group[]) => some.map(({ name }) => name).sort();
  const assertHasAll = (isDue: (group: Group) => boolean) => {
    assert.ok(groups.some(isDue));
    assert.deepEqual(namesOf(fixed.filter(isDue)), namesOf(groups.filter(isDue)));
  };

  before(async () => {
    await precompile();
    groups = await groupsOf(suites, []);
    const changes = { headMs: 0, changedMs: new Map() };
    fixed = [...selectForCi(groups, readPasses(), changes).fixed.keys()];
  });

  it("has a suite for every test file, and tests in every suite", () => {
    const planned = new Set(groups.map(({ file }) => file));
    const files = readdirSync("test", { recursive: true, encoding: "utf8" });
    assert.deepEqual(
      files.filter((file) => file.endsWith(".test.ts") && !planned.has(`test/${file}`)),
      [],
    );
    assert.deepEqual(
      suites.filter((suite) => !groups.some((group) => group.suite === suite)),
      [],
    );
  });

  it("always covers write-back, counts, the mount, access control, faults and progress", () => {
    for (const name of ["writeback", "counts", "mount", "access", "short-faults", "short-soak"]) {
      assertHasAll(({ suite }) => suite.name === name);
    }
  });

  it("always has the property files of up to a minute", () => {
    assertHasAll(({ suite, seconds }) => suite.name === "properties" && seconds <= 60);
  });

  it("always has the named guards, each of which exists", () => {
    const prefixes = [
      "compat/",
      "integration/gateway/power-loss.",
      ...Object.values(guards).flat(),
    ];
    for (const prefix of prefixes) assertHasAll(({ file }) => file.startsWith(`test/${prefix}`));
  });

  it("always has half of the tests of the suites cluster and api", () => {
    assert.ok(2 * countOf(fixed.filter(isOnCluster)) >= countOf(groups.filter(isOnCluster)));
  });

  it("always lints the Python code, and runs npm start as an ordinary user", () => {
    assertHasAll(({ suite }) => suite.name === "python-check");
    assertHasAll(({ name }) => name === "user-start: tour");
  });

  it("repeats the mount's tests as an ordinary user", () => {
    const repeated = groups.filter(({ suite }) => suite.name === "user-mount");
    for (const name of ["fallback", "fuse", "posix", "programs"]) {
      assert.ok(repeated.some(({ file }) => file === `test/integration/fuse/${name}.test.ts`));
    }
    assert.ok(repeated.every(({ needs }) => !needs.includes("root")));
  });

  it("puts every file of a full run in exactly one job", () => {
    const starts = forecast(
      new Plan(selectAll(groups), { cores, maxJobs: 4, deadlineSeconds: 0 }),
      0,
    );
    assert.deepEqual(namesOf(starts.flatMap(({ job }) => job.groups)), namesOf(groups));
  });

  it("needs for npm test only what npm start needs", () => {
    const needs = groups
      .filter(({ suite }) => suite.schedule === "default")
      .flatMap((group) => group.needs);
    assert.deepEqual([...new Set(needs)], ["fuse"]);
  });

  it(`has fixed files of at most ${fixedMinutes} recorded minutes on ${cores} cores`, () => {
    const minutes =
      fixed.reduce((sum, group) => sum + group.seconds * coresOf(group), 0) / 60 / cores;
    assert.ok(minutes <= fixedMinutes, `${minutes.toFixed(1)} minutes: make these files cheaper`);
  });
});
