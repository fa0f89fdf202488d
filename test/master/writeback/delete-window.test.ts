import assert from "node:assert/strict";
import { deletesPerTask, DeleteWindow } from "../../../src/master/writeback/delete-window.ts";

const ready = (count: number) => ({ count, maxWaitMs: 4000 });

describe("DeleteWindow", () => {
  it("holds deletes only while others will follow", () => {
    const window = new DeleteWindow();
    window.expect(100);
    assert.equal(window.delays(99, ready(1), false), true);
    assert.equal(window.delays(100, ready(2), false), false);
    assert.equal(window.delays(101, ready(1), true), true);
  });

  it("holds no full batch, and no other beyond the limit", () => {
    const window = new DeleteWindow();
    window.expect(Infinity);
    assert.equal(window.delays(0, ready(deletesPerTask), false), false);
    const held = [0, 3999, 4000, 4001].map((nowMs) => window.delays(nowMs, ready(1), false));
    assert.deepEqual(held, [true, true, false, true]);
  });
});
