import assert from "node:assert/strict";
import type { BlockRange } from "../../../src/blocks/types.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import { Overflow } from "../../../src/worker/ufs-load/overflow.ts";
import { blockFileOf, never } from "../tools.ts";

const range = { blockFile: blockFileOf(1), offset: 0, length: 10, ufs: { wholeBytes: 10 } };

function storeOf({ freeBytes = 1000, hasRange = false, isScanned = true }) {
  const space = { capacityBytes: 1000, pinned: new Map() };
  const stripes = { find: () => (hasRange ? {} : undefined) };
  return { space, stripes, uses: { freeBytes }, isScanned } as unknown as BlockStore;
}

/** Returns the index of the neighbor that takes a range from a full owner. */
function offerTo(...stores: BlockStore[]) {
  const neighbors = stores.map((each) => new Overflow(each, undefined));
  const owner = new Overflow(storeOf({ freeBytes: 0 }), {
    owns: () => true,
    ownerOf: () => undefined,
    neighbors: () => [...neighbors.keys()] as WorkerId[],
    absentNeighbors: () => [],
    offer: async (id, offer) => neighbors[id]!.accepts(offer),
  });
  return owner.offer(range as BlockRange, never);
}

describe("a full worker's offer to the others of its host", () => {
  it("goes to the one that has the range, before one that would fetch it again", async () => {
    assert.equal(await offerTo(storeOf({}), storeOf({ freeBytes: 0, hasRange: true })), 1);
  });

  it("otherwise goes to the first with more room", async () => {
    assert.equal(await offerTo(storeOf({ freeBytes: 5 }), storeOf({}), storeOf({})), 1);
  });

  it("skips one that has restarted and does not know its room yet", async () => {
    assert.equal(await offerTo(storeOf({ isScanned: false }), storeOf({})), 1);
  });
});

describe("a worker whose neighbor does not answer", () => {
  const overflowOf = (store: BlockStore) =>
    new Overflow(store, {
      owns: () => true,
      ownerOf: () => 2 as WorkerId,
      neighbors: () => [],
      absentNeighbors: () => [2 as WorkerId],
      offer: () => assert.fail("an offer"),
    });

  it("keeps the neighbor's stripes", async () => {
    const overflow = overflowOf(storeOf({ hasRange: true }));
    assert.equal(await overflow.giveBack([range as BlockRange], never), "absent");
  });

  it("expects its own missing stripes there only if it is nearly full", () => {
    const mayHave = (freeBytes: number) =>
      overflowOf(storeOf({ freeBytes })).mayBeAtAbsentNeighbor(range as BlockRange);
    assert.deepEqual([mayHave(100), mayHave(500)], [true, false]);
  });
});
