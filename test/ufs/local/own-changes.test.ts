/** The names of one file lie in two UFS mounts, which share nothing but the process. */
import assert from "node:assert/strict";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { InodeId } from "../../../src/lib/ids.ts";
import { localVersionOf } from "../../../src/lib/own-ctimes.ts";
import { currentBootId } from "../../../src/lib/os/boot-id.ts";
import { unlinkedPath } from "../../../src/lib/reserved-names.ts";
import { LocalFileSystem } from "../../../src/ufs/local/local.ts";
import { ownChanges } from "../../../src/ufs/local/own-changes.ts";
import { nextCtime } from "../../support/ctime.ts";

describe("the records of a local file with hard links", function () {
  this.timeout(30_000);
  let root: string;
  let mounts: LocalFileSystem[];
  let fingerprint: string;
  const names = ["a", "b", "c", "d", "e", "f"];
  const directories = ["one", "two"];
  const sideOf = (name: string) => Math.abs(names.indexOf(name)) % 2;
  const host = (name: string) => join(root, directories[sideOf(name)]!, name);
  const all = async () =>
    (await Promise.all(directories.map((each) => fs.readdir(join(root, each))))).flat().sort();
  const visible = async () => (await all()).filter((name) => !name.startsWith("."));
  const mountOf = (name: string) => mounts[sideOf(name)]!;
  const hiddenOf = (name: string) => unlinkedPath((names.indexOf(name) + 1) as InodeId, "cluster");
  const remove = (name: string, more = {}) =>
    mountOf(name).delete(name, { of: "file", fingerprint, isExact: true, ...more });
  const hide = (name: string) => remove(name, { unlinked: { path: hiddenOf(name), must: false } });

  async function fill(name: string, content: string) {
    await nextCtime();
    await fs.writeFile(host(name), content);
    await fs.utimes(host(name), 1000, 1000);
  }

  beforeEach(async () => {
    ownChanges.clear();
    root = await fs.mkdtemp(join(tmpdir(), "weir-links-"));
    const open = async (name: string) => {
      await fs.mkdir(join(root, name));
      return LocalFileSystem.open(`file://${root}/${name}`, Buffer.from(join(root, name)));
    };
    mounts = await Promise.all(directories.map(open));
    await fill("a", "old");
    for (const name of names.slice(1)) await fs.link(host("a"), host(name));
    fingerprint = (await mountOf("a").stat("a"))!.fingerprint;
    await nextCtime();
  });
  afterEach(() => fs.rm(root, { recursive: true, force: true }));

  it("let tasks change, hide and delete all its names at once", async () => {
    const removeAll = async (name: string) => {
      await mountOf(name).setAttributes(name, { mode: 0o600 });
      await hide(name);
      await mountOf(name).delete(hiddenOf(name), { of: "file" });
    };
    await Promise.all(names.map(removeAll));
    assert.deepEqual(await visible(), []);
  });

  it("let none of its names go after a rewrite", async () => {
    await fill("a", "new");
    await Promise.all(names.map(hide));
    assert.deepEqual(await visible(), names);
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
    await mountOf("b").sweep(directory!, { ageMs: -1000, unused: [name!] });
    assert.equal((await fs.stat(host("a"))).nlink, names.length - 1);
    assert.equal((await hide("a")).isChanged, undefined);
  });

  it("do not count a hidden name in another mount either", async () => {
    for (const name of names.slice(2)) await remove(name);
    await hide("b");
    await fill("a", "new");
    assert.equal((await hide("a")).isChanged, true);
  });

  it("leave nothing in the UFS, and end with its last name", async () => {
    for (const name of names) {
      await nextCtime();
      await remove(name);
    }
    assert.deepEqual(await all(), []);
    const [record, ...others] = ownChanges.report([], []);
    assert.deepEqual([record?.isGone, others], [true, []]);
  });

  it("keep its last name if they are lost", async () => {
    for (const name of names.slice(1)) await remove(name);
    ownChanges.clear();
    assert.equal((await remove("a")).isChanged, true);
  });

  it("keep a rewrite if they are dropped while its other link is a hidden one", async () => {
    for (const name of names.slice(2)) await remove(name);
    await hide("b");
    ownChanges.clear();
    await fill("a", "new");
    assert.equal((await hide("a")).isChanged, true);
  });

  const clones = {
    "on this machine": async () => `${await currentBootId()}-0`,
    "with the same device number on another machine": async () => `0-${(await fs.stat(root)).dev}`,
  };
  for (const [where, deviceOf] of Object.entries(clones)) {
    it(`of a clone ${where} do not cover a rewrite at the same moment`, async () => {
      await fill("a", "new");
      const { file, version, ctimeNs } = localVersionOf(fingerprint)!;
      const { ctimeNs: toNs } = await fs.stat(host("a"), { bigint: true });
      const span = { version, fromNs: String(ctimeNs), toNs: String(toNs) };
      ownChanges.adopt([{ file, spans: [{ ...span, device: await deviceOf() }], isGone: false }]);
      assert.equal((await hide("a")).isChanged, true);
    });
  }

  it("hold after a restart of the worker", async () => {
    for (const name of names.slice(2)) await remove(name);
    const stored = ownChanges.report([], []);
    ownChanges.clear();
    ownChanges.adopt(stored);
    for (const name of ["b", "a"]) await remove(name);
    assert.deepEqual(await all(), []);
  });

  it("are not reported for a file with one link", async () => {
    const ufs = mountOf("x");
    await fill("x", "one");
    await fill("y", "two");
    const [source, expected] = [(await ufs.stat("x"))!, (await ufs.stat("y"))!].map(
      (each) => each.fingerprint,
    );
    await ufs.setAttributes("x", { mode: 0o600 });
    await ufs.rename("x", "y", { of: "file", source, expected });
    fingerprint = (await ufs.stat("y"))!.fingerprint;
    await ufs.delete("y", { of: "file", fingerprint, isExact: true });
    assert.deepEqual([await all(), ownChanges.report([], [])], [names, []]);
  });
});
