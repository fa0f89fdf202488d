import assert from "node:assert/strict";
import { indexBytes, slotBytes, slotCount, slotField } from "../../../src/blocks/pack-slots.ts";
import { PackTable } from "../../../src/client/read/pack-table.ts";
import { firstDataSetId, type WriteId } from "../../../src/lib/ids.ts";

function indexOf(ids: readonly number[]): Buffer {
  const index = Buffer.alloc(indexBytes);
  for (const [slot, id] of ids.entries())
    index.writeDoubleLE(id, slot * slotBytes + slotField.writeId);
  return index;
}

describe("the table of packed objects", () => {
  const idOf = (n: number) => (firstDataSetId + n * 2_654_435_761) as WriteId;

  it("finds every object of many packs, and no other", () => {
    const table = new PackTable();
    const packs = Array.from({ length: 40 }, (_, n) => ({ key: `pack-${n}` }));
    assert.equal(table.find(idOf(0)), undefined);
    for (const [n, pack] of packs.entries())
      table.add(
        pack,
        indexOf(Array.from({ length: slotCount }, (_, i) => idOf(n * slotCount + i))),
      );
    for (let n = 0; n < packs.length * slotCount; n++) {
      const number = Math.floor(n / slotCount);
      const expected = { pack: packs[number], number, slot: n % slotCount };
      assert.deepEqual(table.find(idOf(n)), expected);
    }
    assert.equal(table.find(idOf(packs.length * slotCount)), undefined);
  });

  it("follows an object to another pack, and ignores other block files", () => {
    const table = new PackTable();
    table.add({ key: "old" }, indexOf([idOf(1)]));
    table.add({ key: "new" }, indexOf([17, idOf(1)]));
    assert.deepEqual(table.find(idOf(1)), { pack: { key: "new" }, number: 1, slot: 1 });
    assert.equal(table.find(17 as WriteId), undefined);
  });
});
