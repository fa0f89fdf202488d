/** The kernel retries a call only once, so each stale name must be refused exactly once. */
import assert from "node:assert/strict";
import { CachedNames, unknownThread } from "../../../../src/fuse/kernel/caching/cached-names.ts";
import type { InodeId } from "../../../../src/lib/ids.ts";
import type { FileStatus } from "../../../../src/rpc/protocol/namespace.ts";
import { ManualClock } from "../../../support/manual-clock.ts";

describe("The kernel's cached names", () => {
  const [a, b, file] = [2, 3, 4] as [InodeId, InodeId, InodeId];
  const statusOf = (inode: InodeId, movedIndex?: number) =>
    ({ inode, kind: inode === file ? "file" : "directory", movedIndex }) as FileStatus;
  const move = { inode: file, index: 9 };
  let clock: ManualClock;
  let names: CachedNames;
  const unlink = (parent: InodeId, thread: number, index = 9) =>
    names.checkPaths([{ parent, name: "f" }], thread, async (inode) => [{ inode, index }]);

  beforeEach(() => {
    clock = new ManualClock();
    names = new CachedNames(1000, clock);
    for (const inode of [a, b, file]) names.grant(statusOf(inode));
  });

  it("keeps a file's old name beside its new one, but not a directory's", async () => {
    for (const inode of [a, file]) names.grant(statusOf(inode, 9));
    assert.equal(names.testFor(file, 7)(move), true);
    await unlink(a, 7);
  });

  it("checks a thread's next call again, whether or not its retry found the name", async () => {
    await assert.rejects(unlink(a, 7), { code: "Stale" });
    await unlink(a, 7);
    await assert.rejects(unlink(b, 7), { code: "Stale" });
    names.missing("f", 7);
    await assert.rejects(unlink(a, 7), { code: "Stale" });
  });

  it("refuses a call although the directory gets its new name during the check", async () => {
    const checking = unlink(a, 7);
    names.grant(statusOf(a, 9));
    await assert.rejects(checking, { code: "Stale" });
  });

  it("does not take a call after a further move for a retry", async () => {
    await assert.rejects(unlink(a, unknownThread), { code: "Stale" });
    await unlink(a, unknownThread);
    await assert.rejects(unlink(a, unknownThread, 10), { code: "Stale" });
  });

  it("refuses all concurrent opens from other PID namespaces", () => {
    const opens = [names.testFor(file, unknownThread), names.testFor(file, unknownThread)];
    assert.ok(opens.every((isMissed) => isMissed(move)));
  });

  it("does not refuse a slow retry from another PID namespace", () => {
    assert.equal(names.testFor(file, unknownThread)(move), true);
    const retry = names.testFor(file, unknownThread);
    for (const inode of [a, b]) {
      clock.advance(3000);
      names.grant(statusOf(inode));
    }
    assert.equal(retry(move), false);
    assert.equal(names.testFor(file, 7)(move), false);
  });
});
