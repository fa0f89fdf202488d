/** Tests the threads that read /dev/fuse, and their answers for the small files of data sets. */
import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { WeirClient } from "../../../src/client/client.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { eventually } from "../../support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { weir } from "../support/weir-command.ts";

type Counter = "fastRequests" | "openFiles" | "readBytes" | "localReadBytes";

const files = 300;
/** Has three checksums, of which the last covers less than 64 KiB. */
const fileBytes = 140_000;
const nameOf = (file: number) => (file % 3 === 0 ? `${file}` : `d${file % 3}/${file}`);
const contentOf = (file: number) => Buffer.alloc(fileBytes, `<file ${file}>`);

/** Evaluates each line of its input. All calls thus come from one thread, which keeps its permit. */
const interpreter = `
import errno, fcntl, json, os, sys
def path(top, n): return f"{top}/{n}" if n % 3 == 0 else f"{top}/d{n % 3}/{n}"
def content(n): return (f"<file {n}>".encode() * ${fileBytes})[:${fileBytes}]
contents = [content(n) for n in range(${files})]
def check(fd, n, offset=0, length=${fileBytes + 1}):
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    assert os.pread(fd, length, offset) == contents[n][offset:offset + length], n
    assert os.fstat(fd).st_size == ${fileBytes}
def epoch(top, flags=0, *part):
    for n in range(${files}):
        fd = os.open(path(top, n), flags)
        check(fd, n, *part)
        os.close(fd)
for line in sys.stdin:
    try: print(json.dumps(eval(line)), flush=True)
    except OSError as error: print(json.dumps(errno.errorcode[error.errno]), flush=True)
`;

describe("the readers of a mount [needs: fuse] [needs: root]", function () {
  this.timeout(180_000);
  let home: string;
  let cluster: LocalCluster;
  let admin: WeirClient;
  const mounts = new Map<string, ControlledProcess>();
  const children: ChildProcess[] = [];

  async function mount(name: string, threads: number, options = "allow_other"): Promise<void> {
    const args = ["--mount", join(home, name), "-o", options];
    const environment = { WEIR_CLIENT_DATA_THREADS: String(threads) };
    const process = cluster.process(`fuse-${name}`, "fuse", args, environment);
    mounts.set(name, process);
    process.start();
    await process.ready(60_000);
  }

  function program(uid = 1234) {
    const ids = { uid, gid: uid, cwd: home };
    const child = spawn("/usr/bin/python3", ["-c", interpreter], {
      ...ids,
      stdio: ["pipe", "pipe", "inherit"],
    });
    children.push(child);
    const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
    return async (code: string): Promise<unknown> => {
      child.stdin.write(`${code}\n`);
      return JSON.parse(String((await lines.next()).value));
    };
  }

  async function statsOf(name: string) {
    const text = await fs.readFile(join(home, name, ".weir/stats"), "utf8");
    const totals = JSON.parse(text.split("\n")[0]!) as Record<Counter, number>;
    return { ...totals, opens: Number(/"open","count":(\d+)/.exec(text)?.[1] ?? 0) };
  }

  /** Returns the bytes that a mount's main thread has read or written. */
  function movedByMain(name: string, counter: "rchar" | "wchar"): number {
    const { pid } = mounts.get(name)!.servers[0]!;
    const io = readFileSync(`/proc/${pid}/task/${pid}/io`, "latin1");
    return Number(new RegExp(`${counter}: (\\d+)`).exec(io)![1]);
  }

  async function addSet(path: string, { loads = true } = {}): Promise<string> {
    const directory = await fs.mkdtemp(join(home, "ufs-"));
    await fs.chmod(directory, 0o755);
    for (let file = 0; file < files; file++) {
      await fs.mkdir(dirname(join(directory, nameOf(file))), { recursive: true });
      await fs.writeFile(join(directory, nameOf(file)), contentOf(file));
    }
    await admin.mounts.add(path, `file://${directory}`, { immutable: true, shared: true });
    await admin.dataSets.wait(path);
    if (loads) assert.equal((await weir(cluster.configPath, "fs", "load", path)).status, 0);
    return directory;
  }

  /** Repeats a program's work until the fast path has answered `least` of its requests. */
  async function untilFast(name: string, least: number, work: () => Promise<unknown>) {
    for (let round = 0; round < 100; round++) {
      const before = await statsOf(name);
      await work();
      const after = await statsOf(name);
      if (after.fastRequests - before.fastRequests >= least) return { before, after };
    }
    assert.fail("the fast path is not used");
  }

  /** Has a program read whole epochs until it is served by the fast path. */
  const warmUp = (run: ReturnType<typeof program>, name: string, top: string, more = "") =>
    untilFast(name, 2.5 * files, async () =>
      assert.equal(await run(`epoch("${top}"${more})`), null),
    );

  /** Opens file 1 as `fd`, by the fast path. */
  async function openFast(run: ReturnType<typeof program>, top: string): Promise<void> {
    await warmUp(run, "threads", top);
    await eventually("an open without a saved handle", async () => {
      const { openFiles } = await statsOf("threads");
      await run(`os.close(os.open("${top}/0", 0)) or (fd := os.open("${top}/d1/1", 0))`);
      if ((await statsOf("threads")).openFiles <= openFiles) return true;
      await run("os.close(fd)");
      return false;
    });
  }

  before(async () => {
    home = await fs.mkdtemp(join(tmpdir(), "weir-fast-path-"));
    await fs.chmod(home, 0o755);
    const overrides = { master: { retiredGraceMs: 4000 } };
    cluster = await LocalCluster.start({ directory: home, masters: 1, overrides });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
    await admin.mkdir("/gate");
    await Promise.all([mount("threads", 2), mount("single", 0), addSet("/gate/set")]);
  });
  afterEach(() => children.splice(0).forEach((child) => child.kill()));
  after(async () => {
    await admin?.close();
    for (const [name, process] of mounts) {
      await process.kill();
      const point = join(home, name);
      if ((await mountedAt(point)) !== undefined) await unmount(point, { lazy: true });
    }
    await cluster?.close();
    await fs.rm(home, { recursive: true, force: true });
  });

  for (const name of ["threads", "single"]) {
    it(`answer and count an epoch, and reads of parts, on the mount "${name}"`, async () => {
      const run = program();
      const { before, after } = await warmUp(run, name, `${name}/gate/set`);
      for (const counter of ["readBytes", "localReadBytes"] as const)
        assert.equal(after[counter] - before[counter] >= files * fileBytes, true, counter);
      assert.equal(after.opens - before.opens, files);
      for (const part of ["70000, 100", "65000, 70000", "139990, 100"])
        await warmUp(run, name, `${name}/gate/set`, `, os.O_DIRECT, ${part}`);
      assert.equal(await run(`os.open("${name}/gate/set/0", os.O_RDWR)`), "EACCES");
      assert.equal(await run(`os.open("${name}/gate/set/d1/0", 0)`), "ENOENT");
    });
  }

  it("keep an epoch's bytes off the main thread", async () => {
    const run = program();
    await eventually(
      "an epoch on other threads",
      async () => {
        const before = movedByMain("threads", "wchar");
        assert.equal(await run('epoch("threads/gate/set")'), null);
        return movedByMain("threads", "wchar") - before < (files * fileBytes) / 10;
      },
      60_000,
    );
  });

  it("answer for the files that an earlier epoch has loaded", async () => {
    await addSet("/cold", { loads: false });
    const run = program();
    for (let epoch = 0; epoch < 2; epoch++) assert.equal(await run('epoch("threads/cold")'), null);
    await openFast(run, "threads/cold");
  });

  it("serve a mount of a data set's directory", async () => {
    await mount("part", 0, "allow_other,subdir=/gate/set/d1");
    const run = program();
    const reads = `[check(fd := os.open(f"part/{n}", 0), n) or os.close(fd) for n in range(1, ${files}, 3)]`;
    await untilFast("part", 250, async () => assert.ok(Array.isArray(await run(reads))));
    assert.equal(await run('os.stat("part/0")'), "ENOENT");
  });

  it("leave all requests to the access log while it has a reader", async () => {
    const run = program();
    await warmUp(run, "threads", "threads/gate/set");
    const log = await fs.open(join(home, "threads/.weir/accesslog"));
    const before = await statsOf("threads");
    await run('epoch("threads/gate/set")');
    const after = await statsOf("threads").finally(() => log.close());
    assert.equal(after.fastRequests, before.fastRequests);
  });

  it("go on for other users while an ordinary user reads the access log", async () => {
    const run = program();
    await warmUp(run, "threads", "threads/gate/set");
    const script = "exec 3< threads/.weir/accesslog; echo open; read end";
    const ids = { uid: 4243, gid: 4243 };
    const reader = spawn("sh", ["-c", script], { cwd: home, ...ids });
    try {
      await once(reader.stdout, "data");
      await untilFast("threads", 1, () => run('epoch("threads/gate/set")'));
    } finally {
      reader.stdin.end();
      await once(reader, "close");
    }
  });

  it("refuse a user as soon as a revocation returns, but keep the user's open files", async () => {
    const run = program();
    await openFast(run, "threads/gate/set");
    // From this directory, the kernel checks none of those above.
    await run('(top := os.open("threads/gate/set/d2", os.O_PATH))');
    const reopen = 'os.close(os.open("2", 0, dir_fd=top))';
    const revoking = admin.setAttributes("/gate", { mode: 0o700 }).then(() => true);
    while (!(await Promise.race([revoking, run(reopen).then(() => false)])));
    assert.deepEqual([await run(reopen), await run("check(fd, 1)")], ["EACCES", null]);
    await admin.setAttributes("/gate", { mode: 0o755 });
  });

  it("keep a file open, with its lock, through a crash and a restart", async () => {
    const run = program();
    await openFast(run, "threads/gate/set");
    const supervisor = mounts.get("threads")!;
    process.kill(supervisor.servers[0]!.pid, "SIGKILL");
    assert.equal(await run("check(fd, 1) or fcntl.flock(fd, fcntl.LOCK_SH)"), null);
    await warmUp(run, "threads", "threads/gate/set");
    const restarting = weir(cluster.configPath, "fuse", "restart", join(home, "threads"));
    let result: Awaited<typeof restarting> | null = null;
    while (result === null) {
      assert.equal(await run('epoch("threads/gate/set")'), null);
      result = await Promise.race([restarting, Promise.resolve(null)]);
    }
    assert.equal(result.status, 0, result.stderr);
    assert.equal(await run("check(fd, 1) or os.close(fd)"), null);
    // Only the statistics themselves are open.
    await eventually("the release", async () => (await statsOf("threads")).openFiles <= 1);
  });

  it("follow a sync, and keep the generation of an open file", async () => {
    const directory = await addSet("/synced");
    const run = program();
    await openFast(run, "threads/synced");
    for (const text of ["second", "third", "fourth"]) {
      await fs.writeFile(join(directory, "3"), text);
      await admin.dataSets.sync("/synced");
      await eventually(text, async () => (await run('open("threads/synced/3").read()')) === text);
    }
    const numbers = async () =>
      (await admin.dataSets.generations("/synced")).generations.map(({ number }) => number).join();
    await eventually(
      "the removal of the unused generation",
      async () => (await numbers()) === "1,3,4",
    );
    assert.equal(await run("check(fd, 1)"), null);
  });

  it("answer for the stable path of an older generation, beside the current one", async () => {
    const directory = await addSet("/stable");
    await admin.dataSets.name("/stable", "first");
    await mount("kept", 2, "allow_other,subdir=/stable,keep_generation");
    await fs.writeFile(join(directory, "added"), "added");
    await fs.symlink("../../gate/set/0", join(directory, "d1/out"));
    await admin.dataSets.sync("/stable");
    const [run, old] = [program(), "threads/stable/.weir-generations/1"];
    await eventually(
      "the sync",
      async () => (await run('open("threads/stable/added").read()')) === "added",
    );
    await warmUp(run, "threads", "threads/stable");
    await warmUp(run, "threads", old);
    await warmUp(run, "kept", "kept");
    // Once the kernel's names have expired, a file takes a lookup, an open, a read and a release.
    await untilFast("threads", 2 * 3.5 * files, async () => {
      await sleep(1100);
      assert.equal(await run(`epoch("${old}") or epoch("threads/stable")`), null);
    });
    for (const top of [old, "kept"]) assert.equal(await run(`open("${top}/added")`), "ENOENT");
    const link = "/stable/.weir-generations/current/d1/out";
    assert.equal(await run(`check(os.open("threads${link}", 0), 0)`), null);
    const target = await admin.stat(link, { follow: true });
    assert.equal(target.inode, (await admin.stat("/gate/set/0")).inode);
  });

  it("return no corrupt byte from a pack", async () => {
    const run = program();
    await warmUp(run, "threads", "threads/gate/set");
    const { pid } = mounts.get("threads")!.servers[0]!;
    let count = 0;
    for (const descriptor of await fs.readdir(`/proc/${pid}/fd`)) {
      const path = await fs.readlink(`/proc/${pid}/fd/${descriptor}`).catch(() => "");
      const at = /\/pack-\w+$/.test(path) ? (await fs.readFile(path)).lastIndexOf("<file 7>") : -1;
      if (at < 0) continue;
      await using pack = await fs.open(path, "r+");
      await pack.write("[", at);
      count++;
    }
    assert.ok(count > 0);
    assert.equal(await run('epoch("threads/gate/set")'), null);
  });

  it("keep large writes off the main thread, in one file and in several", async () => {
    const data = randomBytes(24 << 20);
    for (const names of [["a"], ["b", "c", "d"]]) {
      const paths = names.map((name) => join(home, "threads", name));
      await eventually(
        "writes on other threads",
        async () => {
          const opened = await Promise.all(paths.map((path) => fs.open(path, "w")));
          for (const file of opened) await file.write(data);
          const before = movedByMain("threads", "rchar");
          await Promise.all(opened.map((file) => file.write(data)));
          const moved = movedByMain("threads", "rchar") - before;
          await Promise.all(opened.map((file) => file.close()));
          return moved < data.length / 4;
        },
        60_000,
      );
      for (const name of names)
        assert.ok(
          (await fs.readFile(join(home, "single", name))).equals(Buffer.concat([data, data])),
        );
    }
  });
});
