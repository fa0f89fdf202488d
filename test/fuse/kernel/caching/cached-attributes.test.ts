import assert from "node:assert/strict";
import { CachedAttributes } from "../../../../src/fuse/kernel/caching/cached-attributes.ts";
import { collectInto, SavedState } from "../../../../src/fuse/saved-state.ts";
import { ManualClock, turn } from "../../../support/manual-clock.ts";
import { statusOfFile } from "../../status.ts";

describe("file attributes in the kernel's cache", () => {
  const status = statusOfFile(7);
  /** This mount wrote version 2. */
  const files = {
    keepUnchanged: () => 500,
    keepName: () => 0,
    keepAbsent: () => 0,
    isOwn: (_inode: number, _from: number, to: number) => to === 2,
  };
  const clock = new ManualClock();
  const make = (state = new SavedState()) => new CachedAttributes(files, 1000, clock, state);

  it("are outdated by another client's version until they are refreshed", () => {
    const cached = make();
    const isOutdated = (version: number) => cached.isOutdated(status.inode, version);
    assert.equal(cached.grant(status), 500);
    assert.deepEqual([1, 2, 3].map(isOutdated), [false, false, true]);
    cached.grant(statusOfFile(7, 3));
    assert.equal(isOutdated(3), false);
  });

  it("expire before the next process serves the mount", async () => {
    const entries = new Map<string, string>();
    const ttlMs = make(new SavedState([], collectInto(entries))).grant(status);
    const expired = make(new SavedState([...entries])).untilInheritedExpire();
    const hasExpired = () => Promise.race([expired.then(() => true), turn().then(() => false)]);
    clock.advance(ttlMs);
    assert.equal(await hasExpired(), false);
    clock.advance(ttlMs);
    assert.equal(await hasExpired(), true);
  });

  it("never include a set-id bit", () => {
    assert.equal(make().grant({ ...status, mode: 0o4755 }), 0);
  });
});
