import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { type Group, groupsOf } from "../../scripts/tests/groups.ts";
import { groupsInShare, jobsOf, secondsOf, shareCount } from "../../scripts/tests/plan.ts";
import { precompile } from "../../scripts/tests/precompile.ts";
import { suites } from "../../scripts/tests/suites.ts";

/**
 * Of CI's 35 minutes, the rest is for installing packages and building, and for a machine that is
 * slower than the one that recorded the durations.
 */
const testMinutes = 25;
const cores = 2;

describe("the plan of a CI run", function () {
  this.timeout(300_000);
  let groups: Group[];
  let runs: Group[][];
  const namesOf = (some: readonly Group[]) => some.map(({ name }) => name).sort();

  before(async () => {
    await precompile();
    groups = await groupsOf(suites, []);
    runs = Array.from({ length: shareCount }, (_, share) => groupsInShare(groups, share));
  });

  it("has a suite for every test file", () => {
    const planned = new Set(groups.map(({ file }) => file));
    const files = readdirSync("test", { recursive: true, encoding: "utf8" });
    assert.deepEqual(
      files.filter((file) => file.endsWith(".test.ts") && !planned.has(`test/${file}`)),
      [],
    );
  });

  it("always covers write-back, counts, the mount, access control, faults and progress", () => {
    const required = ["writeback", "counts", "mount", "access", "short-faults", "short-soak"];
    const isRequired = ({ suite }: Group) => required.includes(suite.name);
    for (const run of runs) {
      assert.deepEqual(namesOf(run.filter(isRequired)), namesOf(groups.filter(isRequired)));
      assert.ok(required.every((name) => run.some(({ suite }) => suite.name === name)));
    }
  });

  it("runs npm start as an ordinary user every time, and the mount's tests in some share", () => {
    for (const run of runs) assert.ok(namesOf(run).includes("user-start: tour"));
    const repeated = runs.flat().filter(({ suite }) => suite.name === "user-mount");
    for (const name of ["fallback", "fuse", "posix", "programs"]) {
      assert.ok(repeated.some(({ file }) => file === `test/integration/fuse/${name}.test.ts`));
    }
    assert.ok(repeated.every(({ needs }) => !needs.includes("root")));
  });

  it("puts every rotating file in exactly one share", () => {
    const rotates = ({ suite }: Group) => suite.schedule === "rotating";
    assert.deepEqual(namesOf(runs.flat().filter(rotates)), namesOf(groups.filter(rotates)));
  });

  it("has one alternating file in each run, and each of them in any four successive shares", () => {
    const alternates = ({ suite }: Group) => suite.schedule === "alternating";
    for (const [share, run] of runs.entries()) {
      assert.equal(run.filter(alternates).length, 1);
      const four = [0, 1, 2, 3].flatMap((step) => groupsInShare(groups, share + step));
      assert.deepEqual(namesOf(four.filter(alternates)), namesOf(groups.filter(alternates)));
    }
  });

  it("puts every file of a run in exactly one process", () => {
    assert.deepEqual(namesOf(jobsOf(groups).flatMap((job) => job.groups)), namesOf(groups));
  });

  it("needs for npm test only what npm start needs", () => {
    const needs = groups
      .filter(({ suite }) => suite.schedule === "default")
      .flatMap((group) => group.needs);
    assert.deepEqual([...new Set(needs)], ["fuse"]);
  });

  it(`adds up to at most ${testMinutes} minutes of recorded durations on ${cores} cores`, () => {
    const minutes = Math.max(...runs.map(secondsOf)) / 60 / cores;
    const hint = "make the required suites cheaper, or raise shareCount";
    assert.ok(minutes <= testMinutes, `${minutes.toFixed(1)} minutes: ${hint}`);
  });
});
