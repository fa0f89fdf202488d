/** Counts what the files of a data set cost the masters and the bucket. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { wholeFiles } from "../../support/read-costs/cases.ts";
import type { BucketCounts } from "../../support/servers/synthetic-bucket.ts";
import { CountedCluster } from "./counted-cluster.ts";
import { eventually } from "../../support/eventually.ts";

/** Busy workers and waiting commands make these calls at fixed intervals, however many files there are. */
const byClock = /mountTargets|workerChanges|taskResults|verifyToken|treeOps|generations/;

describe("The costs of a data set [needs: fuse] [needs: root]", function () {
  this.timeout(120_000);
  const world = new CountedCluster({ latencyMs: 0 });
  const at = (...names: string[]) => join(world.cluster.directory, "mnt", ...names);

  async function countsOf(work: () => Promise<BucketCounts>) {
    const costs = await world.costsOf(work);
    const calls = Object.entries(costs.byMethod).filter(([method]) => !byClock.test(method));
    const total = calls.reduce((sum, [, count]) => sum + count, 0);
    return { ...costs, calls: total };
  }

  it("costs the masters nothing per file to build, walk and load", async () => {
    const costsAt = async (files: number) => {
      const set = { files, perDirectory: 100, fileBytes: 1 };
      const step = (work: () => Promise<unknown>) =>
        countsOf(() => work().then(() => world.takeCounts()));
      let name = "";
      const build = await step(async () => (name = await world.attach(set, "--immutable")));
      await world.command("fs", "update-mount", `/${name}`, "--shared");
      const find = () =>
        promisify(execFile)("find", [at(name), "-size", "+1"], { uid: 1234, gid: 1234, cwd: "/" });
      const walk = await step(find);
      const load = await step(() => world.command("fs", "load", `/${name}`));
      assert.deepEqual([walk.requests, load.requests, load.get], [0, files, files]);
      return { build, walk, load };
    };
    const [small, large] = [await costsAt(1500), await costsAt(9500)];
    for (const step of ["build", "walk", "load"] as const) {
      const [entries, calls] = [
        large[step].entries - small[step].entries,
        large[step].calls - small[step].calls,
      ];
      assert.ok(Math.max(entries, calls) <= 8, JSON.stringify([step, small[step], large[step]]));
    }
  });

  for (const place of ["local", "remote"]) {
    it(`costs a ${place} user one GET per cold file, and the masters nothing per file`, async () => {
      const set = { files: 20_000, perDirectory: 100, fileBytes: 512 };
      const name = await world.attach(set, "--immutable");
      await world.command("fs", "update-mount", `/${name}`, "--shared");
      const environment = { WEIR_CLIENT_SHORT_CIRCUIT: String(place === "local") };
      await world.mountWithToken(place, 1234, environment, ["-o", `subdir=/${name}`]);
      const epoch = wholeFiles(set, 1550);
      const [first, rest] = [epoch.reads.slice(0, 50), epoch.reads.slice(50)];
      const read = (reads: typeof first) => world.read("", { ...epoch, reads }, { at: place });
      await read(first);
      for (const gets of [rest.length, 0]) {
        const beganMs = performance.now();
        const costs = await countsOf(() => read(rest));
        // A client confirms the root and its grant every ten seconds, whatever it reads.
        const confirmations = 2 * Math.ceil((performance.now() - beganMs) / 10_000);
        assert.deepEqual([costs.requests, costs.get, costs.entries], [gets, gets, 0]);
        assert.ok(costs.calls - confirmations <= rest.length / 1000, JSON.stringify(costs));
      }
    });
  }

  it("is loaded, pinned and freed by the workers, and follows a sync", async () => {
    const set = { files: 500, perDirectory: 100, fileBytes: 512, replaced: 0 };
    const root = `/${await world.attach(set, "--immutable")}`;
    const fetched = async (...args: string[]) => {
      await world.command(...args);
      return (await world.takeCounts()).get;
    };
    const untilFetched = (gets: number) =>
      eventually("the load of the pinned files", () => world.bucket.counts.get >= gets);
    assert.equal(await fetched("fs", "load", `${root}/d0000001`), 100);
    assert.equal(await fetched("fs", "load", root), 400);
    await fetched("fs", "free", `${root}/d0000002`);
    await world.command("policy", "set", root, "--pin");
    await untilFetched(100);
    assert.equal(await fetched("fs", "free", root), 100);
    assert.equal((await world.read(root, wholeFiles(set))).requests, 0);
    set.replaced = 5;
    await world.command("fs", "sync", root);
    await untilFetched(5);
    await sleep(1500);
    assert.equal((await world.read(root, wholeFiles(set))).bytes, 5 * 512);
  });
});
