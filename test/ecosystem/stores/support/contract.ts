import assert from "node:assert/strict";
import { capabilitiesOf } from "../../../../src/lib/ufs-capabilities.ts";
import { undefinedOn } from "../../../../src/lib/errors.ts";
import { openUfs } from "../../../../src/ufs/open.ts";
import { describeSweepContract } from "../../../contract/sweep.ts";
import {
  chunksOf,
  describeUfsContract,
  put,
  readWhole,
  type UfsUnderTest,
} from "../../../contract/ufs.ts";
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

    it("destroys nothing for a caller that acts first", async () => {
      const ufs = await open();
      const write = (path: string, expected: string | null) =>
        ufs.write(path, chunksOf("ours"), { size: 4, expected });
      try {
        await ufs.mkdir("d", { mode: 0o700 }, { expected: null });
        const first = await write("d/f", await write("d/f", null));
        await put(ufs, "d/f", "theirs");
        for (const expected of [null, first])
          await assert.rejects(write("d/f", expected), { code: "Conflict" });
        if (!capabilitiesOf(ufs).hasConditionalPut) return;
        await assert.rejects(ufs.mkdir("d", { mode: 0o777 }, { expected: null }), {
          code: "Conflict",
        });
        await ufs.setAttributes("d", { mode: 0o750, hasMarker: true });
        await ufs.mkdir("empty");
        const all = ["d", "empty", "never"].map((path) => ({ path }));
        for (const path of await ufs.deleteDirectories!(all, {}))
          assert.equal(await ufs.stat(path), undefined);
        assert.equal((await ufs.stat("d"))?.mode, 0o750);
        await write("d", null).catch(undefinedOn("Conflict"));
        assert.equal(String(await readWhole(ufs, "d/f")), "theirs");
      } finally {
        await ufs.close();
      }
    });

    describeUfsContract({ open, ...traits });
    describe("sweep", () => describeSweepContract(open));
  });
}
