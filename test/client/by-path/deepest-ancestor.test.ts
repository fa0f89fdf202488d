import assert from "node:assert/strict";
import { withDeepestAncestor } from "../../../src/client/by-path/deepest-ancestor.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";

describe("withDeepestAncestor", () => {
  /** The path leads to each of `inodes` in turn. Only directory 9 may be written. */
  function write(inodes: number[]) {
    const resolve = async () => ({
      status: { kind: "directory", inode: inodes.shift() } as FileStatus,
    });
    return withDeepestAncestor(
      { resolve },
      { path: "/b/d/key", beneath: "/b" },
      async ({ parent }) => {
        if (parent !== 9) throw new WeirError("PermissionDenied", "Cannot write");
      },
    );
  }

  it("reports a denial only for a directory that is still on the path", async () => {
    await write([5, 6, 7, 9]);
    await assert.rejects(write([5, 6, 6, 9]), { code: "PermissionDenied" });
  });
});
