import assert from "node:assert/strict";
import { chmod, chown, mkdir, mkdtemp, rename, rm, utimes, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { BaseChecks } from "../../../src/worker/writeback/base-checks.ts";
import type { FileSources } from "../../../src/worker/writeback/actions.ts";
import { WritebackExecutor } from "../../../src/worker/writeback/executor.ts";
import type { BaseVersion } from "../../../src/rpc/protocol/conflicts.ts";
import { setXattr } from "../../../src/ufs/local/xattr-calls.ts";
import { UnionFileSystem } from "../../../src/ufs/union/union.ts";

describe("A worker that may not change owners [needs: root]", () => {
  const attributes = { mode: 0o664, uid: 21_001, gid: 21_050, mtime: { sec: 7, nsec: 0 } };
  let root: string;
  let ufs: UnderFileSystem;
  let checks: BaseChecks;
  const write = (path: string) => ufs.write(path, Readable.from([]), { size: 0, attributes });
  const writeInBatch = (path: string) =>
    ufs.createFiles!([{ path, attributes, bytes: Buffer.from("x") }], { concurrency: 1 });

  beforeEach(async () => {
    root = await mkdtemp(join(tmpdir(), "weir-unprivileged-"));
    await chmod(root, 0o777);
    ufs = await openUfs({ uri: `file://${root}`, readOnly: false, options: {} });
    checks = new BaseChecks(ufs, {});
    // This loads code that the other user may be unable to read.
    await writeInBatch("first");
    process.seteuid!(21_009);
  });
  afterEach(async () => {
    process.seteuid!(0);
    await ufs.close();
    await rm(root, { recursive: true });
  });

  it("gives its own group nothing that is meant for another", async () => {
    await write("f");
    await writeInBatch("small");
    await ufs.mkdir("d", attributes);
    for (const path of ["f", "small", "d"]) {
      const seen = (await ufs.stat(path))!;
      assert.equal(seen.mode & 0o77, 0o44, path);
      assert.ok(await checks.hasRights(seen, attributes), path);
    }
    await ufs.setAttributes("f", { mode: 0o660, gid: process.getegid!() });
    assert.equal((await ufs.stat("f"))!.mode, 0o660);
  });

  it("keeps deleted files only in a directory that is its own, and closes that", async () => {
    const [own, planted] = [".weir-tmp-kept-3.c", ".weir-tmp-kept-4.c"];
    await write("f");
    await mkdir(join(root, own), 0o755);
    process.seteuid!(0);
    await mkdir(join(root, planted));
    await chown(join(root, planted), 21_002, 0);
    await chmod(join(root, planted), 0o777);
    process.seteuid!(21_009);
    await assert.rejects(ufs.rename("f", `${planted}/5`, { of: "file" }), /is not private/);
    await ufs.rename("f", `${own}/5`, { of: "file" });
    assert.equal((await ufs.stat(own))!.mode, 0o700);
  });

  const absent = { object: undefined, target: undefined, uploads: [] };
  const uploadOf = (size: number, uid = attributes.uid) => ({
    ...absent,
    uploads: [{ size, mtime: attributes.mtime, uid }],
  });
  const isUpload = async (path: string, uid?: number, by = checks) => {
    const seen = (await by.stat(path))!;
    return by.isOurs(seen, uploadOf(seen.size, uid));
  };
  /** Replaces a file as another program under the worker's account would. */
  const writeOutside = async (path: string, seconds = attributes.mtime.sec) => {
    await writeFile(join(root, "outside"), "", { mode: 0o600 });
    await utimes(join(root, "outside"), seconds, seconds);
    await rename(join(root, "outside"), join(root, path));
  };
  const setsTime = async (path: string, base: BaseVersion) => {
    const { signal } = new AbortController();
    const executor = new WritebackExecutor(ufs, {} as FileSources, { signal });
    const change = { rights: {}, mtime: { sec: 9, nsec: 0 } };
    const { skipped } = await executor.perform({ kind: "setAttributes", path, base, ...change });
    return skipped !== true;
  };
  const baseOf = async (path: string) => {
    const seen = (await ufs.stat(path))!;
    return { ...absent, object: seen, rights: seen };
  };

  for (const mode of [0o664, 0o400]) {
    it(`recognizes an upload with mode ${mode.toString(8)} only for its user`, async () => {
      const own = { attributes: { ...attributes, mode } };
      await ufs.write("f", Readable.from([]), { size: 0, ...own });
      await ufs.createFiles!([{ path: "small", bytes: Buffer.from("x"), ...own }], {
        concurrency: 1,
      });
      for (const path of ["f", "small"])
        assert.deepEqual([await isUpload(path), await isUpload(path, 21_002)], [true, false], path);
    });
  }

  it("takes no file of another program for an upload", async () => {
    await writeOutside("f");
    assert.equal(await isUpload("f"), false);
  });

  it("ignores an intended owner on another user's file", async () => {
    await writeOutside("f");
    await setXattr(Buffer.from(join(root, "f")), "user.weir.owner", Buffer.from("21001"));
    process.seteuid!(0);
    await chown(join(root, "f"), 21_002, 0);
    await chmod(join(root, "f"), 0o644);
    process.seteuid!(21_009);
    assert.equal(await isUpload("f"), false);
  });

  it("does not pass the intended owner on to the file's replacement", async () => {
    await write("f");
    await ufs.write("f", Readable.from([]), { size: 0, attributes: { mtime: attributes.mtime } });
    assert.equal(await isUpload("f"), false);
  });

  it("recognizes an upload to a union, and leaves its record out of a copy", async () => {
    const layers = [];
    for (const name of ["hot", "cold"]) {
      await mkdir(join(root, name));
      const uri = `file://${root}/${name}`;
      layers.push({ name, ufs: await openUfs({ uri, readOnly: false, options: {} }) });
    }
    const union = new UnionFileSystem({ uri: "union:", layers, writeLayer: "hot" });
    try {
      const inUnion = new BaseChecks(union, {});
      await union.write("f", Readable.from([]), { size: 0, attributes });
      assert.equal(await isUpload("f", attributes.uid, inUnion), true);
      assert.equal(await isUpload("f", 21_002, inUnion), false);
      await union.relocate("f", { from: "hot", to: "cold" });
      assert.equal(await isUpload("f", attributes.uid, inUnion), false);
    } finally {
      await union.close();
    }
  });

  it("repeats a change of mtime on a loaded file and on an unconfirmed upload", async () => {
    await writeOutside("loaded");
    await write("uploaded");
    const bases = { loaded: await baseOf("loaded"), uploaded: uploadOf(0) };
    for (const [path, base] of Object.entries(bases))
      assert.deepEqual(
        [await setsTime(path, base), await setsTime(path, base)],
        [true, true],
        path,
      );
  });

  it("takes no file of another program for one whose mtime it has set", async () => {
    await write("f");
    const base = await baseOf("f");
    await writeOutside("f", 9);
    assert.deepEqual([await setsTime("f", base), await setsTime("f", uploadOf(0))], [false, false]);
  });
});
