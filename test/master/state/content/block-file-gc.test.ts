/** Tests that garbage collection relocates live extents without overwriting concurrent writes. */
import assert from "node:assert/strict";
import { rootInodeId, type WorkerId, type WriteId } from "../../../../src/lib/ids.ts";
import { moveLimit } from "../../../../src/master/state/extents/block-file-gc.ts";
import { blockFileUse } from "../../../../src/master/state/core/block-file-queries.ts";
import type { Extent } from "../../../../src/rpc/protocol/types/layouts.ts";
import { Machine } from "../machine-fixture.ts";
import { OverwrittenFile } from "../overwritten-file.ts";

describe("block file garbage collection", () => {
  let machine: Machine;
  let worker: WorkerId;
  let file: OverwrittenFile;

  function begin(): void {
    machine = Machine.make();
    worker = machine.worker("w");
    file = new OverwrittenFile(machine, "/a", [worker]);
  }
  beforeEach(() => begin());

  const start = () => machine.done({ kind: "startBlockFileGc", inode: file.inode }).writeId!;
  const move = (writeId: WriteId, extents: readonly Extent[]) =>
    ({ kind: "moveExtents", inode: file.inode, writeId, holders: [worker], extents }) as const;
  const end = (deadBytes: number) =>
    machine.done({ kind: "endBlockFileGc", inode: file.inode, deadBytes });

  /** Leaves only bytes [90, 100) and [160, 200) of a 200-byte block file live. */
  async function leftovers() {
    const sparse = file.write(0, 200);
    file.write(100, 160);
    file.churn();
    const extents = (await file.extents()).filter(({ writeId }) => writeId === sparse);
    return { sparse, extents };
  }

  const places = async () =>
    (await file.extents())
      .filter(({ fileOffset }) => fileOffset >= 90)
      .map(({ fileOffset, length, writeId, offset }) => [fileOffset, length, writeId, offset]);

  describe("is requested", () => {
    const ways: Record<string, () => void> = {
      "for what is overwritten": () => {
        for (let i = 0; i < 50; i++) file.write(0, 199);
      },
      "for what was overwritten before its commit": () => file.write(0, 100, { unnamed: 10_000 }),
      "for what is cut off": () => {
        file.write(0, 10_000);
        machine.done({ kind: "truncate", inode: file.inode, size: 10 });
      },
      "for a tail that is cut off in steps": () => {
        file.write(0, 30_000, { release: false });
        for (let to = 60_000; to <= 120_000; to += 30_000) file.write(to - 30_000, to);
        machine.isChecked = false;
        machine.done({ kind: "truncate", inode: file.inode, size: 10 });
        while (
          machine.done({ kind: "clearExtents", inode: file.inode, generation: 0 }).hasMore === true
        );
        file.write(0, 1);
      },
      "for holes": () => {
        file.write(0, 10_000);
        machine.done({ kind: "punch", inode: file.inode, from: 10, to: 10_000 });
      },
    };
    for (const [name, lose] of Object.entries(ways)) {
      it(`${name} [slow]`, () => {
        lose();
        assert.ok(file.isWanted);
      });
    }

    it("neither for appends nor for truncation to zero", () => {
      for (let at = 0; at < 10_000; at += 1000) file.write(at, at + 1000);
      machine.done({ kind: "truncate", inode: file.inode, size: 0 });
      assert.equal(file.of.blockFileGc, undefined);
      machine.refused("InvalidArgument", { kind: "startBlockFileGc", inode: file.inode });
    });

    it("until all dead bytes are handled, including new ones", () => {
      file.write(0, 100, { unnamed: 10_000 });
      end(0);
      assert.ok(file.isWanted);
      file.write(0, 100, { unnamed: 10_000 });
      end(10_000);
      assert.ok(file.isWanted);
      end(10_000);
      assert.deepEqual([file.isWanted, file.of.blockFileGc?.deadBytes], [false, 100]);
    });
  });

  it("frees the block file without changing the content", async () => {
    const { sparse, extents } = await leftovers();
    const before = file.of;
    const writeId = start();
    assert.equal(blockFileUse(machine.state, { inode: file.inode, writeId }), "writing");
    assert.equal(machine.done(move(writeId, extents)).count, 2);
    const [first, , last] = await places();
    assert.deepEqual(first, [90, 10, writeId, 0]);
    assert.deepEqual(last, [160, 40, writeId, 10]);
    assert.deepEqual({ ...file.of, placement: undefined }, before);
    assert.ok(file.of.placement! > writeId);
    const { references, size, holders } = file.blockFile(writeId)!;
    assert.deepEqual([references, size, holders], [2, 50, [worker]]);
    machine.clusterTimeMs += 1000;
    const keys = machine.state.entries("garbage/").map(([key]) => key);
    machine.done({ kind: "reapGarbage", keys });
    assert.equal(file.blockFile(sparse), undefined);
  });

  it("relocates only the bytes before a concurrent write", async () => {
    const { sparse, extents } = await leftovers();
    const writeId = start();
    const over = [file.write(90, 100), file.write(170, 180)];
    assert.equal(machine.done(move(writeId, extents)).count, 1);
    const [first, , ...last] = await places();
    assert.deepEqual(first, [90, 10, over[0], 0]);
    assert.deepEqual(last, [
      [160, 10, writeId, 10],
      [170, 10, over[1], 0],
      [180, 20, sparse, 80],
    ]);
  });

  it("skips extents that grew or were remapped", async () => {
    file.churn();
    file.write(200, 210, { release: false });
    file.write(300, 310, { release: false });
    const extents = (await file.extents()).filter(({ fileOffset }) => fileOffset >= 200);
    const writeId = start();
    file.write(310, 320, { release: false });
    file.write(200, 210, { release: false });
    assert.equal(machine.done(move(writeId, extents)).count, 0);
    assert.equal(blockFileUse(machine.state, { inode: file.inode, writeId }), "unknown");
  });

  it("orphans the previous run when a new one starts", async () => {
    const { extents } = await leftovers();
    const [first, second] = [start(), start()];
    assert.equal(blockFileUse(machine.state, { inode: file.inode, writeId: first }), "unknown");
    machine.refused("Stale", move(first, extents));
    end(0);
    machine.refused("Stale", move(second, extents));
    const third = start();
    machine.done(move(third, extents));
    machine.refused("Stale", move(third, extents));
  });

  it("requires holders and a bounded number of extents in one block", async () => {
    const { extents } = await leftovers();
    const writeId = start();
    const empty = { ...extents[0]!, length: 0 };
    machine.refused("InvalidArgument", move(writeId, Array(moveLimit + 1).fill(empty)));
    machine.refused("InvalidArgument", move(writeId, [...extents, ...extents, ...extents]));
    machine.refused("InvalidArgument", { ...move(writeId, extents), holders: [] });
    machine.refused("NotPermitted", move(writeId, extents), machine.openSession());
  });

  it("leaves nothing of a deleted file", () => {
    file.churn();
    start();
    machine.done({ kind: "unlink", parent: rootInodeId, name: "a", held: false });
    machine.clusterTimeMs += 1000;
    const keys = machine.state.entries("garbage/").map(([key]) => key);
    machine.done({ kind: "reapGarbage", keys });
    assert.deepEqual([file.of, file.isWanted], [undefined, false]);
  });
});
