/** Tests the limits on delaying the write-back of new content. */
import assert from "node:assert/strict";
import type { InodeId } from "../../../src/lib/ids.ts";
import { PersistHolds } from "../../../src/master/writeback/persist-holds.ts";

describe("persist holds", () => {
  it("are limited in number", () => {
    const holds = new PersistHolds();
    const at = { queuedMs: 0, nowMs: 0 };
    const files = Array.from({ length: 5000 }, (_, i) => i as InodeId);
    assert.equal(files.filter((file) => holds.hold(file, 1, at)).length, 256);
    assert.equal(holds.hold(files[0]!, 1, at), true);
    holds.forgetStored({ get: () => undefined, read: () => undefined });
    assert.equal(holds.hold(files[4000]!, 1, at), true);
  });
});
