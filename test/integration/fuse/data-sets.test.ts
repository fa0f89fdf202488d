/** Tests data sets on a local disk: their generations, their rights, their cache and their repair. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import * as fs from "node:fs/promises";
import { constants, tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import pMap from "p-map";
import { dropPageCache } from "../../../src/cli/bench/page-cache.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { indexesDirectory } from "../../../src/lib/reserved-names.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { maxJoinedBytes } from "../../../src/rpc/protocol/bulk-reads.ts";
import { eventually } from "../../support/eventually.ts";
import { hasPassthrough } from "../../support/kernel-release.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { contentOf, keyOf, SyntheticBucket } from "../../support/servers/synthetic-bucket.ts";
import { weir } from "../support/weir-command.ts";
import { firstReadOf } from "../../support/raw-blocks.ts";

const run = promisify(execFile);
const range = (length: number) => Array.from({ length }, (_, i) => i);
const read = (path: string) => fs.readFile(path, "utf8");
const readAs = async (uid: number, path: string) =>
  (await run("cat", [path], { uid, gid: uid })).stdout;
const fails = (work: Promise<unknown>) =>
  work.then(
    () => false,
    () => true,
  );
const tokenLifetimeMs = 2000;
const graceMs = 2000;
/** The kernel keeps the names in a data set's root for a second. */
const kernelLagMs = 1200;

describe("a data set [needs: fuse] [needs: root]", function () {
  this.timeout(180_000);
  let home: string;
  let cluster: LocalCluster;
  let bucket: SyntheticBucket;
  let admin: WeirClient;
  const mounts = new Map<string, ControlledProcess>();
  const at = (path: string, mount = "shared") => join(home, mount, path);
  const inUfs = (path: string) => join(home, "ufs", path);

  async function mount(name: string, options: string, environment = {}): Promise<void> {
    const args = ["--mount", join(home, name), "-o", options];
    const process = cluster.process(`fuse-${name}`, "fuse", args, environment);
    mounts.set(name, process);
    process.start();
    await process.ready(60_000);
  }

  async function command(...args: string[]): Promise<string> {
    const { status, stdout, stderr } = await weir(cluster.configPath, ...args);
    assert.equal(status, 0, stderr);
    return stdout;
  }

  async function refuses(message: RegExp, ...args: string[]): Promise<void> {
    const { status, stderr } = await weir(cluster.configPath, ...args);
    assert.notEqual(status, 0, args.join(" "));
    assert.match(stderr, message);
  }

  /** Creates files that contain their paths. */
  async function create(top: string, files: readonly string[]): Promise<void> {
    for (const file of files) {
      await fs.mkdir(dirname(inUfs(`${top}/${file}`)), { recursive: true });
      await fs.writeFile(inUfs(`${top}/${file}`), file);
    }
  }

  async function localSet(top: string, files: readonly string[]): Promise<void> {
    await create(top, files);
    await admin.mounts.add(`/${top}`, `file://${inUfs(top)}`, { immutable: true });
    await admin.dataSets.wait(`/${top}`);
  }

  const sync = (path: string) => admin.sync(path).then(() => sleep(kernelLagMs));
  const numbersOf = async (path: string) =>
    (await admin.dataSets.generations(path)).generations.map(({ number }) => number);

  /** Returns the paths of the parts of a data set's indexes. */
  async function partsOf(mountId: number): Promise<string[]> {
    const directory = join(new URL(cluster.config.master.rootUri).pathname, indexesDirectory);
    const names = (await fs.readdir(directory)).filter((name) => name.startsWith(`${mountId}-`));
    return names.map((name) => join(directory, name));
  }

  before(async () => {
    home = await fs.mkdtemp(join(tmpdir(), "weir-data-sets-"));
    await fs.chmod(home, 0o755);
    bucket = await SyntheticBucket.start();
    const overrides = {
      security: { blockTokenLifetimeMs: tokenLifetimeMs },
      // Any other mount is revalidated on each access.
      master: { retiredGraceMs: graceMs, syncIntervalMs: 0 },
    };
    cluster = await LocalCluster.start({ directory: home, masters: 1, overrides });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
    await mount("shared", "allow_other");
  });
  after(async () => {
    await admin?.close();
    for (const [name, process] of mounts) {
      await process.kill();
      const point = join(home, name);
      if ((await mountedAt(point)) !== undefined) await unmount(point, { lazy: true });
    }
    await Promise.all([bucket?.close(), cluster?.close()]);
    await fs.rm(home, { recursive: true, force: true });
  });

  async function bucketSet(set: Parameters<SyntheticBucket["add"]>[0]): Promise<string> {
    const name = bucket.add(set);
    const options = bucket.mountOptions;
    await admin.mounts.add(`/${name}`, `s3://${name}`, { immutable: true, options });
    return name;
  }

  it("renews its tokens, and gives all hosts the same inode numbers", async () => {
    const set = { files: 200, perDirectory: 10, fileBytes: 100 };
    const top = await bucketSet(set);
    await mount("remote", "ro", { WEIR_CLIENT_SHORT_CIRCUIT: "false" });
    const check = async (file: number) => {
      const path = join(top, keyOf(set, file));
      assert.deepEqual(await fs.readFile(at(path, "remote")), contentOf(file, 0, 100));
      const [own, other] = await Promise.all(
        [at(path), at(path, "remote")].map((each) => fs.stat(each)),
      );
      assert.equal(own!.ino, other!.ino);
    };
    await pMap(range(100), (i) => check((74 * i) % 200), { concurrency: 8 });
    const opened = await fs.open(at(join(top, keyOf(set, 1)), "remote"));
    await sleep(1.5 * tokenLifetimeMs);
    assert.deepEqual(await opened.readFile().finally(() => opened.close()), contentOf(1, 0, 100));
    await pMap(range(200), check, { concurrency: 8 });
  });

  it("has the links and programs of its disk, refuses changes, and grants shared locks", async () => {
    await create("kinds", ["d/f"]);
    await fs.symlink("d/f", inUfs("kinds/link"));
    await fs.writeFile(inUfs("kinds/program"), "#!/bin/sh\necho ran\n", { mode: 0o755 });
    await run("mkfifo", [inUfs("kinds/pipe")]);
    const report = await command(
      "fs",
      "mount",
      "/kinds",
      `file://${inUfs("kinds")}`,
      "--immutable",
    );
    assert.match(report, /has 3 files.*left out 1 entry.*update-mount \/kinds --shared/s);
    assert.deepEqual(
      [await read(at("kinds/link")), await text(admin.readFile("/kinds/link"))],
      ["d/f", "d/f"],
    );
    assert.equal((await run(at("kinds/program"))).stdout, "ran\n");
    await run("flock", ["--shared", at("kinds/d/f"), "true"]);
    await run("cp", ["-a", at("kinds"), join(home, "copy")]);
    await run("diff", ["-r", at("kinds"), join(home, "copy")]);
    for (const path of [at("kinds/d/f"), at("kinds/program")]) {
      const changes = [
        () => fs.rm(path),
        () => fs.chmod(path, 0o600),
        () => fs.writeFile(`${path}2`, ""),
        () => fs.rename(path, `${path}2`),
      ];
      for (const change of changes)
        await assert.rejects(change, { code: "EROFS" }, change.toString());
    }
  });

  it("changes only with a sync, which makes a generation only if a file differs", async () => {
    await localSet("synced", ["d/changed", "d/removed"]);
    await admin.sync("/synced");
    assert.deepEqual(await numbersOf("/synced"), [1]);
    await read(at("synced/d/changed"));
    await fs.writeFile(inUfs("synced/d/changed"), "a longer content");
    await fs.writeFile(inUfs("synced/d/added"), "added");
    await fs.rm(inUfs("synced/d/removed"));
    assert.equal(await read(at("synced/d/changed")), "d/changed");
    await assert.rejects(fs.stat(at("synced/d/added")), { code: "ENOENT" });
    assert.match(await command("fs", "sync", "/synced/d"), /1 added, 1 changed, 1 removed/);
    await sleep(kernelLagMs);
    assert.equal(await read(at("synced/d/changed")), "a longer content");
    assert.deepEqual(await fs.readdir(at("synced/d")), ["added", "changed"]);
  });

  it("refuses a rollback to files that its disk no longer has, unless that is forced", async () => {
    await localSet("back", ["f"]);
    await refuses(/no earlier generation/, "data-set", "rollback", "/back");
    await read(at("back/f"));
    await fs.writeFile(inUfs("back/f"), "new");
    await admin.sync("/back");
    await refuses(/keeps no versions.*"f"/, "data-set", "rollback", "/back");
    await admin.dataSets.rollBack("/back", 1, { force: true });
    assert.equal(await text(admin.readFile("/back/f")), "f");
    assert.equal(await command("data-set", "files", "/back"), "/back/f\n");
  });

  it("ends a rollback only by a sync of its own root", async () => {
    await admin.mkdir("/outer");
    await fs.mkdir(inUfs("rolled"), { recursive: true });
    await fs.writeFile(inUfs("rolled/f"), "f");
    await command("fs", "mount", "/outer/rolled", `file://${inUfs("rolled")}`, "--immutable");
    await fs.writeFile(inUfs("rolled/bad"), "bad");
    await admin.sync("/outer/rolled");
    await admin.dataSets.rollBack("/outer/rolled");
    await refuses(/would end its rollback to generation 1/, "fs", "sync", "/outer/rolled/f");
    assert.match(await command("fs", "sync", "-r", "/outer"), /stays rolled back to generation 1/);
    assert.equal(await command("data-set", "files", "/outer/rolled"), "/outer/rolled/f\n");
    await fs.rm(inUfs("rolled/bad"));
    await admin.sync("/outer/rolled");
    await fs.writeFile(inUfs("rolled/good"), "good");
    assert.equal((await admin.sync("/outer/rolled/f")).added, 1);
  });

  it("fails to read a changed object until it is synced", async () => {
    await localSet("changed", ["f"]);
    await fs.writeFile(inUfs("changed/f"), "new content");
    await assert.rejects(read(at("changed/f")), { errno: -116 });
    await refuses(/"\/changed\/f".*run "weir fs sync"/, "fs", "cat", "/changed/f");
    assert.equal((await admin.stat("/changed/f")).size, 1);
    await sync("/changed/f");
    assert.equal(await read(at("changed/f")), "new content");
  });

  it("shows the directory for which a data job was started", async () => {
    await localSet("partly", ["d/f", "g"]);
    await command("fs", "load", "/partly/d");
    assert.match(await command("data-jobs", "ls"), /\/partly\/d +load/);
  });

  it("counts a file once that several workers fail to load", async () => {
    await localSet("failing", ["a", "b", "c"]);
    await fs.writeFile(inUfs("failing/b"), "new content");
    const { stdout, stderr } = await weir(
      cluster.configPath,
      "fs",
      "load",
      "--replicas",
      "2",
      "/failing",
    );
    assert.match(stdout + stderr, /2 files done.* 1 failed/);
    assert.equal((stdout + stderr).match(/"b"/g)!.length, 1);
  });

  it("keeps a generation while it is named, mounted or open, and then removes its index", async () => {
    await localSet("kept", ["1"]);
    const { id } = await admin.mounts.get("/kept");
    const grow = (name: string) => create("kept", [name]).then(() => sync("/kept"));
    await command("data-set", "name", "/kept", "first");
    await grow("2");
    await command("data-set", "mount", "/kept", "2", "/second");
    await grow("3");
    const opened = await fs.open(at("kept/3"));
    await grow("4");
    await grow("5");
    await grow("6");
    const isLeft = (numbers: string) => async () => (await numbersOf("/kept")).join() === numbers;
    await eventually("the removal of the unused generation", isLeft("1,2,3,5,6"));
    assert.equal(await opened.readFile("utf8").finally(() => opened.close()), "3");
    assert.deepEqual(
      [await fs.readdir(at("second")), await read(at("second/2"))],
      [["1", "2"], "2"],
    );
    assert.notEqual((await fs.stat(at("second/1"))).ino, (await fs.stat(at("kept/1"))).ino);
    assert.equal(await command("data-set", "diff", "/kept", "first", "3"), "A 2\nA 3\n");
    assert.equal(
      await command("data-set", "files", "/kept", "--generation", "first"),
      "/kept/.weir-generations/1/1\n",
    );
    assert.match(await command("data-set", "ls", "/kept"), /1 +first .*\n6 .*current/s);
    await command("fsck");
    await refuses(/mounted at "\/second"/, "fs", "unmount", "/kept");

    await admin.mounts.remove("/second");
    await refuses(/"first" would be lost/, "fs", "update-mount", "/kept", "--mutable");
    await command("data-set", "unname", "/kept", "first");
    await eventually("the removal of the others", isLeft("5,6"));
    await eventually("the removal of their parts", async () => (await partsOf(id)).length === 2);
    await admin.mounts.remove("/kept");
    await eventually("the removal of the last parts", async () => (await partsOf(id)).length === 0);
  });

  it("keeps its generation if a new list is bad", async () => {
    await create("listed", ["a", "b", "c"]);
    const list = join(home, "list.txt");
    await fs.writeFile(list, "b\na\n");
    await command("fs", "mount", "/listed", `file://${inUfs("listed")}`, "--from-list", list);
    await fs.writeFile(list, "a\nc\nd\n");
    await refuses(/line 3 has "d"/, "fs", "sync", "/listed");
    assert.deepEqual(await fs.readdir(at("listed")), ["a", "b"]);
    await command("fs", "sync", "/listed", "--from-listing");
    assert.deepEqual((await admin.dataSets.fileList("/listed")).length, 3);
  });

  it("rebuilds a damaged or missing index, unless the files have changed", async () => {
    const damages = {
      garbled: (path: string) => fs.writeFile(path, "garbage"),
      lost: fs.rm,
      outdated: fs.rm,
    };
    for (const [top, damage] of Object.entries(damages)) {
      await localSet(top, ["d/f"]);
      if (top === "outdated") await create(top, ["new"]);
      for (const part of await partsOf((await admin.mounts.get(`/${top}`)).id)) await damage(part);
    }
    for (const top of ["garbled", "lost"]) {
      assert.equal(await read(at(`${top}/d/f`)), "d/f");
      assert.deepEqual(await numbersOf(`/${top}`), [1]);
    }
    await refuses(/index is damaged.*weir fs sync/, "fs", "cat", "/outdated/d/f");
    assert.match(
      (await weir(cluster.configPath, "status")).stdout,
      /"\/outdated" has a damaged index/,
    );
    assert.match(
      (await weir(cluster.configPath, "fsck")).stdout,
      /lost: generation 1 .*\/outdated/,
    );
    assert.match(await command("fs", "sync", "/outdated"), /2 not compared/);
    await sleep(kernelLagMs);
    await eventually(
      "the removal of the damaged index",
      async () => (await numbersOf("/outdated")).length === 1,
    );
    assert.equal(await read(at("outdated/new")), "new");
  });

  it("shares only the files that everyone may read", async () => {
    await fs.mkdir(inUfs("rights/closed"), { recursive: true });
    await fs.chmod(inUfs("rights/closed"), 0o700);
    await fs.writeFile(inUfs("rights/secret"), "secret", { mode: 0o600 });
    await localSet("rights", ["closed/f", "open/f"]);
    for (const path of ["closed/f", "open/f", "secret"]) await read(at(`rights/${path}`));
    await assert.rejects(readAs(1234, at("rights/open/f")), /Permission denied/);
    // No kernel checks the callers of this client.
    const user = admin.as({ uid: 1234, gid: 1234, groups: [] });
    const { inode } = await admin.stat("/rights/secret");
    const denied = { code: "PermissionDenied" };
    await assert.rejects(user.stat("/rights/open/f"), denied);

    await admin.mounts.update("/rights", { shared: true });
    // The kernel still has the names of the private generation.
    for (const path of ["closed/f", "secret"])
      await assert.rejects(readAs(1234, at(`rights/${path}`)), /Permission denied|No such file/);
    await assert.rejects(user.inodes.open(inode, { read: true, write: false }), denied);
    await admin.dataSets.wait("/rights").then(() => sleep(kernelLagMs));
    assert.equal(await readAs(1234, at("rights/open/f")), "open/f");
    assert.deepEqual(await fs.readdir(at("rights")), ["open"]);

    await fs.chmod(inUfs("rights"), 0o700);
    await sync("/rights");
    await assert.rejects(readAs(1234, at("rights/open/f")), /Permission denied/);
    await fs.chmod(inUfs("rights"), 0o755);
    await sync("/rights");
    await readAs(1234, at("rights/open/f"));

    await admin.mounts.update("/rights", { shared: false });
    await assert.rejects(readAs(1234, at("rights/open/f")), /Permission denied/);
  });

  it("refuses default modes, which would not protect its files", async () => {
    const name = await bucketSet({ files: 1, perDirectory: 1, fileBytes: 1 });
    const options = { ...bucket.mountOptions, fileMode: "0600" };
    const add = (more: object) => admin.mounts.add("/modes", `s3://${name}`, { options, ...more });
    await assert.rejects(add({ immutable: true, shared: true }), /has no fileMode/);
    await refuses(/no directoryMode/, "fs", "update-mount", `/${name}`, "-o", "directoryMode=0750");
    await add({ readOnly: true });
    await admin.mounts.update("/modes", { immutable: true });
  });

  it("takes an owner if it is shared, and refuses one that would have no effect", async () => {
    const name = bucket.add({ files: 1, perDirectory: 1, fileBytes: 1 });
    const options = { ...bucket.mountOptions, uid: "1234" };
    const add = (shared: boolean) =>
      admin.mounts.add("/owned", `s3://${name}`, { options, immutable: true, shared });
    await assert.rejects(add(false), /uid would have no effect/);
    await add(true);
    await command("fs", "update-mount", "/owned", "-o", "gid=99");
    const [entry] = await fs.readdir(at("owned"));
    const { uid, gid } = await admin.stat(`/owned/${entry!}`);
    assert.deepEqual([uid, gid], [1234, 99]);
    const other = await bucketSet({ files: 1, perDirectory: 1, fileBytes: 1 });
    await refuses(/gid would have no effect/, "fs", "update-mount", `/${other}`, "-o", "gid=99");
  });

  it("refuses a sync interval, and policies that concern writes", async () => {
    await localSet("policies", ["f"]);
    const update = ["fs", "update-mount", "/policies", "-o", "syncIntervalMs=1000"];
    await refuses(/changes only by weir fs sync/, ...update);
    const set = ["policy", "set", "/policies"];
    await refuses(/changes only by weir fs sync/, ...set, "--sync-interval", "1min");
    await refuses(/is never written/, ...set, "--quota-bytes", "1GiB");
    await refuses(/is never written/, ...set, "--write-type", "THROUGH");
    await command(...set, "--read-type", "NO_CACHE");
  });

  it("is closed to a read-only token when a directory above is, or the token is revoked", async () => {
    await admin.users.add({ name: "reader", role: "read-only", uid: 7, gid: 7, groups: [] });
    const { id, token } = await admin.users.createToken("reader");
    await create("user", ["d/f"]);
    await admin.mkdir("/above");
    await admin.mounts.add("/above/set", `file://${inUfs("user")}`, {
      immutable: true,
      shared: true,
    });
    await mount("user", "ro,subdir=/above/set", { WEIR_TOKEN: token });
    const path = at("d/f", "user");
    await read(path);
    await admin.setAttributes("/above", { mode: 0o700 });
    await assert.rejects(read(path), { code: "EACCES" });
    await admin.setAttributes("/above", { mode: 0o755 });
    await read(path);
    await admin.users.revokeToken(id);
    await eventually("a denial", () => fails(read(path)), 60_000);
  });

  it("is closed to another client's user as soon as a revocation returns", async () => {
    await create("revoked", ["f"]);
    await admin.mkdir("/gate");
    const options = { immutable: true, shared: true };
    await admin.mounts.add("/gate/set", `file://${inUfs("revoked")}`, options);
    const other = await WeirClient.connect({ config: cluster.config, logger, name: "other" });
    const stat = () => other.as({ uid: 1234, gid: 1234, groups: [] }).stat("/gate/set/f");
    const changes = [
      (isOpen: boolean) => admin.mounts.update("/gate/set", { shared: isOpen }),
      (isOpen: boolean) => admin.setAttributes("/gate", { mode: isOpen ? 0o755 : 0o700 }),
    ];
    try {
      for (const change of changes) {
        await stat();
        await change(false);
        await assert.rejects(stat(), { code: "PermissionDenied" });
        await change(true);
      }
    } finally {
      await other.close();
    }
  });

  it("can become an ordinary mount and a data set again, and be unmounted", async () => {
    await localSet("switched", ["d/f"]);
    await read(at("switched/d/f"));
    await assert.rejects(admin.mounts.update("/switched", { readOnly: false }), /immutable/);
    await command("fs", "update-mount", "/switched", "--mutable", "-o", "syncIntervalMs=0");
    await create("switched", ["d/g"]);
    await sleep(kernelLagMs);
    const opened = await fs.open(at("switched/d/g"));
    await command("fs", "update-mount", "/switched", "--immutable");
    assert.equal(await opened.readFile("utf8").finally(() => opened.close()), "d/g");
    assert.match(await command("fs", "mounts"), /switched +immutable/);
    await create("switched", ["d/h"]);
    await sleep(kernelLagMs);
    assert.deepEqual(await fs.readdir(at("switched/d")), ["f", "g"]);
    await command("fsck");
    await admin.mounts.remove("/switched");
    await eventually("the unmount", () => fails(read(at("switched/d/f"))));
  });

  it("keeps its paths while it becomes an ordinary mount, and makes open files stale", async () => {
    await localSet("ending", ["d/a", "d/b", "d/c"]);
    await read(at("ending/d/a"));
    const opened = await fs.open(at("ending/d/b"));
    try {
      // The kernel still has the generation's `d`, and looks up `c` in it.
      await admin.mounts.update("/ending", { immutable: false });
      assert.equal(await read(at("ending/d/c")), "d/c");
      await sleep(tokenLifetimeMs);
      await assert.rejects(opened.readFile(), { errno: -constants.errno.ESTALE });
    } finally {
      await opened.close();
    }
  });

  it("cannot be made of a mount with files that its UFS lacks", async () => {
    await fs.mkdir(inUfs("written"), { recursive: true });
    await admin.mounts.add("/written", `file://${inUfs("written")}`);
    await admin.writeFile("/written/f", Buffer.from("data"), { writeType: "MUST_CACHE" });
    await assert.rejects(admin.mounts.update("/written", { immutable: true }), /persist or remove/);
    assert.equal(await read(at("written/f")), "data");
  });

  const passed = async () =>
    Number(/"passedFiles": ?(\d+)/.exec(await read(at(".weir/stats")))![1]);

  it("uses passthrough for a large file that is read again, without another fetch", async () => {
    const set = { files: 1, perDirectory: 1, fileBytes: maxJoinedBytes + 4096 };
    const path = join(at(await bucketSet(set)), keyOf(set, 0));
    const content = contentOf(0, 0, set.fileBytes);
    const scan = async () => {
      assert.ok((await fs.readFile(path)).equals(content));
      await dropPageCache([path], new AbortController().signal);
    };
    await scan();
    bucket.takeCounts();
    const before = await passed();
    await scan();
    assert.ok(!hasPassthrough || (await passed()) > before);
    assert.equal(bucket.takeCounts().bytes, 0);
  });

  it("uses passthrough for a file that was loaded after its first open", async () => {
    await fs.mkdir(inUfs("large"), { recursive: true });
    await fs.writeFile(inUfs("large/f"), Buffer.alloc(3_000_000, 1));
    await localSet("large", []);
    await (await fs.open(at("large/f"))).close();
    await command("fs", "load", "/large");
    const before = await passed();
    assert.deepEqual(await fs.readFile(at("large/f")), Buffer.alloc(3_000_000, 1));
    assert.ok(!hasPassthrough || (await passed()) > before);
  });

  for (const immutable of [true, false]) {
    const kind = immutable ? "data set" : "read-only mount";
    it(`uses passthrough at the first open after the load of a ${kind}`, async () => {
      const [name, bytes] = [`first-${immutable}`, Buffer.alloc(maxJoinedBytes + 1000, "seven b")];
      await fs.mkdir(inUfs(name), { recursive: true });
      await fs.writeFile(inUfs(`${name}/f`), bytes);
      if (immutable) await localSet(name, []);
      else await admin.mounts.add(`/${name}`, `file://${inUfs(name)}`, { readOnly: true });
      await command("fs", "load", `/${name}`);
      const before = await passed();
      assert.ok((await fs.readFile(at(`${name}/f`))).equals(bytes));
      assert.ok(!hasPassthrough || (await passed()) > before);
    });
  }

  it("keeps a large loaded file in one block file, which passthrough needs", async () => {
    const bytes = Buffer.alloc(maxJoinedBytes + 1000, "seven b");
    await fs.mkdir(inUfs("joined"), { recursive: true });
    await fs.writeFile(inUfs("joined/f"), bytes);
    await localSet("joined", []);
    await command("fs", "load", "--replicas", "2", "/joined");
    const { inode } = (await firstReadOf(admin, "/joined/f")).blockFile;
    // A mount with a user's token may deny `find` even a look at its root.
    const directories = (await fs.readdir(home))
      .filter((name) => !mounts.has(name))
      .map((name) => join(home, name));
    const pattern = `.*/${inode}\\.[0-9]+`;
    const { stdout } = await run("find", [...directories, "-xdev", "-regex", pattern]);
    const files = stdout.trim().split("\n");
    assert.equal(files.length, 2);
    for (const file of files) assert.ok(bytes.equals(await fs.readFile(file)));
  });
});
