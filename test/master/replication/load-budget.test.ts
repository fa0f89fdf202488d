import assert from "node:assert/strict";
import type { InodeId, WorkerId } from "../../../src/lib/ids.ts";
import { LoadBudget } from "../../../src/master/replication/load-budget.ts";

describe("A load's budget in a share whose maximum leaves two workers 6 and 15", () => {
  /** Returns which of the claims, each a worker and a size, succeed. */
  function claim(freeBytes: number, ...claims: [worker: 0 | 1, bytes: number][]): boolean[] {
    const shares = {
      of: () => 7,
      loadRoomOn: (worker: WorkerId, _: number, { isFree } = { isFree: false }) =>
        isFree ? 100 : [6, 15][worker]!,
      freeBytesIn: () => freeBytes,
    };
    const budget = new LoadBudget({ roomOn: () => 100, shares }, 1 as InodeId, []);
    return claims.map(([worker, bytes], i) =>
      budget.claim(i as InodeId, worker as WorkerId, bytes),
    );
  }

  it("uses the free space on either worker", () => {
    assert.deepEqual(claim(21, [0, 8], [0, 8], [1, 8], [1, 5]), [true, true, false, true]);
  });

  it("replaces older data only within each worker's part", () => {
    assert.deepEqual(claim(0, [0, 8], [1, 8], [1, 8], [0, 6]), [false, true, false, true]);
  });

  it("replaces nothing once it has borrowed, because that would evict the borrowed file", () => {
    assert.deepEqual(claim(10, [0, 8], [1, 8]), [true, false]);
  });
});
