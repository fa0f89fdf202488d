import assert from "node:assert/strict";
import * as fc from "fast-check";
import { ChangeLog } from "../../../src/worker/storage/change-log.ts";
import { blockFileOf } from "../tools.ts";

describe("change log", () => {
  it("is not rescanned for an unresponsive master", () => {
    let visits = 0;
    const log = new ChangeLog((row) => {
      visits += 1;
      return blockFileOf(row);
    });
    for (let row = 1; row <= 10_000; row++) log.note(row);
    const told = log.first(20_000).at(-1)!.sequence;
    visits = 0;
    for (let row = 1; row <= 10; row++) {
      log.note(row);
      assert.equal(log.since(told, 20_000)!.length, row);
    }
    assert.equal(visits, 55);
  });

  it("brings a reader up to date however its pages interleave with changes", async () => {
    const step = fc.record({
      row: fc.nat(9),
      // Many repeats spread the changes over several chunks of the log.
      repeats: fc.constantFrom(1, 1, 700),
      removed: fc.boolean(),
      read: fc.boolean(),
      lost: fc.boolean(),
    });
    const steps = fc.array(step, { size: "medium" });
    await fc.assert(
      fc.property(steps, fc.integer({ min: 1, max: 3 }), (all, limit) => {
        const inodes = new Map<number, number>();
        let lastInode = 0;
        const log = new ChangeLog((row) => blockFileOf(inodes.get(row)!));
        const seen = new Set<number>();
        let told = 0;
        const read = ({ isLost } = { isLost: false }): number => {
          const page = log.since(told, limit)!;
          for (const { blockFile, sequence } of isLost ? [] : page) {
            if ([...inodes.values()].includes(blockFile.inode)) seen.add(blockFile.inode);
            else seen.delete(blockFile.inode);
            told = sequence;
          }
          return page.length;
        };
        for (const { row, repeats, removed, read: now, lost: isLost } of all) {
          if (!inodes.has(row)) inodes.set(row, ++lastInode);
          for (let i = 0; i < repeats; i++) log.note(row);
          if (removed) {
            log.noteRemoval(row);
            inodes.delete(row);
          }
          if (now) read({ isLost });
        }
        while (read() > 0);
        assert.deepEqual(seen, new Set(inodes.values()));
        assert.equal(log.first(100).length, inodes.size);
      }),
    );
  });
});
