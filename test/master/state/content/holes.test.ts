/** Tests hole punching and hole accounting. content-model.test.ts covers the surrounding data. */
import assert from "node:assert/strict";
import type { InodeId, SessionId } from "../../../../src/lib/ids.ts";
import { rootInodeId } from "../../../../src/lib/ids.ts";
import { replaceLimit } from "../../../../src/master/state/extents/extent-rows.ts";
import { visibleSource } from "../../../../src/master/state/core/block-file-queries.ts";
import {
  blockSizeBytes,
  commitCommand,
  createCommand,
  entryOf,
  extentsOver,
  Machine,
  pageOf,
} from "../machine-fixture.ts";
import { oldObjectIn, sourceOf } from "../../../../src/master/state/core/file-states.ts";

describe("Holes in files", () => {
  let machine: Machine;
  let session: SessionId;

  beforeEach(() => {
    machine = Machine.make();
    session = machine.openSession();
  });

  const punch = (inode: InodeId, from: number, to: number) =>
    machine.done({ kind: "punch", inode, from, to }, session).status!;

  it("are counted when punched, filled and truncated", () => {
    const holders = [machine.worker("one")];
    const made = machine.done(createCommand(rootInodeId, "a", { lease: true }), session);
    const [{ inode }, writeId] = [made.status!, made.writeId!];
    const write = (from: number, to: number) => {
      const { size, version } = machine.inode(inode);
      const extents = extentsOver(writeId, from, to);
      const of = {
        inode,
        writeId,
        baseVersion: version,
        size: Math.max(size, to),
        extents,
        holders,
      };
      return machine.done(commitCommand(of), session).status!.holes;
    };
    const truncate = (size: number) =>
      machine.done({ kind: "truncate", inode, size }, session).status!.holes;
    assert.equal(write(150, 250), 150);
    assert.equal(truncate(400), 300);
    assert.equal(write(0, 50), 250);
    assert.equal(write(40, 160), 150);
    const punched = punch(inode, 100, 230);
    assert.equal(punched.holes, 280);
    assert.equal(punched.size, 400);
    assert.equal(punch(inode, 120, 200).version, punched.version, "there was nothing");
    assert.equal(truncate(110), 10);
    assert.equal(truncate(100), undefined);
  });

  for (const extentCount of [1, replaceLimit + 1]) {
    it(`take setuid and setgid away as a write does, with the first of ${extentCount} extents`, () => {
      const size = extentCount * blockSizeBytes;
      const holders = [machine.worker("one")];
      const { inode } = machine.write("/a", size, { holders, session, mode: 0o6777 });
      const other = { uid: 5, gid: 5, groups: [] };
      const { ok } = machine.runAs(other, { kind: "punch", inode, from: 0, to: size }, session);
      assert.deepEqual([ok, machine.inode(inode).mode], [extentCount === 1, 0o777]);
    });
  }

  it("hide the UFS data beneath them", () => {
    const entries = [entryOf("x", { size: 250 }), entryOf("large", { size: 200_000 })];
    const mount = { kind: "mount", parent: rootInodeId, name: "m", readOnly: false } as const;
    const mounted = machine.done({ ...mount, uri: "file:///m", options: {} });
    machine.done(pageOf(mounted.status!.inode, entries));
    const { id: inode } = machine.at("/m/x");
    // The UFS object stays visible around the overwritten range.
    const { writeId } = machine.done({ kind: "lease", inode }, session);
    const extents = extentsOver(writeId!, 0, 10);
    const holders = [machine.worker("one")];
    const of = { inode, writeId: writeId!, size: 250, extents, holders, release: true };
    machine.done(commitCommand(of), session);
    assert.equal(visibleSource(machine.inode(inode))?.end, 250);
    const { holes, persistence } = punch(inode, 120, 180);
    assert.deepEqual([holes, persistence], [60, "pending"]);
    assert.equal(visibleSource(machine.inode(inode)), undefined);
    const large = machine.at("/m/large").id;
    machine.refused("NotSupported", { kind: "punch", inode: large, from: 0, to: 5 }, session);
  });

  it("preserve UFS data when they cover all appended bytes", () => {
    machine.done(pageOf(rootInodeId, [entryOf("x", { size: 250 })]));
    const { id: inode } = machine.at("/x");
    const { writeId } = machine.done({ kind: "lease", inode }, session);
    const extents = extentsOver(writeId!, 250, 290);
    const of = { inode, writeId: writeId!, size: 290, extents, holders: [machine.worker("one")] };
    machine.done(commitCommand(of), session);
    assert.equal(punch(inode, 250, 290).holes, 40);
    assert.equal(machine.inode(inode).extentCount, 0);
    assert.equal(visibleSource(machine.inode(inode))?.end, 250);
    assert.equal(punch(inode, 0, 290).holes, 290);
    assert.equal(sourceOf(machine.inode(inode)), undefined);
  });

  it("can be reverted when they cover a whole file whose rename is still queued", () => {
    machine.done(pageOf(rootInodeId, [entryOf("x", { size: 250 })]));
    const { id: inode } = machine.at("/x");
    const source = sourceOf(machine.at("/x"));
    const parents = { sourceParent: rootInodeId, targetParent: rootInodeId, noReplace: false };
    machine.done({ kind: "rename", ...parents, sourceName: "x", targetName: "y" });
    punch(inode, 0, 250);
    machine.done({ kind: "revert", inode });
    assert.equal(oldObjectIn(machine.inode(inode))?.fingerprint, source!.fingerprint);
  });
});
