/** Runs `weir fuse profile` on real mounts of a bucket that responds slowly. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { chmod, mkdtemp, open, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import type { Summary } from "../../../src/cli/fuse-mounts/profile.ts";
import { WeirClient } from "../../../src/client/client.ts";
import type { Health } from "../../../src/client/monitoring/problems.ts";
import type { AccessLine } from "../../../src/lib/access-log.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { s3Store } from "../../ecosystem/stores/support/s3-store.ts";
import type { TestStore } from "../../ecosystem/stores/support/store.ts";
import { eventually } from "../../support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { startMinio } from "../../support/servers/minio.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import { shellJob } from "../../support/shell-job.ts";
import { weir, weirIn, weirJson } from "../support/weir-command.ts";

describe("weir fuse profile [needs: fuse] [needs: root]", function () {
  this.timeout(300_000);
  let home: string;
  let store: TestStore;
  let client: WeirClient;
  let tap: S3Tap;
  let cluster: LocalCluster;
  const mounts = new Map<string, ControlledProcess>();
  const sh = (script: string) => promisify(execFile)("sh", ["-ec", script], { cwd: home });
  const asUser = "setpriv --reuid=4242 --regid=4242 --clear-groups";
  const rowOf = (rows: Summary["paths"], name: string) =>
    rows.find((row) => row.name === name) ?? assert.fail(`no ${name} in ${JSON.stringify(rows)}`);

  before(async () => {
    home = await mkdtemp(join(tmpdir(), "weir-profile-"));
    await chmod(home, 0o755);
    const minio = await startMinio();
    store = s3Store(minio);
    tap = await S3Tap.start(minio.endpoint);
    tap.afterCall = () => sleep(30);
    cluster = await LocalCluster.start({ directory: home, masters: 1, startTimeoutMs: 120_000 });
    const bucket = await store.createBucket();
    const { uri, options } = bucket.target(tap.endpoint);
    client = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
    await client.mounts.add("/s3", uri, { options });
    for (const name of ["local", "remote"]) {
      await bucket.put(`${name}/deep/cold`, "text");
      await bucket.put(`${name}/warm/file`, "x".repeat(100_000));
      await bucket.put(`${name}/limited`, "x".repeat(400_000));
      for (const file of ["hit", "miss"]) await bucket.put(`${name}/${file}`, "x".repeat(2 ** 23));
      const args = ["--mount", join(home, name), "-o", `allow_other,subdir=/s3/${name}`];
      const environment = { WEIR_CLIENT_SHORT_CIRCUIT: String(name === "local") };
      mounts.set(name, cluster.process(name, "fuse", args, environment));
    }
    for (const mount of mounts.values()) mount.start();
    for (const mount of mounts.values()) await mount.ready(120_000);
  });
  after(async () => {
    for (const [name, mount] of mounts) {
      await mount.kill();
      await unmount(join(home, name), { lazy: true }).catch(() => undefined);
    }
    await client?.close();
    await cluster?.close();
    await tap?.close();
    await store?.close();
    await rm(home, { recursive: true, force: true });
  });

  /** Keeps all workers down for 3 s, and starts `work` meanwhile. */
  async function restartWorkers(work?: () => Promise<unknown>) {
    await Promise.all(cluster.workers.map((worker) => worker.kill()));
    const working = work?.();
    await sleep(3000);
    for (const worker of cluster.workers) worker.start();
    await Promise.all([working, ...cluster.workers.map((worker) => worker.ready(120_000))]);
  }

  /** Profiles `work`, interrupts the command once it has printed `last`, and returns the total. */
  async function profile(mount: string, last: string, work: () => Promise<unknown>) {
    const lines: string[] = [];
    const stop = new AbortController();
    const stdout = { write: (line: unknown) => lines.push(String(line)) };
    const args = ["fuse", "profile", mount, "--interval", "100ms", "--top", "100", "--json"];
    const ended = weirIn({ cwd: home, stdout, interruption: () => stop.signal }, args);
    try {
      await eventually("the first summary", () => lines.length > 0);
      await work();
      await eventually(last, () => lines.some((line) => line.includes(`"${last}"`)));
    } finally {
      stop.abort();
      assert.deepEqual(await ended, { status: 0, stdout: "", stderr: "" });
    }
    return JSON.parse(lines.at(-1)!) as Summary;
  }

  for (const mount of ["local", "remote"]) {
    it(`attributes a cold lookup and a cold ${mount} read to the UFS`, async () => {
      const read = () => sh(`cat ${mount}/deep/cold`);
      const { operations, paths, warnings } = await profile(mount, "release", read);
      assert.deepEqual(warnings, []);
      assert.ok(rowOf(operations, "lookup").ufsMs > 0);
      assert.ok(rowOf(operations, "read").ufsMs > 0);
      assert.ok(rowOf(paths, "/deep/cold").ufsMs > 0);
    });
  }

  for (const mount of ["local", "remote"]) {
    it(`blames a slow bucket for a large ${mount} read, but not for a cached one beside it`, async () => {
      await weir(cluster.configPath, "fs", "load", `/s3/${mount}/hit`);
      // A co-located worker puts a request off after 1.5 s.
      let delays = 1;
      tap.afterCall = ({ method, headers }) =>
        sleep(
          method === "GET" && /^bytes=[1-9]\d{6}/.test(headers.range ?? "") && delays-- > 0
            ? 4000
            : 30,
        );
      const script = `cd ${mount}; rm -f ../read; (cat miss > /dev/null; touch ../read) &
        until [ -e ../read ]; do dd if=hit of=/dev/null bs=1M iflag=direct status=none; sleep 0.1; done
        wait; mkdir end-of-reads`;
      const { paths } = await profile(mount, "mkdir", () => sh(script));
      tap.afterCall = () => sleep(30);
      const [hit, miss] = [rowOf(paths, "/hit"), rowOf(paths, "/miss")];
      assert.equal(hit.ufsMs, 0, JSON.stringify(paths));
      assert.ok(miss.ufsMs > miss.workerMs + miss.mountMs, JSON.stringify(paths));
    });
  }

  it("counts calls by operation, process and path", async () => {
    let pid = "";
    const { scope, operations, processes, paths } = await profile("local", "rmdir", async () => {
      pid = (await sh("cd local; mkdir a a/b a/c & echo $!; wait; rmdir a/c")).stdout.trim();
    });
    assert.deepEqual([scope, rowOf(operations, "mkdir").count], ["total", 3]);
    assert.ok(rowOf(processes, `mkdir[${pid}]`).count >= 3);
    assert.ok(rowOf(paths, "/a/c").count >= 2);
    assert.equal(rowOf(operations, "mkdir").workerMs, 0);
  });

  it("names a file that was opened earlier, and its waits for masters and workers", async () => {
    await sh("echo one > remote/log");
    const file = await open(join(home, "remote/log"), "a");
    const append = () => file.write("two").then(() => file.sync());
    const { paths } = await profile("remote", "fsync", append).finally(() => file.close());
    const { masterMs, workerMs } = rowOf(paths, "/log");
    assert.ok(masterMs > 0 && workerMs > 0);
  });

  it("ends after --duration on an idle mount", async () => {
    const args = ["fuse", "profile", "local", "--duration", "500ms", "--interval", "0"];
    assert.match((await weirIn({ cwd: home }, args)).stdout, /^Total of .*: \d+ calls?\n/);
  });

  it("shows an ordinary user only their own calls, and no path that is hidden from them", async () => {
    await sh(`cd local; mkdir -m 700 private; mkdir -m 777 shared
      echo text > private/secret; ln private/secret shared/link; echo text > shared/mine`);
    // The user gets both files as descriptors, so the mount has to find their paths.
    const script = `
      exec 3< local/shared/link 4< local/shared/mine 5< local/.weir/accesslog
      ${asUser} sh -ec 'exec 6< local/.weir/accesslog; touch local/shared/go
        until [ -e done ]; do sleep 0.1; done
        sync /dev/fd/3 /dev/fd/4; timeout 60 sed -e 0,/fsync/b -e /fsync/q <&6' &
      until [ -e local/shared/go ]; do sleep 0.1; done
      cat local/private/secret > /dev/null; ls -l local/private > /dev/null; touch done; wait $!`;
    const { stdout } = await sh(script);
    const lines = stdout
      .trim()
      .split("\n")
      .map((line) => JSON.parse(line) as AccessLine);
    assert.deepEqual([...new Set(lines.map(({ uid }) => uid))], [4242]);
    assert.doesNotMatch(stdout, /private|secret/);
    const synced = lines.filter(({ operation }) => operation === "fsync");
    assert.deepEqual(synced.map(({ path }) => path).sort(), ["/shared/mine", undefined]);
  });

  it("shows the wait for another program's lock as such", async () => {
    const script = `cd local; exec 3> file; flock 3; flock file true 3>&- & sleep 1; exec 3>&-; wait
      mkdir end`;
    const { operations } = await profile("local", "mkdir", () => sh(script));
    const { lockMs, mountMs } = rowOf(operations, "setlk");
    assert.ok(lockMs > mountMs, JSON.stringify(operations));
  });

  it("blames the workers for their restart, and not the bucket, if all data is cached", async () => {
    await weir(cluster.configPath, "fs", "load", "/s3/remote/warm/file");
    await weir(cluster.configPath, "policy", "set", "/s3/remote/warm", "--sync-interval", "always");
    const file = await open(join(home, "remote/warm/file"));
    const before = tap.requests.length;
    const { operations } = await profile("remote", "release", async () => {
      await restartWorkers(() => Promise.all([file.read(), sh("test ! -e remote/warm/other")]));
      await file.close();
    });
    const text = JSON.stringify(operations);
    const gets = tap.requests.slice(before).filter(({ method }) => method === "GET");
    assert.equal(gets.filter(({ path }) => path.endsWith("/warm/file")).length, 0);
    const largestPart = (name: string) => {
      const row = rowOf(operations, name);
      const parts = ["mountMs", "masterMs", "workerMs", "ufsMs"] as const;
      return parts.toSorted((a, b) => row[b] - row[a])[0];
    };
    assert.deepEqual(["lookup", "read"].map(largestPart), ["workerMs", "workerMs"], text);
    assert.equal(rowOf(operations, "read").ufsMs, 0, text);
  });

  it("blames the workers for a write-through that waits for them, and otherwise the bucket", async () => {
    await sh("mkdir remote/through");
    await weir(
      cluster.configPath,
      "policy",
      "set",
      "/s3/remote/through",
      "--write-type",
      "CACHE_THROUGH",
    );
    const flushOf = async (name: string, onUpload: () => Promise<unknown>) => {
      let isFirst = true;
      tap.beforeCall = async ({ method, path }) => {
        if (method !== "PUT" || !path.endsWith(name) || !isFirst) return true;
        isFirst = false;
        await onUpload();
        return true;
      };
      const write = () => sh(`echo text > remote/through/${name}; mkdir remote/${name}`);
      return rowOf((await profile("remote", "mkdir", write)).paths, `/through/${name}`);
    };
    const slow = await flushOf("slow", () => sleep(2000));
    assert.ok(slow.ufsMs > slow.workerMs, JSON.stringify(slow));
    let restarted: Promise<unknown> | undefined;
    const broken = await flushOf("broken", () => (restarted = restartWorkers()));
    await restarted;
    assert.ok(broken.workerMs > broken.ufsMs, JSON.stringify(broken));
  });

  it("blames the workers for the wait until a job has computed a file", async () => {
    const job = shellJob("sleep 2; echo text");
    await client.jobs.submit({ inputs: [], outputs: ["/s3/remote/computed"], job });
    const read = () => sh("grep -q text remote/computed; mkdir remote/end-of-job");
    const row = rowOf((await profile("remote", "mkdir", read)).paths, "/computed");
    // A lazy output would keep the mount from becoming a data set in a later test.
    await weir(cluster.configPath, "fs", "persist", "--wait", "/s3/remote/computed");
    assert.ok(row.workerMs > row.masterMs + row.mountMs, JSON.stringify(row));
  });

  it("says that a rate limit has delayed the requests to the bucket", async () => {
    const update = async (...args: string[]) =>
      assert.equal(
        (await weir(cluster.configPath, "fs", "update-mount", "/s3", ...args)).status,
        0,
      );
    await update("-o", "maxBytesPerSecond=100kB");
    const read = () => sh("cat remote/limited > /dev/null; mkdir remote/end-of-limit");
    const { throttledMs, all } = await profile("remote", "mkdir", read).finally(() =>
      update("--unset", "maxBytesPerSecond"),
    );
    assert.ok(throttledMs > all.ms / 2, JSON.stringify({ throttledMs, all }));
  });

  it("refuses a directory that is not a mount", async () => {
    assert.match((await weirIn({}, ["fuse", "profile", home])).stderr, /there is none/);
  });

  it("suggests working remedies if revalidation dominates, as weir status does", async () => {
    const run = async (...args: string[]) => {
      const { status, stderr } = await weir(cluster.configPath, ...args);
      assert.equal(status, 0, `${args.join(" ")}: ${stderr}`);
    };
    const isWarned = async () => {
      const { warnings } = await weirJson<Health>(cluster.configPath, "status");
      return warnings.some(({ kind }) => kind === "slowRevalidation");
    };
    await eventually("write-back", async () => (await client.writeback.count()) === 0);
    await run("policy", "set", "/s3", "--sync-interval", "always");
    tap.afterCall = () => sleep(100);
    const { warnings } = await profile("local", "lookup", async () => {
      do await sh("for i in $(seq 30); do test ! -e local/deep/$$-$i; done");
      while (!(await isWarned()));
    });
    const commands = [...warnings![0]!.hint.matchAll(/`weir (.*?)`/g)];
    assert.equal(commands.length, 2);
    for (const [, command] of commands.reverse()) {
      await run(...command!.split(" "));
      assert.equal(await isWarned(), false);
      // The remedies are alternatives: a data set has no sync interval.
      if (command!.endsWith("--immutable")) await run("fs", "update-mount", "/s3", "--mutable");
    }
  });
});
