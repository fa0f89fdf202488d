import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { isVisible } from "../../../src/master/state/access/visibility.ts";
import { isInodeUnused } from "../../../src/master/state/content/block-files.ts";
import { uploadOf } from "../../../src/master/state/multipart/rows.ts";
import { unwrap } from "../../../src/rpc/protocol/command-result.ts";
import type { CommandOf } from "../../../src/rpc/protocol/commands.ts";
import { noPolicy } from "../../../src/rpc/protocol/path-policy.ts";
import { Machine } from "./machine-fixture.ts";

const ann = { uid: 7, gid: 7, groups: [] };
const bob = { uid: 1000, gid: 1000, groups: [] };

/** Starts an upload of Ann's under a quota of 100 bytes and two inodes. */
function started() {
  const machine = Machine.make();
  const session = machine.openSession();
  const holders = [machine.worker("one")];
  const { inode: directory } = machine.mkdir("/b", { mode: 0o777 });
  const policy = { ...noPolicy, quota: { bytes: 100, inodes: 2 } };
  machine.done({ kind: "setPathPolicy", inode: directory, policy });
  const start: CommandOf<"startUpload"> = {
    ...{ kind: "startUpload", directory, targetParent: directory, key: "k" },
    ...{ initiator: { uid: 7, name: "ann" }, attributes: "" },
  };
  const upload = unwrap(machine.runAs(ann, start, session), "Cannot start").id!;
  const unnamed = (size: number) =>
    machine.write("/b/k", size, { session, holders, exclusive: true, unnamed: true }).inode;
  const part = (number: number, size: number) =>
    ({ kind: "putPart", upload, number, inode: unnamed(size), attributes: "" }) as const;
  const publish = (size: number): CommandOf<"publish"> => ({
    ...{ kind: "publish", inode: unnamed(size), parent: directory, name: "k" },
    ...{ expected: undefined, completes: { upload, result: "done" } },
  });
  const reap = (...numbers: number[]) => {
    const { idleSinceMs } = uploadOf(machine.state, upload)!;
    return { kind: "reapUpload", upload, idleSinceMs, numbers } as const;
  };
  return { machine, session, upload, start, part, publish, reap };
}

describe("a multipart upload", () => {
  it("keeps its parts after the session ends, and leaves nothing after it expires", () => {
    const { machine, session, part, reap } = started();
    const parts = [part(1, 10), part(1, 20), part(2, 30)];
    const unused = () => parts.map(({ inode }) => isInodeUnused(machine.inode(inode)));
    const outdated = reap();
    machine.clusterTimeMs += 1000;
    machine.allDone(parts, session);
    machine.refused("Stale", outdated);
    machine.done({ kind: "closeSession", session });
    assert.deepEqual(unused(), [true, false, false]);
    assert.equal(machine.at("/b").childCount, 0);
    for (const numbers of [[], [1, 1], [2]]) machine.done(reap(...numbers));
    assert.deepEqual(unused(), [true, true, true]);
    assert.deepEqual(machine.state.entries("upload"), []);
  });

  it("ends only together with a successful publish, and only once", () => {
    const { machine, session, upload, part, publish, reap } = started();
    const expected = { inode: rootInodeId, version: 1 };
    machine.refused("VersionConflict", { ...publish(1), expected }, session);
    machine.done(publish(2), session);
    for (const late of [publish(3), part(1, 1), { kind: "abortUpload", upload } as const]) {
      machine.refused("Conflict", late, session);
    }
    machine.done(reap());
    assert.equal(uploadOf(machine.state, upload)?.result, "done");
    machine.done(reap());
    assert.deepEqual(machine.state.entries("upload"), []);
  });

  it("fits the quota, which its object can fill", () => {
    const { machine, session, start, part, publish } = started();
    machine.allDone([part(1, 60), part(1, 70), part(2, 30), start], session);
    machine.refused("QuotaExceeded", part(3, 1), session);
    machine.refused("QuotaExceeded", start, session);
    machine.allDone([publish(100), start], session);
  });

  it("is private, and takes only the session's own unnamed files", () => {
    const { machine, session, upload, part, publish } = started();
    const first = part(1, 1);
    for (const command of [first, publish(1), { kind: "abortUpload", upload } as const]) {
      assert.equal(machine.runAs(bob, command, session).ok, false);
    }
    machine.refused("LeaseLost", first, machine.openSession());
    machine.refused("LeaseLost", { ...first, inode: machine.create("/named").inode }, session);
    machine.done(first, session);
    const sees = (user: typeof ann) => isVisible(machine.state, user, machine.inode(first.inode));
    assert.deepEqual([ann, bob].map(sees), [true, false]);
  });
});
