import assert from "node:assert/strict";
import { rootInodeId, type SessionId } from "../../../../src/lib/ids.ts";
import type { CommandOf } from "../../../../src/rpc/protocol/commands.ts";
import { noPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import {
  commitCommand,
  createCommand,
  entryOf,
  Machine,
  nameOf,
  pageOf,
  parentOf,
  requestOf,
} from "../machine-fixture.ts";
import { aclOf } from "../../../../src/master/state/core/queries.ts";
import { accessAclName } from "../../../../src/rpc/inode-rules/acl.ts";

describe("implicit directories", () => {
  let machine: Machine;
  let session: SessionId;

  beforeEach(() => {
    machine = Machine.make();
    session = machine.openSession();
    machine.mkdir("/b", { mode: 0o755, uid: 1000 });
  });

  /** Writes an unnamed file, and returns the command that publishes it as `/bucket/key`. */
  function upload(key: string, bucket = "/b"): CommandOf<"publish"> {
    const parent = machine.at(bucket).id;
    const options = { lease: true, unnamed: true };
    const { status, writeId } = machine.done(createCommand(parent, "upload", options), session);
    const { inode } = status!;
    machine.done(commitCommand({ inode, writeId: writeId!, size: 0, release: true }), session);
    const [name, ...below] = key.split("/");
    return { kind: "publish", inode, parent, name: name!, below, expected: undefined };
  }

  function deletion(path: string): CommandOf<"unlink"> {
    const parent = machine.at(parentOf(path)).id;
    return { kind: "unlink", parent, name: nameOf(path), held: false, prune: true };
  }

  function limit(path: string, inodes: number): void {
    const policy = { ...noPolicy, quota: { bytes: undefined, inodes } };
    machine.done({ kind: "setPathPolicy", inode: machine.at(path).id, policy });
  }

  it("appear with their first file and disappear with their last", () => {
    limit("/b", 10);
    machine.allDone([upload("x/y/1"), upload("x/y/z/2")], session);
    machine.done(deletion("/b/x/y/z/2"));
    assert.equal(machine.at("/b/x/y").childCount, 1);
    machine.done(deletion("/b/x/y/1"));
    assert.equal(machine.at("/b").childCount, 0);
  });

  it("inherit the group, mode and ACL of their parent", () => {
    // user::rwx, user:7:rwx, group::---, mask::rwx, other::---
    const entries = [
      "01000700ffffffff",
      "0200070007000000",
      "04000000ffffffff",
      "10000700ffffffff",
      "20000000ffffffff",
    ];
    const value = Buffer.from(`02000000${entries.join("")}`, "hex");
    machine.done({
      kind: "setXattr",
      inode: machine.at("/b").id,
      name: accessAclName,
      value,
      how: "set",
    });
    machine.done(upload("x/y/1"), session);
    const rightsOf = (path: string) => {
      const inode = machine.at(path);
      return [inode.uid, inode.gid, inode.mode, aclOf(machine.state, inode)];
    };
    assert.deepEqual(rightsOf("/b/x/y"), rightsOf("/b"));
    assert.ok(machine.runAs({ uid: 7, gid: 7, groups: [] }, deletion("/b/x/y/1")).ok);
    assert.equal(machine.at("/b").childCount, 0);
  });

  it("are rolled back with a refused file, and their ids inherit no quota", () => {
    limit("/b", 2);
    machine.mkdir("/c");
    const commands = [upload("x/y/1"), upload("x/y/z/1", "/c")];
    const { results } = machine.apply(requestOf(commands, { session, sequence: 4 }));
    assert.deepEqual(
      results[0]!.map((result) => result.ok || result.code),
      ["QuotaExceeded", true],
    );
    assert.equal(machine.at("/b").childCount, 0);
  });

  it("never lead through a symbolic link or out of the directory", () => {
    machine.create("/b/link", { fileKind: "symlink", target: "/" });
    machine.refused("NotDirectory", upload("link/1"), session);
    for (const key of ["../1", "x/../1", "x//1", "x/.."]) {
      machine.refused("InvalidArgument", upload(key), session);
    }
  });

  it("stay once they have settings of their own", () => {
    const names = ["mode", "xattr", "quota", "plain"];
    for (const name of names) machine.done(upload(`${name}/1`), session);
    const unchanged = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    const [mode, xattr] = names.map((name) => machine.at(`/b/${name}`).id);
    machine.done({ kind: "setAttributes", inode: mode!, mode: 0o700, ...unchanged });
    machine.done({
      kind: "setXattr",
      inode: xattr!,
      name: "user.a",
      value: Buffer.of(),
      how: "set",
    });
    limit("/b/quota", 5);
    for (const name of names)
      machine.done({ ...deletion(`/b/${name}/1`), prune: name !== "plain" });
    assert.equal(machine.at("/b").childCount, 4);
  });

  it("survive a sync while their marker awaits write-back", () => {
    const bucket = { uri: "s3://bucket", readOnly: false, options: {} };
    const parent = machine.done({ kind: "mount", parent: rootInodeId, name: "s3", ...bucket })
      .status!.inode;
    machine.done(
      pageOf(parent, [entryOf("d", { kind: "directory" })], { listedAtIndex: machine.index }),
    );
    const marker = { parent, name: "d", below: [], uid: 0, exclusive: false };
    machine.done({ kind: "putMarker", ...marker, properties: { headers: {}, tags: {} } }, session);
    const missing = [{ name: "d", inode: machine.at("/s3/d").id }];
    const sync = () => machine.done(pageOf(parent, [], { listedAtIndex: machine.index, missing }));
    sync();
    assert.ok(machine.exists("/s3/d"));
    machine.settle();
    sync();
    assert.ok(!machine.exists("/s3/d"));
  });

  it("allow the deepest key, but only a few of them in one log entry", () => {
    machine.isChecked = false;
    const commands = Array.from({ length: 8 }, (_, n) => upload(`${n}${"/d".repeat(511)}`));
    const requests = commands.map((each, n) => requestOf([each], { session, sequence: 16 + n }));
    const outcomes = machine
      .apply(...requests)
      .results.flat()
      .map((result) => result.ok || result.code);
    assert.deepEqual([outcomes[0], outcomes.at(-1)], [true, "Busy"]);
  }).timeout(240_000);
});
