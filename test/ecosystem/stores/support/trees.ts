/** Tests the recursive listings of an object store. */
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import pMap from "p-map";
import { isRecordedSecond } from "../../../../src/lib/s3-limits.ts";
import { openUfs } from "../../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../../src/ufs/types.ts";
import { chunksOf } from "../../../contract/ufs.ts";
import type { TestBucket, TestStore } from "./store.ts";

/** `updatesInPlace` means that a change of an object's metadata leaves its time as it is. */
export function describeTrees(store: () => TestStore, { updatesInPlace = false } = {}): void {
  describe("a listing of a tree", function () {
    this.timeout(300_000);
    let bucket: TestBucket;
    let ufs: UnderFileSystem;
    before(async () => {
      bucket = await store().createBucket();
      ufs = await openUfs({ ...bucket.target(), readOnly: false });
    });
    after(() => ufs?.close());

    const listed = async (top: string, path = top, markerSec?: number) =>
      (await ufs.listTree!(top, { directories: [{ path, markerSec }], maxPages: 1 }))![0]!;

    it("shows each directory as its own listing does", async () => {
      for (const path of ["a", "a/empty"]) await ufs.mkdir(path, { mode: 0o755 });
      for (const key of ["a/f", "a-b", "a/prefix/é"]) await bucket.put(key, "text");
      await ufs.symlink("a/link", "f");
      for (const path of ["", "a", "a/empty", "a/prefix"]) {
        const [inTree, alone] = [await listed("", path), await ufs.list(path, { limit: 100 })];
        assert.deepEqual(new Set(inTree.entries), new Set(alone.entries));
        assert.equal(inTree.hasMarker, alone.hasMarker);
      }
    });

    it("reads a known marker again only after a change of its metadata", async () => {
      await ufs.mkdir("m", { mode: 0o755 });
      const { markerSec } = (await ufs.stat("m"))!;
      assert.equal((await listed("m", "m", markerSec)).self !== undefined, updatesInPlace);
      // The store's times have whole seconds.
      await sleep(1100);
      await ufs.setAttributes("m", { mode: 0o700 });
      assert.equal((await listed("m", "m", markerSec)).self?.mode, 0o700);
    });

    it("shows the times that writes have reported", async () => {
      const times: number[] = [];
      const control = { expected: null, onWritten: (sec: number) => void times.push(sec) };
      await ufs.mkdir("w", { mode: 0o755 }, control);
      await ufs.write("w/f", chunksOf("text"), { ...control, size: 4 });
      const { self, entries } = await listed("w", "w", times[0]);
      assert.equal(self !== undefined, updatesInPlace);
      assert.ok(isRecordedSecond(times.at(-1), entries[0]!.writtenSec!));
    });

    it("continues a directory on the next page, but not beyond the limit", async () => {
      const keys = Array.from({ length: 1002 }, (_, i) => `large/${"de"[i % 2]}/${i}`);
      await pMap(keys, (key) => bucket.put(key, "x"), { concurrency: 8 });
      const directories = ["large/d", "large/e", "large/missing"].map((path) => ({ path }));
      const tree = await ufs.listTree!("large", { directories, maxPages: 2 });
      const found = tree!.flatMap(({ path, entries }) =>
        entries.map(({ name }) => `${path}/${name}`),
      );
      assert.deepEqual([tree!.length, found.sort()], [2, keys.sort()]);
      assert.equal(await ufs.listTree!("large", { directories, maxPages: 1 }), undefined);
    });
  });
}
