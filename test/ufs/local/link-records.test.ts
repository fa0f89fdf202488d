/** Each `LocalFileSystem` stands for a worker. They share only the directory. */
import assert from "node:assert/strict";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { systemClock } from "../../../src/lib/clock.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { linksDirectory, unlinkedPath } from "../../../src/lib/reserved-names.ts";
import { LocalFileSystem } from "../../../src/ufs/local/local.ts";
import { nextCtime } from "../../support/ctime.ts";

describe("the records of a local file with hard links", function () {
  this.timeout(30_000);
  let root: string;
  let workers: LocalFileSystem[];
  let fingerprint: string;
  const names = ["a", "b", "c", "d", "e", "f"];
  const host = (name: string) => join(root, name);
  const visible = async () => (await fs.readdir(root)).filter((name) => !name.startsWith("."));
  const workerOf = (name: string) => workers[names.indexOf(name) % workers.length]!;
  const hiddenOf = (name: string) => unlinkedPath((names.indexOf(name) + 1) as InodeId, "cluster");
  const remove = (name: string, more = {}) =>
    workerOf(name).delete(name, { of: "file", fingerprint, isExact: true, ...more });
  const hide = (name: string) => remove(name, { unlinked: { path: hiddenOf(name), must: false } });

  async function fill(name: string, content: string) {
    await nextCtime();
    await fs.writeFile(host(name), content);
    await fs.utimes(host(name), 1000, 1000);
  }

  beforeEach(async () => {
    root = await fs.mkdtemp(join(tmpdir(), "weir-links-"));
    const open = () => LocalFileSystem.open(`file://${root}`, Buffer.from(root));
    workers = await Promise.all([open(), open(), open()]);
    await fill("a", "old");
    for (const name of names.slice(1)) await fs.link(host("a"), host(name));
    fingerprint = (await workers[0]!.stat("a"))!.fingerprint;
    await nextCtime();
  });
  afterEach(() => fs.rm(root, { recursive: true, force: true }));

  it("let workers change, hide and delete all its names at once", async () => {
    const removeAll = async (name: string) => {
      await workerOf(name).setAttributes(name, { mode: 0o600 });
      await hide(name);
      await workerOf(name).delete(hiddenOf(name), { of: "file" });
    };
    await Promise.all(names.map(removeAll));
    assert.deepEqual(await visible(), []);
  });

  it("let only one of its names go after a rewrite", async () => {
    await fill("a", "new");
    await Promise.all(names.map(hide));
    assert.equal((await visible()).length, names.length - 1);
  });

  it("do not count a hidden name as one that keeps a rewrite", async () => {
    for (const name of names.slice(1)) await hide(name);
    await fill("a", "new");
    assert.equal((await hide("a")).isChanged, true);
  });

  it("cover the sweep of a hidden name", async () => {
    for (const name of names.slice(1)) await hide(name);
    await nextCtime();
    const [directory, name] = hiddenOf("b").split("/");
    await workers[0]!.sweep(directory!, { ageMs: -1000, unused: [name!] });
    assert.equal((await fs.stat(host("a"))).nlink, names.length - 1);
    assert.equal((await hide("a")).isChanged, undefined);
  });

  for (const earlier of [0, 2]) {
    it(`survive a worker's crash after ${earlier} removals`, async () => {
      for (const name of names.slice(0, earlier)) await remove(name);
      const { ino, birthtimeNs, ctimeNs } = await fs.stat(host("f"), { bigint: true });
      await fs.mkdir(host(linksDirectory), { mode: 0o700, recursive: true });
      await fs.symlink(`${ctimeNs} dead`, host(`${linksDirectory}/${ino}-${birthtimeNs}.lock`));
      await nextCtime();
      await fs.unlink(host("f"));
      const monotonicMs = systemClock.monotonicMs.bind(systemClock);
      using restore = new DisposableStack();
      restore.defer(() => void Object.assign(systemClock, { monotonicMs }));
      Object.assign(systemClock, { monotonicMs: () => 100 * monotonicMs() });
      for (const name of names.slice(earlier, -1)) await remove(name);
      assert.deepEqual(await visible(), []);
    });
  }

  it("are not needed to delete it while they cannot be written, nor afterwards", async () => {
    const removeLinked = (name: string) => remove(name, { hasUnknownLinks: true });
    await fs.writeFile(host(linksDirectory), "");
    for (const name of names.slice(0, 3)) await removeLinked(name);
    await fs.unlink(host(linksDirectory));
    for (const name of names.slice(3)) await removeLinked(name);
    assert.deepEqual(await visible(), []);
  });

  it("are swept when they are old", async () => {
    await remove("a");
    await workers[0]!.sweep(linksDirectory, { ageMs: 60_000 });
    assert.equal((await fs.readdir(host(linksDirectory))).length, 1);
    await workers[0]!.sweep(linksDirectory, { ageMs: -1000 });
    assert.deepEqual(await fs.readdir(host(linksDirectory)), []);
  });

  it("are not written for a file with one link", async () => {
    const ufs = workers[0]!;
    await fill("x", "one");
    await fill("y", "two");
    const [source, expected] = [(await ufs.stat("x"))!, (await ufs.stat("y"))!].map(
      (each) => each.fingerprint,
    );
    await ufs.setAttributes("x", { mode: 0o600 });
    const unlinked = { path: hiddenOf("a"), must: true };
    await ufs.rename("x", "y", { of: "file", source, expected, unlinked });
    fingerprint = (await ufs.stat("y"))!.fingerprint;
    await ufs.delete("y", { of: "file", fingerprint, isExact: true });
    await ufs.delete(unlinked.path, { of: "file" });
    assert.deepEqual(await visible(), names);
    assert(!(await fs.readdir(root)).includes(linksDirectory));
  });
});
