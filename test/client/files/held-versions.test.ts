import assert from "node:assert/strict";
import { HeldVersions } from "../../../src/client/files/held-versions.ts";
import type { OpenFile } from "../../../src/client/files/open-file.ts";
import { SharedFile } from "../../../src/client/files/shared-file.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

describe("refreshing an open file that has changed", () => {
  it("is retried while the masters are unavailable, until the client is closed", async () => {
    const clock = new ManualClock();
    const file = new SharedFile(7 as InodeId);
    file.handles.add({} as OpenFile);
    let looks = 0;
    const held = new HeldVersions({
      clock,
      logger: silentLogger,
      files: new Map([[file.inode, file]]),
      session: { mutate: () => assert.fail("nothing is to be held") },
      fetchStatus: () => Promise.reject(new WeirError("Unavailable", `Cannot look ${++looks}`)),
    });
    const pass = async (seconds: number) => {
      for (let i = 0; i < seconds; i++) {
        clock.advance(1000);
        await turn();
      }
    };
    held.changed(file);
    await pass(3);
    assert.equal(looks, 3);
    held.close();
    held.changed(file);
    await pass(3);
    assert.equal(looks, 3);
  });
});
