import assert from "node:assert/strict";
import { chmod, chown, mkdir, readdir, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { InodeId } from "../../../src/lib/ids.ts";
import {
  stagingDirectory,
  stagingPath,
  unlinkedDirectory,
  unlinkedPath,
} from "../../../src/lib/reserved-names.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { put } from "../../contract/ufs.ts";
import { withTempDir } from "../../support/temp-dir.ts";

describe("A hidden directory that a recursive chmod has opened to a group", () => {
  it("is closed and used again", () =>
    withTempDir(async (root) => {
      const ufs = await openUfs({ uri: `file://${root}`, readOnly: false, options: {} });
      await mkdir(join(root, stagingDirectory));
      await chmod(join(root, stagingDirectory), 0o770);
      await put(ufs, stagingPath(crypto.randomUUID(), "cluster"), "private");
      assert.equal((await stat(join(root, stagingDirectory))).mode & 0o777, 0o700);
    }));
});

describe("A hidden directory that a user has put in a local UFS [needs: root]", () => {
  const unlinked = { path: unlinkedPath(7 as InodeId, "cluster"), must: false };
  const plantings: Record<string, (path: string) => Promise<void>> = {
    "of that user": (path) => mkdir(path, 0o700).then(() => chown(path, 21_002, 21_002)),
    // Whoever may write to the root can rename such a directory.
    "of root that is open to all": (path) => mkdir(path).then(() => chmod(path, 0o777)),
    "of root that is open to a group": (path) => mkdir(path).then(() => chmod(path, 0o775)),
    "of root that all may read": (path) => mkdir(path).then(() => chmod(path, 0o755)),
  };

  for (const [title, plant] of Object.entries(plantings)) {
    const withPlanted = (name: string, use: (ufs: UnderFileSystem) => Promise<void>) =>
      withTempDir(async (root) => {
        await plant(join(root, name));
        await writeFile(join(root, name, "7"), "planted");
        await chown(join(root, name, "7"), 21_002, 21_002);
        await use(await openUfs({ uri: `file://${root}`, readOnly: false, options: {} }));
        assert.deepEqual(await readdir(join(root, name)), ["7"]);
      });

    it(`receives no deleted files: one ${title}`, () =>
      withPlanted(unlinkedDirectory, async (ufs) => {
        const other = { path: unlinkedPath(8 as InodeId, "cluster"), must: false };
        for (const name of ["a", "b", "c", "d"]) await put(ufs, name, "private");
        await ufs.delete("a", { of: "file", unlinked: other });
        await ufs.rename("b", "c", { of: "file", unlinked: other });
        assert.deepEqual(await ufs.delete("c", { of: "file", unlinked }), {
          movedToUnlinkedPath: false,
        });
        assert.deepEqual(await ufs.deleteFiles([{ path: "d", unlinked }], {}), [
          { movedToUnlinkedPath: false },
        ]);
        assert.deepEqual((await ufs.list("", { limit: 9 })).entries, []);
      }));

    it(`receives no spilled data: one ${title}`, () =>
      withPlanted(stagingDirectory, (ufs) =>
        assert.rejects(put(ufs, stagingPath(crypto.randomUUID(), "cluster"), "private"), {
          code: "PermissionDenied",
        }),
      ));
  }
});
