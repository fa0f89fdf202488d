import assert from "node:assert/strict";
import { CachedAttributes } from "../../../src/fuse/kernel/cached-attributes.ts";
import { statusOfFile } from "../status.ts";

describe("file attributes in the kernel's cache", () => {
  const status = statusOfFile(7);
  /** A handle's number is the version that it opened. This mount wrote version 2. */
  const files = {
    keepUnchanged: () => 500,
    opened: (handle: number) => statusOfFile(7, handle),
    isOwn: (_inode: number, _from: number, to: number) => to === 2,
  };

  it("fail one open of another client's version, so that the kernel refreshes them", () => {
    const cached = new CachedAttributes(files, 1000);
    assert.equal(cached.grant(status), 500);
    cached.check(status.inode, 1);
    cached.check(status.inode, 2);
    assert.throws(() => cached.check(status.inode, 3), { code: "Stale" });
    cached.check(status.inode, 3);
  });

  it("never include a set-id bit", () => {
    assert.equal(new CachedAttributes(files, 1000).grant({ ...status, mode: 0o4755 }), 0);
  });
});
