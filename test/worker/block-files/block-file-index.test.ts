import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type BlockFileId, blockFileName } from "../../../src/blocks/types.ts";
import type { BlockFile } from "../../../src/worker/block-files/block-file.ts";
import { IdRows } from "../../../src/worker/block-files/id-rows.ts";
import { syncBlockFile } from "../../../src/worker/storage/syncs.ts";
import { bytesPerCachedFile, collectGarbage } from "../../support/index-memory.ts";
import { contentOf, range, World } from "../packs/world.ts";
import { blockFileOf } from "../tools.ts";

describe("the block file index", () => {
  it("needs at most 150 bytes for a cached small file, also after a restart", async function () {
    this.timeout(120_000);
    const { cached, recovered } = await bytesPerCachedFile(40_960);
    assert.ok(cached <= 150 && recovered <= 150, `${cached} and ${recovered} bytes`);
  });

  it("finds every id after any additions and deletions", async () => {
    const id = fc
      .tuple(fc.nat(30), fc.constantFrom(1, 2 ** 50), fc.constantFrom(undefined, 0, 2 ** 40))
      .map(([inode, writeId, stripe]) => ({ ...blockFileOf(inode, writeId), stripe }));
    await fc.assert(
      fc.property(fc.array(id, { size: "large" }), (ids: BlockFileId[]) => {
        const rows = new IdRows();
        const model = new Map<string, number>();
        for (const each of ids) {
          const row = model.get(blockFileName(each));
          if (model.delete(blockFileName(each))) rows.delete(row!);
          else model.set(blockFileName(each), rows.add(each));
        }
        for (const each of ids) assert.equal(rows.find(each), model.get(blockFileName(each)));
        for (const [name, row] of model) assert.equal(blockFileName(rows.idAt(row)), name);
        assert.equal(rows.size, model.size);
      }),
    );
  });

  it("restores a record whose object was collected, after each kind of change", () =>
    World.with(["SSD", "HDD"], async (world) => {
      const { blockStore } = world;
      const length = 200_000;
      const stateOf = (blockFile: BlockFile) => {
        const { path, offset, revision, loaded, dirty, bytes, readBlocks, tier } = blockFile;
        const facts = [path, offset, revision, loaded, dirty, bytes, readBlocks, tier.level];
        return [...facts, blockFile.syncedRevision > 0, blockStore.report(blockFile.id)];
      };
      await world.put([1], length);
      await syncBlockFile(blockStore, world.get(1));
      for (const change of [
        () =>
          blockStore.release(blockFileOf(1)).then(() => blockStore.tracked.untrack(blockFileOf(1))),
        () => world.read(1),
        () => blockStore.placement.place(world.get(1), "HDD"),
        () => blockStore.placement.rewrite(world.get(1), "repack"),
      ]) {
        const changed = async () => {
          const blockFile = world.get(1);
          await change();
          return { state: stateOf(blockFile), object: new WeakRef(blockFile) };
        };
        const { state, object } = await changed();
        await collectGarbage();
        assert.equal(object.deref(), undefined);
        assert.deepEqual(stateOf(world.get(1)), state);
      }
      assert.deepEqual(await world.read(1), contentOf(1, length));
    }));

  it("keeps the object of a record that is held, leased or dirty again", () =>
    World.with(["SSD"], async (world) => {
      await world.put(range(1, 4));
      for (const inode of range(1, 4)) await world.blockStore.release(blockFileOf(inode));
      for (const inode of range(1, 4)) await world.blockStore.tracked.untrack(blockFileOf(inode));
      const held = world.get(1);
      world.get(2).leases += 1;
      world.blockStore.markDirty(world.get(3));
      await collectGarbage();
      await world.blockStore.dropCache(() => true);
      await world.put([4]);
      assert.ok(held.dropped);
      assert.deepEqual(
        range(1, 5).filter((inode) => world.has(inode)),
        [2, 3, 4],
      );
    }));
});
