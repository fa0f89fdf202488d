/** Tests the limits on delaying the write-back of new content. */
import assert from "node:assert/strict";
import type { InodeId } from "../../../src/lib/ids.ts";
import { PersistDelays } from "../../../src/master/writeback/persist-delays.ts";

describe("persist holds", () => {
  it("are limited in number", () => {
    const delays = new PersistDelays();
    const at = { queuedMs: 0, nowMs: 0 };
    const files = Array.from({ length: 5000 }, (_, i) => i as InodeId);
    assert.equal(files.filter((file) => delays.delay(file, 1, at)).length, 256);
    assert.equal(delays.delay(files[0]!, 1, at), true);
    delays.forgetStored({ get: () => undefined, read: () => undefined });
    assert.equal(delays.delay(files[4000]!, 1, at), true);
  });
});
