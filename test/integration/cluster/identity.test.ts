/** A worker, a mount, a gateway and a client keep running while an operator replaces their master. */
import assert from "node:assert/strict";
import { cp, mkdir, mkdtemp, open, readdir, readFile, rm, stat, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { weir, weirJson } from "../support/weir-command.ts";
import { versionEtag } from "../../../src/rpc/inode-rules/version-etag.ts";
import { workerApi } from "../../../src/rpc/protocol/worker-api.ts";
import { firstReadOf, openRawBlocks, readText } from "../../support/raw-blocks.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";

/**
 * Without short-circuit I/O, a file's block file stays open after an fsync. Later writes then extend a
 * block file that the masters know, which is harder to keep than a new one.
 */
const remote = { WEIR_CLIENT_SHORT_CIRCUIT: "false" };

describe("a cluster's identity [needs: fuse]", function () {
  this.timeout(180_000);
  this.bail(true);
  const timeoutMs = 60_000;
  let cluster: LocalCluster;
  let mount: ControlledProcess;
  let gateway: TestGateway;
  const at = (...names: string[]) => join(cluster.directory, ...names);
  const run = (...args: string[]) => weir(cluster.configPath, ...args);
  const must = (...args: string[]) => weirJson(cluster.configPath, ...args);
  const connect = () =>
    WeirClient.connect({ config: cluster.config, logger: silentLogger, name: "t" });
  const viaGateway = async (path: string) =>
    (await gateway.fetch(`/api/v1/files/content?path=${path}`)).text();

  async function put(path: string, text: string): Promise<void> {
    await writeFile(at("upload"), text);
    await must("fs", "put", at("upload"), path);
  }

  async function etagAfterWrite(text: string): Promise<string> {
    await writeFile(at("mnt/d/edited"), text);
    const client = await connect();
    const { status } = await client
      .resolve("/d/edited", { xattrs: [] })
      .finally(() => client.close());
    return versionEtag(status);
  }

  /** Gives the master another data directory, which `fill` creates, and starts it again. */
  async function replaceMaster(fill: () => Promise<unknown>): Promise<void> {
    await cluster.masters[0]!.kill();
    await rm(at("master-1"), { recursive: true });
    await fill();
    cluster.masters[0]!.start();
    await cluster.masters[0]!.ready(timeoutMs);
  }

  async function restore(name: string): Promise<void> {
    const target = ["--name", "master-1", "--data-dir", at("master-1"), "--keep-tokens"];
    await replaceMaster(() => must("backup", "restore", at(name), ...target));
    await untilCat("/d/before", "before");
  }

  const untilCat = (path: string, text: string) =>
    eventually(
      `${path} to read`,
      async () => (await run("fs", "cat", path)).stdout === text,
      timeoutMs,
    );
  const untilMountReads = (path: string, text: string) =>
    eventually(
      `${path} to read on the mount`,
      async () => {
        const seen = await readFile(at("mnt", path), "utf8");
        return seen === text ? true : { wrong: seen };
      },
      timeoutMs,
    ).then((result) => assert.equal(result, true));
  const untilStatus = (pattern: RegExp) =>
    eventually(`${pattern}`, async () => pattern.test((await run("status")).stdout), timeoutMs);
  const unclaimedBytes = async () =>
    (await weirJson<{ unclaimedBytes: number }[]>(cluster.configPath, "workers", "ls"))[0]!
      .unclaimedBytes;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-identity-"));
    for (const name of ["a", "b"]) {
      await mkdir(join(directory, "root", name), { recursive: true });
      await writeFile(join(directory, "root", name, "f"), name.repeat(4));
    }
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 1,
      startTimeoutMs: timeoutMs,
    });
    mount = cluster.process("fuse", "fuse", [], remote);
    mount.start();
    gateway = await startGateway(cluster);
    await mount.ready(timeoutMs);
    await must("fs", "mkdir", "/d");
    await must("policy", "set", "/d", "--write-type", "MUST_CACHE");
    await writeFile(at("mnt/d/before"), "before");
    await writeFile(at("mnt/d/edited"), "version 1");
    const log = await open(at("mnt/d/log"), "w");
    await log.write("head,");
    await log.sync();
    await must("backup", "create", at("older"));
    await log.write("tail");
    await log.close();
    await writeFile(at("mnt/d/after"), "only on the worker");
    await writeFile(at("mnt/d/edited"), "version 2");
  });

  after(async () => {
    await gateway.stop();
    await mount.stop();
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  it("makes all refuse a new cluster, which says why it has no worker", async () => {
    await must("backup", "create", at("newer"));
    const client = await connect();
    try {
      await client.stat("/a/f");
      assert.equal(await readFile(at("mnt/a/f"), "utf8"), "aaaa");
      await replaceMaster(async () => undefined);
      await cluster.initialize();
      await untilStatus(/role worker on .* cluster id mismatch/);
      assert.match((await run("fs", "cat", "/b/f")).stderr, /is refused: cluster id mismatch/);
      await assert.rejects(client.stat("/b/f"), {
        code: "WrongCluster",
        message: /backup restore/,
      });
      await assert.rejects(readFile(at("mnt/b/f")), { code: "EIO" });
      await eventually("the gateway", async () => /id mismatch/.test(await viaGateway("/b/f")));
      for (const each of [mount, cluster.workers[0]!]) {
        await eventually("the log", async () => /id mismatch.*Hint/.test(await each.log()));
      }
    } finally {
      await client.close();
    }
  });

  it("survives a restore, and keeps the data that the backup does not know", async () => {
    await restore("older");
    await untilMountReads("d/edited", "version 1");
    await untilMountReads("d/log", "head,");
    await eventually("the gateway", async () => (await viaGateway("/b/f")) === "bbbb");
    await untilStatus(/keeps .* of unpersisted data that the masters do not know/);
    // Once persisted, the log's first part no longer keeps its block file dirty.
    await must("fs", "persist", "--wait", "/d/log");
    await cluster.workers[0]!.stop();
    cluster.workers[0]!.start();
    await cluster.workers[0]!.ready(timeoutMs);
    await must("workers", "export", "1", at("rescued"));
    const names = await readdir(at("rescued"));
    const texts = await Promise.all(names.map((name) => readFile(at("rescued", name), "utf8")));
    assert.deepEqual(texts.sort(), ["head,tail", "only on the worker", "version 2"]);
    await rm(at("root/d"), { recursive: true });
  });

  it("reuses no id when a backup is restored twice, and fails the files that were open", async () => {
    await restore("older");
    await put("/d/one", "first branch");
    await untilMountReads("d/one", "first branch");
    const { ino } = await stat(at("mnt/d/one"));
    const edited = await open(at("mnt/d/edited"));
    const etag = await etagAfterWrite("lost edit");
    await restore("older");
    await put("/d/two", "other branch");
    await untilCat("/d/two", "other branch");
    await untilMountReads("d/two", "other branch");
    assert.ok((await stat(at("mnt/d/two"))).ino > ino);
    await assert.rejects(edited.readFile(), { code: "EIO" });
    await edited.close().catch(() => undefined);
    // Both edits have the same inode, version and size.
    assert.notEqual(await etagAfterWrite("next edit"), etag);
  });

  it("gets that data back with a newer backup, and discards the rest only on request", async () => {
    await restore("newer");
    await untilMountReads("d/after", "only on the worker");
    await untilMountReads("d/log", "head,tail");
    await eventually("the report", async () => (await unclaimedBytes()) > 0);
    assert.deepEqual(await must("workers", "discard", "1"), { blockFiles: 4, bytes: 42 });
    await eventually("the report to end", async () => (await unclaimedBytes()) === 0);
    await untilCat("/d/after", "only on the worker");
  });

  it("refuses a master that runs on an old copy of its data, until that is restored", async () => {
    // The copy is from the middle of a term, like a snapshot of the master's volume.
    cluster.masters[0]!.pause();
    await cp(at("master-1"), at("copy"), { recursive: true });
    const records = ["mem", "ssd"].map((tier) => at("worker-1", tier, "cluster"));
    const oldRecord = await readFile(at("worker-1/ssd/cluster"));
    cluster.masters[0]!.resume();
    for (const mode of ["600", "640", "644"]) await must("fs", "chmod", mode, "/d/before");
    await put("/d/late", "after the copy");
    await eventually("the worker to save its bookmark", async () => {
      const saved = JSON.parse(await readFile(at("worker-1/ssd/cluster"), "utf8")) as {
        index: number;
      };
      const client = await connect();
      await client.stat("/").finally(() => client.close());
      return saved.index >= client.masters.pin.bookmark!.index;
    });
    await replaceMaster(() => cp(at("copy"), at("master-1"), { recursive: true }));
    await untilStatus(/role worker on .* old copy of their data/);
    await cluster.workers[0]!.kill();
    // A power loss takes the latest bookmarks with it, because they are saved without fsync.
    for (const path of records) await writeFile(path, oldRecord);
    cluster.workers[0]!.start();
    assert.equal(await cluster.workers[0]!.gone(), 78);
    assert.match(await cluster.workers[0]!.log(), /dirty block files: cluster history mismatch/);

    await must("backup", "create", at("rolled-back"));
    await replaceMaster(() =>
      must(
        "backup",
        "restore",
        at("rolled-back"),
        "--name",
        "master-1",
        "--data-dir",
        at("master-1"),
      ),
    );
    cluster.workers[0]!.start();
    await untilCat("/d/before", "before");
    await eventually("the report", async () => (await unclaimedBytes()) === 14);
  });

  it("refuses a second worker on a copy of a running worker's disks", async () => {
    const tiers = [{ medium: "SSD", directories: [at("clone")], quotaBytes: 2 ** 30 }];
    await cp(at("worker-1/ssd"), at("clone"), { recursive: true });
    const clone = cluster.process("clone", "worker", [], {
      WEIR_WORKER_TIERS: JSON.stringify(tiers),
      WEIR_WORKER_DATA_DIR: at("clone-data"),
      WEIR_WORKER_SCRATCH_DIR: at("clone-scratch"),
    });
    clone.start();
    assert.equal(await clone.gone(), 78);
    assert.match(await clone.log(), /is running with the same identity/);
    await untilCat("/d/before", "before");
  });
});

describe("a worker that has joined rolled-back masters", function () {
  this.timeout(120_000);
  let cluster: LocalCluster;
  const cleanups: (() => unknown)[] = [];
  const at = (...names: string[]) => join(cluster.directory, ...names);

  after(async () => {
    for (const cleanup of cleanups) await cleanup();
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  it("refuses the ids that a client got on the abandoned branch, and serves older ones", async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-rollback-"));
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1 });
    const [master, worker] = [cluster.masters[0]!, cluster.workers[0]!];
    for (const name of ["early", "late"]) {
      await mkdir(at("root", name));
      await writeFile(at("root", name, "f"), name);
    }
    const { config } = cluster;
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "t" });
    const raw = await openRawBlocks(config, client.masters.credentials);
    cleanups.push(
      () => raw.close(),
      () => client.close().catch(() => undefined),
    );
    const early = await firstReadOf(client, "/early/f");
    master.pause();
    await cp(at("master-1"), at("copy"), { recursive: true });
    master.resume();
    for (const name of ["x", "y", "z"])
      await weirJson(cluster.configPath, "fs", "mkdir", `/${name}`);
    const late = await firstReadOf(client, "/late/f");
    const [info] = await client.inodes.workers.live();
    await Promise.all([master.kill(), worker.kill()]);
    await rm(at("master-1"), { recursive: true });
    await cp(at("copy"), at("master-1"), { recursive: true });
    for (const each of [master, worker]) each.start();
    for (const each of [master, worker]) await each.ready(60_000);

    const fresh = await WeirClient.connect({ config, logger: silentLogger, name: "t" });
    cleanups.push(() => fresh.close());
    const [now] = await fresh.inodes.workers.live();
    assert.equal(now!.id, info!.id);
    await eventually("a read", async () => (await readText(raw, now!.id, early)) === "early");
    const refused = { code: "Unavailable", message: /has seen changes/ };
    await assert.rejects(readText(raw, now!.id, late), refused);
    const control = client.inodes.workers.connection(now!);
    await assert.rejects(control.call(workerApi.tiers, {}, { deadlineMs: 10_000 }), refused);
  });
});

describe("a rollback that no worker can notice [needs: fuse]", function () {
  this.timeout(120_000);
  let cluster: LocalCluster;
  let mount: ControlledProcess;
  const at = (...names: string[]) => join(cluster.directory, ...names);

  afterEach(async () => {
    if ((await mountedAt(at("mnt"))) !== undefined) await unmount(at("mnt"), { lazy: true });
    await mount.kill();
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  it("leaves the data that was synced after the copy on the worker, and reports it", () =>
    assertKept("second", {}));

  it("does so if that data extends a block file that the masters know", () =>
    assertKept("first,second", remote));

  async function assertKept(kept: string, environment: Record<string, string>): Promise<void> {
    const directory = await mkdtemp(join(tmpdir(), "weir-rollback-"));
    const overrides = { master: { sessionTimeoutMs: 3000, writebackDelayMs: 0 } };
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, overrides });
    const [master, worker] = [cluster.masters[0]!, cluster.workers[0]!];
    mount = cluster.process("fuse", "fuse", [], environment);
    mount.start();
    await mount.ready(60_000);
    const logs = [await open(at("mnt/log"), "a"), await open(at("mnt/stored"), "a")];
    const append = (text: string) =>
      Promise.all(logs.map((log) => log.write(text).then(() => log.sync())));
    await append("first,");
    // This file's block file ends as garbage, which the masters release only after ten minutes.
    await weirJson(cluster.configPath, "fs", "persist", "--wait", "/stored");
    master.pause();
    await cp(at("master-1"), at("copy"), { recursive: true });
    const records = ["mem", "ssd"].map((tier) => at("worker-1", tier, "cluster"));
    const oldRecord = await readFile(records[0]!);
    master.resume();
    await append("second");
    mount.pause();
    await Promise.all([master.kill(), worker.kill()]);
    await mount.kill();
    await Promise.allSettled(logs.map((log) => log.close()));

    for (const path of records) await writeFile(path, oldRecord);
    await rm(at("master-1"), { recursive: true });
    await cp(at("copy"), at("master-1"), { recursive: true });
    for (const each of [master, worker]) each.start();
    for (const each of [master, worker]) await each.ready(60_000);
    const isReported = async () =>
      (await weir(cluster.configPath, "status")).stdout.includes(
        `keeps ${2 * kept.length} B of unpersisted data`,
      );
    await eventually("the report", isReported, 60_000);
    for (const each of [master, worker]) await each.kill();
    for (const each of [master, worker]) each.start();
    for (const each of [master, worker]) await each.ready(60_000);
    await eventually("the report after a restart", isReported, 60_000);
    await weirJson(cluster.configPath, "workers", "export", "1", at("rescued"));
    const names = await readdir(at("rescued"));
    const texts = await Promise.all(names.map((name) => readFile(at("rescued", name), "utf8")));
    assert.deepEqual(texts, [kept, kept]);
    await weirJson(cluster.configPath, "workers", "discard", "1");
    const isOver = async () => !/keeps /.test((await weir(cluster.configPath, "status")).stdout);
    await eventually("the report to end", isOver, 60_000);
    assert.equal((await weir(cluster.configPath, "fs", "cat", "/stored")).stdout, "first,");
  }
});
