/** The kernel retries a call only once, so an outdated open must be refused exactly once. */
import assert from "node:assert/strict";
import { unknownThread } from "../../../src/fuse/kernel/caching/cached-names.ts";
import { OpenRetries } from "../../../src/fuse/kernel/open-retries.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { statusOfFile } from "../status.ts";

describe("An open with outdated metadata", () => {
  const file = statusOfFile(7);
  let retries: OpenRetries;
  const arrive = (thread: number) => retries.refusal(thread, file.inode, "movedIndex", () => true);
  const refuse = (thread: number) =>
    assert.rejects(retries.track(thread, file.inode, Promise.reject(new WeirError("Stale", ""))));

  beforeEach(() => {
    retries = new OpenRetries(new ManualClock());
  });

  for (const looksUp of [true, false]) {
    it(`passes only as its own thread's retry, ${looksUp ? "with" : "without"} a lookup`, async () => {
      await refuse(100);
      if (looksUp) retries.found(100, file);
      assert.deepEqual([arrive(100)(9), arrive(101)(9)], [false, true]);
      await retries.track(100, file.inode, Promise.resolve());
      assert.equal(arrive(100)(9), true);
    });
  }

  it("passes for the kernel's NFS server, which does not retry", () => {
    retries = new OpenRetries(new ManualClock(), (thread) => thread === 100);
    assert.deepEqual([arrive(100)(9), arrive(101)(9)], [false, true]);
  });

  describe("from another PID namespace", () => {
    it("is refused again only after a further change", () => {
      assert.deepEqual(
        [9, 9, 10].map((value) => arrive(unknownThread)(value)),
        [true, false, true],
      );
    });

    it("is refused together with all concurrent opens", () => {
      assert.ok([arrive(unknownThread), arrive(unknownThread)].every((refuses) => refuses(9)));
    });

    it("passes as a retry although another thread's open has ended meanwhile", async () => {
      await refuse(unknownThread);
      retries.found(unknownThread, { ...file, movedIndex: 9 });
      retries.end(unknownThread);
      assert.equal(arrive(unknownThread)(9), false);
    });
  });
});
