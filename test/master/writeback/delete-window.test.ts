import assert from "node:assert/strict";
import { deletesPerTask, DeleteWindow } from "../../../src/master/writeback/delete-window.ts";

describe("DeleteWindow", () => {
  it("holds deletes only while others will follow", () => {
    const window = new DeleteWindow();
    window.expect(100);
    assert.equal(window.holds(99, 1, false), true);
    assert.equal(window.holds(100, 2, false), false);
    assert.equal(window.holds(101, 1, true), true);
  });

  it("holds no full batch, and no other for more than 4 s", () => {
    const window = new DeleteWindow();
    window.expect(Infinity);
    assert.equal(window.holds(0, deletesPerTask, false), false);
    const held = [0, 3999, 4000, 4001].map((nowMs) => window.holds(nowMs, 1, false));
    assert.deepEqual(held, [true, true, false, true]);
  });
});
