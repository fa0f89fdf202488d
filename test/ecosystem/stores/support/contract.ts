import assert from "node:assert/strict";
import { openUfs } from "../../../../src/ufs/open.ts";
import { describeSweepContract } from "../../../contract/sweep.ts";
import { describeUfsContract, type UfsUnderTest } from "../../../contract/ufs.ts";
import type { TestBucket, TestStore } from "./store.ts";

/** Defines the contract tests, each on a prefix of its own. */
export function describeContract(
  store: () => TestStore,
  traits: Omit<UfsUnderTest, "open"> = {},
): void {
  describe("UFS contract", function () {
    this.timeout(180_000);
    let bucket: TestBucket;
    let opened = 0;
    before(async () => {
      bucket = await store().createBucket();
    });
    after("no delete marker hides nothing", async () => {
      assert.deepEqual((await bucket.needlessMarkers?.()) ?? [], []);
    });

    async function open() {
      const { uri, options } = bucket.target();
      const prefix = `run-${opened++}/below`;
      await bucket.mkdir?.(prefix);
      return openUfs({ uri: `${uri}/${prefix}`, options, readOnly: false });
    }

    describeUfsContract({ open, ...traits });
    describe("sweep", () => describeSweepContract(open));
  });
}
