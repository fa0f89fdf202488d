import assert from "node:assert/strict";
import { mock } from "node:test";
import { rootInodeId } from "../../../src/lib/ids.ts";
import {
  countWritebackOpsAt,
  isAnyWritebackOpAlive,
  listDirectory,
  yieldBeforeListing,
} from "../../../src/master/reads/listings.ts";
import { TreeWalk } from "../../../src/master/reads/tree-walk.ts";
import { inodeKey } from "../../../src/master/state/core/keys.ts";
import { inode } from "../../../src/master/state/core/model.ts";
import type { WritebackOp } from "../../../src/master/state/core/records/writeback.ts";
import { entryOf, Machine, pageOf } from "../state/machine-fixture.ts";
import { ObservedMachine } from "../support/leader-fixture.ts";

describe("large listings", () => {
  it("are served one per event loop iteration", async () => {
    const machine = ObservedMachine.start({ rootLoaded: false });
    const names = Array.from({ length: 500 }, (_, i) => entryOf(`f${String(i).padStart(3, "0")}`));
    machine.done(pageOf(rootInodeId, names, { listedAtIndex: 1 }));
    let turn = 0;
    let isOver = false;
    const count = () => {
      turn++;
      if (!isOver) setImmediate(count);
    };
    count();
    const turns = await Promise.all(
      Array.from({ length: 8 }, async () => {
        const page = { after: undefined, limit: 1000 };
        await yieldBeforeListing(machine.state, rootInodeId, page.limit);
        const { entries } = await listDirectory(machine.state, rootInodeId, page);
        assert.equal(entries.length, names.length);
        return turn;
      }),
    );
    isOver = true;
    assert.equal(new Set(turns).size, 8, `in turns ${turns.join(" ")}`);
  });
});

describe("scanned inode rows", () => {
  /**
   * Creates a one-entry directory that claims `childCount` entries. `left` gives the released keys.
   */
  function directoryOf(childCount: number) {
    const machine = Machine.make();
    machine.mkdir("/d");
    const key = inodeKey(machine.mkdir("/d/e").inode);
    const { state } = machine;
    const directory = machine.at("/d");
    state.write(inode, inodeKey(directory.id), inode.with(directory, { childCount }));
    const { mock: leaving } = mock.method(state, "evictReadAhead");
    const left = () => leaving.calls.flatMap((call) => call.arguments).flat();
    return { state, id: directory.id, key, left };
  }
  afterEach(() => mock.restoreAll());

  it("are released only by listings of huge directories", async () => {
    const [large, huge] = [directoryOf(100_000), directoryOf(100_001)];
    for (const { state, id } of [large, huge]) {
      await listDirectory(state, id, { after: undefined, limit: 10 });
    }
    assert.deepEqual([large.left(), huge.left()], [[], [huge.key]]);
  });

  it("are released by a tree walk", async () => {
    const { state, id, key, left } = directoryOf(1);
    await new TreeWalk(state, id, () => false).next(10);
    assert.deepEqual(left(), [key]);
  });
});

describe("write-back operations", () => {
  it("count for a path if pending on an ancestor or in a nested mount", async () => {
    const machine = Machine.make();
    const of = { session: machine.openSession(), holders: [machine.worker("w")] };
    const count = (path: string) => countWritebackOpsAt(machine.state, machine.at(path));
    const parent = machine.mkdir("/top").inode;
    const store = { uri: "file:///other", readOnly: false, options: {} };
    machine.done({ kind: "mount", parent, name: "m", ...store });
    machine.done(pageOf(machine.at("/top/m").id, [], { listedAtIndex: machine.index }));
    machine.mkdir("/d");
    machine.settle();
    machine.write("/d/f", 10, of);
    const from = { sourceParent: rootInodeId, sourceName: "d" };
    const to = { targetParent: rootInodeId, targetName: "e", noReplace: false };
    machine.done({ kind: "rename", ...from, ...to }, of.session);
    assert.deepEqual([await count("/e/f"), await count("/top")], [1, 0]);
    machine.write("/top/m/g", 10, of);
    assert.deepEqual([await count("/top"), await count("/top/m"), await count("/")], [1, 1, 3]);
  });

  it("do not count as active after failing permanently", async () => {
    const machine = Machine.make();
    const of = { session: machine.openSession(), holders: [machine.worker("w")] };
    machine.write("/f", 10, of);
    assert.equal(await isAnyWritebackOpAlive(machine.state), true);
    const [{ id: op }] = machine.pending() as [WritebackOp];
    machine.done({ kind: "ufsFailed", op, error: "no", attempts: 5 });
    assert.equal(await isAnyWritebackOpAlive(machine.state), false);
    machine.write("/g", 10, of);
    assert.equal(await isAnyWritebackOpAlive(machine.state), true);
  });
});
