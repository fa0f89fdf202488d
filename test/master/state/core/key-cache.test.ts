import assert from "node:assert/strict";
import type { InodeId } from "../../../../src/lib/ids.ts";
import * as keys from "../../../../src/master/state/core/keys.ts";

describe("The cache of the latest directory entry key", () => {
  it("gives a new process the same key for the root's name as any other", async () => {
    const query = "fresh";
    const fresh = (await import(
      `../../../../src/master/state/core/keys.ts?${query}`
    )) as typeof keys;
    keys.edgeKey(1 as InodeId, "other");
    assert.equal(fresh.edgeKey(0 as InodeId, ""), keys.edgeKey(0 as InodeId, ""));
  });
});
