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
});
