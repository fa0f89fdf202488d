import assert from "node:assert/strict";
import { systemClock } from "../../../src/lib/clock.ts";
import type { MasterParts } from "../../../src/master/handlers/context.ts";
import { untilClosed } from "../../../src/master/handlers/overwritten-files.ts";
import { statusOfFile } from "../../fuse/status.ts";

describe("A read that waits for the close of an overwrite", () => {
  it("stops looking when its call is cancelled, instead of blocking the event loop", async () => {
    let looks = 0;
    const read = () => {
      looks++;
      return { unfinished: { previous: { flushedAt: { sec: Date.now() / 1000, nsec: 0 } } } };
    };
    const parts = { metastore: { read }, clock: systemClock } as unknown as MasterParts;
    await untilClosed(parts, [{ ...statusOfFile(7), draft: "overwrite" }], AbortSignal.abort());
    assert.equal(looks, 1);
  });
});
