/** Tests reads under directory leases on real mounts: their cost, and that they stay exact. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import pMap from "p-map";
import { WeirClient } from "../../../src/client/client.ts";
import { flushIntervalMs } from "../../../src/client/metadata/atimes.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { revokeAfterMs } from "../../../src/rpc/protocol/directory-leases.ts";
import { eventually } from "../../support/eventually.ts";
import { cachesListings } from "../../support/kernel-release.ts";
import { aclOf, setHostAcl } from "../../support/host-acls.ts";
import { type ControlledProcess, LocalCluster, programOf } from "../../support/local-cluster.ts";
import { callsBetween, scrape } from "../../support/rpc-counts.ts";

const run = promisify(execFile);
const range = (length: number) => Array.from({ length }, (_, i) => i);

describe("reads under directory leases [needs: fuse]", function () {
  this.timeout(120_000);
  let home: string;
  let cluster: LocalCluster;
  const mounts = new Map<string, ControlledProcess>();
  const a = (path: string) => join(home, "a", path);
  const b = (path: string) => join(home, "b", path);
  const read = (path: string) => fs.readFile(path, "utf8");
  const connect = () =>
    WeirClient.connect({ config: cluster.config, logger, name: "test", leases: true });
  const weir = (...args: string[]) =>
    run(process.execPath, [...programOf("cli"), ...args, "--config", cluster.configPath]);
  const samples = range(2000).map((i) => `set/${i % 20}/${i}`);

  async function mount(name: string): Promise<ControlledProcess> {
    const args = ["--mount", join(home, name), "-o", "allow_other"];
    const process = cluster.process(`fuse-${name}`, "fuse", args);
    mounts.set(name, process);
    process.start();
    await process.ready(60_000);
    return process;
  }

  /** Asserts the master requests of `work` on a fresh mount, up to the end of the unmount. */
  async function assertRequests(limit: number, work: () => Promise<unknown>): Promise<void> {
    const process = await mount("a");
    const before = await scrape(cluster.masters[0]!);
    // Unmounting sends the remaining access times.
    await work().finally(() => process.stop());
    const after = await scrape(cluster.masters[0]!);
    const counts = callsBetween(before, after);
    const atimeFlushes = Math.floor((after.answeredMs - before.askedMs) / flushIntervalMs);
    counts.set("mutate", Math.max(0, (counts.get("mutate") ?? 0) - atimeFlushes));
    // Workers send these.
    counts.delete("taskResults");
    const calls = [...counts];
    const sum = calls.reduce((all, [, count]) => all + count, 0);
    assert.ok(sum > 0 && sum <= limit, `expected at most ${limit} calls: ${calls.join(" ")}`);
  }

  function readSamples(): Promise<unknown> {
    const check = async (path: string) => assert.equal(await read(a(path)), path);
    return pMap(samples, check, { concurrency: 4 });
  }

  before(async () => {
    home = await fs.mkdtemp(join(tmpdir(), "weir-leased-"));
    await fs.chmod(home, 0o755);
    for (const i of range(20)) await fs.mkdir(join(home, `root/set/${i}`), { recursive: true });
    for (const path of samples) await fs.writeFile(join(home, "root", path), path);
    // On a slow machine, the default interval would end during an epoch and change the counts.
    const overrides = { master: { syncIntervalMs: 3_600_000 } };
    cluster = await LocalCluster.start({ directory: home, masters: 1, overrides });
    await weir("fs", "load", "/set");
  });
  after(async () => {
    for (const [name, process] of mounts) {
      await process.kill();
      const point = join(home, name);
      if ((await mountedAt(point)) !== undefined) await unmount(point, { lazy: true });
    }
    await cluster?.close();
    await fs.rm(home, { recursive: true, force: true });
  });

  it("cost at most 0.02 master requests per file in a cached epoch", () =>
    assertRequests(0.02 * samples.length, async () => {
      for (const name of await fs.readdir(a("set"))) await fs.readdir(a(`set/${name}`));
      await readSamples();
    }));

  it("cost a few requests per directory for a program that lists nothing", () =>
    assertRequests(0.1 * samples.length, readSamples));

  it("cost a few requests for a long path through directories that were never listed", async () => {
    await fs.mkdir(join(home, "deep/x/y/z"), { recursive: true });
    await fs.symlink("y", join(home, "deep/x/link"));
    await weir("fs", "mount", "/deep", `file://${join(home, "deep")}`);
    await assertRequests(100, async () => {
      for (let i = 0; i < 1000; i++) await fs.stat(a("deep/x/link/z"));
    });
  });

  it("cost no request per path walk through directories with ACLs [needs: root]", () =>
    assertRequests(300, async () => {
      await fs.mkdir(a("acl/x/y"), { recursive: true, mode: 0o700 });
      const allow = (path: string, rights: string) =>
        setHostAcl(a(path), aclOf(`u::rwx,u:1234:${rights},g::-,m::rx,o::-`));
      for (const path of ["acl", "acl/x"]) allow(path, "rx");
      const script = 'for i in {1..1000}; do test -d "$0"; done';
      const walk = () => run("bash", ["-ec", script, a("acl/x/y")], { uid: 1234, gid: 1234 });
      await walk();
      allow("acl/x", "r");
      await assert.rejects(walk());
    }));

  describe("with two mounts", () => {
    let client: WeirClient;

    before(async () => {
      await Promise.all([mount("a"), mount("b")]);
      client = await connect();
      await fs.mkdir(a("top"));
    });
    after(() => client?.close());

    /** Creates a directory with the file `f`, which mount A has just listed and read. */
    async function leasedByA(name: string): Promise<void> {
      await fs.mkdir(a(name));
      await fs.writeFile(a(`${name}/f`), "old");
      assert.deepEqual(await fs.readdir(a(name)), ["f"]);
      for (let i = 0; i < 3; i++) assert.equal(await read(a(`${name}/f`)), "old");
    }

    /** A stall during `use` delays the kernel's timeouts, so this waits as long as `use` took. */
    async function useThenChange(use: () => Promise<unknown>, change: () => Promise<unknown>) {
      const startedMs = performance.now();
      await use();
      const usedMs = performance.now() - startedMs;
      await change();
      await sleep(usedMs);
    }

    async function fuseRequests(operation = "\\w+"): Promise<number> {
      const pattern = new RegExp(`"operation":"${operation}","count":(\\d+)`, "g");
      const counts = (await read(a(".weir/stats"))).matchAll(pattern);
      return [...counts].reduce((sum, [, count]) => sum + Number(count), 0);
    }

    /** Repeats test(1) on mount A until it costs at most 0.05 FUSE requests a time. */
    function untilInKernel(test: string, path: string, uid = 1234): Promise<unknown> {
      const script = `for i in {1..1000}; do test ${test} "$0"; done`;
      return eventually("the kernel to answer by itself", async () => {
        const before = await fuseRequests();
        await run("bash", ["-ec", script, a(path)], { uid, gid: uid });
        const count = (await fuseRequests()) - before;
        return (count > 0 && count <= 50) || undefined;
      });
    }

    for (const uid of [0, 1234]) {
      it(`let the kernel resolve a path that was never listed, for uid ${uid} [needs: root]`, async () => {
        const top = `top/unlisted-${uid}`;
        await fs.mkdir(join(home, top, "x/y/z"), { recursive: true });
        await fs.writeFile(join(home, top, "x/y/z/f"), "old");
        await fs.symlink("y", join(home, top, "x/link"));
        await weir("fs", "mount", `/${top}`, `file://${join(home, top)}`);
        await untilInKernel("-f", `${top}/x/link/z/f`, uid);
        await fs.appendFile(b(`${top}/x/y/z/f`), " and new");
        assert.equal(await read(a(`${top}/x/link/z/f`)), "old and new");
      });
    }

    it("let the kernel cache missing names [needs: root]", async () => {
      await leasedByA("top/missing");
      await untilInKernel("! -e", "top/missing/g");
      await assert.rejects(read(a(".weir/missing")), { code: "ENOENT" });
    });

    const python = (script: string, ...args: string[]) =>
      run("python3", ["-c", `import ctypes, os, sys, time\n${script}`, ...args]);

    it("let the kernel cache a listing until any mount changes it [needs: root]", async () => {
      await leasedByA("listed");
      await eventually("the kernel to list by itself", async () => {
        const before = await fuseRequests("readdirplus");
        await python("for _ in range(200): assert os.listdir(sys.argv[1]) == ['f']", a("listed"));
        return !cachesListings || (await fuseRequests("readdirplus")) - before <= 40;
      });
      await fs.rename(a("listed/f"), a("listed/g"));
      assert.deepEqual(await fs.readdir(a("listed")), ["g"]);
      await fs.rename(b("listed/g"), b("listed/h"));
      assert.deepEqual(await fs.readdir(a("listed")), ["h"]);
    });

    it("show the other mount's changes in a directory that is rewound [needs: root]", async () => {
      await fs.readdir(a(""));
      // os.listdir would call fstat(2), whose new mtime also discards the cache.
      const script = `
fd, buffer = os.open(sys.argv[1], os.O_RDONLY), ctypes.create_string_buffer(4096)
def listing():
    os.lseek(fd, 0, 0)
    sizes = iter(lambda: ctypes.CDLL(None).getdents64(fd, buffer, 4096), 0)
    return b"".join(buffer.raw[:size] for size in sizes)
listing()
for name, attempts in [("first", 300), ("second", 1), ("third", 1)]:
    os.mkdir(f"{sys.argv[2]}/{name}")
    assert any(name.encode() in listing() or time.sleep(0.1) for _ in range(attempts)), name`;
      await python(script, a(""), b(""));
      await leasedByA("rewound");
      await python(script, a("rewound"), b("rewound"));
    });

    it("skip no name when a cached listing ends during its removal [needs: root]", async () => {
      await leasedByA("emptied");
      const script = `
os.chdir(sys.argv[1])
for name in "abcde": open(name, "w").close()
os.listdir()
fd, buffer = os.open(".", os.O_RDONLY), ctypes.create_string_buffer(24)
while ctypes.CDLL(None).getdents64(fd, buffer, 24) > 0:
    name = buffer.raw[19:20]
    if name != b".": os.unlink(name)
    if name == b"b": os.listdir(); time.sleep(1)`;
      await python(script, a("emptied"));
      assert.deepEqual(await fs.readdir(a("emptied")), []);
    });

    it("close a cached path when another client withdraws the right to it [needs: root]", async () => {
      await leasedByA("top/closed");
      await useThenChange(
        () => untilInKernel("-f", "top/closed/f"),
        () => client.setAttributes("/top/closed", { mode: 0o700 }),
      );
      await assert.rejects(run("cat", [a("top/closed/f")], { uid: 1234, gid: 1234 }), /denied/);
    });

    it("close the root when the other mount changes its ACL [needs: root]", async () => {
      const allow = (rights: string) =>
        setHostAcl(b(""), aclOf(`u::rwx,u:4321:${rights},g::rx,m::rx,o::rx`));
      const { mode } = await fs.stat(b(""));
      const isClosed = () => run("test", ["!", "-d", a("top")], { uid: 4321, gid: 4321 });
      allow("rx");
      try {
        await assert.rejects(isClosed());
        allow("r");
        await eventually("the root to close", isClosed);
      } finally {
        setHostAcl(b(""), aclOf("u::rwx,g::rx,o::rx"));
        await fs.chmod(b(""), mode);
      }
    });

    const changes: Record<string, (path: string) => Promise<unknown>> = {
      append: (path) => fs.appendFile(path, " and new"),
      overwrite: (path) => fs.writeFile(path, "new"),
      truncate: (path) => fs.truncate(path, 1),
      replace: (path) => run("sed", ["-i", "s/old/replaced/", path]),
      "write through a new link": async (path) => {
        await fs.link(path, b("link"));
        await fs.appendFile(b("link"), " and linked");
      },
    };
    for (const [name, change] of Object.entries(changes)) {
      it(`see the other mount's change at the next open: ${name}`, async () => {
        await leasedByA(name);
        await change(b(`${name}/f`));
        const seen = await read(a(`${name}/f`));
        assert.notEqual(seen, "old");
        assert.equal(seen, await read(b(`${name}/f`)));
      });
    }

    it("see names that the other mount creates and removes", async () => {
      await leasedByA("names");
      await useThenChange(
        () => assert.rejects(read(a("names/g")), { code: "ENOENT" }),
        () => fs.rename(b("names/f"), b("names/g")),
      );
      assert.equal(await read(a("names/g")), "old");
      assert.deepEqual(await fs.readdir(a("names")), ["g"]);
    });

    it("see a change to a file that has just been moved out of the lease", async () => {
      await leasedByA("unleased");
      await fs.writeFile(b("unleased/g"), "");
      await leasedByA("moved");
      await fs.rename(a("moved/f"), a("unleased/h"));
      await client.writeFile("/unleased/h", Buffer.from(" and new"), { append: true });
      const { stdout } = await run("dd", [`if=${a("unleased/h")}`, "bs=100", "count=1"]);
      assert.equal(stdout, "old and new");
    });

    it("see a change that was made while the holder was paused", async () => {
      await leasedByA("paused");
      mounts.get("a")!.pause();
      await fs.appendFile(b("paused/f"), " and new").finally(() => mounts.get("a")!.resume());
      assert.equal(await read(a("paused/f")), "old and new");
    });

    it("let one of two exclusive creates win, although the first mount stalls", async () => {
      await fs.mkdir(a("job"));
      for (const i of range(20)) await fs.writeFile(a(`job/${i}`), "", { flag: "wx" });
      const first = await fs.open(a("job/lock"), "wx");
      mounts.get("a")!.pause();
      const second = fs.writeFile(b("job/lock"), "", { flag: "wx" });
      const refused = assert.rejects(second, { code: "EEXIST" });
      // The second mount's lookup and its create each wait for a recall.
      await Promise.race([sleep(2 * revokeAfterMs + 2000), second.catch(() => undefined)]);
      mounts.get("a")!.resume();
      await Promise.all([refused, first.close()]);
    });

    it("keep a directory complete through the holder's own changes", async () => {
      const { inode } = await client.mkdir("/own");
      for (const name of ["x", "y", "z"]) await client.writeFile(`/own/${name}`, Buffer.from(name));
      await client.rename("/own/x", "/own/y");
      await client.remove("/own/z");
      await client.setAttributes("/own/y", { mode: 0o600 });
      const leases = client.inodes.leases!;
      await eventually("a trusted lease", () => leases.holds(inode, "shared") || undefined);
      const [x, y, z] = ["x", "y", "z"].map((name) => leases.child(inode, name));
      assert.deepEqual([x, z], ["absent", "absent"]);
      assert.equal(typeof y === "number" && leases.status(y)?.mode, 0o600);
    });

    for (const uid of [0, 1234]) {
      it(`make an open by uid ${uid} wait for the changes that a holder has deferred`, async () => {
        const { inode: directory } = await client.mkdir(`/deferred-${uid}`);
        const path = `/deferred-${uid}/f`;
        await client.writeFile(path, Buffer.from("old"));
        const { inode } = await client.stat(path);
        const reader = await connect();
        try {
          const leases = client.inodes.leases!;
          const acquire = async () => (await leases.acquire(directory, "exclusive")) || undefined;
          await eventually("an exclusive lease", acquire);
          leases.table.beforeRelease(async (released) => {
            if (released === directory) await client.remove(path);
          });
          // The kernel opens a name that it has cached by inode, without a lookup.
          const { inodes } = reader.as({ uid, gid: uid, groups: [] });
          const opening = inodes.open(inode, { read: true, write: false, named: true });
          await assert.rejects(opening, { code: "NotFound" });
        } finally {
          await reader.close();
        }
      });
    }

    it("check each caller's permissions", async () => {
      await client.mkdir("/private");
      await client.writeFile("/private/f", Buffer.from("secret"), { mode: 0o600 });
      await (await client.open("/private/f")).close();
      const user = client.as({ uid: 1234, gid: 1234, groups: [] });
      const denied = { code: "PermissionDenied" };
      await assert.rejects(user.open("/private/f"), denied);
      await client.setAttributes("/private", { mode: 0o711 });
      await assert.rejects(user.list("/private", { namesOnly: true }).next(), denied);
      await client.setAttributes("/private", { mode: 0o700 });
      for (const name of ["f", "none"]) await assert.rejects(user.stat(`/private/${name}`), denied);
    });

    /** Mounts 8 directories, and reads the file `f` in each until the last needs no master. */
    async function sampled(top: string, options = {}) {
      for (const i of range(8)) {
        await fs.mkdir(join(home, top, `${i}`), { recursive: true });
        await fs.writeFile(join(home, top, `${i}/f`), "old");
      }
      await client.mounts.add(`/${top}`, `file://${join(home, top)}`, { options });
      const open = async (i = 7, { inodes } = client) => {
        const { inode } = await inodes.walk([top, `${i}`, "f"]);
        const file = await inodes.open(inode, { read: true, write: false });
        await file.close();
        return file.status;
      };
      for (const i of range(7)) await open(i);
      await eventually("a lease", async () => client.inodes.leases!.status((await open()).inode));
      const { inode } = await client.stat(`/${top}`);
      assert.ok(client.inodes.leases!.table.is(inode, "isWide"));
      return open;
    }

    it("see the other mount's write and rename below a wide lease", async () => {
      const written = await sampled("wide-written");
      await fs.appendFile(b("wide-written/7/f"), " and new");
      assert.equal((await written()).size, 11);
      const moved = await sampled("wide-moved");
      await fs.rename(b("wide-moved/7"), b("wide-moved/8"));
      await assert.rejects(moved(), { code: "NotFound" });
    });

    it("check each caller's permissions below a wide lease", async () => {
      await fs.mkdir(join(home, "wide-closed/6"), { recursive: true });
      await fs.mkdir(join(home, "wide-closed/7"), { mode: 0o700 });
      await fs.writeFile(join(home, "wide-closed/6/f"), "", { mode: 0o600 });
      const open = await sampled("wide-closed");
      const user = client.as({ uid: 1234, gid: 1234, groups: [] });
      await open(5, user);
      for (const i of [6, 7]) await assert.rejects(open(i, user), { code: "PermissionDenied" });
    });

    it("see a change in the UFS below a wide lease after the sync interval", async () => {
      const open = await sampled("wide-outside", { syncIntervalMs: "2000" });
      await fs.writeFile(join(home, "wide-outside/7/f"), "outside");
      await eventually("the new size", async () => (await open()).size === 7, 30_000);
    });

    it("see changes in the UFS after the sync interval", async () => {
      const ufs = join(home, "outside");
      await fs.mkdir(ufs);
      await fs.writeFile(join(ufs, "f"), "old");
      await weir("fs", "mount", "/outside", `file://${ufs}`, "--option", "syncIntervalMs=2000");
      assert.deepEqual(await fs.readdir(a("outside")), ["f"]);
      await fs.writeFile(join(ufs, "g"), "new");
      await eventually("the new file", () => read(a("outside/g")).catch(() => undefined), 30_000);
    });
  });
});
