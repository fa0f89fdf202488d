import assert from "node:assert/strict";
import type { LineageId } from "../../../src/lib/ids.ts";
import { prefersDisk } from "../../../src/rpc/protocol/durability.ts";

const mib = 1024 ** 2;

describe("a write that bypasses memory tiers", () => {
  const file = { writeType: "ASYNC_THROUGH", lineageId: undefined } as const;

  it("has 8 MiB, or 1 MiB if it is certain to be synced", () => {
    const sizes = [mib - 1, mib, 8 * mib - 1, 8 * mib];
    const bypassing = (willSync: boolean) =>
      sizes.filter((bytes) => prefersDisk(file, bytes, { willSync }));
    assert.deepEqual(bypassing(false), [8 * mib]);
    assert.deepEqual(bypassing(true), sizes.slice(1));
  });

  it("is never one of a MUST_CACHE file or a job's output", () => {
    for (const kind of [{ writeType: "MUST_CACHE" as const }, { lineageId: 1 as LineageId }]) {
      assert.equal(prefersDisk({ ...file, ...kind }, 1024 * mib, { willSync: true }), false);
    }
  });
});
