import assert from "node:assert/strict";
import { chmod, chown, mkdir, type FileHandle, open, stat } from "node:fs/promises";
import { join } from "node:path";
import { mock } from "node:test";
import { TierDirectory } from "../../../src/worker/tiers/directory.ts";
import { withTempDir } from "../../support/temp-dir.ts";

describe("A tier directory", () => {
  it("is private to the worker's user", () =>
    withTempDir(async (path) => {
      await chmod(path, 0o777);
      const tier = await TierDirectory.open(path, "MEM", 1);
      await (await tier.openForPieces(tier.dataPath("1.1"), "w+")).close();
      await tier.close();
      const paths = [path, tier.blockFilesPath, join(path, "nonce"), tier.dataPath("1.1")];
      const modes = await Promise.all(paths.map(async (each) => (await stat(each)).mode & 0o777));
      assert.deepEqual(modes, [0o700, 0o700, 0o600, 0o600]);
    }));

  it("syncs its cluster id in a memory tier too, whose path may be on a disk", () =>
    withTempDir(async (path) => {
      const tier = await TierDirectory.open(path, "MEM", 1);
      const handle = await open(path);
      await handle.close();
      const synced: number[] = [];
      const prototype = Object.getPrototypeOf(handle) as FileHandle;
      const sync = mock.method(prototype, "sync", async function (this: FileHandle) {
        synced.push((await this.stat()).ino);
      });
      await tier.writeText("cluster", "id").finally(() => sync.mock.restore());
      await tier.close();
      for (const each of [join(path, "cluster"), path])
        assert.ok(synced.includes((await stat(each)).ino), `${each} was not synced`);
    }));

  it("is refused if another user created it or, in a shared place, its parent", () =>
    withTempDir(async (shared) => {
      // Only root can give a directory away. Other users test with one that belongs to root.
      let paths = ["/dev/shm"];
      if (process.geteuid?.() === 0) {
        const planted = join(shared, "weir");
        await chmod(shared, 0o1777);
        await mkdir(planted);
        await chown(planted, 15_666, 15_666);
        paths = [planted, join(planted, "worker-1")];
      }
      for (const path of paths)
        await assert.rejects(TierDirectory.open(path, "MEM", 1), /belongs to user/);
    }));
});
