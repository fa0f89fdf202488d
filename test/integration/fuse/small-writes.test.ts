/** Writes small files through real mounts, with and without the option `defer_commits`. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdir, mkdtemp, open, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import { WeirClient } from "../../../src/client/client.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { callsIn, scrape } from "../../support/rpc-counts.ts";
import { weirIn } from "../support/weir-command.ts";

/** The archive has ten files of up to 32 KiB in each directory. */
const fileCount = 1000;
/** Deferred changes are due after this time, however few a starved machine has made by then. */
const commitIntervalMs = 100;

describe("small files written through a mount [needs: fuse] [needs: root]", function () {
  this.timeout(300_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;
  const mounts = new Map<string, ControlledProcess>();
  const at = (path: string) => join(directory, path);
  const sh = (script: string) => promisify(execFile)("sh", ["-ec", script], { cwd: directory });

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-small-"));
    cluster = await LocalCluster.start({ directory, masters: 1, startTimeoutMs: 60_000 });
    for (const option of ["defaults", "defer_commits"]) {
      const mount = cluster.process(option, "fuse", ["--mount", at(option), "-o", option]);
      mounts.set(option, mount);
      mount.start();
      await mount.ready(60_000);
    }
    client = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
    for (let i = 0; i < fileCount; i++) {
      const path = at(`source/${Math.floor(i / 100)}/${Math.floor(i / 10)}/${i}.c`);
      await mkdir(dirname(path), { recursive: true });
      await writeFile(path, randomBytes(256 << (i % 8)), { mode: 0o640 });
    }
    await sh("cd source; find . -type f | tar -cf ../archive.tar --mtime=@1700000000 -T -");
  });
  after(async () => {
    await client?.close();
    for (const [name, mount] of mounts) {
      await mount.kill();
      if ((await mountedAt(at(name))) !== undefined) await unmount(at(name), { lazy: true });
    }
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  /** Returns the log index once write-back to the UFS has ended. */
  async function settledIndex(): Promise<number> {
    await eventually("write-back", async () => (await client.writeback.count()) === 0, 120_000);
    const request = { inode: rootInodeId, consistency: "linearizable" } as const;
    const limits = { deadlineMs: 30_000, idempotent: true };
    return (await client.masters.call(masterApi.getStatus, request, limits)).appliedIndex;
  }

  const commands = async () => callsIn(await scrape(cluster.masters[0]!)).get("mutate") ?? 0;

  for (const [mount, other, limit] of [
    ["defaults", "defer_commits", 1.3],
    ["defer_commits", "defaults", 0.1],
  ] as const) {
    it(`cost at most ${limit} log entries for each untarred file with -o ${mount}`, async () => {
      const tree = `tree-${mount}`;
      const before = await settledIndex();
      const startMs = performance.now();
      await sh(`mkdir ${mount}/${tree}; tar -xf archive.tar -C ${mount}/${tree}; sync ${mount}`);
      const due = mount === "defer_commits" ? (performance.now() - startMs) / commitIntervalMs : 0;
      const entries = (await settledIndex()) - before;
      await sh(`tar -df archive.tar -C ${other}/${tree}; diff -r source root/${tree}`);
      assert.ok(entries <= Math.max(limit * fileCount, due), `${entries} entries`);
    });

    it(`survive a restart of the mount while open with -o ${mount}`, async () => {
      const path = `restart-${mount}`;
      await mkdir(at(`${mount}/${path}`));
      const restart = { isDone: false };
      const restarted = weirIn({}, ["fuse", "restart", at(mount)]).finally(
        () => (restart.isDone = true),
      );
      let count = 0;
      // Some new file is open and has data at every moment.
      for (let previous; !restart.isDone || previous !== undefined;) {
        const file = restart.isDone
          ? undefined
          : await open(at(`${mount}/${path}/${count++}`), "wx");
        await file?.write("one");
        await previous?.write("two");
        await previous?.close();
        previous = file;
      }
      assert.equal((await restarted).stderr, "");
      const { stdout } = await sh(`sync ${mount}; cat ${other}/${path}/*`);
      assert.equal(stdout, "onetwo".repeat(count));
    });
  }

  it("cost at most two log entries for each time that a log is opened, appended to and closed", async () => {
    const count = 200;
    const before = await settledIndex();
    await sh(`for i in $(seq ${count}); do echo $i >> defaults/log; done`);
    const entries = (await settledIndex()) - before;
    await sh(`seq ${count} | cmp - root/log`);
    assert.ok(entries <= 2.5 * count, `${entries} entries`);
  });

  it("cost five commands for each transaction with a rollback journal", async () => {
    const count = 50;
    const page = (i: number) => Buffer.alloc(8192, i);
    await mkdir(at("defaults/journaled"));
    const database = await open(at("defaults/journaled/db"), "w+");
    const before = await commands();
    for (let i = 0; i < count; i++) {
      const journal = await open(at("defaults/journaled/db-journal"), "w+");
      for (const [file, bytes] of [
        [journal, page(i - 1)],
        [journal, Buffer.from("header")],
        [database, page(i)],
      ] as const) {
        await file.write(bytes, 0, bytes.length, 0);
        await file.sync();
      }
      await journal.close();
      await rm(at("defaults/journaled/db-journal"));
    }
    await database.close();
    const sent = (await commands()) - before;
    await settledIndex();
    assert.deepEqual(await readFile(at("root/journaled/db")), page(count - 1));
    assert.ok(sent < 5.6 * count, `${sent} commands`);
  });

  it("cost two commands each if they stay empty", async () => {
    const count = 100;
    const before = await commands();
    await sh(`mkdir defaults/empty; for i in $(seq ${count}); do : >defaults/empty/$i; done`);
    await settledIndex();
    const sent = (await commands()) - before;
    await eventually("the files", async () => (await readdir(at("root/empty"))).length === count);
    assert.ok(sent < 2.4 * count, `${sent} commands`);
  });

  it("stay intact after a write at an offset that is too large", async () => {
    const write = "dd if=/dev/zero of=defaults/small bs=1 count=1 seek=7E conv=notrunc";
    await assert.rejects(sh(`exec 3>defaults/small; echo x >&3; ${write}`), /File too large/);
    await assert.rejects(sh("truncate -s 7E defaults/small"), /File too large/);
    assert.equal(await readFile(at("defaults/small"), "utf8"), "x\n");
  });

  it("do not reach a log by its old name, while another mount rotates it", async () => {
    await sh(`mkdir defaults/rotated; cd defaults/rotated
      (i=0; until [ -e ../../rotated-done ]; do echo $((i += 1)) >>log; done; echo last >>log) &
      until [ -s ../../defer_commits/rotated/log ]; do sleep 0.1; done
      mv ../../defer_commits/rotated/log ../../defer_commits/rotated/log.1; sync ../../defer_commits
      touch ../../rotated-done; wait`);
    const lines = (await sh("cat defaults/rotated/log.1 defaults/rotated/log")).stdout.split("\n");
    const expected = lines.slice(0, -2).map((_, i) => String(i + 1));
    assert.deepEqual(lines, [...expected, "last", ""]);
    assert.match(await readFile(at("defaults/rotated/log"), "utf8"), /last/);
  });

  it("leave an empty working directory once they are removed with it", async () => {
    const script =
      "mkdir defaults/gone; cd defaults/gone; echo x >f; rm -r ../gone; ls; stat -c %h .";
    assert.equal((await sh(script)).stdout, "0\n");
  });

  it("lose only the newest files in a crash, which the next fsync reports", async () => {
    const count = 150;
    const pids = mounts.get("defer_commits")!.servers.map(({ pid }) => pid);
    await sh(`mkdir defer_commits/crash; cd defer_commits/crash
      for i in $(seq ${count}); do echo $i > $i; [ $i != 20 ] || sync .; done
      kill -9 ${pids.join(" ")}`);
    const isSynced = await sh("sync defer_commits/crash").then(
      () => true,
      () => false,
    );
    const kept = (await readdir(at("defaults/crash"))).length;
    assert.ok(kept >= (isSynced ? count : 20), `${kept} files are left`);
    for (let i = 1; i <= kept; i++)
      assert.equal(await readFile(at(`defaults/crash/${i}`), "utf8"), `${i}\n`);
  });

  it("are committed when the mount stops", async () => {
    await sh(
      "cd defer_commits; mkdir -p last/gone; cd last; echo kept > gone/a; mv gone/a b; rmdir gone",
    );
    assert.equal(await mounts.get("defer_commits")!.stop(), 0);
    assert.equal(await text(client.readFile("/last/b")), "kept\n");
    assert.equal(await client.exists("/last/gone"), false);
  });
});
