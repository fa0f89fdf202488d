import assert from "node:assert/strict";
import type { InodeId, SessionId } from "../../../../src/lib/ids.ts";
import { checkInvariants } from "../invariants.ts";
import { commitCommand, extentsOver, Machine } from "../machine-fixture.ts";

describe("an overwrite whose session ends", () => {
  let machine: Machine;
  let session: SessionId;
  let inode: InodeId;

  function write(size: number, { closes }: { closes?: true } = {}) {
    const writeId = machine.done({ kind: "lease", inode }, session).writeId!;
    const commit = { inode, writeId, size, closes, release: true, holders: [machine.worker("a")] };
    const { version: baseVersion } = machine.inode(inode);
    const extents = extentsOver(writeId, 0, size);
    machine.done(commitCommand({ ...commit, baseVersion, extents }), session);
  }

  function sizeAfterCrash(): number {
    machine.done({ kind: "closeSession", session });
    checkInvariants(machine.state);
    return machine.at("/file").size;
  }

  beforeEach(() => {
    machine = Machine.make();
    session = machine.openSession();
    inode = machine.create("/file").inode;
    write(50);
    machine.settle();
    machine.done({ kind: "truncate", inode, size: 0, draft: true }, session);
  });

  it("is complete, and written back, if a close followed its last write", () => {
    write(7, { closes: true });
    assert.deepEqual(machine.pending(), []);
    assert.equal(sizeAfterCrash(), 7);
    assert.deepEqual(
      machine.pending().map(({ action }) => action.kind),
      ["persist"],
    );
  });

  it("is reverted if its writer was only idle", () => {
    write(7);
    assert.equal(sizeAfterCrash(), 50);
  });

  it("is reverted if its writer went on after a close, even before the next commit", () => {
    write(7, { closes: true });
    machine.done({ kind: "lease", inode }, session);
    assert.equal(sizeAfterCrash(), 50);
  });

  it("is reverted if it was truncated after a close", () => {
    write(7, { closes: true });
    machine.done({ kind: "truncate", inode, size: 3 }, session);
    assert.equal(sizeAfterCrash(), 50);
  });
});
