import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { admins, writers } from "../../../src/master/state/access/roles.ts";
import { describe as row } from "../../../src/master/state/command-descriptor.ts";
import { removeXattr } from "../../../src/master/state/commands/namespace/xattrs.ts";
import { pendingAttributesOf } from "../../../src/master/state/preload.ts";
import { aclOfMode, encodeAcl } from "../../../src/rpc/inode-rules/acl.ts";
import type { Command, CommandOf, ResultOf } from "../../../src/rpc/protocol/commands.ts";
import { recording } from "./lineage/jobs-fixture.ts";
import {
  commitCommand,
  createCommand,
  entryOf,
  Machine,
  pageOf,
  requestOf,
} from "./machine-fixture.ts";

describe("command descriptors", () => {
  let machine: Machine;

  beforeEach(() => {
    machine = Machine.make();
  });

  const listPending = (kind: "file" | "directory") => {
    machine.unload(rootInodeId);
    machine.done(pageOf(rootInodeId, [entryOf("x", { kind, attributesPending: true })]));
    return machine.at("/x").id;
  };

  it("do not compile without the command's inodes, or with another result", () => {
    const describeRemoval = row<CommandOf<"removeXattr">, ResultOf<"removeXattr">>;
    describeRemoval(removeXattr, writers, ({ inode }) => [inode], "noQuota", "noScan");
    // @ts-expect-error the command has an inode
    describeRemoval(removeXattr, writers, "noInodes", "noQuota", "noScan");
    const count = () => ({ count: 1 });
    // @ts-expect-error the command returns a status
    describeRemoval(count, admins, "selfChecked", "noQuota", "noScan");
  });

  it("keep a job's output off a name that a conditional write has reserved", () => {
    const session = machine.openSession();
    const options = { lease: true, unnamed: true, writeType: "ASYNC_THROUGH" } as const;
    const { status, writeId } = machine.done(createCommand(rootInodeId, "out", options), session);
    const { inode } = status!;
    machine.done(commitCommand({ inode, writeId: writeId!, release: true }), session);
    const expected = { inode: undefined, version: undefined };
    const name = { parent: rootInodeId, name: "out" };
    machine.done({ kind: "publish", inode, ...name, expected, isConditional: true }, session);
    machine.refused("Locked", recording(["out"]), machine.openSession());
    machine.settle();
    assert.equal(machine.at("/out").id, inode);
  });

  it("recall the lease under which a job's output name may have been freed", () => {
    const parent = machine.mkdir("/d", { mode: 0o755 }).inode;
    machine.create("/d/out");
    const acquire: Command = { kind: "acquireDirectories", inodes: [parent], mode: "exclusive" };
    machine.done(acquire, machine.openSession());
    const record = recording([], { outputs: [{ path: "/d/out", parent, name: "out" }] });
    const { blockedBy } = machine.apply(requestOf([record], { session: machine.openSession() }));
    assert.equal(blockedBy![0]?.length, 1);
  });

  it("load a directory's rights before they decide about an upload", () => {
    const targetParent = listPending("directory");
    const fields = { key: "x/key", initiator: { uid: 7, name: "ann" }, attributes: "" };
    const start = { kind: "startUpload", directory: rootInodeId, targetParent, ...fields } as const;
    assert.deepEqual(pendingAttributesOf(machine.state, [start]), [targetParent]);
  });

  it("load the ACL that a deleted file gets in the entry that reaps it", () => {
    const inode = listPending("file");
    machine.done({ kind: "unlink", parent: rootInodeId, name: "x", held: false });
    machine.settle();
    const [owner, ...others] = aclOfMode(0o644);
    const named = { tag: "user", id: 9, permissions: 4 } as const;
    const mask = { tag: "mask", permissions: 4 } as const;
    const acls = { access: encodeAcl([owner!, named, others[0]!, mask, others[1]!]) };
    const loaded = {
      inode,
      rights: { mode: 0o644, uid: 7, gid: 8, acls },
      mtime: { sec: 5, nsec: 0 },
    };
    const keys = machine.state.entries("garbage/").map(([key]) => key);
    machine.apply(
      requestOf([
        { kind: "loadAttributes", inodes: [loaded] },
        { kind: "reapGarbage", keys },
      ]),
    );
    assert.equal(machine.inode(inode), undefined);
    assert.deepEqual(machine.state.entries("xattr/"), []);
  });
});
