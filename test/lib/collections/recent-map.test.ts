import assert from "node:assert/strict";
import fc from "fast-check";
import { RecentMap } from "../../../src/lib/collections/recent-map.ts";

describe("A map of what is recent", () => {
  const capacity = 16;

  it("has what a Map has, but for what it has told to be dropped, and never more than its capacity", () => {
    const keys = fc.nat({ max: 3 * capacity });
    const steps = fc.array(fc.tuple(keys, fc.nat({ max: 3 })), { size: "large" });
    fc.assert(
      fc.property(steps, (all) => {
        const model = new Map<number, { key: number }>();
        const map = new RecentMap<number, { key: number }>(capacity, (value) => {
          assert.equal(model.get(value.key), value);
          model.delete(value.key);
        });
        for (const [key, chance] of all) {
          const value = { key };
          for (const each of [model, map]) {
            if (chance === 0) each.delete(key);
            else each.set(key, value);
          }
          assert.ok(model.size <= capacity);
          for (let at = 0; at <= 3 * capacity; at++) assert.equal(map.get(at), model.get(at));
        }
      }),
    );
  });

  it("keeps what is set again and again, however many others come", () => {
    const map = new RecentMap<number, string>(capacity, (value) => assert.equal(value, "other"));
    for (let key = 1; key < 10 * capacity; key++) {
      map.delete(0);
      map.set(0, "busy");
      map.set(key, "other");
    }
    assert.deepEqual([map.get(0), map.get(1)], ["busy", undefined]);
  });
});
