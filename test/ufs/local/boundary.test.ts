import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { openUfs } from "../../../src/ufs/open.ts";
import { put, readWhole } from "../../contract/ufs.ts";

describe("the boundary between a local UFS and its host", () => {
  let base: string;
  const at = (path: string) => join(base, path);
  const denied = { code: "PermissionDenied" };
  const open = (path: string, roots = ["ufs"]) => {
    const boundary = { roots: roots.map(at), hidden: [at("ufs/a/private")] };
    return openUfs({ uri: `file://${base}/${path}`, readOnly: false, options: {}, boundary });
  };

  beforeEach(() => {
    base = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), "weir-boundary-")));
    for (const path of ["ufs/a/private/root", "ufs-other"])
      fs.mkdirSync(at(path), { recursive: true });
    for (const path of ["ufs/a/private/key", "ufs-other/key"]) fs.writeFileSync(at(path), "key");
  });
  afterEach(() => fs.rmSync(base, { recursive: true }));

  it("admits only real paths below an allowed root", async () => {
    fs.symlinkSync("../ufs-other", at("ufs/out"));
    fs.symlinkSync(at("ufs"), at("in"));
    for (const path of ["", "ufs-other", "ufs/../ufs-other", "ufs/%2e%2e", "ufs/out"]) {
      await assert.rejects(open(path), /worker\.localRoots/);
    }
    await open("in/a");
    await open("ufs/a", ["in"]);
  });

  it("neither shows, changes nor moves a hidden path", async () => {
    await assert.rejects(open("ufs/a/private"), denied);
    await assert.rejects(open("ufs/a/private/root"), denied);
    await open("ufs/a/private/root", ["ufs/a/private/root"]);
    const ufs = await open("ufs");
    assert.deepEqual((await ufs.list("a", { limit: 1 })).entries, []);
    assert.equal(await ufs.stat("a/private"), undefined);
    await assert.rejects(readWhole(ufs, "a/private/key"), denied);
    await assert.rejects(put(ufs, "a/private/key", "forged"), denied);
    await assert.rejects(ufs.delete("a/private/key", { of: "file" }), denied);
    await assert.rejects(ufs.setAttributes("a/private", { mode: 0o777 }), denied);
    await assert.rejects(ufs.rename("a", "b", { of: "directory" }), denied);
  });

  it("sets the attributes of a link, not of its target", async () => {
    const before = fs.statSync(at("ufs-other/key"));
    const attributes = { uid: 5, gid: 5, mode: 0o777, mtime: { sec: 1, nsec: 0 } };
    await (await open("ufs")).symlink("link", at("ufs-other/key"), { attributes });
    assert.deepEqual(fs.statSync(at("ufs-other/key")), before);
    assert.equal(fs.lstatSync(at("ufs/link")).mtimeMs, 1000);
  });

  it("clears setuid and setgid when an existing file changes its owner", async () => {
    fs.writeFileSync(at("ufs/f"), "");
    fs.chmodSync(at("ufs/f"), 0o6745);
    await (await open("ufs")).setAttributes("f", { uid: 5, gid: 5 });
    assert.equal(fs.statSync(at("ufs/f")).mode & 0o7777, 0o745);
  });

  it("refuses a root that another user has replaced with a link [needs: root]", async () => {
    fs.symlinkSync(at("ufs-other"), at("ufs/data"));
    fs.lchownSync(at("ufs/data"), 5, 5);
    await assert.rejects(open("ufs/data", [""]), /belongs to another user/);
  });

  it("follows no link to the same path in another mount namespace [needs: root]", async () => {
    const script = "mount -t tmpfs x ufs; mkdir ufs/d; mount --bind ufs-other ufs/d; echo; read x";
    const child = spawn("unshare", ["-m", "sh", "-ec", script], { cwd: base });
    try {
      await once(child.stdout, "data");
      fs.symlinkSync(`/proc/${child.pid}/root${at("ufs/d")}`, at("ufs/d"));
      await assert.rejects(readWhole(await open("ufs"), "d/key"), { code: "NotDirectory" });
    } finally {
      child.kill();
    }
  });
});
