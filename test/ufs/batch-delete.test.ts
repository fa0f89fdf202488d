import assert from "node:assert/strict";
import { deleteConcurrently } from "../../src/ufs/batch-delete.ts";
import { ManualClock, turn } from "../support/manual-clock.ts";

describe("deleteConcurrently", () => {
  /**
   * Deletes four batches on a server that handles one delete at a time, and returns the length of its
   * queue before each one. A lookup would wait behind that queue.
   */
  async function queueLengths(serviceMs: (served: number) => number): Promise<number[]> {
    const clock = new ManualClock();
    const queue: (() => void)[] = [];
    const files = Array.from({ length: 100 }, (_, i) => ({ movedToUnlinkedPath: i % 3 === 0 }));
    const remove = (file: { movedToUnlinkedPath: boolean }) =>
      new Promise<typeof file>((resolve) => queue.push(() => resolve(file)));
    const batches = [1, 2, 3, 4].map(() => deleteConcurrently(files, {}, remove, clock));
    const lengths: number[] = [];
    await turn();
    while (queue.length > 0) {
      clock.advance(serviceMs(lengths.length));
      lengths.push(queue.length);
      queue.shift()!();
      await turn();
    }
    for (const results of await Promise.all(batches)) assert.deepEqual(results, files);
    return lengths;
  }

  it("uses its full concurrency on a fast server", async () => {
    assert.equal(Math.max(...(await queueLengths(() => 5))), 64);
  });

  it("keeps a slow server's queue shorter than the 10 s after which a lookup times out", async () => {
    assert.ok(300 * Math.max(...(await queueLengths(() => 300))) < 10_000);
  });

  it("speeds up again once the server has recovered", async () => {
    const lengths = await queueLengths((served) => (served < 100 ? 1000 : 5));
    assert.equal(lengths[99], 4);
    assert.equal(Math.max(...lengths), 64);
  });
});
