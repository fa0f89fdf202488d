import assert from "node:assert/strict";
import { dropOldest } from "../../../src/lib/collections/drop-oldest.ts";

describe("a map that is kept within its capacity", () => {
  it("loses what was set longest ago, several at once, and tells of each", () => {
    const map = new Map<number, string>();
    const dropped: number[] = [];
    for (let i = 0; i < 100; i++) {
      map.set(i, "");
      const before = map.size;
      dropOldest(map, 16, (key) => dropped.push(key));
      assert.equal(map.size, before <= 16 ? before : 14);
    }
    assert.deepEqual(
      [...dropped, ...map.keys()],
      Array.from({ length: 100 }, (_, i) => i),
    );
  });

  it("of one entry keeps the last", () => {
    const map = new Map([["a", 1]]);
    map.set("b", 2);
    dropOldest(map, 1);
    assert.deepEqual([...map.keys()], ["b"]);
  });
});
