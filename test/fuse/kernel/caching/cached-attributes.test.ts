import assert from "node:assert/strict";
import { CachedAttributes } from "../../../../src/fuse/kernel/caching/cached-attributes.ts";
import { collectInto, SavedState } from "../../../../src/fuse/saved-state.ts";
import { ManualClock, turn } from "../../../support/manual-clock.ts";
import { statusOfFile } from "../../status.ts";

describe("file attributes in the kernel's cache", () => {
  const status = statusOfFile(7);
  /** A handle's number is the version that it opened. This mount wrote version 2. */
  const files = {
    keepUnchanged: () => 500,
    keepName: () => 0,
    keepAbsent: () => 0,
    opened: (handle: number) => statusOfFile(7, handle),
    isOwn: (_inode: number, _from: number, to: number) => to === 2,
  };
  const clock = new ManualClock();
  const make = (state = new SavedState()) =>
    new CachedAttributes({ files, opened: files.opened }, 1000, clock, state);

  it("fail one open of another client's version, so that the kernel refreshes them", () => {
    const cached = make();
    assert.equal(cached.grant(status), 500);
    cached.check(status.inode, 1, 100);
    cached.check(status.inode, 2, 100);
    assert.throws(() => cached.check(status.inode, 3, 100), { code: "Stale" });
    cached.check(status.inode, 3, 100);
  });

  it("fail the open of every thread until they are refreshed", () => {
    const cached = make();
    cached.grant(status);
    for (const thread of [100, 101]) {
      assert.throws(() => cached.check(status.inode, 3, thread), { code: "Stale" });
    }
    cached.grant(statusOfFile(7, 3));
    cached.check(status.inode, 3, 102);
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
