/** A write must not reach a renamed file through a name that the kernel has cached. */
import assert from "node:assert/strict";
import { CachedNames, unknownThread } from "../../../../src/fuse/kernel/caching/cached-names.ts";
import { collectInto, SavedState } from "../../../../src/fuse/saved-state.ts";
import type { InodeId } from "../../../../src/lib/ids.ts";
import type { FileStatus } from "../../../../src/rpc/protocol/namespace.ts";
import { ManualClock } from "../../../support/manual-clock.ts";

describe("The kernel's cached names", () => {
  const [a, b, file] = [2, 3, 4] as [InodeId, InodeId, InodeId];
  const statusOf = (inode: InodeId, movedIndex?: number) => ({ inode, movedIndex }) as FileStatus;
  const move = 9;
  let clock: ManualClock;
  let names: CachedNames;
  const saved = new Map<string, string>();

  beforeEach(() => {
    clock = new ManualClock();
    names = new CachedNames(1000, clock, new SavedState([], collectInto(saved)));
    names.grant(statusOf(file));
  });

  it("keeps a file's old name beside its new one", () => {
    for (const inode of [a, file]) names.grant(statusOf(inode, move));
    assert.equal(names.testFor(file)(move), true);
    assert.equal(names.testFor(a)(move), false);
  });

  it("distrusts all names for a while after a restart, however long that took", () => {
    names = new CachedNames(1000, clock, new SavedState([...saved]));
    for (const isMissed of [true, false]) {
      clock.advance(60_000);
      names.grant(statusOf(file, move));
      assert.equal(names.testFor(file)(move), isMissed);
    }
  });

  it("lets the kernel cache no file names once another PID namespace uses the mount", () => {
    names.noteCaller(7);
    assert.equal(names.grant(statusOf(file)), 1000);
    names.noteCaller(unknownThread);
    assert.equal(names.grant(statusOf(file)), 0);
  });

  it("forgets expired names, except for a request that is still running", () => {
    const running = names.testFor(file);
    for (const inode of [a, b]) {
      clock.advance(3000);
      names.grant(statusOf(inode));
    }
    assert.equal(running(move), true);
    assert.equal(names.testFor(file)(move), false);
  });
});
