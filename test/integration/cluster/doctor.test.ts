/** Runs `weir doctor` and `weir stats` on a cluster that loses one part after another. */
import assert from "node:assert/strict";
import { mkdir, mkdtemp, readFile, rename, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { doctor, readBundle } from "../../support/doctor.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { holdNatsDown } from "../../support/worker-nats.ts";
import { configOfUser } from "../../support/users.ts";
import { weir, weirJson } from "../support/weir-command.ts";

let cluster: LocalCluster;
const run = (...args: string[]) => doctor({ cwd: cluster.directory }, ...args);
const errorKinds = async () => (await run()).errors.map(({ kind, check }) => kind ?? check).join();

describe("weir doctor", function () {
  this.timeout(120_000);

  before(async () => {
    cluster = await LocalCluster.start({
      directory: await mkdtemp(join(tmpdir(), "weir-doctor-")),
      workers: 1,
      environmentOf: (name) => (name === "master-2" ? { WEIR_MASTER_JOB_ATTEMPTS: "9" } : {}),
      startTimeoutMs: 60_000,
    });
  });
  after(async () => {
    await cluster.close();
    await rm(cluster.directory, { recursive: true });
  });

  it("passes a healthy cluster, and fails after a warning only with --strict", async () => {
    const { status, errors, findings, statusOf } = await run();
    assert.deepEqual([status, errors], [0, []]);
    for (const check of ["nats", "clocks", "ufs"] as const) assert.equal(statusOf(check), "ok");
    assert.match(findings[0]!.message, /master\.jobAttempts differs.*master-2 has 9/);
    assert.equal((await run("--strict")).status, 1);
  });

  it("bundles every process, but no credential", async () => {
    const path = join(cluster.directory, "admin.tgz");
    await run("--bundle", path);
    assert.equal(readBundle(path, "missing.txt"), "");
    assert.match(readBundle(path, "processes/worker-1/metrics.txt"), /weir_build_info/);
    const secret = await readFile(join(cluster.directory, "certs/secret"), "utf8");
    for (const text of [secret.trim(), "PRIVATE KEY"]) assert.ok(!readBundle(path).includes(text));
  });

  it("skips the admin's checks for a user, and explains a refused token", async () => {
    const { directory: cwd } = cluster;
    const token = (await configOfUser(cluster, { uid: 4711 })).security.token!;
    const user = await doctor({ cwd, environment: { WEIR_TOKEN: token } }, "--bundle", "user.tgz");
    assert.deepEqual(
      [user.errors, user.statusOf("nats"), user.statusOf("clocks")],
      [[], "ok", "skipped"],
    );
    assert.ok(!readBundle(join(cwd, "user.tgz")).includes(token));
    const stranger = await doctor({ cwd, environment: { WEIR_TOKEN: "wrong" } });
    assert.deepEqual(
      stranger.errors.map(({ check }) => check),
      ["credentials"],
    );
  });

  it("has a companion, weir stats, that prints each second once", async () => {
    const { stdout } = await weir(cluster.configPath, "stats", "--count", "3");
    assert.match(stdout, /^ +TIME .*DIRTY\n(\d\d:.* 0 B\n){3}$/);
    assert.equal(new Set(stdout.match(/^\d\S+/gm)).size, 3);
  });

  it("finds that the directory of an idle mount has disappeared", async () => {
    const ufs = join(cluster.directory, "ufs");
    await mkdir(ufs);
    await weirJson(cluster.configPath, "fs", "mount", "/idle", `file://${ufs}`, "--read-only");
    await rename(ufs, `${ufs}.moved`);
    assert.equal(await errorKinds(), "unreachableUfs");
    await rename(`${ufs}.moved`, ufs);
    assert.equal(await errorKinds(), "");
  });

  it("finds a hung mount, even from inside it [needs: fuse]", async () => {
    const mount = cluster.process("mount", "fuse", []);
    mount.start();
    try {
      await mount.ready();
      mount.pause();
      const { errors } = await doctor({ cwd: cluster.config.fuse.mountPoint });
      assert.deepEqual(
        errors.map(({ kind }) => kind),
        ["unresponsiveMount"],
      );
    } finally {
      mount.resume();
      await mount.stop();
    }
  });

  it("finds a hung master and a dead NATS server, and keeps its time limit", async () => {
    cluster.masters[0]!.pause();
    await holdNatsDown(...cluster.workers);
    assert.match((await run("--timeout", "1s")).errors[0]!.hint, /--timeout/);
    await eventually(
      "both faults",
      async () => (await errorKinds()) === "unresponsiveMaster,natsDown",
      60_000,
    );
  });

  it("names the missing masters without a quorum, and still inspects the others", async () => {
    for (const master of cluster.masters.slice(0, 2)) await master.kill();
    const { errors, statusOf } = await run();
    assert.deepEqual(
      errors.flatMap(({ kind }) => kind ?? []),
      ["noQuorum", "deadMaster", "deadMaster"],
    );
    assert.deepEqual([statusOf("clocks"), statusOf("ufs")], ["ok", "skipped"]);
  });

  it("reports a stopped cluster once", async () => {
    await cluster.kill();
    assert.equal(await errorKinds(), "noQuorum");
  });
});
