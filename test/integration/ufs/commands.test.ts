/** Tests UFS commands on real processes: union mounts, sync, policies and failed write-backs. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdir, mkdtemp, readdir, rm, stat, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { weir, weirJson } from "../support/weir-command.ts";

interface Named {
  readonly name: string;
}

interface WritebackLine {
  readonly id: number;
  readonly path: string;
}

describe("The UFS commands", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let isBound = false;
  const stores = ["hot", "cold", "new", "single"] as const;
  const at = (store: string, ...names: string[]) => join(directory, store, ...names);
  const uri = (store: string) => `${store}=${pathToFileURL(at(store)).href}`;
  const ok = async (...args: string[]) => {
    const { status, stdout, stderr } = await weir(cluster.configPath, ...args);
    assert.equal(status, 0, `weir ${args.join(" ")}: ${stderr}`);
    return stdout;
  };
  const json = <T>(...args: string[]) => weirJson<T>(cluster.configPath, ...args);
  const shown = async () => (await json<Named[]>("fs", "ls", "/m")).map(({ name }) => name);

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-store-commands-"));
    for (const store of stores) await mkdir(at(store));
    await writeFile(at("hot", "first"), "1");
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1 });
    const layers = ["--layer", uri("hot"), "--layer", uri("cold"), "--write", "hot"];
    await ok("fs", "mount", "/m", ...layers);
  });
  after(async () => {
    await cluster?.close();
    if (isBound) execFileSync("umount", ["--lazy", at("single")]);
    await rm(directory, { recursive: true, force: true });
  });

  it("change the layers, layer order and options of a mount in use", async () => {
    assert.deepEqual(await shown(), ["first"]);
    await writeFile(at("new", "first"), "another one");
    await ok("fs", "update-mount", "/m", "--add-layer", uri("new"), "--order", "new,hot,cold");
    assert.match(await ok("fs", "mounts"), /union:\/\/new\+hot\+cold/);
    await ok("fs", "update-mount", "/m", "--remove-layer", "new", "--read-only");
    assert.deepEqual(await readdir(at("new")), ["first"]);
    const refused = await weir(cluster.configPath, "fs", "mkdir", "/m/d");
    assert.deepEqual([refused.status, /is read-only/.test(refused.stderr)], [7, true]);
    await ok("fs", "update-mount", "/m", "--read-write");
    await ok("fs", "mkdir", "/m/d");
  });

  it("sync on request with a UFS that is never synced automatically", async () => {
    await ok("policy", "set", "/m", "--sync-interval", "never");
    assert.match(await ok("policy", "get", "/m", "--sync"), /never .*set on \/m/);
    await shown();
    await writeFile(at("hot", "second"), "22");
    assert.equal((await shown()).includes("second"), false);
    assert.match(await ok("fs", "sync", "--recursive", "/m"), /1 added, 0 changed, 0 removed/);
    assert.equal((await shown()).includes("second"), true);
  });

  it("set, list and remove path policies and migration policies", async () => {
    await ok(
      "policy",
      "set",
      "/m",
      "--pin",
      "MEM",
      "--quota-bytes",
      "1MiB",
      "--quota-inodes",
      "100",
    );
    await ok("policy", "set", "/m", "--uid", "7", "--umask", "007");
    for (const args of [["/m"], []]) {
      assert.match(await ok("fs", "quota", ...args), /\/m +1\.05 MB .* 100 /);
    }
    const rule = ["--from", "hot", "--to", "cold", "--older-than", "30d", "--every", "1d"];
    await ok("policy", "migration", "set", "cool", "/m", ...rule);
    assert.match(
      await ok("policy", "migration", "ls"),
      /cool +\/m +move hot → cold, older than 30 d +1 d/,
    );
    await ok("policy", "migration", "rm", "cool");
    assert.deepEqual(await json("policy", "migration", "ls"), []);
    assert.deepEqual(await json("data-jobs", "ls"), []);
    assert.match(await ok("fs", "df"), /^tiers .*\n(.*\n)*not persisted/);
  });

  it("count deleted and overwritten data apart from dirty data", async () => {
    const client = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
    const write = (path: string, bytes: number) =>
      client.writeFile(path, Buffer.alloc(bytes, 1), { writeType: "MUST_CACHE" });
    const shows = (dirty: number, deleted: number) =>
      eventually(`${dirty} dirty and ${deleted} deleted bytes`, async () => {
        const df = await json<Record<string, number>>("fs", "df");
        assert.deepEqual([df["dirtyBytes"], df["deletedBytes"]], [dirty, deleted]);
        const workers = await json<Record<string, number>[]>("workers", "ls");
        const total = (key: string) => workers.reduce((sum, each) => sum + each[key]!, 0);
        assert.deepEqual([total("unpersistedBytes"), total("deletedBytes")], [dirty, deleted]);
        return true;
      });
    try {
      await write("/removed", 3_000_000);
      await write("/edited", 2_000_000);
      await shows(5_000_000, 0);
      await client.inodes.truncate((await client.stat("/edited")).inode, 0);
      await shows(3_000_000, 2_000_000);
      await ok("fs", "rm", "/removed", "/edited");
      await shows(0, 5_000_000);
      assert.match(await ok("fs", "df"), /\ndirty +0 B\ndeleted +5\.00 MB\n/);
    } finally {
      await client.close();
    }
  });

  it("retry or discard permanently failed write-back operations [needs: root]", async () => {
    const givenUp = () => json<WritebackLine[]>("writeback", "--failed");
    const names = ["kept", "dropped"];
    for (const name of names) await writeFile(at("single", name), name);
    const mode = async (name: string) => (await stat(at("single", name))).mode & 0o777;
    const unseen = await mode("dropped");
    execFileSync("mount", ["--bind", at("single"), at("single")]);
    isBound = true;
    await ok("fs", "mount", "/s", pathToFileURL(at("single")).href);
    await ok("policy", "set", "/s", "--sync-interval", "never");
    await ok("fs", "ls", "/s");
    execFileSync("mount", ["-o", "remount,bind,ro", at("single")]);
    for (const name of names) await ok("fs", "chmod", "600", `/s/${name}`);
    const isGivenUp = async () => (await givenUp()).length === 2;
    await eventually("both to be given up, after growing pauses", isGivenUp, 60_000);
    const dropped = (await givenUp()).find(({ path }) => path.endsWith("dropped"))!;
    await ok("writeback", "discard", String(dropped.id));
    execFileSync("mount", ["-o", "remount,bind,rw", at("single")]);
    await ok("writeback", "retry", "--all");
    await eventually("the other one to get its mode", async () => (await mode("kept")) === 0o600);
    assert.deepEqual([await givenUp(), await mode("dropped")], [[], unseen]);
  });
});
