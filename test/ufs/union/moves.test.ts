import assert from "node:assert/strict";
import { hasCode } from "../../../src/lib/errors.ts";
import { chunksOf, put } from "../../contract/ufs.ts";
import { atEveryCut, orders, text, withUnion } from "./watched-union.ts";

for (const order of orders) {
  describe(`moves in a union of ${order.join(", ")}`, () => {
    it("show the file in place of the replaced one after any interruption [slow]", () =>
      atEveryCut(order, async ({ ufs, cold }, retried) => {
        await put(cold, "f", "old");
        await put(cold, "tmp", "new");
        await retried((union) => union.rename("tmp", "f", { of: "file" }));
        assert.equal(await text(ufs, "f"), "new");
        assert.equal(await cold.stat("tmp"), undefined);
      }));

    it("move files across layers out of a recreated directory [slow]", () =>
      atEveryCut(order, async ({ ufs, cold }, retried) => {
        const down = { from: "hot", to: "cold" };
        await put(ufs, "logs/x", "x");
        await ufs.relocate("logs/x", down);
        await ufs.delete("logs/x", { of: "file" });
        await retried((union) => union.delete("logs", { of: "emptyDirectory" }));
        await ufs.mkdir("logs");
        const paths = ["logs/y", "logs/z"];
        for (const path of paths) await put(ufs, path, path);
        await Promise.all(paths.map((path) => ufs.relocate(path, down)));
        for (const path of paths) {
          assert.deepEqual([await text(ufs, path), await text(cold, path)], [path, path]);
        }
      }));

    it("leave all files of a directory readable where they were, up to the last step [slow]", () =>
      withUnion(order, async ({ ufs, hot, cold, archive, watched }) => {
        const places = { a: hot, b: cold, c: archive, "sub/d": cold, "sub/e": archive };
        const known = new Map<string, string>();
        for (const [name, layer] of Object.entries(places)) {
          await put(layer, `d/${name}`, name);
          known.set(name, (await ufs.stat(`d/${name}`))!.fingerprint);
        }
        const readAll = async (directory: string) => {
          for (const [name, fingerprint] of known) {
            assert.equal(await text(ufs, `${directory}/${name}`, fingerprint), name);
          }
        };
        await watched(() => readAll("d")).rename("d", "e", { of: "directory" });
        await readAll("e");
        assert.equal(await cold.stat("d"), undefined);
        assert.match(await ufs.relocate("e/sub/e", { from: "hot", to: "cold" }), /^cold:/);
      }));

    it("keep a directory private that another layer has with a wider mode", () =>
      withUnion(order, async ({ ufs, hot, cold }) => {
        for (const name of ["migrated", "renamed"]) {
          await cold.mkdir(name, { mode: 0o700 });
          await hot.mkdir(name, { mode: 0o755 });
          await put(cold, `${name}/sub/f`, "secret");
        }
        await ufs.relocate("migrated/sub/f", { from: "cold", to: "hot" });
        assert.equal((await hot.stat("migrated"))!.mode, 0o700);
        await ufs.rename("renamed", "e", { of: "directory" });
        assert.equal((await ufs.stat("e"))!.mode, 0o700);
      }));

    it("include files added to the directory externally during the move", () =>
      withUnion(order, async ({ ufs, hot, cold, watched }) => {
        await put(cold, "d/b", "b");
        let late: string | undefined;
        await watched(async () => {
          if ((await hot.stat("d/b")) !== undefined) late ??= await put(cold, "d/a", "late");
        }).rename("d", "e", { of: "directory" });
        assert.equal(await text(ufs, "e/a"), "late");
      }));

    it("preserve the fingerprints of a directory's files after any interruption [slow]", () =>
      atEveryCut(order, async ({ ufs, cold }, retried) => {
        const known = `cold:${await put(cold, "d/f", "content")}`;
        await retried((union) => union.rename("d", "e", { of: "directory" }));
        assert.equal(await text(ufs, "e/f", known), "content");
      }));

    it("preserve a file's fingerprint when its time changes, for that file only [slow]", () =>
      atEveryCut(order, async ({ ufs, hot, cold }, retried) => {
        const known = `cold:${await put(cold, "d/f", "content")}`;
        const replaced = `cold:${await put(cold, "d/g", "content")}`;
        await ufs.rename("d", "e", { of: "directory" });
        const touch = { mtime: { sec: 5, nsec: 123_456_789 } };
        await retried((union) => union.setAttributes("e/f", touch));
        assert.equal(await text(ufs, "e/f", known), "content");
        await ufs.delete("e/f", { of: "file", fingerprint: known });
        assert.equal(await ufs.stat("e/f"), undefined);
        await ufs.setAttributes("e/g", touch);
        await put(hot, "e/g", "another");
        await ufs.setAttributes("e/g", touch);
        await assert.rejects(text(ufs, "e/g", replaced), (e) => hasCode(e, "NotFound"));
      }));

    it("keep a replaced file readable by its fingerprint until it is released [slow]", () =>
      atEveryCut(order, async ({ ufs, cold }, retried) => {
        const keeps = `cold:${await put(cold, "d/f", "old")}`;
        await ufs.rename("d", "e", { of: "directory" });
        await ufs.setAttributes("e/f", { mode: 0o600 });
        await retried(async (union) => {
          const appended = `${await text(union, "e/f", keeps)}new`;
          await union.write("e/f", chunksOf(appended), { size: 6, keeps });
        });
        assert.equal(await text(ufs, "e/f"), "oldnew");
        await ufs.forgetReplaced("e/f", keeps);
        await assert.rejects(text(ufs, "e/f", keeps), (e) => hasCode(e, "NotFound"));
      }));
  });
}
