/** The fixture runs fsck after every entry, which verifies the sums. */
import assert from "node:assert/strict";
import type { InodeId, SessionId } from "../../../../src/lib/ids.ts";
import { decode } from "../../../../src/lib/codec/schema.ts";
import { tightestQuotas } from "../../../../src/master/state/policies/quotas.ts";
import { trashRecord } from "../../../../src/master/state/retention/trash-items.ts";
import { noPolicy, type PathPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import { cacheOnly, createCommand, Machine, nameOf, parentOf } from "../machine-fixture.ts";
import { checkRows } from "../../../support/check-rows.ts";

describe("Deleted files that are still open", () => {
  let machine: Machine;
  let session: SessionId;

  const set = (path: string, policy: Partial<PathPolicy>) =>
    machine.done({
      kind: "setPathPolicy",
      inode: machine.at(path).id,
      policy: { ...noPolicy, ...policy },
    });
  const place = (path: string) => ({ parent: machine.at(parentOf(path)).id, name: nameOf(path) });
  const resize = (inode: InodeId, size: number) =>
    machine.run({ kind: "truncate", inode, size }, session).ok;
  const used = (path = "/q") => tightestQuotas(machine.state, machine.at(path).id).bytes!.used;
  const hold = (inode: InodeId) =>
    machine.done({ kind: "retain", inode, version: machine.inode(inode).version }, session);
  const close = (inode: InodeId) => machine.done({ kind: "release", inode }, session);
  function file(path: string, size: number): InodeId {
    const { inode } = machine.create(path, cacheOnly);
    assert.ok(resize(inode, size));
    return inode;
  }
  function deleted(path: string, size: number, held = true): InodeId {
    const inode = file(path, size);
    machine.done({ kind: "unlink", ...place(path), held }, session);
    return inode;
  }

  beforeEach(() => {
    machine = Machine.make();
    session = machine.openSession();
    machine.mkdir("/q");
    machine.mkdir("/q/d", cacheOnly);
    set("/q", { quota: { bytes: 100, inodes: 4 } });
  });

  it("leave no room for other files until they are closed", () => {
    const open = deleted("/q/a", 60);
    const inode = file("/q/b", 40);
    assert.match(
      machine.refused("QuotaExceeded", { kind: "truncate", inode, size: 41 }),
      /100 are used \(60 by deleted files that are open\)/,
    );
    close(open);
    assert.ok(resize(inode, 100));
  });

  it("share the free space, even after their directory is removed", () => {
    const [a, b] = [deleted("/q/d/a", 0), deleted("/q/d/b", 0)];
    machine.done({ kind: "rmdir", ...place("/q/d") });
    assert.deepEqual([resize(a, 70), resize(b, 31), resize(b, 30)], [true, false, true]);
    assert.deepEqual([resize(a, 10), resize(b, 90)], [true, true]);
  });

  it("count as inodes", () => {
    for (let i = 0; i < 3; i++) deleted("/q/a", 0);
    machine.refused("QuotaExceeded", createCommand(machine.at("/q").id, "a"));
  });

  it("count toward nested quotas from when a reader reports them", () => {
    set("/q/d", { quota: { bytes: 70, inodes: undefined } });
    const inode = deleted("/q/d/a", 60, false);
    assert.equal(used(), 0);
    hold(inode);
    assert.deepEqual([used(), used("/q/d")], [60, 60]);
  });

  it("count after a rename has replaced them", () => {
    hold(file("/q/a", 60));
    file("/q/b", 40);
    const { id } = machine.at("/q");
    const names = { sourceName: "b", targetName: "a", noReplace: false };
    machine.done({ kind: "rename", sourceParent: id, targetParent: id, ...names });
    assert.equal(used(), 100);
  });

  it("count after their tree was removed at once", () => {
    const [outer, inner] = [machine.at("/q/d").id, machine.mkdir("/q/d/e", cacheOnly).inode];
    hold(file("/q/d/e/a", 60));
    machine.done({ kind: "deleteTree", ...place("/q/d") });
    machine.done({ kind: "reapRemoved", directory: outer, names: ["e"] });
    machine.done({ kind: "reapRemoved", directory: inner, names: ["a"] });
    assert.equal(used(), 60);
  });

  it("count after the trash was emptied", () => {
    set("/q/d", { trashSeconds: 60 });
    deleted("/q/d/a", 60);
    assert.equal(used(), 0);
    const [key, value] = machine.state.entries("trash/")[0]!;
    const { path, id } = decode(trashRecord, value, key);
    machine.done({ kind: "emptyTrash", items: [{ path, id }] });
    assert.equal(used(), 60);
  });

  it("are summed exactly, however large", () => {
    set("/q", { quota: { bytes: undefined, inodes: 10 } });
    const all = [0, 1, 2].map(() => deleted("/q/a", Number.MAX_SAFE_INTEGER));
    deleted("/q/a", 2 ** 30 + 1);
    for (const inode of all) close(inode);
    set("/q", { quota: { bytes: 1, inodes: undefined } });
    assert.equal(used(), 2 ** 30 + 1);
  });

  it("are checked by fsck", () => {
    deleted("/q/a", 60);
    const rows = machine.state.all().filter(([key]) => !key.startsWith("unlinkedUsage/"));
    assert.match(JSON.stringify(checkRows(rows, { index: machine.index })), /60 too low/);
  });
});
