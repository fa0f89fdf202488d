import assert from "node:assert/strict";
import type { Allotment, ShareUse } from "../../src/rpc/protocol/types/cache-shares.ts";
import { type Claim, noUse, ShareTree } from "../../src/rpc/share-tree.ts";

describe("the shares of one worker", () => {
  const share = (id: number, minBytes: number, parent = 0, limit?: number): Allotment => ({
    id,
    parent,
    minBytes,
    max:
      limit === undefined
        ? undefined
        : {
            bytes: limit,
            pinnedBytes: limit,
            copyBytes: 0,
            loadBytes: limit,
            spareBytes: 0,
            exceeded: [],
          },
  });
  const treeOf = (shares: Allotment[], uses: Record<number, Partial<ShareUse>>) =>
    new ShareTree(shares, (id) => ({ ...noUse, ...uses[id] }));

  /** Returns the shares of all victims, if each file has 10 bytes. */
  function orderOf(tree: ShareTree, counts: Record<number, number>, claim?: Claim): string {
    const filesOf = (id: number) =>
      Array.from({ length: counts[id] ?? 0 }, () => ({ id, bytes: 10 })).values();
    return Array.from(tree.victims(filesOf, claim), ({ id }) => id).join("");
  }

  it("evict from whoever is furthest over the minimum, and nothing below it", () => {
    const uses = { 0: { bytes: 10 }, 1: { bytes: 71 }, 2: { bytes: 45 }, 3: { bytes: 20 } };
    const tree = treeOf([share(1, 50), share(2, 10), share(3, 20)], uses);
    const counts = { 0: 1, 1: 7, 2: 4, 3: 2 };
    assert.equal(orderOf(tree, counts), "22121021");
    assert.equal(orderOf(tree, counts, { isForced: true }).length, 14);
  });

  it("protect nested data by any minimum around it, even if a sibling has nothing to give", () => {
    const shares = [share(1, 30), share(2, 20, 1), share(3, 0, 1), share(4, 50), share(5, 0, 4)];
    const uses = { 2: { bytes: 20 }, 3: { bytes: 90, dirtyBytes: 80 }, 5: { bytes: 50 } };
    assert.equal(orderOf(treeOf(shares, uses), { 2: 2, 3: 1, 5: 5 }), "3");
  });

  it("let a share at its maximum replace its own data, although its minimum is as high", () => {
    const tree = treeOf([share(1, 20, 0, 20)], { 0: { bytes: 50 }, 1: { bytes: 20 } });
    assert.equal(orderOf(tree, { 0: 5, 1: 2 }, { within: 1, claimant: 1 }), "11");
  });

  it("give pins neither more than a maximum around them, nor what others use of a minimum", () => {
    const shares = [share(1, 0, 0, 40), share(2, 0, 1), share(3, 60)];
    const tree = treeOf(shares, { 1: { bytes: 15, pinnedBytes: 15 }, 3: { bytes: 70 } });
    assert.deepEqual([tree.pinRoomOf(2, 1000), tree.pinRoomOf(2, 75)], [25, 15]);
    assert.equal(tree.pinRoomOf(3, 75), 75);
  });

  it("give a load the room that it would have before it evicts its own files", () => {
    const shares = [share(1, 20), share(2, 40), share(3, 0, 0, 5)];
    const roomsAt = (bytes: number) =>
      [1, 3].map((id) => treeOf(shares, { 2: { bytes } }).loadRoomOf(id, 100));
    assert.deepEqual(roomsAt(10), [90, 5]);
    assert.deepEqual(roomsAt(100), [40, 5]);
  });
});
