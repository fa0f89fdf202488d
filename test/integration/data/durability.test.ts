/** Tests that data survives the loss of all memory tiers after fsync or a clean shutdown. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, mkdtemp, readFile, rename, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { DeferredFiles } from "../../../src/client/deferred-writes/deferred-files.ts";
import { DeferredHandle } from "../../../src/client/deferred-writes/handle.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { weir } from "../support/weir-command.ts";

describe("dirty data", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;
  const content = randomBytes(300_000);

  /** The UFS of /down refuses every write, so that its files stay dirty. */
  function useCluster(media: readonly string[]): void {
    before(async () => {
      directory = await mkdtemp(join(tmpdir(), "weir-durability-"));
      const tiersOf = (name: string) =>
        media.map((medium) => ({ medium, directories: [join(directory, name, medium)] }));
      cluster = await LocalCluster.start({
        directory,
        masters: 1,
        overrides: { worker: { heartbeatMs: 100 } },
        environmentOf: (name) => ({ WEIR_WORKER_TIERS: JSON.stringify(tiersOf(name)) }),
      });
      client = await connect();
      const ufs = join(directory, "down");
      await mkdir(ufs);
      await client.mounts.add("/down", `file://${ufs}`, {});
      await client.mkdir("/down/d");
      await eventually("the directory", async () => (await client.writeback.count()) === 0);
      await rename(ufs, `${ufs}.away`);
      await writeFile(ufs, "");
    });
    after(async () => {
      await client?.close();
      await cluster?.close();
      await rm(directory, { recursive: true, force: true });
    });
  }

  function connect(settings: object = {}, { leases = false } = {}): Promise<WeirClient> {
    const config = { ...cluster.config, client: { ...cluster.config.client, ...settings } };
    return WeirClient.connect({ config, logger: silentLogger, name: "test", leases });
  }

  async function create(by: WeirClient, path: string, options: object = {}) {
    await by.writeFile(path, Buffer.alloc(0), options);
    return await by.open(path, "r+");
  }

  const workerIds = () =>
    Promise.all(cluster.workers.map(async (each) => (await each.ready())["worker"]));

  /** Ends all workers, clears memory and temporary files, and restarts them. Returns the logs. */
  async function reboot(how: "kill" | "stop"): Promise<string> {
    const ids = await workerIds();
    const statuses = await Promise.all(cluster.workers.map(async (each) => await each[how]()));
    const logs = (await Promise.all(cluster.workers.map((each) => each.log()))).join("");
    if (how === "stop") assert.deepEqual(statuses, [0, 0], logs);
    for (const each of cluster.workers) {
      await rm(join(directory, each.name, "MEM"), { recursive: true });
      await rm(join(directory, each.name, "scratch"), { recursive: true, force: true });
      each.start();
    }
    assert.deepEqual(await workerIds(), ids);
    // The old client could still read the deleted files through its descriptors.
    await client.close();
    client = await connect();
    return logs;
  }

  async function assertContent(path: string, expected = content): Promise<void> {
    assert.ok((await buffer(client.readFile(path))).equals(expected), path);
  }

  const holderOf = async (path: string) =>
    (await client.replicas.locations(path)).segments[0]!.locations[0]!;

  describe("on workers with a disk tier", () => {
    useCluster(["MEM", "SSD"]);

    it("survives a power loss after fsync, however it was written or moved since", async () => {
      const remote = await connect({ shortCircuit: false });
      for (const [name, writer] of Object.entries({ local: client, remote })) {
        const file = await create(writer, `/down/d/${name}`);
        for (let offset = 0; offset < content.length; offset += 100_000) {
          await file.write(offset, content.subarray(offset, offset + 100_000));
          await file.sync();
        }
        await file.close();
      }

      await remote.writeFile("/down/d/earlier", content.subarray(0, 1000));
      await remote.close();
      const earlier = await client.open("/down/d/earlier", "r+");
      await earlier.write(1000, content.subarray(1000));
      await earlier.sync();
      await earlier.close();
      // A later write without fsync must not put the synced bytes at risk.
      const later = await client.open("/down/d/earlier", "r+");
      await later.write(5, content.subarray(5, 10));
      await later.close();

      await client.writeFile("/down/d/drained", content, { writeReplicas: 1 });
      const reader = await client.open("/down/d/drained", "r");
      await reader.sync();
      await reader.close();
      const holder = await holderOf("/down/d/drained");
      await client.replicas.drain(holder);
      await eventually(
        "the drain",
        async () => (await client.replicas.unpersistedOn(holder)).blockFiles === 0,
      );
      const drained = cluster.workers[(await workerIds()).indexOf(holder)]!;
      // A recursive delete would race with the running worker, which still creates files here.
      await rename(join(directory, drained.name, "SSD", "block-files"), join(directory, "lost"));

      await reboot("kill");
      await client.replicas.drain(holder, { end: true });
      for (const name of ["local", "remote", "earlier", "drained"])
        await assertContent(`/down/d/${name}`);
    });

    it("survives a power loss after small fsyncs of a new file, which get block files of their own", async () => {
      const expected = Buffer.concat([content.subarray(100, 200), content.subarray(100, 5000)]);
      for (const name of ["local", "remote"]) {
        const writer = await connect({ shortCircuit: name === "local" }, { leases: true });
        const { operationTimeoutMs } = cluster.config.client;
        const options = { clock: systemClock, logger: silentLogger, operationTimeoutMs };
        const files = DeferredFiles.over(writer.inodes, { ...options, deferCommits: false });
        const rights = { mode: 0o700, uid: 0, gid: 0, exclusive: true };
        const parent = await files.mkdir(
          (await client.stat("/down/d")).inode,
          `new-${name}`,
          rights,
        );
        await eventually("the directory's lease", async () => {
          const file = await files.create(parent.inode, crypto.randomUUID(), rights);
          await file.close();
          return file instanceof DeferredHandle;
        });
        for (const writes of [1, 2]) {
          const file = await files.create(parent.inode, String(writes), rights);
          assert.ok(file instanceof DeferredHandle);
          await file.write(0, content.subarray(0, 5000));
          await file.sync();
          if (writes === 2) await file.write(0, content.subarray(100, 200));
          await file.sync();
          await file.close();
        }
        await writer.close();
      }
      await reboot("kill");
      for (const name of ["local", "remote"]) {
        await assertContent(`/down/d/new-${name}/1`, content.subarray(0, 5000));
        await assertContent(`/down/d/new-${name}/2`, expected);
      }
    });
  });

  // A stopping worker names only a few unpersisted files, so those of the tests above must not be there.
  describe("on stopping workers with a disk tier", () => {
    useCluster(["MEM", "SSD"]);

    it("is persisted on SIGTERM, or else moved to disk and reported", async () => {
      await client.writeFile("/in", content);
      const job = [
        "--config",
        cluster.configPath,
        "--in",
        "/in",
        "--out",
        "/out",
        "--",
        "sh",
        "-c",
        'cp "$0" "$1"',
        "{in}",
        "{out}",
      ];
      const ran = await weir(cluster.configPath, "run", ...job);
      assert.equal(ran.status, 0, ran.stderr);
      await client.writeFile("/cached", content, { writeType: "MUST_CACHE" });
      await client.writeFile("/down/d/refused", content);

      assert.match(await reboot("stop"), /\/down\/d\/refused.*"\/cached".*not persisted/);
      assert.ok(content.equals(await readFile(join(directory, "root", "out"))));
      await assert.rejects(readFile(join(directory, "root", "cached")), { code: "ENOENT" });
      await assertContent("/cached");
      await assertContent("/down/d/refused");
    });

    it("is written back when it replaces the output of a job", async () => {
      await client.writeFile("/out", Buffer.from("by hand"));
      const stored = () => readFile(join(directory, "root", "out"), "utf8");
      await eventually("write-back", async () => (await stored()) === "by hand", 30_000);
    });

    it("stays readable while the worker with its only replica is stopped", async () => {
      await client.writeFile("/sole", content, { writeType: "MUST_CACHE", writeReplicas: 1 });
      const holder = cluster.workers[(await workerIds()).indexOf(await holderOf("/sole"))]!;
      assert.equal(await holder.stop(), 0);
      await client.close();
      client = await connect({ operationTimeoutMs: 15_000 });
      await assertContent("/sole");
    });
  });

  describe("on workers with memory only", () => {
    useCluster(["MEM"]);

    it("is copied to another worker on SIGTERM, and survives a reboot of all", async () => {
      await client.writeFile("/cached", content, { writeType: "MUST_CACHE", writeReplicas: 1 });
      const holder = cluster.workers[(await workerIds()).indexOf(await holderOf("/cached"))]!;
      assert.equal(await holder.stop(), 0);
      await assertContent("/cached");
      holder.start();
      await reboot("stop");
      await assertContent("/cached");
    });

    it("is in the UFS after fsync, unless it is MUST_CACHE, and fsync fails without the UFS", async () => {
      const impatient = await connect({ operationTimeoutMs: 2000 });
      const sync = async (by: WeirClient, path: string, options: object = {}) => {
        const file = await create(by, path, options);
        await file.write(0, content);
        await file.sync();
      };
      await sync(client, "/synced");
      assert.ok(content.equals(await readFile(join(directory, "root", "synced"))));
      await sync(client, "/down/d/cached", { writeType: "MUST_CACHE" });
      await assert.rejects(sync(impatient, "/down/d/refused"), /neither a disk tier nor the UFS/);
      await impatient.close();
    });
  });
});
