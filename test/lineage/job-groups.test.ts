import assert from "node:assert/strict";
import { mkdir, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { JobGroups } from "../../src/lineage/job-groups.ts";
import { withTempDir } from "../support/temp-dir.ts";

/** Directories with the files of a cgroup that the worker reads; the kernel makes all of them. */
async function madeUp(directory: string, controllers: string): Promise<string> {
  const group = join(directory, "weir");
  await mkdir(group);
  for (const each of [directory, group]) {
    await writeFile(join(each, "cgroup.controllers"), controllers);
  }
  return group;
}

describe("the control groups of jobs", () => {
  it("hold a job to its limits, and tell which one has ended it", () =>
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
      // As the kernel has it: only groups are in the way.
      for (const file of await readdir(group.path)) await rm(join(group.path, file));
    }));

  it("end what a worker has left that was killed, and nothing of others", () =>
    withTempDir(async (directory) => {
      const above = await madeUp(directory, "cpu memory\n");
      const [own, foreign] = ["worker-1.job", "worker-11.job"].map((name) => join(above, name));
      await mkdir(own!);
      await mkdir(foreign!);
      assert((await JobGroups.open(above, "worker-1")).canEnforceLimits);
      assert.equal(await readFile(join(own!, "cgroup.kill"), "utf8"), "1");
      assert.deepEqual(await readdir(foreign!), []);
    }));

  it("are refused with the reason where the machine has none for us", () =>
    withTempDir(async (directory) => {
      const wanted = { cpuMillis: 10 };
      const without = await JobGroups.open(join(directory, "weir"), "worker-1");
      assert(!without.canEnforceLimits);
      await assert.rejects(
        without.make(wanted),
        /is not a cgroup of version 2; expected .*jobCgroup/,
      );
      const half = await JobGroups.open(await madeUp(directory, "memory pids\n"), "worker-1");
      await assert.rejects(half.make(wanted), /does not control cpu/);
    }));
});
