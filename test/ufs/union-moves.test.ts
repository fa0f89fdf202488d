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

    it("take files to another layer out of a directory that was removed and made again", () =>
      atEveryCut(order, async ({ store, cold }, retried) => {
        const down = { from: "hot", to: "cold" };
        await put(store, "logs/x", "x");
        await store.relocate("logs/x", down);
        await store.delete("logs/x", { of: "file" });
        await retried((union) => union.delete("logs", { of: "emptyDirectory" }));
        await store.mkdir("logs");
        const paths = ["logs/y", "logs/z"];
        for (const path of paths) await put(store, path, path);
        await Promise.all(paths.map((path) => store.relocate(path, down)));
        for (const path of paths) {
          assert.deepEqual([await text(store, path), await text(cold, path)], [path, path]);
        }
      }));
  });
}
