import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { layoutOf } from "../../../src/lib/config/local-layout.ts";
import { readPidFiles } from "../../../src/lib/os/pid-file.ts";
import { eventually } from "../../support/eventually.ts";

const start = '"$NODE" "$MAIN" start --detach --no-fuse --ports auto';

describe("weir start --detach", function () {
  this.timeout(120_000);
  let home: string;
  let link: string;
  const env = {
    ...process.env,
    SHELL: "/bin/sh",
    NODE: process.execPath,
    MAIN: resolve("dist/programs/cli/main.js"),
  };
  const sh = (line: string) =>
    spawnSync("sh", ["-c", line], { cwd: home, env, encoding: "utf8", timeout: 90_000 });
  const weir = (args: string) => sh(`"$NODE" "$MAIN" ${args}`);
  const signal = (name: string, which: NodeJS.Signals) => {
    for (const each of readPidFiles(layoutOf(home).run)) {
      if (each.name.startsWith(name)) process.kill(each.identity.pid, which);
    }
  };

  before(() => {
    execFileSync("sh", ["scripts/build.sh", "programs"]);
    home = mkdtempSync(join(tmpdir(), "weir-detach-"));
  });

  after(() => {
    weir("stop");
    for (const path of [home, layoutOf(home).memory])
      rmSync(path, { recursive: true, force: true });
  });

  it("says so if its working directory was removed", () => {
    const { status, stderr } = sh(`mkdir gone; cd gone; rmdir ../gone; ${start}`);
    assert.equal(status, 66);
    assert.match(stderr, /^Cannot run: the working directory was removed/);
  });

  it("prints a sign-in link on a terminal, and outlives that terminal", async () => {
    const { status, stdout } = sh(`script -qec '${start}' /dev/null`);
    assert.equal(status, 0, stdout);
    link = /http:\S+/.exec(stdout)![0];
    assert.equal(await roleOf(link), "admin");
    const { endpoints } = JSON.parse(weir("status --json").stdout) as { endpoints: object };
    const s3 = /S3 API: (\S+)/.exec(stdout)![1]!;
    assert.deepEqual(endpoints, { http: new URL(link).origin, s3 });
    assert.match(await (await fetch(s3)).text(), /<Code>AccessDenied</);
    assert.equal(sh(`grep -r ${link.split("=")[1]} .weir/logs`).status, 1);
  });

  it("restarts the gateway on the same port", async () => {
    signal("gateway", "SIGKILL");
    await eventually("the gateway", async () => (await roleOf(link)) === "admin", 60_000);
  });

  it("reports a failure with its exit status", () => {
    const { status, stderr } = sh(start);
    assert.match(stderr, /running here already/);
    assert.equal(status, 75);
  });

  it("has a fresh link in weir dashboard, and the previous one without a quorum", async () => {
    const fresh = weir("dashboard").stdout.trim();
    assert.notEqual(fresh, link);
    assert.deepEqual([await roleOf(fresh), await roleOf(link)], ["admin", "admin"]);
    signal("master", "SIGSTOP");
    const { stdout } = weir("dashboard");
    signal("master", "SIGCONT");
    assert.equal(stdout.trim(), fresh);
  });

  it("ends with weir stop, revokes old links, and keeps the new one out of a log", () => {
    assert.equal(weir("stop").status, 0);
    assert.match(weir("dashboard").stderr, /the cluster is stopped/);
    assert.equal(sh(`umask 022; ${start} >log`).status, 0);
    assert.match(readFileSync(join(home, "log"), "utf8"), /^Dashboard: [^#]+weir dashboard\)$/m);
    assert.equal((JSON.parse(weir("token ls --json").stdout) as unknown[]).length, 1);
  });

  describe("for a new cluster whose first worker is slow, with its output in a pipe", () => {
    let printed: string;

    before(() => {
      assert.equal(weir("stop").status, 0);
      for (const path of [layoutOf(home).state, layoutOf(home).memory])
        rmSync(path, { recursive: true, force: true });
      writeFileSync(
        join(home, "slow.mjs"),
        `if (process.env.WEIR_WORKER_SCRATCH_DIR?.includes("/worker-1/"))
          await new Promise((resolve) => setTimeout(resolve, 5000));`,
      );
      printed = sh(`NODE_OPTIONS=--import=./slow.mjs ${start} | cat`).stdout;
    });

    it("prints a sign-in link", async () => {
      assert.equal(await roleOf(/http:\S+/.exec(printed)![0]), "admin");
    });

    it("gives each worker the id in the name of its log", () => {
      for (const id of [1, 2]) {
        const log = readFileSync(join(layoutOf(home).logs, `worker-${id}.log`), "utf8");
        assert.match(log, new RegExp(`^READY .*"worker":${id},`, "m"));
      }
    });
  });
});

async function roleOf(link: string): Promise<string> {
  const [url, token] = link.split("#token=");
  const headers = { authorization: `Bearer ${token}` };
  return ((await (await fetch(`${url}api/v1/whoami`, { headers })).json()) as { role: string })
    .role;
}
