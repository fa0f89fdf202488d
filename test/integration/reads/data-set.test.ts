/** Tests a data set in a bucket: its listings, its syncs, and its reads under faults. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { open, readdir, readFile, stat } from "node:fs/promises";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import type { ControlledProcess } from "../../support/local-cluster.ts";
import { wholeFiles } from "../../support/read-costs/cases.ts";
import { contentOf, keyOf } from "../../support/servers/synthetic-bucket.ts";
import { CountedCluster } from "./counted-cluster.ts";
import { callsIn, scrape } from "../../support/rpc-counts.ts";

describe("a data set with an index [needs: fuse] [needs: root]", function () {
  this.timeout(120_000);
  const world = new CountedCluster({ latencyMs: 0 });
  const at = (...names: string[]) => join(world.cluster.directory, "mnt", ...names);

  it("lists every file, each with an inode number of its own", async () => {
    const set = { files: 3456, perDirectory: 700, fileBytes: 512 };
    const name = await world.attach(set, "--immutable");
    const found = await readdir(at(name), { recursive: true });
    const keys = Array.from({ length: set.files }, (_, file) => keyOf(set, file));
    assert.deepEqual(found.filter((path) => path.includes("/")).sort(), keys);
    const inodes = new Set<bigint>();
    for (const path of found) inodes.add((await stat(at(name, path), { bigint: true })).ino);
    assert.equal(inodes.size, found.length);
    await assert.rejects(stat(at(name, "d0000000", "absent")), { code: "ENOENT" });
    await assert.rejects(open(at(name, keys[0]!), "r+"), { code: "EROFS" });
  });

  it("fetches the next files for a program that reads in order", async () => {
    const set = { files: 400, perDirectory: 50, fileBytes: 512 };
    const name = await world.attach(set, "--immutable");
    for (let file = 0; file < 100; file++) await readFile(at(name, keyOf(set, file)));
    const { get } = await world.takeCounts();
    assert.ok(get > 120 && get <= 200, `${get} GETs`);
  });

  it("reads small cached files from their packs, but no freed or corrupt ones", async () => {
    // Files that are far apart start no prefetching.
    const set = { files: 30_000, perDirectory: 10_000, fileBytes: 70_000 };
    const reads = wholeFiles(set).reads.filter(({ file }) => file % 100 === 0);
    const [epoch, name] = [
      { ...wholeFiles(set, 1), reads },
      await world.attach(set, "--immutable"),
    ];
    const workerCalls = async () => {
      const all = await Promise.all(world.cluster.workers.map(scrape));
      return all.reduce((sum, each) => sum + (callsIn(each).get("locatePages") ?? 0), 0);
    };
    await world.command("fs", "load", `/${name}/*/*00`);
    await world.takeCounts();
    const before = await workerCalls();
    assert.equal((await world.read(name, epoch, { readers: 1 })).get, 0);
    const calls = (await workerCalls()) - before;
    assert.ok(calls > 0 && calls < 60, `${calls} calls`);

    await world.command("fs", "free", `/${name}/d0000001`);
    // A first pass occasionally still gets a freed file's bytes without a request.
    const [first, second] = [await world.read(name, epoch), await world.read(name, epoch)];
    assert.equal(first.get + second.get, 100);

    const end = contentOf(700, 69_632, 368);
    const args = [world.cluster.directory, "-xdev", "-name", "pack-*"];
    const { stdout } = await promisify(execFile)("find", args);
    for (const path of stdout.trim().split("\n")) {
      const found = (await readFile(path)).indexOf(end);
      if (found < 0) continue;
      const pack = await open(path, "r+");
      await pack.write("garbage", found + 100).finally(() => pack.close());
    }
    assert.equal((await world.read(name, epoch)).get, 1);
  });

  it("is private until it is shared, and again once that is revoked", async () => {
    const epoch = wholeFiles({ files: 10, perDirectory: 10, fileBytes: 512 });
    const name = await world.attach(epoch.set, "--immutable");
    const read = () => world.read(name, epoch, { uid: 1234 });
    await assert.rejects(read(), /Permission/);
    await world.command("fs", "update-mount", `/${name}`, "--shared");
    // The kernel keeps the private mode for a second.
    await eventually("the new mode", () => read().catch(() => undefined));
    await world.command("fs", "update-mount", `/${name}`, "--private");
    await assert.rejects(read(), /Permission/);
  });

  it("keeps unchanged files cached, and open files readable, across a sync", async () => {
    const set = { files: 300, perDirectory: 100, fileBytes: 512 };
    const name = await world.attach(set, "--immutable");
    await world.read(name, wholeFiles(set));
    const file = await open(at(name, keyOf(set, 5)));
    try {
      set.files += 3;
      await world.command("fs", "sync", `/${name}`);
      await world.takeCounts();
      assert.equal((await world.read(name, wholeFiles(set))).get, 3);
      assert.deepEqual(await file.readFile(), contentOf(5, 0, 512));
    } finally {
      await file.close();
    }
  });

  it("gives a program its file list, its usage, batches and what a sync has changed", async () => {
    const set = { files: 2500, perDirectory: 1000, fileBytes: 512 };
    const root = `/${await world.attach(set, "--immutable")}`;
    const { config } = world.cluster;
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    try {
      const list = await client.dataSets.fileList(root);
      const pathOf = (file: number) => `${root}/.weir-generations/1/${keyOf(set, file)}`;
      assert.deepEqual(
        [list.length, await list.at(2222)],
        [2500, { path: pathOf(2222), size: 512 }],
      );
      const paths: string[] = [];
      for await (const { path } of list) paths.push(path);
      assert.deepEqual(
        paths,
        Array.from({ length: 2500 }, (_, file) => pathOf(file)),
      );

      const statuses = await Promise.all(
        [root, `${root}/d0000002`].map((path) => client.stat(path)),
      );
      const usages = await client.policies.usageOf(statuses.map(({ inode }) => inode));
      assert.deepEqual(
        usages.map(({ usage }) => [usage.files, usage.bytes]),
        [
          [2500, 2500 * 512],
          [500, 500 * 512],
        ],
      );

      await world.takeCounts();
      for await (const { error } of client.cacheFiles(paths, "load")) assert.ifError(error);
      assert.equal((await world.takeCounts()).get, 2500);
      assert.deepEqual(await buffer(client.readFile(pathOf(7))), contentOf(7, 0, 512));
      assert.equal((await world.read(root, wholeFiles(set, 500))).requests, 0);

      set.files += 25;
      const { added, changed, removed } = await client.sync(root);
      assert.deepEqual([added, changed, removed, list.length], [25, 0, 0, 2500]);
    } finally {
      await client.close();
    }
  });

  it("never returns the bytes of an object that has replaced the indexed one", async () => {
    const set = { files: 10, perDirectory: 10, fileBytes: 512, generation: 0 };
    const name = await world.attach(set, "--immutable");
    await readFile(at(name, keyOf(set, 0)));
    set.generation++;
    await assert.rejects(readFile(at(name, keyOf(set, 1))));
    await world.command("fs", "sync", `/${name}`);
    // The kernel keeps the names of the previous generation for a second.
    await sleep(1500);
    assert.deepEqual(await readFile(at(name, keyOf(set, 1))), contentOf(1, 0, 512));
  });

  it("finishes a sync although its workers and its leader are killed", async () => {
    const set = { files: 30_000, perDirectory: 1000, fileBytes: 512 };
    const name = await world.attach(set, "--immutable");
    await stat(at(name, keyOf(set, 0)));
    set.files += 5000;
    const { masters, workers } = world.cluster;
    const restart = async (each: ControlledProcess) => {
      await each.kill();
      each.start();
      await each.ready();
    };
    const faults = new Map<number, () => Promise<unknown>>([
      [3, () => Promise.all(workers.map(restart))],
      [20, () => restart(masters[0]!)],
    ]);
    let requests = 0;
    const started: Promise<unknown>[] = [];
    world.bucket.gate = () => {
      const fault = faults.get(++requests)?.();
      if (fault !== undefined) started.push(fault);
      return started.at(-1);
    };
    await world.command("fs", "sync", `/${name}`).finally(() => (world.bucket.gate = undefined));
    assert.equal((await Promise.all(started)).length, 2);
    await sleep(1500);
    const found = await readdir(at(name), { recursive: true });
    assert.equal(found.length, 35_000 + 35);
  });

  it("stays readable through a running mount while the masters are down", async () => {
    const set = { files: 1000, perDirectory: 100, fileBytes: 512 };
    const name = await world.attach(set, "--immutable");
    const read = (file: number) => readFile(at(name, keyOf(set, file)));
    const master = world.cluster.masters[0]!;
    try {
      for (let file = 0; file < 20; file++) await read(file);
      await master.kill();
      // The kernel's and the client's cached metadata has expired by then.
      await sleep(6000);
      for (let file = 20; file < 1000; file += 37)
        assert.deepEqual(await read(file), contentOf(file, 0, 512));
    } finally {
      master.start();
      await master.ready();
    }
  });
});
