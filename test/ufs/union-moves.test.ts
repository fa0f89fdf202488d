import assert from "node:assert/strict";
import { put } from "../contract/ufs.ts";
import { atEveryCut, orders, text } from "./watched-union.ts";

for (const order of orders) {
  describe(`moves in a union of ${order.join(", ")}`, () => {
    it("show the file in the place of what it replaced, wherever they were cut short", () =>
      atEveryCut(order, async ({ store, cold }, retried) => {
        await put(cold, "f", "old");
        await put(cold, "tmp", "new");
        await retried((union) => union.rename("tmp", "f", { of: "file" }));
        assert.equal(await text(store, "f"), "new");
        assert.equal(await cold.stat("tmp"), undefined);
      }));
  });
}
