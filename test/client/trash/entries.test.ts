import assert from "node:assert/strict";
import { Readable } from "node:stream";
import * as fc from "fast-check";
import { entriesOf, entryWithId, lastDeletionOf } from "../../../src/client/trash/entries.ts";
import { scanEntries } from "../../../src/client/trash/scan.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import type { TrashItem } from "../../../src/rpc/protocol/trash.ts";

/** Builds items from paths in the order of deletion. A trailing slash marks a directory. */
function deleted(...all: [path: string, sec: number, more?: Partial<TrashItem>][]): TrashItem[] {
  const inodes = new Map<string, InodeId>();
  const inodeOf = (path: string) =>
    inodes.get(path) ?? inodes.set(path, (inodes.size + 1) as InodeId).get(path)!;
  return all.map(([given, sec, more], i) => {
    const path = given.replace(/\/$/, "");
    return {
      path,
      id: i + 1,
      inode: inodeOf(path),
      parent: inodeOf(path.slice(0, path.lastIndexOf("/"))),
      kind: given.endsWith("/") ? "directory" : "file",
      size: 0,
      uid: 7,
      deletedAt: { sec, nsec: 0 },
      treeOp: undefined,
      remainingMs: 1,
      ...more,
    };
  });
}

const restored = (items: TrashItem[], isDirectory = false) =>
  lastDeletionOf(entriesOf(items), "/d", isDirectory)
    .flatMap((entry) => entry.items.map(({ id }) => id))
    .sort();

describe("The entries of the trash", () => {
  it("are the same in a scan as in memory", async () => {
    const deletion = fc.tuple(
      fc.constantFrom("/d/", "/d/a", "/d/é", "/d/e/", "/d/e/a", "/d/e/b", "/f"),
      fc.constantFrom(0, 1, 100),
      fc.record({ uid: fc.constantFrom(7, 7, 8), id: fc.nat(20) }),
    );
    const idsOf = (items: Iterable<TrashItem>) =>
      Array.from(items, ({ path, id }) => `${path} ${id}`).sort();
    const isSame = fc.property(fc.array(deletion, { size: "medium" }), async (all) => {
      const items = deleted(...all);
      const scanned = [];
      for await (const each of scanEntries(Readable.from(items)))
        scanned.push([idsOf([each.top]), idsOf(each.items)]);
      const entries = entriesOf(items).map((each) => [idsOf([each.top]), idsOf(each.items)]);
      assert.deepEqual(scanned, entries);
    });
    await fc.assert(isSame, { seed: 1, numRuns: 50 });
  });

  it("join a tree that was deleted name by name, without what was deleted long before", () => {
    const items = deleted(["/d/old", 0], ["/d/e/a", 500], ["/d/e/", 540], ["/d/", 580]);
    assert.deepEqual(restored(items), [2, 3, 4]);
    assert.equal(entriesOf(items).length, 2);
  });

  it("keep the last of two deletions of a name, and omit those of other users", () => {
    const items = deleted(["/d/a", 0], ["/d/b", 1, { uid: 8 }], ["/d/a", 2], ["/d/", 3]);
    assert.deepEqual(restored(items), [3, 4]);
  });

  it("are chosen one at a time, even if they share an id", () => {
    const entries = entriesOf(deleted(["/d/a", 0, { id: 5 }], ["/d/b", 0, { id: 5 }]));
    assert.throws(() => entryWithId(entries, "/d", 5), { code: "InvalidArgument" });
    assert.deepEqual(
      entryWithId(entries, "/d/b", 5).map(({ top }) => top.path),
      ["/d/b"],
    );
  });

  it("follow a recursive removal exactly, however slow it was", () => {
    const treeOp = 5;
    const items = deleted(["/d/old", 0], ["/d/a", 1, { treeOp }], ["/d/", 900, { treeOp }]);
    assert.deepEqual(restored(items), [2, 3]);
  });

  it("join a file with the prefixes that its deletion has pruned", () => {
    const same = { id: 1 };
    const items = deleted(["/d/e/a", 0, same], ["/d/e/", 0, same], ["/d/", 0, same]);
    assert.equal(entriesOf(items).length, 1);
  });

  it("offer the last series below a directory that exists", () => {
    const items = deleted(["/d/", 0], ["/d/old", 100], ["/d/a", 500], ["/d/b", 501]);
    assert.deepEqual(restored(items, true), [3, 4]);
    assert.deepEqual(restored(items, false), [1]);
  });
});
