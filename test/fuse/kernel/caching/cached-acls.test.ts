/** A cached ACL must not outlive a change, or `setfacl` would write a revoked entry back. */
import assert from "node:assert/strict";
import { CachedAcls } from "../../../../src/fuse/kernel/caching/cached-acls.ts";
import { accessAclName } from "../../../../src/rpc/inode-rules/acl.ts";
import type { FileStatus } from "../../../../src/rpc/protocol/namespace.ts";
import { ManualClock } from "../../../support/manual-clock.ts";

describe("The cached ACL of a directory", () => {
  it("is fetched again after a change, even with the same ctime, and after its lifetime", async () => {
    let fetches = 0;
    const clock = new ManualClock();
    const files = { getXattr: async () => Uint8Array.of(++fetches) };
    const acls = new CachedAcls(files, 1000, clock);
    const aclAt = async (sec: number) => {
      const status = { inode: 2, kind: "directory", hasAcl: true, ctime: { sec, nsec: 0 } };
      return (await acls.xattr(status as FileStatus, accessAclName))?.[0];
    };
    assert.deepEqual([await aclAt(1), await aclAt(1), await aclAt(2)], [1, 1, 2]);
    await acls.changing(Promise.resolve());
    assert.equal(await aclAt(2), 3);
    clock.advance(1000);
    assert.equal(await aclAt(2), 4);
  });
});
