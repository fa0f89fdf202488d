import assert from "node:assert/strict";
import { inodeOf } from "../../../../src/master/state/core/queries.ts";
import { isStoredAs } from "../../../../src/rpc/protocol/conflicts.ts";
import { commitCommand, createCommand, Machine } from "../machine-fixture.ts";

describe("conditional writes", () => {
  it("have an mtime that a competitor's object of the same second cannot have", () => {
    const machine = Machine.make();
    const session = machine.openSession();
    const parent = machine.at("/").id;
    const options = { lease: true, unnamed: true, writeType: "ASYNC_THROUGH" } as const;
    const { status, writeId } = machine.done(createCommand(parent, "lock", options), session);
    const { inode } = status!;
    machine.done(commitCommand({ inode, writeId: writeId!, size: 0, release: true }), session);
    const expected = { inode: undefined, version: undefined };
    machine.done(
      { kind: "publish", inode, parent, name: "lock", expected, isConditional: true },
      session,
    );
    const { mtime } = inodeOf(machine.state, inode)!;
    assert.equal(isStoredAs(mtime, { sec: machine.wallSeconds, nsec: 0 }), false);
  });

  it("keep the edits of a file whose primary link they remove, if no link has a current copy", () => {
    const machine = Machine.make();
    const session = machine.openSession();
    const parent = machine.at("/").id;
    const { inode } = machine.write("/f", 250, { holders: [machine.worker("w")], session });
    machine.done({ kind: "link", inode, parent, name: "l" });
    const finishUploads = (succeeds: (path: string) => boolean) => {
      for (const { id: op, action, failed } of machine.pending()) {
        if (action.kind !== "persist" || failed !== undefined) continue;
        const fingerprint = `${action.path}-${action.version}`;
        const stored = { fingerprint, size: action.size, mtime: { sec: 1, nsec: 0 } };
        if (!succeeds(action.path))
          machine.done({ kind: "ufsFailed", op, error: "no", attempts: 5 });
        else machine.done({ kind: "ufsDone", op, fingerprint, stored, error: undefined });
      }
    };
    finishUploads(() => true);
    machine.done({ kind: "truncate", inode, size: 200 });
    finishUploads((path) => path === "f");
    machine.done({ kind: "truncate", inode, size: 150 });
    finishUploads(() => false);
    for (const { id: op } of machine.pending()) machine.done({ kind: "discardWriteback", op });

    const file = machine.create("/outcome", { unnamed: true, lease: true }, session).inode;
    const expected = { inode, version: machine.inode(inode).version };
    machine.done(
      { kind: "unlinkConditionally", inode: file, parent, name: "f", expected },
      session,
    );
    machine.ufsDone(machine.pending()[0]!.id);
    const { size, content } = machine.at("/l");
    assert.deepEqual([machine.exists("/f"), size, content.kind], [false, 150, "overlay"]);
  });
});
