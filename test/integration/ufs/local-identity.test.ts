import assert from "node:assert/strict";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { pathToFileURL } from "node:url";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { getXattr, listXattrs, removeXattr, setXattr } from "../../../src/ufs/local/xattr-calls.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";

describe("A file of a local UFS", function () {
  this.timeout(120_000);
  let directory: string;
  let store: string;
  let cluster: LocalCluster;
  let client: WeirClient;
  let mounts = 0;
  let top: string;

  before(async () => {
    directory = await fs.mkdtemp(join(tmpdir(), "weir-identity-"));
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 2 });
    client = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
  });
  after(async () => {
    await (client as WeirClient | undefined)?.close();
    await (cluster as LocalCluster | undefined)?.close();
    await fs.rm(directory, { recursive: true, force: true });
  });
  beforeEach(async () => {
    top = `/m${String(mounts)}`;
    store = join(directory, `store-${String(mounts++)}`);
    await fs.mkdir(join(store, "d"), { recursive: true });
    await fs.writeFile(host("a"), "old\n");
    await client.mounts.add(top, pathToFileURL(store).href);
  });
  afterEach(async () => {
    await settle();
    const conflicts = await client.writeback.conflicts();
    assert.deepEqual(conflicts, []);
  });

  const at = (name: string) => `${top}/${name}`;
  const host = (name: string) => join(store, name);
  const stored = (name: string) => fs.readFile(host(name), "utf8");
  const shown = async (name: string) => (await buffer(client.readFile(at(name)))).toString();
  const inodeOf = async (name: string) => (await fs.stat(host(name))).ino;
  const visible = (names: string[]) =>
    names.filter((name) => !name.startsWith(".weir-tmp-")).sort();
  const settle = () => eventually("write-back", async () => (await client.writeback.count()) === 0);
  const sync = () => client.sync(top, { recursive: true });
  async function write(name: string, text: string, flags: "a" | "w") {
    if (flags === "w") await client.writeFile(at(name), Buffer.from(text));
    else {
      const handle = await client.open(at(name), "a");
      await handle.write(undefined, Buffer.from(text));
      await handle.close();
    }
    await settle();
  }

  it("keeps the later lines of a program that has it open", async () => {
    await using log = await fs.open(host("a"), "a");
    await write("a", "weir\n", "a");
    await write("a", "again\n", "a");
    await client.setAttributes(at("a"), { mode: 0o640 });
    await settle();
    await log.write("after\n");
    await sync();
    assert.equal(await stored("a"), "old\nweir\nagain\nafter\n");
    assert.equal(await shown("a"), await stored("a"));
    await eventually("no hidden file", async () => (await fs.readdir(store)).length === 2);
  });

  it("keeps the later lines of a program that has it open when it is emptied", async () => {
    await using log = await fs.open(host("a"), "a");
    await write("a", "", "w");
    await log.write("after\n");
    assert.equal(await stored("a"), "after\n");
  });

  it("gets a new mode although a program appends before write-back, but not if it replaces the file", async () => {
    await fs.writeFile(host("b"), "old\n");
    await sync();
    const modeOf = async (name: string) => (await fs.stat(host(name))).mode & 0o777;
    for (const mode of [0o600, 0o640]) {
      await client.setAttributes(at("a"), { mode });
      await fs.appendFile(host("a"), "theirs\n");
      await settle();
      assert.equal(await modeOf("a"), mode);
    }
    await fs.writeFile(host("new"), "theirs\n");
    await fs.chmod(host("new"), 0o644);
    await client.setAttributes(at("b"), { mode: 0o666 });
    await fs.rename(host("new"), host("b"));
    await settle();
    await sync();
    assert.equal(await modeOf("b"), 0o644);
    assert.equal(await shown("a"), "old\ntheirs\ntheirs\n");
    assert.equal((await client.stat(at("a"))).mode, 0o640);
  });

  it("is appended to in place if it is empty", async () => {
    await using log = await fs.open(host("empty"), "a");
    await write("empty", "weir\n", "a");
    await log.write("after\n");
    assert.equal(await stored("empty"), "weir\nafter\n");
  });

  it("is one file under all its hard links", async () => {
    for (const name of ["b", "d/c"]) await fs.link(host("a"), host(name));
    await sync();
    const { inode } = await client.stat(at("a"));
    const other = await client.stat(at("d/c"));
    assert.deepEqual([other.inode, other.nlink], [inode, 3]);
    await write("b", "more\n", "a");
    assert.deepEqual([await stored("d/c"), await shown("a")], ["old\nmore\n", "old\nmore\n"]);
    await write("d/c", "new\n", "w");
    assert.deepEqual([await stored("a"), await stored("b")], ["new\n", "new\n"]);

    await fs.appendFile(host("a"), "theirs\n");
    await client.sync(at("d"));
    assert.equal(await shown("d/c"), "new\ntheirs\n");
    await sync();
    assert.equal((await client.stat(at("a"))).inode, inode);
    await client.setAttributes(at("b"), { mode: 0o600 });
    await client.remove(at("a"));
    await client.remove(at("d/c"));
    await write("b", "last\n", "a");
    const { nlink, mode } = await fs.stat(host("b"));
    assert.deepEqual([await stored("b"), nlink, mode & 0o777], ["new\ntheirs\nlast\n", 1, 0o600]);
  });

  it("is one file with a hard link that another program makes later", async () => {
    await shown("a");
    await write("x", "old\n", "w");
    for (const name of ["a", "x"]) {
      await fs.link(host(name), host(`d/${name}`));
      await client.sync(at("d"));
      await write(`d/${name}`, "more\n", "a");
      assert.equal(await shown(name), "old\nmore\n");
    }
  });

  it("is removed with a tree that has all its hard links", async () => {
    for (const name of ["d/x", "d/y"]) await fs.mkdir(host(name));
    for (let i = 0; i < 10; i++) {
      await fs.writeFile(host(`d/x/${i}`), "x");
      for (const name of [`d/y/${i}`, `d/z${i}`]) await fs.link(host(`d/x/${i}`), host(name));
    }
    await sync();
    await client.remove(at("d"), { recursive: true });
    await settle();
    await assert.rejects(fs.stat(host("d")), { code: "ENOENT" });
  });

  it("is rotated while a program keeps appending to it", async () => {
    await using log = await fs.open(host("a"), "a");
    await shown("a");
    let lines = "old\n";
    const logLine = async () => (lines += (await log.write("line\n")).buffer);
    await logLine();
    await client.rename(at("a"), at("a.1"));
    await client.writeFile(at("a"), Buffer.alloc(0));
    while ((await client.writeback.count()) > 0) await logLine();
    await logLine();
    await sync();
    assert.deepEqual([await shown("a.1"), await stored("a")], [lines, ""]);
  });

  it("gets a real hard link, which changes no version", async () => {
    const { version } = await client.stat(at("a"));
    await client.link(at("a"), at("d/b"));
    await settle();
    assert.equal(await inodeOf("d/b"), await inodeOf("a"));
    await sync();
    await client.remove(at("d/b"));
    await settle();
    await sync();
    assert.equal((await client.stat(at("a"))).version, version);

    await client.writeFile(at("x"), Buffer.from("x"));
    await client.link(at("x"), at("y"));
    await write("y", "y", "w");
    await client.rename(at("y"), at("z"));
    await write("x", "+", "a");
    assert.deepEqual([await inodeOf("z"), await stored("z")], [await inodeOf("x"), "y+"]);
  });

  it("leaves its other links alone when another file takes its name", async () => {
    await fs.link(host("a"), host("b"));
    await client.stat(at("a"));
    await client.remove(at("a"));
    await write("a", "old\nother\n", "w");
    assert.deepEqual([await stored("a"), await stored("b")], ["old\nother\n", "old\n"]);
  });

  it("does not get back a link that was removed outside", async () => {
    for (const name of ["b", "c"]) await fs.link(host("a"), host(name));
    await sync();
    for (const name of ["b", "c"]) await fs.unlink(host(name));
    await client.remove(at("a"));
    await settle();
    await sync();
    // The outside removals have changed its ctime, as a rewrite would, so the delete spares it.
    assert.deepEqual(await fs.readdir(store).then(visible), ["a", "d"]);
  });

  describe("and its extended attributes", () => {
    const path = (name: string) => Buffer.from(host(name));
    const inUfs = async (name: string, key: string) =>
      (await getXattr(path(name), key))?.toString();
    async function inWeir(name: string) {
      const found: Record<string, string> = {};
      for (const key of await client.listXattrs(at(name)))
        found[key] = Buffer.from(await client.getXattr(at(name), key)).toString();
      return found;
    }
    const set = (name: string, key: string, value: string) =>
      client.update(at(name), {
        kind: "setXattr",
        name: key,
        value: Buffer.from(value),
        how: "set",
      });

    for (const name of ["a", "d"]) {
      it(`pass both ways for "${name}"`, async () => {
        const inode = await inodeOf(name);
        await setXattr(path(name), "user.theirs", Buffer.from("1"));
        await sync();
        assert.deepEqual(await inWeir(name), { "user.theirs": "1" });
        await setXattr(path(name), "user.theirs", Buffer.from("2"));
        await set(name, "user.ours", "3");
        await settle();
        assert.deepEqual([await inUfs(name, "user.ours"), await inodeOf(name)], ["3", inode]);
        await sync();
        assert.deepEqual(await inWeir(name), { "user.ours": "3", "user.theirs": "2" });
        await removeXattr(path(name), "user.ours");
        await client.update(at(name), { kind: "removeXattr", name: "user.theirs" });
        await settle();
        await sync();
        assert.deepEqual([await inWeir(name), await listXattrs(path(name))], [{}, []]);
      });
    }

    it("reach a new file and directory, and survive an overwrite", async () => {
      await client.mkdir(at("e"));
      await set("e", "user.k", "e");
      await client.writeFile(at("e/f"), Buffer.from("f"), { writeType: "MUST_CACHE" });
      await set("e/f", "user.k", "f");
      await client.replicas.persist(at("e/f"), { wait: true });
      await set("a", "user.k", "a");
      await write("a", "new", "w");
      await sync();
      for (const name of ["e", "e/f", "a"]) {
        assert.equal(await inUfs(name, "user.k"), name.at(-1));
        assert.deepEqual(await inWeir(name), { "user.k": name.at(-1) });
      }
    });

    it("stay in Weir if they could grant rights, or are too large", async () => {
      const own = { "trusted.k": "1", "user.large": "x".repeat(20_000), "user.weir.owner": "0" };
      for (const [key, value] of Object.entries(own)) await set("a", key, value);
      await write("a", "new", "w");
      await sync();
      assert.deepEqual([await inWeir("a"), await listXattrs(path("a"))], [own, []]);
    });
  });
});
