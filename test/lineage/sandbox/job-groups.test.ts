import assert from "node:assert/strict";
import { mkdir, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { JobGroups } from "../../../src/lineage/sandbox/job-groups.ts";
import { withTempDir } from "../../support/temp-dir.ts";

/** Creates a fake cgroup with the kernel-provided files that the worker reads. */
async function madeUp(directory: string, controllers: string): Promise<string> {
  const group = join(directory, "weir");
  await mkdir(group);
  for (const each of [directory, group]) {
    await writeFile(join(each, "cgroup.controllers"), controllers);
  }
  return group;
}

describe("the control groups of jobs", () => {
  it("enforce limits and report which one killed a job", () =>
    withTempDir(async (directory) => {
      const above = await madeUp(directory, "cpuset cpu io memory pids\n");
      const groups = await JobGroups.open(above, "worker-1");
      assert(groups.canEnforceLimits);
      const handedDown = await readFile(join(directory, "weir", "cgroup.subtree_control"), "utf8");
      assert.equal(handedDown, "+cpu +memory");
      const group = await groups.make({ cpuMillis: 1500, memoryBytes: 2 ** 20 });
      const said = (file: string) => readFile(join(group.path, file), "utf8");
      assert.equal(await said("cpu.max"), "150000 100000");
      assert.equal(await said("memory.max"), "1048576");
      const events = join(group.path, "memory.events");
      await writeFile(events, "oom 0\noom_kill 0\n");
      assert.equal(await group.limitHit(), undefined);
      await writeFile(events, "oom 1\noom_kill 2\n");
      assert.match((await group.limitHit())!, /1048576 bytes/);
      // In a real cgroup, only child groups prevent removal.
      for (const file of await readdir(group.path)) await rm(join(group.path, file));
    }));

  it("clean up only the leftovers of the killed worker", () =>
    withTempDir(async (directory) => {
      const above = await madeUp(directory, "cpu memory\n");
      const [own, foreign] = ["worker-1.job", "worker-11.job"].map((name) => join(above, name));
      await mkdir(own!);
      await mkdir(foreign!);
      assert((await JobGroups.open(above, "worker-1")).canEnforceLimits);
      assert.equal(await readFile(join(own!, "cgroup.kill"), "utf8"), "1");
      assert.deepEqual(await readdir(foreign!), []);
    }));

  it("get room from a worker that is alone in their parent, as in a delegated service", () =>
    withTempDir(async (directory) => {
      const above = await madeUp(directory, "cpu memory\n");
      const openWith = async (processes: string) => {
        await writeFile(join(directory, "cgroup.procs"), processes);
        await JobGroups.open(above, "worker-1");
        return readFile(join(directory, "worker/cgroup.procs"), "utf8").catch(() => "unmoved");
      };
      assert.equal(await openWith(`1\n${process.pid}\n`), "unmoved");
      assert.equal(await openWith(`${process.pid}\n`), String(process.pid));
    }));

  it("fail with a reason when cgroups are unavailable", () =>
    withTempDir(async (directory) => {
      const wanted = { cpuMillis: 10 };
      const without = await JobGroups.open(join(directory, "weir"), "worker-1");
      assert(!without.canEnforceLimits);
      await assert.rejects(
        without.make(wanted),
        /is not a cgroup v2 directory; expected .*jobCgroup/,
      );
      const half = await JobGroups.open(await madeUp(directory, "memory pids\n"), "worker-1");
      await assert.rejects(half.make(wanted), /lacks required cgroup controllers: cpu/);
    }));
});
