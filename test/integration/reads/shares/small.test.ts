import assert from "node:assert/strict";
import { mkdir, mkdtempDisposable, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../../src/client/client.ts";
import { silentLogger as logger } from "../../../../src/lib/logger.ts";
import { eventually } from "../../../support/eventually.ts";
import { callsBetween, scrape } from "../../../support/rpc-counts.ts";
import { configOfUser } from "../../../support/users.ts";
import { weir } from "../../support/weir-command.ts";
import { itKeepsAMinimum, Teams } from "./teams.ts";

const MiB = 1024 ** 2;

// The tests run in order, so all but the first have a full cache.
describe("shares of a cache of 64 MiB", function () {
  this.timeout(180_000);
  const teams = new Teams(64 * MiB);
  itKeepsAMinimum(teams);

  const uses = (path: string, mib: number) =>
    teams.until(path, ({ usedBytes }) => usedBytes === mib * MiB);
  const write = (path: string, mib: number, client = teams.admin) =>
    client.writeFile(path, [Buffer.alloc(mib * MiB, 1)], {
      writeType: "CACHE_THROUGH",
      writeReplicas: 1,
    });

  it("limit reads to a maximum, without a request to the masters about any file", async () => {
    const team = await teams.add("/limited", 120, MiB / 4);
    await teams.share("/limited", { minBytes: 4 * MiB, maxBytes: 4 * MiB });
    // The workers know the share once they count a file in it.
    await teams.read({ ...team, files: team.files.slice(0, 1) });
    await teams.until("/limited", ({ usedBytes }) => usedBytes > 0);
    const before = await scrape(teams.cluster.masters[0]!);
    await teams.read(team);
    await teams.until("/limited", ({ usedBytes }) => usedBytes > 3 * MiB && usedBytes <= 4 * MiB);
    // Each worker may still ask once about the files that it had when the share appeared.
    const calls = callsBetween(before, await scrape(teams.cluster.masters[0]!));
    assert.ok((calls.get("pinned") ?? 0) <= 2, `${calls.get("pinned")} requests`);
  });

  it("fail a load that exceeds the maximum, instead of evicting its first files", async () => {
    const team = await teams.add("/loaded", 30, MiB / 4);
    await teams.share("/loaded", { minBytes: 4 * MiB, maxBytes: 4 * MiB });
    const { done, failed, failures } = await teams.load("/loaded");
    assert.ok(done >= 12 && done <= 16 && failed === 30 - done, `${done} files loaded`);
    assert.equal(team.bucket.counts.get, done);
    await uses("/loaded", done / 4);
    assert.match(failures[0]!.detail, /shares of the cache/);
  });

  it("let a load use their free space, however unevenly its files divide between the workers", async () => {
    const trees = [
      { path: "/uneven", files: 5, fileBytes: 1.5 * MiB, fitting: 3 },
      { path: "/uneven-set", files: 1, fileBytes: 4 * MiB, fitting: 1, isDataSet: true },
    ];
    for (const { path, files, fileBytes, fitting, isDataSet } of trees) {
      const team = await teams.add(path, files, fileBytes, isDataSet);
      await teams.share(path, { minBytes: 5 * MiB, maxBytes: 5 * MiB });
      await eventually("the index", () => teams.admin.stat(team.files[0]!).then(() => true));
      const { done, failed } = await teams.load(path);
      assert.deepEqual([done, failed], [fitting, files - fitting]);
      await uses(path, (fitting * fileBytes) / MiB);
      await teams.admin.policies.clear(path);
    }
  });

  it("fail a load whose links lead to more of a data set than the maximum", async () => {
    await using ufs = await mkdtempDisposable(join(tmpdir(), "weir-linked-"));
    for (const name of ["blobs", "snapshot"]) await mkdir(join(ufs.path, name));
    for (let i = 0; i < 24; i++) {
      await writeFile(join(ufs.path, `blobs/${i}`), Buffer.alloc(MiB / 4, i));
      await symlink(`../blobs/${i}`, join(ufs.path, `snapshot/${i}`));
    }
    const { admin } = teams;
    await admin.mounts.add("/linked", `file://${ufs.path}`, { immutable: true });
    await teams.share("/linked", { minBytes: 4 * MiB, maxBytes: 4 * MiB });
    await eventually("the index", () => admin.stat("/linked/blobs/0").then(() => true));
    const { done, failed, failures } = await teams.load("/linked/snapshot");
    await admin.policies.clear("/linked");
    await admin.mounts.remove("/linked");
    assert.ok(done > 0 && done <= 16 && failed === 24 - done, `${done} files loaded`);
    assert.equal(failures[0]!.code, "NoSpace");
  });

  it("need a unit, and warn only of the minimums that a setting concerns", async () => {
    const set = async (path: string, ...flags: string[]) =>
      (await weir(teams.cluster.configPath, "policy", "set", path, ...flags)).stderr;
    for (const path of ["/greedy", "/greedy/inner", "/modest"]) await teams.admin.mkdir(path);
    assert.match(await set("/modest", "--cache-max", "100"), /expected a unit, such as 100GiB/);
    assert.match(await set("/greedy/inner", "--cache-min", "10Gi"), /do not fit/);
    assert.equal(await set("/modest", "--cache-max", "10Gi"), "");
    assert.match(await set("/greedy", "--cache-max", "1Mi"), /do not fit/);
    for (const path of ["/greedy/inner", "/greedy", "/modest"])
      await teams.admin.policies.clear(path);
  });

  it("apply to a data set that is already cached", async () => {
    await teams.admin.policies.clear("/scanner");
    const team = await teams.add("/set", 8, MiB, true);
    await eventually("the index", () => teams.admin.stat(team.files[0]!).then(() => true));
    await teams.share("/set", { minBytes: 8 * MiB });
    assert.equal((await teams.load("/set")).failed, 0);
    await uses("/set", 8);
    await teams.share("/set", { maxBytes: 4 * MiB });
    await teams.until("/set", ({ usedBytes }) => usedBytes > 0 && usedBytes <= 4 * MiB);
  });

  it("follow written files through renames, hard links and nested shares", async () => {
    const { admin } = teams;
    for (const path of ["/a", "/a/inner", "/b"]) await admin.mkdir(path);
    for (const path of ["/a", "/b"]) await teams.share(path, { minBytes: 6 * MiB });
    await write("/a/one", 1);
    await write("/a/inner/two", 2);
    await uses("/a", 3);
    await teams.share("/a/inner", { minBytes: 3 * MiB });
    await Promise.all([uses("/a/inner", 2), uses("/a", 3)]);
    await admin.link("/a/one", "/b/link");
    await admin.rename("/a/inner/two", "/b/two");
    await Promise.all([uses("/a", 1), uses("/b", 2)]);
    await admin.remove("/a/one");
    await Promise.all([uses("/a", 0), uses("/b", 3)]);
    const { effective } = await admin.policies.get("/b/two");
    assert.equal(effective.sources.find(({ key }) => key === "cacheShare")?.path, "/b");
  });

  it("let an owner pin up to the maximum, and write far beyond it", async () => {
    const { admin, cluster } = teams;
    await admin.mkdir("/home");
    await admin.mkdir("/home/ann");
    await admin.setAttributes("/home/ann", { uid: 15_001 });
    await teams.share("/home", { maxBytes: 2 * MiB });
    await admin.setAttributes("/a", { mode: 0o700 });
    const config = await configOfUser(cluster, { uid: 15_001 });
    const ann = await WeirClient.connect({ config, logger, name: "ann" });
    try {
      await ann.policies.set("/home/ann", { pin: {} });
      for (let i = 0; i < 12; i++) await write(`/home/ann/${i}`, 1, ann);
      // The other worker may exceed the maximum by what it has loaded at the same time.
      await teams.until(
        "/home",
        ({ pinnedBytes, usedBytes }) => pinnedBytes >= 2 * MiB && usedBytes <= 4 * MiB,
      );
      assert.ok(!(await ann.policies.shares()).some(({ path }) => path === "/a/inner"));
      await admin.rename("/home/ann", "/ann");
      await uses("/home", 0);
      await eventually("the end of the pin", async () => {
        const tiers = (await admin.replicas.workers()).flatMap((worker) => worker.tiers);
        return tiers.every(({ pinnedBytes }) => pinnedBytes === 0);
      });
      const { stdout } = await weir(cluster.configPath, "policy", "get", "/ann/0");
      assert.match(stdout, /^pin.* no effect outside a share .* \(from \/ann\)\n/);
      await ann.policies.clear("/ann", ["pin"]);
    } finally {
      await ann.close();
    }
  });
});
