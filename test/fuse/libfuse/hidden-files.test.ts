import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import { HiddenFiles } from "../../../src/fuse/libfuse/hidden-files.ts";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";

describe("a file that libfuse hides", () => {
  const [name, inode] = [".fuse_hidden0000000300000001", 7 as InodeId];
  let hidden: HiddenFiles;

  beforeEach(() => {
    hidden = new HiddenFiles();
    hidden.hide({ parent: rootInodeId, name }, inode);
  });

  it("stays accessible until close if it was unlinked while being opened", async () => {
    const opening = hidden.open(name, () => nextTurn(61));
    assert.equal(hidden.forget(name), true);
    const handle = await opening;
    assert.equal(hidden.inodeOf(name), inode);
    hidden.closed(handle);
    assert(hidden.isEmpty);
  });

  it("is not retained by a failed open", async () => {
    await assert.rejects(hidden.open(name, () => Promise.reject(new Error("no"))));
    hidden.forget(name);
    assert(hidden.isEmpty);
  });
});
