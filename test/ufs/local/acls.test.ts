import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import * as fc from "fast-check";
import { mayAccess } from "../../../src/rpc/inode-rules/access.ts";
import {
  defaultAclName,
  encodeAcl,
  modeOfAcl,
  modeWithoutAcl,
} from "../../../src/rpc/inode-rules/acl.ts";
import { hasNamedNfs4Entry, readPermissions } from "../../../src/ufs/local/acls.ts";
import { toMetadata } from "../../../src/ufs/object-store/keys.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import { chunksOf, put } from "../../contract/ufs.ts";
import { aclOf, hostAcl, setHostAcl } from "../../support/host-acls.ts";

describe("POSIX ACLs of a local UFS", () => {
  const acl = aclOf("u::rwx,u:7:rwx,g::-,m::rwx,o::-");
  const access = encodeAcl(acl);
  const attributes = { mode: 0o770, acls: { access } };
  let root: string;
  let ufs: UnderFileSystem;
  const at = (path: string) => join(root, path);
  const open = (path: string) =>
    openUfs({ uri: `file://${at(path)}`, readOnly: false, options: {} });
  const modeAt = (path: string) => fs.statSync(at(path)).mode & 0o7777;
  const onHost = (path: string) => [
    modeAt(path),
    hostAcl(at(path)),
    hostAcl(at(path), defaultAclName),
  ];

  beforeEach(async () => {
    root = fs.mkdtempSync(join(tmpdir(), "weir-acl-"));
    ufs = await open("");
  });
  afterEach(() => fs.rmSync(root, { recursive: true }));

  it("are reported by listings and stat, but not through a symbolic link", async () => {
    for (const name of ["f", "plain"]) fs.writeFileSync(at(name), "");
    fs.symlinkSync("f", at("link"));
    setHostAcl(at("f"), acl);
    setHostAcl(root, acl, defaultAclName);
    const { entries } = await ufs.list("", { limit: 9 });
    assert.deepEqual(
      entries.map(({ acls }) => acls),
      [{ access }, undefined, {}],
    );
    assert.deepEqual((await ufs.stat(""))?.acls, { defaults: access });
    const many = await Promise.all(Array.from({ length: 600 }, () => ufs.stat("f")));
    for (const stat of many) assert.deepEqual(stat?.acls, { access });
  });

  it("shorten the pages of a listing if they are large", async () => {
    const users = Array.from({ length: 400 }, (_, id) => `u:${id}:r`).join();
    const large = aclOf(`u::rw,${users},g::-,m::r,o::-`);
    for (let i = 0; i < 100; i++) {
      fs.writeFileSync(at(`f${i}`), "");
      setHostAcl(at(`f${i}`), large);
    }
    const first = await ufs.list("", { limit: 1000 });
    const rest = await ufs.list("", { limit: 1000, after: first.entries.at(-1)!.name });
    assert.deepEqual(
      [first.last, rest.last, first.entries.length + rest.entries.length],
      [false, true, 100],
    );
    assert.deepEqual(rest.entries[0]!.acls, { access: encodeAcl(large) });
  });

  it("are written, and removed", async () => {
    await ufs.write("f", chunksOf(), { size: 0, attributes });
    await ufs.mkdir("d", { mode: 0o2770, acls: { access, defaults: access } });
    assert.deepEqual(onHost("f"), [0o770, access, undefined]);
    assert.deepEqual(onHost("d"), [0o2770, access, access]);
    await ufs.setAttributes("d", { mode: 0o750, acls: {} });
    assert.deepEqual(onHost("d"), [0o750, undefined, undefined]);
  });

  it("come neither from the host's default ACL nor from a replaced file", async () => {
    setHostAcl(root, acl, defaultAclName);
    fs.writeFileSync(at("old"), "");
    const plain = { mode: 0o750, acls: {} };
    async function* watched() {
      const temporary = fs.readdirSync(root).filter((name) => name.startsWith("."));
      assert.deepEqual(temporary.map(modeAt), [0o600]);
      yield* chunksOf("x");
    }
    for (const name of ["old", "new"])
      await ufs.write(name, watched(), { size: 1, attributes: plain });
    await ufs.mkdir("d", plain);
    for (const name of ["old", "new", "d"])
      assert.deepEqual(onHost(name), [0o750, undefined, undefined]);
  });

  it("keep files out of a batch, which would not set them", async () => {
    fs.mkdirSync(at("d"));
    setHostAcl(at("d"), acl, defaultAclName);
    const plain = { mode: 0o770, uid: 0, gid: 0, mtime: { sec: 1, nsec: 0 } };
    const bytes = Buffer.of(1);
    const files = [
      { path: "d/inherits", attributes: plain, bytes },
      { path: "own", attributes: { ...plain, ...attributes }, bytes },
    ];
    assert.deepEqual(await ufs.createFiles!(files, { concurrency: 1 }), [undefined, undefined]);
    assert.deepEqual(fs.readdirSync(root, { recursive: true }), ["d"]);
  });

  it("follow files and directories to another layer of a union", async () => {
    fs.mkdirSync(at("upper"));
    await put(ufs, "lower/d/e/f", "x");
    for (const path of ["d", "d/e", "d/e/f"]) setHostAcl(at(`lower/${path}`), acl);
    setHostAcl(at("lower/d"), acl, defaultAclName);
    const layers = await Promise.all(
      ["upper", "lower"].map(async (name) => ({ name, ufs: await open(name) })),
    );
    const union = new UnionFileSystem({ uri: "union://", layers, writeLayer: "upper" });
    await union.rename("d/e", "d/moved", { of: "directory" });
    assert.deepEqual(onHost("upper/d"), [0o770, access, access]);
    assert.deepEqual(onHost("upper/d/moved"), [0o770, access, undefined]);
    assert.deepEqual(onHost("upper/d/moved/f"), [0o770, access, undefined]);
  });

  it("leave only the owner's rights if they cannot be read", async () => {
    const file = { path: Buffer.from(at("gone")), isDirectory: false };
    assert.deepEqual(await readPermissions(file, 0o664), { mode: 0o600, acls: {} });
  });

  it("leave only the owner's rights if koffi cannot be loaded [slow]", async () => {
    await put(ufs, "old", "x");
    const script = `
      const { dlopen } = process;
      process.dlopen = (module, path, ...rest) => {
        if (path.includes("koffi")) throw new Error("no such addon");
        dlopen(module, path, ...rest);
      };
      const { LocalFileSystem } = await import("${new URL("../../../src/ufs/local/local.ts", import.meta.url).href}");
      const ufs = await LocalFileSystem.open("", Buffer.from(process.argv[1]));
      await ufs.write("new", [], { size: 0, attributes: { mode: 0o664 } });
      console.log((await ufs.stat("old")).mode.toString(8));`;
    const args = ["--import=tsx", "--no-warnings", "--input-type=module", "-e", script, root];
    assert.equal(String(execFileSync(process.execPath, args)), "600\n");
    assert.equal(modeAt("new"), 0o600);
  }).timeout(60_000);

  it("are told from an NFSv4 ACL that only restates the mode", () => {
    const word = (value: number) => `\0\0\0${String.fromCharCode(value)}`;
    const entry = (who: string) =>
      word(0).repeat(3) + word(who.length) + who + "\0".repeat(-who.length & 3);
    const xdr = (...names: string[]) => Buffer.from(word(names.length) + names.map(entry).join(""));
    assert.equal(hasNamedNfs4Entry(xdr("OWNER@", "EVERYONE@", "GROUP@")), false);
    assert.equal(hasNamedNfs4Entry(xdr("OWNER@", "EVERYONE@", "eve@example.org")), true);
  });

  it("become a narrower mode in an object store", () => {
    assert.equal(toMetadata(attributes)["weir-mode"], "700");
  });

  it("become a narrower mode on a file system without ACLs [needs: root]", async () => {
    execFileSync("mount", ["-t", "ramfs", "none", root]);
    try {
      await ufs.write("f", chunksOf(), { size: 0, attributes });
      await put(ufs, "plain", "");
      const { entries } = await ufs.list("", { limit: 9 });
      assert.deepEqual(
        entries.map(({ mode, acls }) => [mode, acls]),
        [
          [0o700, undefined],
          [0o644, undefined],
        ],
      );
    } finally {
      execFileSync("umount", [root]);
    }
  });

  it("never allow less than the mode that replaces them", async () => {
    const bits = fc.array(fc.nat(7), { minLength: 6, maxLength: 6 });
    const callers = fc.record({ uid: fc.nat(3), gid: fc.constant(9), groups: fc.subarray([1, 2]) });
    const property = fc.property(bits, callers, fc.nat(7), (p, caller, wanted) => {
      const any = aclOf(`u::${p[0]},u:2:${p[1]},g::${p[2]},g:2:${p[3]},m::${p[4]},o::${p[5]}`);
      const inode = { kind: "file", uid: 1, gid: 1, mode: modeOfAcl(any, 0) } as const;
      const plain = { ...inode, mode: modeWithoutAcl(any, inode.mode) };
      return mayAccess(caller, inode, wanted, any) || !mayAccess(caller, plain, wanted);
    });
    await fc.assert(property, { numRuns: 2000 });
  });
});
