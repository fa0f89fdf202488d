/**
 * Programs on a mount whose serving process is killed or restarted, and readers that follow
 * writers.
 */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdir, mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { WeirClient } from "../../../src/client/client.ts";
import { removeDeadMounts } from "../../../src/fuse/mount-point.ts";
import { isDeadMount } from "../../../src/lib/os/dead-mount.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { mountAt } from "../../../src/lib/os/mount-table.ts";
import { eventually } from "../../support/eventually.ts";
import { hasPassthrough } from "../../support/kernel-release.ts";
import { type ControlledProcess, LocalCluster, programOf } from "../../support/local-cluster.ts";
import { isRoot } from "../../support/users.ts";
import { weirIn } from "../support/weir-command.ts";

describe("a supervised mount [needs: fuse]", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;
  const mounts = new Map<string, ControlledProcess>();
  const at = (...names: string[]) => join(directory, ...names);

  /** Runs a function of fuse-supervisor.py. */
  const scenario = (name: string, mount = "one") => {
    const program = join(import.meta.dirname, "fuse-supervisor.py");
    const args = [name, at(mount), String(mounts.get(mount)!.pid), String(cluster.masters[0]!.pid)];
    const weir = [process.execPath, ...programOf("cli")];
    return promisify(execFile)("python3", [program, ...args, ...weir], { timeout: 100_000 });
  };

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-supervised-"));
    const transports = {
      one: isRoot ? "kernel,allow_other" : "kernel",
      two: "kernel",
      threads: "kernel",
      native: "native",
    };
    const withThreads = { WEIR_CLIENT_DATA_THREADS: "2", WEIR_CLIENT_SHORT_CIRCUIT: "false" };
    const beside = (started: LocalCluster) =>
      Object.entries(transports).map(([name, transport]) => {
        const args = ["--mount", at(name), "-o", `transport=${transport}`, "--keep-dead-mount"];
        mounts.set(
          name,
          started.process(name, "fuse", args, name === "threads" ? withThreads : {}),
        );
        return mounts.get(name)!;
      });
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      beside,
      overrides: { master: { writebackDelayMs: 0 } },
      startTimeoutMs: 60_000,
    });
    client = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
  });

  after(async () => {
    await client?.close();
    for (const [name, mount] of mounts) {
      await mount.kill();
      await removeDeadMounts(at(name));
    }
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  for (const mount of ["one", "native"]) {
    it(`shows later writes to open readers of any size, on mount ${mount}`, () =>
      scenario("open_readers", mount));
    it(`lists ".." as the parent and refuses O_TMPFILE, on mount ${mount}`, () =>
      scenario("parent_and_tmpfile", mount));
  }

  it("renames and links in the root of a shared mount", () => scenario("names_in_root"));

  it("refuses every change to an immutable path until it is unmarked", async () => {
    await mkdir(at("one/sets/v1"), { recursive: true });
    await writeFile(at("one/alias"), Buffer.alloc(300_000, "i"));
    await writeFile(at("one/sets/single"), "s");
    await client.link("/alias", "/sets/v1/data");
    for (const path of ["/sets/v1", "/sets/single"]) {
      const marking = ["policy", "set", path, "--immutable", "--config", cluster.configPath];
      assert.equal((await weirIn({}, marking)).status, 0);
    }
    await scenario("immutable");
    await assert.rejects(client.writeFile("/alias", Buffer.from("x")), { code: "NotPermitted" });
    await assert.rejects(client.remove("/sets", { recursive: true }), { code: "NotPermitted" });
    assert.equal((await client.stat("/sets/v1/data")).size, 300_000);
    await client.policies.clear("/sets/single", ["immutable"]);
    await rm(at("one/sets/single"));
  });

  it("passes through loaded files of a read-only UFS mount, also across a crash [needs: root]", async () => {
    await mkdir(at("ufs"));
    await writeFile(at("ufs/big"), Buffer.alloc(3_000_000, "p"));
    await client.mounts.add("/ro", `file://${at("ufs")}`, { readOnly: true });
    const loading = ["fs", "load", "/ro/big", "--config", cluster.configPath];
    assert.equal((await weirIn({}, loading)).status, 0);
    const passed = async () =>
      Number(/"passedFiles":(\d+)/.exec(await readFile(at("one/.weir/stats"), "utf8"))![1]);
    const before = await passed();
    await eventually("passthrough", async () => {
      await readFile(at("one/ro/big"));
      return !hasPassthrough || (await passed()) > before;
    });
    await scenario("crash_with_passthrough");
  });

  it("keeps readers, directories and locks through a crash, and fails lost writes", () =>
    scenario("crash"));

  it("answers calls that were in flight at a crash, and repeats no mkdir", () =>
    scenario("crash_in_flight"));

  it("keeps the locks that it has granted itself through a crash", () =>
    scenario("crash_with_delegation"));

  it("fails no call and loses nothing in a restart under load", () => scenario("restart"));

  it("continues large reads and writes on data threads after a restart", () =>
    scenario("restart_with_threads", "threads"));

  it("keeps the old process if the new one cannot start, and fails calls while there is none", async () => {
    const config = await readFile(cluster.configPath);
    await writeFile(cluster.configPath, "nonsense: 1");
    try {
      const { stderr } = await weirIn({}, ["fuse", "restart", at("one")]);
      assert.match(stderr, /the old process keeps serving[^]*nonsense/);
      await writeFile(at("one/served"), "yes");
      process.kill(mounts.get("one")!.servers[0]!.pid, "SIGKILL");
      await assert.rejects(writeFile(at("one/refused"), ""), { code: "EIO" });
      assert(await isDeadMount(at("one")));
    } finally {
      await writeFile(cluster.configPath, config);
    }
    await eventually("the mount to recover", () => readFile(at("one/served")), 60_000);
  });

  it("never exposes the local directory when the supervisor is killed and started again [needs: root]", async () => {
    const mount = mounts.get("two")!;
    const { device } = mountAt(at("two"))!;
    mount.signal("SIGKILL");
    await mount.gone();
    await eventually("calls to fail", () => readdir(at("two")).then(() => false, Boolean));
    mount.start();
    let isReady = false as boolean;
    const starting = mount.ready(60_000).finally(() => (isReady = true));
    while (!isReady) await writeFile(at("two/stray"), "x").catch(() => undefined);
    await starting;
    assert.notEqual(mountAt(at("two"))!.device, device);
    assert.equal(await mount.stop(), 0);
    assert.deepEqual(await readdir(at("two")), []);
  });

  it("stays dead after a crash of the native transport, until it is unmounted", async () => {
    const mount = mounts.get("native")!;
    const { stderr } = await weirIn({}, ["fuse", "restart", at("native")]);
    assert.match(stderr, /the native transport\), which does not support restarts/);
    process.kill(mount.servers[0]!.pid, "SIGKILL");
    await eventually("the report", async () => (await mount.log()).includes("the mount is dead"));
    await assert.rejects(writeFile(at("native/stray"), "x"), { code: "ENOTCONN" });
    assert.equal((await weirIn({}, ["fuse", "unmount", at("native")])).status, 0);
    await mount.gone();
    assert.deepEqual(await readdir(at("native")), []);
  });
});
