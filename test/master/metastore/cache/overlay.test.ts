import assert from "node:assert/strict";
import { Cell } from "../../../../src/master/metastore/cache/cell.ts";
import { Overlay } from "../../../../src/master/metastore/cache/overlay.ts";

describe("overlay", () => {
  it("retains nothing after repeated rollbacks", () => {
    const overlay = new Overlay({ index: 0, term: 0 });
    const write = (key: string) => {
      overlay.begin(new Cell(key));
    };
    write("kept");
    const { weight } = overlay;
    for (let round = 0; round < 3; round++) {
      const outer = overlay.savepoint();
      write("outer");
      const inner = overlay.savepoint();
      write("inner");
      inner.rollback();
      write("outer again");
      outer.rollback();
    }
    const keys = overlay.generations().map(({ cells }) => cells.map(({ key }) => key));
    assert.deepEqual(keys, [["kept"]]);
    assert.equal(overlay.weight, weight);
  });
});
