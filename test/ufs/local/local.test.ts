import assert from "node:assert/strict";
import {
  chmod,
  mkdir,
  mkdtemp,
  open,
  readdir,
  readFile,
  rm,
  stat,
  symlink,
  utimes,
  writeFile,
} from "node:fs/promises";
import { execFileSync, spawnSync } from "node:child_process";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import { pathToFileURL } from "node:url";
import { hasCode, WeirError } from "../../../src/lib/errors.ts";
import { exchangePath, unlinkedPath, temporaryPrefix } from "../../../src/lib/reserved-names.ts";
import type { InodeId, WritebackOpId } from "../../../src/lib/ids.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { chunksOf, describeUfsContract, put, readWhole } from "../../contract/ufs.ts";

describe("a local directory as UFS", () => {
  const made: string[] = [];
  const freshDirectory = async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-ufs-"));
    made.push(directory);
    return directory;
  };
  const openAt = (directory: string): Promise<UnderFileSystem> =>
    openUfs({ uri: pathToFileURL(directory).href, readOnly: false, options: {} });
  after(async () => {
    for (const directory of made) await rm(directory, { recursive: true, force: true });
  });

  describe("UFS contract", () => {
    describeUfsContract({
      open: async () => openAt(await freshDirectory()),
    });
  });

  it("creates a batch of files, but only under free, safe and permitted names", async () => {
    const [directory, outside] = [await freshDirectory(), await freshDirectory()];
    const ufs = await openAt(directory);
    await put(ufs, "taken", "theirs");
    await symlink(outside, join(directory, "link"));
    const attributes = { mode: 0o4750, uid: 0, gid: 0, mtime: { sec: 1000, nsec: 0 } };
    const fileAt = (path: string) => ({ path, attributes, bytes: Buffer.from("ours") });
    const files = ["new", "taken", "link", "link/f", "../f", "missing/f"].map(fileAt);
    const [created, ...refused] = await ufs.createFiles!(files, { concurrency: 2 });
    const { fingerprint, mode, mtime } = (await ufs.stat("new"))!;
    assert.deepEqual([fingerprint, mode, mtime], [created, 0o750, attributes.mtime]);
    assert.deepEqual(new Set(refused), new Set([undefined]));
    let permits = 1;
    const permit = () => assert.ok(permits-- > 0);
    await ufs.createFiles!([fileAt("fenced")], { concurrency: 1, permit });
    assert.deepEqual((await readdir(directory)).sort(), ["link", "new", "taken"]);
    assert.deepEqual(await readdir(outside), []);
    assert.equal(await readFile(join(directory, "taken"), "utf8"), "theirs");
  });

  it("creates and deletes large batches, leaving only a file that has changed", async () => {
    const directory = await freshDirectory();
    const ufs = await openAt(directory);
    const attributes = { mode: 0o644, uid: 0, gid: 0, mtime: { sec: 1000, nsec: 0 } };
    // The files include an empty one, holes, and names that are not UTF-8.
    const files = Array.from({ length: 40 }, (_, i) => ({
      path: `\xff${i}`,
      attributes,
      bytes: Buffer.alloc(500 * i, i % 10),
    }));
    const fingerprints = await ufs.createFiles!(files, { concurrency: 8 });
    for (const [i, { path, bytes }] of files.entries()) {
      assert.equal((await ufs.stat(path))!.fingerprint, fingerprints[i]);
      assert.deepEqual(await readFile(Buffer.from(join(directory, path), "latin1")), bytes);
    }
    await put(ufs, "\xff1", "changed");
    fingerprints[2] = await ufs.write("\xff2", Readable.from([]), {
      size: 0,
      keeps: fingerprints[2],
    });
    assert.equal((await readdir(directory)).length, files.length + 1);
    const removals = files.map(({ path }, i) => ({ path, fingerprint: fingerprints[i] }));
    assert.equal((await ufs.deleteFiles(removals, {}))[1]!.isChanged, true);
    assert.deepEqual(await readdir(directory, "latin1"), ["\xff1"]);
  });

  it("deletes a directory with over 1,000 hidden files only if it has no others", async () => {
    const directory = await freshDirectory();
    const ufs = await openAt(directory);
    await put(ufs, "d/visible", "x");
    for (let i = 0; i < 2100; i++)
      await writeFile(join(directory, "d", `${temporaryPrefix}${i}`), "");
    await ufs.delete("d", { of: "emptyDirectory" });
    assert.equal((await readdir(join(directory, "d"))).length, 2101);
    await ufs.delete("d/visible", { of: "file" });
    await ufs.delete("d", { of: "emptyDirectory" });
    assert.deepEqual(await readdir(directory), []);
  });

  it("never leads out of its root through a symbolic link in the middle of a path", async () => {
    const outside = await freshDirectory();
    await writeFile(join(outside, "secret"), "secret");
    const directory = await freshDirectory();
    await symlink(outside, join(directory, "out"));
    await symlink(join(outside, "secret"), join(directory, "file"));
    const ufs = await openAt(directory);
    await assert.rejects(readWhole(ufs, "out/secret"), (e) => hasCode(e, "NotDirectory"));
    await assert.rejects(readWhole(ufs, "file"), (e) => hasCode(e, "InvalidArgument"));
    await assert.rejects(put(ufs, "out/new", "x"), (e) => hasCode(e, "NotDirectory"));
    await assert.rejects(ufs.list("out", { limit: 9 }), (e) => hasCode(e, "NotDirectory"));
    await assert.rejects(ufs.rename("file", "out/moved", { of: "file" }), (e) =>
      hasCode(e, "NotDirectory"),
    );
    assert.equal(await ufs.stat("out/secret"), undefined);
    await ufs.delete("out/secret", { of: "file" });
    await ufs.setAttributes("file", { mode: 0o777, mtime: { sec: 1, nsec: 0 } });
    await ufs.delete("out", { of: "file" });
    assert.deepEqual(await readdir(outside), ["secret"]);
    assert.equal(await readFile(join(outside, "secret"), "utf8"), "secret");
    assert.deepEqual(await readdir(directory), ["file"]);
  });

  it("follows symbolic links in the address of the root itself", async () => {
    const directory = await freshDirectory();
    await symlink(directory, `${directory}-link`);
    made.push(`${directory}-link`);
    const ufs = await openAt(`${directory}-link`);
    await put(ufs, "a/b", "x");
    assert.equal(await readFile(join(directory, "a/b"), "utf8"), "x");
  });

  it("opens a directory whose name has spaces, percent signs and other bytes", async () => {
    const parent = await freshDirectory();
    const directory = join(parent, "a b%41 ü#?");
    await mkdir(directory);
    await put(await openAt(directory), "f", "x");
    assert.equal(await readFile(join(directory, "f"), "utf8"), "x");
  });

  it("A14: notices a file that grows or changes while it is read", async () => {
    const directory = await freshDirectory();
    const file = join(directory, "big");
    await writeFile(file, Buffer.alloc(4 * 1024 ** 2, 1));
    const ufs = await openAt(directory);
    const { fingerprint } = (await ufs.stat("big"))!;
    const reader = ufs
      .read("big", { offset: 0, length: 4 * 1024 ** 2, fingerprint })
      [Symbol.asyncIterator]();
    assert.equal((await reader.next()).done, false);
    await writeFile(file, Buffer.alloc(4 * 1024 ** 2, 2));
    await assert.rejects(
      async () => reader.next(),
      (e) => hasCode(e, "Stale"),
    );
  });

  it("hides writes in progress", async () => {
    const directory = await freshDirectory();
    await writeFile(join(directory, ".weir-tmp-1"), "x");
    const ufs = await openAt(directory);
    assert.deepEqual(await ufs.list("", { limit: 9 }), { entries: [], last: true });
    await assert.rejects(put(ufs, ".weir-tmp-x", "y"), (e) => hasCode(e, "InvalidArgument"));
  });

  it("never mistakes a file being moved for an abandoned write", async () => {
    const directory = await freshDirectory();
    const ufs = await openAt(directory);
    await put(ufs, "a", "old content");
    await utimes(join(directory, "a"), 1, 1);
    const between = exchangePath("a", 3 as WritebackOpId);
    await ufs.rename("a", between, { of: "file" });
    await ufs.list("", { limit: 9 });
    assert.equal((await readWhole(ufs, between)).toString(), "old content");
  });

  it("keeps no hidden file after writes that failed", async () => {
    const directory = await freshDirectory();
    const ufs = await openAt(directory);
    await assert.rejects(ufs.write("f", chunksOf("long"), { size: 1 }));
    await mkdir(join(directory, "d"));
    await assert.rejects(put(ufs, "d", "x"), (e) => hasCode(e, "IsDirectory"));
    assert.deepEqual(await readdir(directory), ["d"]);
  });

  it("stores zeros as holes, so a sparse 8 GiB file uses almost no space [slow]", async () => {
    const directory = await freshDirectory();
    const ufs = await openAt(directory);
    const zeros = new Uint8Array(1024 * 1024);
    const size = 8 * 1024 ** 3;
    let turns = 0;
    const source = async function* () {
      yield Buffer.from("head");
      yield zeros.subarray(4);
      const before = turns;
      for (let i = 1; i < 8191; i++) yield zeros;
      assert.ok(turns - before >= 100, `others had ${String(turns - before)} turns meanwhile`);
      yield Buffer.concat([zeros.subarray(5), Buffer.from("e"), new Uint8Array(4)]);
    };
    let next: NodeJS.Immediate | undefined;
    const turn = () => {
      turns++;
      next = setImmediate(turn);
    };
    turn();
    await ufs.write("sparse", source(), { size }).finally(() => clearImmediate(next));
    const path = join(directory, "sparse");
    const { size: length, blocks } = await stat(path);
    assert.deepEqual([length, blocks * 512 <= 4 * 1024 * 1024], [size, true]);
    const file = await open(path);
    const end = await file.read(Buffer.alloc(6), 0, 6, size - 6);
    assert.deepEqual([...end.buffer], [0, 101, 0, 0, 0, 0]);
    assert.equal((await file.read(Buffer.alloc(5), 0, 5, 0)).buffer.toString(), "head\0");
    await file.close();
  });

  it("reports FIFOs as such and does not block on them", async () => {
    const directory = await freshDirectory();
    execFileSync("mkfifo", [join(directory, "fifo")]);
    const ufs = await openAt(directory);
    assert.equal((await ufs.stat("fifo"))?.kind, "fifo");
    await assert.rejects(readWhole(ufs, "fifo"), (e) => hasCode(e, "InvalidArgument"));
  });

  it("pages through a large directory while names come and go, never skipping those that stay", async () => {
    const directory = await freshDirectory();
    const wanted = Array.from({ length: 300 }, (_, index) => `f${String(index).padStart(4, "0")}`);
    for (const name of wanted) await writeFile(join(directory, name), "");
    const ufs = await openAt(directory);
    const seen: string[] = [];
    let after: string | undefined;
    for (let page = 0; ; page++) {
      const { entries, last } = await ufs.list("", { after, limit: 40 });
      seen.push(...entries.map((entry) => entry.name));
      if (last) break;
      after = seen.at(-1);
      await writeFile(join(directory, `f0000-new-${page}`), "");
      await rm(join(directory, `f0000-new-${page - 1}`), { force: true });
    }
    assert.deepEqual(seen, wanted);
  });

  it("refuses changes through a read-only mount", async () => {
    const directory = await freshDirectory();
    await writeFile(join(directory, "f"), "x");
    const uri = pathToFileURL(directory).href;
    const ufs = await openUfs({ uri, readOnly: true, options: {} });
    const readOnly = (thrown: unknown) => hasCode(thrown, "ReadOnly");
    await assert.rejects(put(ufs, "g", "x"), readOnly);
    await assert.rejects(ufs.delete("f", { of: "file" }), readOnly);
    await assert.rejects(ufs.rename("f", "g", { of: "file" }), readOnly);
    await assert.rejects(ufs.mkdir("d"), readOnly);
    await assert.rejects(ufs.symlink("l", "f"), readOnly);
    await assert.rejects(ufs.setAttributes("f", { mode: 0 }), readOnly);
    assert.equal((await readWhole(ufs, "f")).toString(), "x");
    assert.deepEqual(await readdir(directory), ["f"]);
  });

  it("never leaves setuid or setgid on a file, whoever owns it [slow]", async () => {
    const directory = await freshDirectory();
    const script = `
      import assert from "node:assert/strict";
      import { stat } from "node:fs/promises";
      import { openUfs } from ${JSON.stringify(new URL("../../../src/ufs/open.ts", import.meta.url))};
      // Root may give files away.
      if (process.getuid() === 0) { process.setgid(65534); process.setuid(65534); }
      process.chdir(${JSON.stringify(directory)});
      const uri = ${JSON.stringify(pathToFileURL(directory).href)};
      const store = await openUfs({ uri, readOnly: false, options: {} });
      const modeOf = async (name) => (await stat(name)).mode & 0o7777;
      const [uid, gid, other] = [process.getuid(), process.getgid(), 54321];
      for (const owner of [{ uid: other, gid: other }, { uid, gid: other }, { uid: other, gid }, { uid, gid }, {}]) {
        const attributes = { ...owner, mode: 0o6755 };
        await store.write("f", [Buffer.from("x")], { size: 1, attributes });
        assert.equal(await modeOf("f"), 0o755);
        await store.setAttributes("f", { mode: 0o600 });
        await store.setAttributes("f", attributes);
        assert.equal(await modeOf("f"), 0o755);
      }
      await store.mkdir("d", { uid: other, gid: other, mode: 0o2775 });
      // The directory keeps setgid, but its group is the worker's, which must not get write access.
      assert.equal(await modeOf("d"), 0o2755);`;
    await chmod(directory, 0o777);
    const args = ["--import=tsx", "--input-type=module", "--eval", script];
    const ended = spawnSync(process.execPath, args, { encoding: "utf8" });
    assert.equal(ended.status, 0, ended.stderr);
  });

  it("can read back files and directories whose mode denies their owner [slow]", async () => {
    const directory = await freshDirectory();
    const script = `
      import { readdir, readFile } from "node:fs/promises";
      import { openUfs } from ${JSON.stringify(new URL("../../../src/ufs/open.ts", import.meta.url))};
      if (process.getuid() === 0) process.setuid(65534);
      process.chdir(${JSON.stringify(directory)});
      const uri = ${JSON.stringify(pathToFileURL(directory).href)};
      const store = await openUfs({ uri, readOnly: false, options: {} });
      await store.mkdir("d");
      await store.write("d/f", [Buffer.from("x")], { size: 1, attributes: { mode: 0o040 } });
      await readFile("d/f");
      for (const path of ["d/f", "d"]) await store.setAttributes(path, { mode: 0 });
      await Promise.all([readdir("d"), readFile("d/f")]);
      await store.setAttributes("d", { mode: 0o700 });`;
    await chmod(directory, 0o777);
    const args = ["--import=tsx", "--input-type=module", "--eval", script];
    const ended = spawnSync(process.execPath, args, { encoding: "utf8" });
    assert.equal(ended.status, 0, ended.stderr);
  });

  it("skips the attributes of another user's directory [needs: root] [slow]", async () => {
    const directory = await freshDirectory();
    const script = `
      import { openUfs } from ${JSON.stringify(new URL("../../../src/ufs/open.ts", import.meta.url))};
      process.setuid(65534);
      const uri = ${JSON.stringify(pathToFileURL(directory).href)};
      const store = await openUfs({ uri, readOnly: false, options: {} });
      await store.setAttributes("", { mode: 0o1777 });
      await store.setAttributes("", { mtime: { sec: 1, nsec: 0 } });`;
    await chmod(directory, 0o777);
    const args = ["--import=tsx", "--input-type=module", "--eval", script];
    const ended = spawnSync(process.execPath, args, { encoding: "utf8" });
    assert.equal(ended.status, 0, ended.stderr);
  });

  it("changes directories that are its own and have no write bit, and restores their modes [slow]", async () => {
    const directory = await freshDirectory();
    const script = `
      import assert from "node:assert/strict";
      import { chmod, mkdir, readdir, stat, writeFile } from "node:fs/promises";
      import { openUfs } from ${JSON.stringify(new URL("../../../src/ufs/open.ts", import.meta.url))};
      // Root may do anything, so a user that owns the directories takes its place.
      if (process.getuid() === 0) { process.setgid(65534); process.setuid(65534); }
      assert.notEqual(process.geteuid(), 0);
      process.chdir(${JSON.stringify(directory)});
      const closed = [["d", 0o555], ["e", 0o2500], ["e/tree", 0o555], ["blind", 0o444]];
      for (const [name] of closed) await mkdir(name);
      for (const name of ["d/a", "d/b", "d/gone", "e/tree/f"]) await writeFile(name, name);
      for (const [name, mode] of closed.toReversed()) await chmod(name, mode);
      await assert.rejects(writeFile("d/direct", ""), { code: "EACCES" });
      const uri = ${JSON.stringify(pathToFileURL(directory).href)};
      const store = await openUfs({ uri, readOnly: false, options: {} });
      const put = (path) => store.write(path, [Buffer.from("x")], { size: 1 });
      const many = Array.from({ length: 40 }, (_, i) => put("d/many" + i));
      await Promise.all([
        ...many, put("blind/x"), store.mkdir("d/new/deep"), store.symlink("d/link", "a"),
        store.delete("d/gone", { of: "file" }), store.rename("d/a", "e/moved", { of: "file" }), put("d/b"),
      ]);
      await store.rename("e/tree", "d/tree", { of: "directory" });
      const modeOf = async (name) => (await stat(name)).mode & 0o7777;
      assert.deepEqual(
        [await modeOf("d"), await modeOf("e"), await modeOf("blind"), await modeOf("d/tree")],
        [0o555, 0o2500, 0o444, 0o555],
      );
      const left = (await readdir("d")).filter((name) => !name.startsWith("many"));
      assert.deepEqual(left.sort(), ["b", "link", "new", "tree"]);
      assert.deepEqual(await readdir("e"), ["moved"]);
      await assert.rejects(store.write("d/f", [], { size: 1 }));
      assert.equal(await modeOf("d"), 0o555);
      for (const name of (await readdir("d", { recursive: true })).sort().reverse()) {
        for (const of of ["file", "emptyDirectory"]) await store.delete("d/" + name, { of });
      }
      await store.delete("d", { of: "emptyDirectory" });
      assert.equal(await store.stat("d"), undefined);`;
    await chmod(directory, 0o777);
    const args = ["--import=tsx", "--input-type=module", "--eval", script];
    const ended = spawnSync(process.execPath, args, { encoding: "utf8" });
    assert.equal(ended.status, 0, ended.stderr);
  });

  it("sets the group even if it may not set the owner [slow] [needs: root]", async () => {
    const directory = await freshDirectory();
    const script = `
      import assert from "node:assert/strict";
      import { openUfs } from ${JSON.stringify(new URL("../../../src/ufs/open.ts", import.meta.url))};
      const uri = ${JSON.stringify(pathToFileURL(directory).href)};
      const store = await openUfs({ uri, readOnly: false, options: {} });
      const attributes = { mode: 0o770, uid: 7, gid: 8, mtime: { sec: 5, nsec: 0 } };
      const create = (path) => store.createFiles([{ path, attributes, bytes: Buffer.from("x") }], { concurrency: 1 });
      // Load all code while it is still readable.
      await create("first");
      process.setgroups([8]); process.setgid(65534); process.setuid(65534);
      await create("small");
      await store.write("file", [], { size: 0, attributes });
      await store.mkdir("directory", attributes);
      for (const path of ["small", "file", "directory"]) assert.equal((await store.stat(path)).gid, 8, path);
      await store.close();`;
    await chmod(directory, 0o777);
    const args = ["--import=tsx", "--input-type=module", "--eval", script];
    const ended = spawnSync(process.execPath, args, { encoding: "utf8" });
    assert.equal(ended.status, 0, ended.stderr);
  });

  it("rechecks its permit just before moving a file to its unlinked path", async () => {
    const ufs = await openAt(await freshDirectory());
    await put(ufs, "f", "somebody's new file");
    let asked = 0;
    const permit = () => {
      if (++asked > 1) throw new WeirError("Cancelled", "Cannot go on: time is up");
    };
    const unlinked = { path: unlinkedPath(7 as InodeId, "cluster"), must: false };
    for (const how of [{ unlinked }, {}]) {
      asked = 0;
      const removed = ufs.delete("f", { of: "file", permit, ...how });
      await assert.rejects(removed, (e) => hasCode(e, "Cancelled"));
      assert.equal((await readWhole(ufs, "f")).toString(), "somebody's new file");
    }
  });

  it("drops setuid, and keeps a mode that the owner cannot read", async () => {
    const directory = await freshDirectory();
    const ufs = await openAt(directory);
    await ufs.write("f", chunksOf("x"), {
      size: 1,
      attributes: { mode: 0o4711, uid: 0, gid: 0 },
    });
    assert.equal((await ufs.stat("f"))?.mode, 0o711);
    await ufs.setAttributes("f", { mode: 0 });
    assert.equal((await ufs.stat("f"))?.mode, 0);
    await chmod(join(directory, "f"), 0o600);
  });
});
