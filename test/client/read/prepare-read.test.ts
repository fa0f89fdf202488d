import assert from "node:assert/strict";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { layoutInStore, readerOf } from "../reader-of.ts";

describe("a reader that prepares its first read", () => {
  const [near, far] = [1, 2] as [WorkerId, WorkerId];

  /** Returns the workers that were asked for a lease. `lease` supplies their response. */
  async function prepare(locations: readonly WorkerId[], lease: () => Promise<undefined>) {
    const asked: WorkerId[] = [];
    const local = {
      sharesNow: (worker: WorkerId) => worker === near,
      open: (_: unknown, workers: readonly WorkerId[]) => {
        asked.push(...workers);
        return lease();
      },
    };
    const layout = layoutInStore({ size: 100, blockSizeBytes: 4096, fingerprint: "a", locations });
    const blocks = { read: () => assert.fail("nothing is to be fetched") };
    await readerOf({ ...layout, ufs: undefined }, blocks, [near, far], { local }).prepareRead();
    return asked;
  }

  it("contacts only co-located workers that have the dirty data", async () => {
    const refuse = async () => undefined;
    assert.deepEqual(await prepare([far, near], refuse), [near]);
    assert.deepEqual(await prepare([far], refuse), []);
    assert.deepEqual(await prepare([], refuse), []);
  });

  it("is not blocked by an unresponsive or failing worker", async () => {
    await prepare([near], () => new Promise(() => undefined));
    await prepare([near], () => Promise.reject(new Error("it is away")));
  });
});
