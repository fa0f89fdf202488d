/** Tests that every object store must pass for keys that XML cannot carry unchanged. */
import assert from "node:assert/strict";
import { latin1Of } from "../../src/ufs/paths.ts";
import type { UnderFileSystem } from "../../src/ufs/types.ts";
import type { UfsListEntry } from "../../src/ufs/entries.ts";
import { controlNames } from "../support/control-names.ts";
import { chunksOf, put, readWhole } from "./ufs.ts";

interface Store {
  readonly ufs: UnderFileSystem;
  /** Writes an object below the UFS's root without Weir. */
  readonly putOutside: (key: string, content: string) => Promise<unknown>;
}

/**
 * `open` returns an empty UFS, which the tests close. `listable` are the names that the server can
 * list when they are stored unchanged.
 */
export function describeControlKeys(open: () => Promise<Store>, listable = controlNames): void {
  describe("keys with control characters", () => {
    let ufs: UnderFileSystem;
    let putOutside: Store["putOutside"];
    beforeEach(async () => ({ ufs, putOutside } = await open()));
    afterEach(() => ufs.close());

    async function list(path: string, limit: number, after?: string): Promise<UfsListEntry[]> {
      const page = await ufs.list(path, { limit, after });
      return [...page.entries, ...(page.last ? [] : await list(path, limit, page.after))];
    }

    for (const writer of ["Weir", "another program"]) {
      it(`are listed, copied, renamed and deleted if ${writer} wrote them`, async () => {
        const names = writer === "Weir" ? controlNames : listable;
        for (const name of names) {
          const key = `a/${name}`;
          await (writer === "Weir" ? put(ufs, latin1Of(key), name) : putOutside(key, name));
        }
        await ufs.rename("a", "b\r\x01", { of: "directory" });
        await ufs.rename("b\r\x01", "c", { of: "directory" });
        assert.deepEqual(
          (await list("", 9)).map(({ name }) => name),
          ["c"],
        );
        const contents: string[] = [];
        for (const { name } of await list("c", 1)) {
          await ufs.rename(`c/${name}`, `d/${name}`, { of: "file" });
          await ufs.setAttributes(`d/${name}`, { mode: 0o600 });
          contents.push(String(await readWhole(ufs, `d/${name}`)));
        }
        assert.deepEqual(contents.sort(), names.toSorted());
        const files = (await list("d", 99)).map((each) => ({ ...each, path: `d/${each.name}` }));
        assert.deepEqual(
          await ufs.deleteFiles(files, {}),
          names.map(() => ({ movedToUnlinkedPath: false })),
        );
        assert.deepEqual(await list("", 9), []);
      });
    }

    it("are listed completely when one page takes several requests", async () => {
      const names = [".weir-tmp-1", ".weir-tmp-2", ".weir-tmp-3", "a", "b"];
      for (const directory of listable) {
        for (const name of names) await putOutside(`${directory}/${name}`, "x");
      }
      const counts: number[] = [];
      for (const { name } of await list("", 2)) counts.push((await list(name, 1)).length);
      assert.deepEqual(
        counts,
        listable.map(() => 2),
      );
    });

    it("are uploaded and copied in parts", async () => {
      const size = 17 * 1024 ** 2;
      await ufs.write("a\x01\r", chunksOf(Buffer.alloc(size, 1)), { size });
      await ufs.rename("a\x01\r", "b\x01\r", { of: "file" });
      assert.equal((await ufs.stat("b\x01\r"))?.size, size);
      await ufs.delete("b\x01\r", { of: "file" });
      assert.deepEqual(await list("", 9), []);
    });
  });
}
