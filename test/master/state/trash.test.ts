/** Tests the trash in the state machine. The fixture checks the invariants after each entry. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { decode } from "../../../src/lib/codec/schema.ts";
import { rootInodeId, rootMountId } from "../../../src/lib/ids.ts";
import { isVisible } from "../../../src/master/state/access/visibility.ts";
import { keptUsageOf, mountOf, xattrOf, rightsOf } from "../../../src/master/state/core/queries.ts";
import { coveringDirectory } from "../../../src/master/state/directory-leases/claims.ts";
import { ownPolicy } from "../../../src/master/state/core/path-policies.ts";
import { inodeOfItem, trashRecord } from "../../../src/master/state/retention/trash-items.ts";
import { accessAclName, encodeAcl } from "../../../src/rpc/inode-rules/acl.ts";
import type { Command, CommandOf } from "../../../src/rpc/protocol/commands.ts";
import { noPolicy, type PathPolicy } from "../../../src/rpc/protocol/path-policy.ts";
import { checkRows } from "../../support/check-rows.ts";
import {
  cacheOnly,
  commitCommand,
  extentsOver,
  entryOf,
  Machine,
  nameOf,
  pageOf,
  parentOf,
} from "./machine-fixture.ts";

const userOf = (uid: number) => ({ uid, gid: uid, groups: [] });
const [owner, other] = [userOf(1000), userOf(7)];

describe("The trash", () => {
  let machine: Machine;

  const set = (path: string, policy: Partial<PathPolicy>) =>
    machine.done({
      kind: "setPathPolicy",
      inode: machine.at(path).id,
      policy: { ...noPolicy, ...policy },
    });
  const chmod = (path: string, mode: number) => {
    const same = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    machine.done({ kind: "setAttributes", inode: machine.at(path).id, mode, ...same });
  };
  const place = (path: string) => ({ parent: machine.at(parentOf(path)).id, name: nameOf(path) });
  const removal = (path: string): Command =>
    machine.at(path).kind === "directory"
      ? { kind: "rmdir", ...place(path) }
      : { kind: "unlink", ...place(path), held: false };
  const remove = (...paths: string[]) => paths.map((path) => machine.done(removal(path)));
  const items = () =>
    machine.state.entries("trash/").map(([key, value]) => decode(trashRecord, value, key));
  const itemAt = (path: string) => ({ path, id: items().findLast((it) => it.path === path)!.id });
  const restoring = (path: string, more: Partial<CommandOf<"restoreTrash">> = {}): Command => {
    const how = { force: false, isElsewhere: false, ...more };
    return { kind: "restoreTrash", item: itemAt(path), ...place(path), ...how };
  };
  const codeAs = (user: typeof owner, command: Command) => {
    const result = machine.runAs(user, command);
    return result.ok ? "ok" : result.code;
  };
  const queued = () =>
    machine.pending().map(({ action }) => {
      const paths = action.kind === "rename" ? `${action.from} ${action.to}` : action.path;
      return `${action.kind} ${paths.replace(/\.weir-tmp-kept-[^/ ]*/, "KEPT").replace(/\d+/, "N")}`;
    });
  const findings = (without: string) =>
    checkRows(
      machine.state.all().filter(([key]) => !key.startsWith(without)),
      { index: machine.index },
    );

  const start = () => {
    machine = Machine.make();
    const { inode } = machine.mkdir("/d", { mode: 0o777 });
    machine.settle();
    machine.done(pageOf(inode, [entryOf("a", { uid: 1000 }), entryOf("b", { uid: 1000 })]));
    set("/d", { trashSeconds: 60 });
  };
  beforeEach(start);

  it("moves a file into a private directory of the UFS, and back as the same inode", () => {
    const { id } = machine.at("/d/a");
    assert.equal(remove("/d/a")[0]!.status!.nlink, 0);
    assert.deepEqual(queued(), ["mkdir KEPT", "rename d/a KEPT/N"]);
    assert.equal((machine.pending()[0]!.action as { rights: { mode: number } }).rights.mode, 0o700);
    assert.deepEqual(keptUsageOf(machine.state, rootInodeId), { bytes: 250, inodes: 1 });
    machine.settle();
    assert.equal(machine.done(restoring("/d/a")).status!.nlink, 1);
    assert.deepEqual(queued(), ["rename KEPT/N d/a", "delete KEPT"]);
    assert.equal(machine.at("/d/a").id, id);
    assert.equal(keptUsageOf(machine.state, rootInodeId), undefined);
  });

  it("is off where a nearer policy says so", () => {
    set("/d/a", { trashSeconds: 0 });
    remove("/d/a");
    assert.deepEqual([queued(), items()], [["delete d/a"], []]);
  });

  it("uploads a file that exists only in the cache", () => {
    const [session, holders] = [machine.openSession(), [machine.worker("one")]];
    machine.write("/d/new", 10, { session, holders, ...cacheOnly });
    remove("/d/new");
    assert.deepEqual(queued(), ["mkdir KEPT", "persist KEPT/N"]);
  });

  it("removes a directory from the UFS, and creates it again with its rights", () => {
    machine.mkdir("/d/e", { mode: 0o750 });
    machine.settle();
    remove("/d/e");
    machine.done(restoring("/d/e"));
    assert.deepEqual(queued(), ["mkdir KEPT", "delete d/e", "mkdir d/e", "delete KEPT"]);
    assert.equal(machine.at("/d/e").mode, 0o750);
  });

  it("deletes an item only after its time, whatever the wall clock says", () => {
    remove("/d/a");
    machine.settle();
    const expiry: Command = { kind: "expireTrash", items: [itemAt("/d/a")] };
    machine.wallSeconds += 1e6;
    machine.clusterTimeMs += 59_999;
    machine.done(expiry);
    assert.equal(items().length, 1);
    machine.clusterTimeMs += 1;
    machine.done(expiry);
    assert.deepEqual([queued(), items()], [["delete KEPT/N", "delete KEPT"], []]);
    assert.equal(mountOf(machine.state, rootMountId)!.kept, undefined);
  });

  it("replaces a file only with force, and keeps that file too", () => {
    remove("/d/a");
    const { inode } = machine.create("/d/a");
    machine.refused("AlreadyExists", restoring("/d/a"));
    machine.done(restoring("/d/a", { force: true }));
    assert.deepEqual(
      items().map((each) => each.inode),
      [inode],
    );
  });

  it("restores hard links in any order", () => {
    const { id: inode } = machine.at("/d/a");
    machine.done({ kind: "link", inode, ...place("/d/c") });
    remove("/d/a", "/d/c");
    for (const path of ["/d/a", "/d/c"]) machine.done(restoring(path));
    assert.deepEqual([machine.at("/d/a").id, machine.at("/d/c").nlink], [inode, 2]);
  });

  it("lets only sessions that may have a file open change it", () => {
    const [{ id: inode }, earlier] = [machine.at("/d/a"), machine.openSession()];
    remove("/d/a");
    const later = machine.openSession();
    machine.refused("NotPermitted", { kind: "lease", inode }, later);
    machine.refused("NotPermitted", { kind: "truncate", inode, size: 0 }, later);
    machine.done({ kind: "truncate", inode, size: 1 }, earlier);
  });

  /** Empties a file and writes `size` bytes. Returns a function that closes it. */
  const overwrite = (path: string, size: number) => {
    const [session, holders] = [machine.openSession(), [machine.worker("one")]];
    const { id: inode } = machine.at(path);
    const writeId = machine.done({ kind: "lease", inode }, session).writeId!;
    machine.done({ kind: "truncate", inode, size: 0, draft: true }, session);
    const { version } = machine.inode(inode);
    const written = { size, holders, extents: extentsOver(writeId, 0, size), release: false };
    machine.done(commitCommand({ inode, writeId, baseVersion: version, ...written }), session);
    return (outcome: CommandOf<"endDraft">["outcome"]) =>
      machine.done({ kind: "endDraft", inode, version, outcome }, session);
  };

  describe("with a deleted hard link", () => {
    const empty = (path: string) => machine.done({ kind: "emptyTrash", items: [itemAt(path)] });
    const losses: Record<string, () => unknown> = {
      "is deleted for good": () => [set("/d", { trashSeconds: 0 }), remove("/d/a")],
      "is emptied from the trash": () => [remove("/d/a"), empty("/d/a")],
      "is restored, and deleted for good": () => {
        remove("/d/a");
        machine.done(restoring("/d/a"));
        losses["is deleted for good"]!();
      },
      "is replaced by a rename": () => {
        const { id } = machine.at("/d");
        machine.create("/d/new");
        const names = { sourceName: "new", targetName: "a", noReplace: false };
        machine.done({ kind: "rename", sourceParent: id, targetParent: id, ...names });
      },
      "gets a new inode after a failed overwrite": () => overwrite("/d/a", 5)("interrupted"),
      "is deleted during an overwrite": () => [overwrite("/d/a", 5), remove("/d/a")],
    };

    beforeEach(() => {
      machine.done({ kind: "link", inode: machine.at("/d/a").id, ...place("/d/c") });
      assert.equal(remove("/d/c")[0]!.status!.nlink, 1);
      machine.settle();
    });

    for (const [loss, lose] of Object.entries(losses)) {
      it(`keeps the content if the other link ${loss}`, () => {
        lose();
        machine.settle();
        assert.equal(machine.done(restoring("/d/c")).status!.size, 250);
      });
    }

    it("leaves the file under the leases of its directory", () => {
      assert.equal(coveringDirectory(machine.at("/d/a")), machine.at("/d").id);
    });

    it("leaves nothing behind once it is emptied", () => {
      empty("/d/c");
      assert.deepEqual([queued(), machine.at("/d/a").nlink], [["delete KEPT/N", "delete KEPT"], 1]);
    });
  });

  for (const earlier of ["persisted", "ASYNC_THROUGH", "MUST_CACHE"] as const) {
    for (const size of [0, 5]) {
      it(`keeps a ${earlier} file that is deleted ${size} bytes into an overwrite`, () => {
        const [session, holders] = [machine.openSession(), [machine.worker("one")]];
        const writeType = earlier === "persisted" ? undefined : earlier;
        machine.write("/d/f", 20, { session, holders, writeType });
        if (earlier === "persisted") machine.settle();
        const close = overwrite("/d/f", size);
        remove("/d/f");
        close("complete");
        machine.refused("Busy", restoring("/d/f"));
        machine.settle();
        assert.equal(keptUsageOf(machine.state, rootInodeId)!.bytes, 20 + size);
        assert.equal(machine.done(restoring("/d/f")).status!.size, 20);
        const sizes = items().map(({ path }) => machine.done(restoring(path)).status!.size);
        assert.deepEqual(sizes, size === 0 ? [] : [size]);
      });
    }
  }

  for (const end of ["deletion", "lost writer"]) {
    describe(`after an overwrite that a ${end} has ended`, () => {
      const setXattr = (name: string, value: Uint8Array) =>
        machine.done({ kind: "setXattr", inode: machine.at("/d/a").id, name, value, how: "set" });
      const undo = (meanwhile?: () => unknown) => {
        const close = overwrite("/d/a", 5);
        meanwhile?.();
        if (end === "deletion") remove("/d/a");
        close("interrupted");
        machine.settle();
        if (end === "deletion") machine.done(restoring("/d/a"));
        return machine.at("/d/a");
      };

      it("the file has its earlier ACL", () => {
        const acl = encodeAcl([
          { tag: "userObj", permissions: 6 },
          { tag: "user", id: other.uid, permissions: 0 },
          { tag: "groupObj", permissions: 4 },
          { tag: "mask", permissions: 4 },
          { tag: "other", permissions: 4 },
        ]);
        setXattr(accessAclName, acl);
        const inode = machine.at("/d/a").id;
        const before = rightsOf(machine.state, machine.inode(inode));
        const file = undo(() => machine.done({ kind: "removeXattr", inode, name: accessAclName }));
        assert.deepEqual(rightsOf(machine.state, file), before);
      });

      it("the file has its earlier extended attributes", () => {
        const value = Uint8Array.of(1);
        setXattr("user.old", value);
        const { id, xattrCount } = undo(() => setXattr("user.new", value));
        assert.deepEqual([xattrOf(machine.state, id, "user.old")?.[0], xattrCount], [1, 1]);
      });

      it("the file has its own policy", () => {
        set("/d/a", { trashSeconds: 600 });
        assert.equal(ownPolicy(machine.state, undo())?.trashSeconds, 600);
      });
    });
  }

  it("lets no session change the version from before an overwrite", () => {
    const [{ id }, earlier] = [machine.at("/d/a"), machine.openSession()];
    overwrite("/d/a", 5);
    remove("/d/a");
    machine.settle();
    const inode = inodeOfItem(machine.state, items().find(({ path }) => path === "/d/a")!)!.id;
    machine.refused("NotPermitted", { kind: "truncate", inode, size: 0 }, earlier);
    machine.done(
      { kind: "setXattr", inode: id, name: "user.a", value: Buffer.of(), how: "set" },
      earlier,
    );
  });

  it("can restore every item after any mix of links, renames, overwrites and deletions", async () => {
    let closes: ReturnType<typeof overwrite>[] = [];
    const isTrashed = (path: string) => items().some((item) => item.path === path);
    const actions: ((a: string, b: string, n: number) => unknown)[] = [
      (a) => machine.exists(a) && remove(a),
      (a) => machine.exists(a) || machine.create(a),
      (a, b) =>
        machine.exists(a) && machine.run({ kind: "link", inode: machine.at(a).id, ...place(b) }),
      (a, b) => {
        const [{ parent, name: sourceName }, targetName] = [place(a), nameOf(b)];
        const parents = { sourceParent: parent, targetParent: parent };
        machine.run({ kind: "rename", ...parents, sourceName, targetName, noReplace: false });
      },
      (a, _, n) => machine.exists(a) && !machine.at(a).lease && closes.push(overwrite(a, n)),
      (_a, _b, n) => closes.shift()?.((["complete", "interrupted", "discarded"] as const)[n]!),
      (a) => isTrashed(a) && machine.run(restoring(a, { force: true })),
      (a) => isTrashed(a) && machine.done({ kind: "emptyTrash", items: [itemAt(a)] }),
      (_a, _b, n) =>
        machine
          .pending()
          .slice(0, n + 1)
          .map(({ id }) => machine.ufsDone(id, { fingerprint: "print" })),
    ];
    const path = fc.constantFrom("/d/a", "/d/b", "/d/c");
    const step = fc.tuple(fc.nat(actions.length - 1), path, path, fc.nat(2));
    const property = fc.property(fc.array(step, { maxLength: 60, size: "max" }), (steps) => {
      start();
      closes = [];
      for (const [action, ...rest] of steps) actions[action]!(...rest);
      while (machine.pending().length > 0) machine.settle();
      for (const [i, { path, id }] of items().entries())
        machine.done(restoring(path, { item: { path, id }, name: `${i}`, isElsewhere: true }));
      assert.equal(keptUsageOf(machine.state, rootInodeId), undefined);
      assert.equal(mountOf(machine.state, rootMountId)!.kept, undefined);
    });
    await fc.assert(property, { numRuns: Number(process.env["WEIR_MODEL_RUNS"] ?? 20) });
  });

  it("admits only users whom the former parents admitted, and still admit", () => {
    const [a, b] = [machine.at("/d/a").id, machine.at("/d/b").id];
    const visible = () => [a, b].map((id) => isVisible(machine.state, other, machine.inode(id)));
    remove("/d/a");
    chmod("/d", 0o700);
    remove("/d/b");
    assert.deepEqual(visible(), [false, false]);
    chmod("/d", 0o777);
    assert.deepEqual(visible(), [true, false]);
    assert.equal(codeAs(other, restoring("/d/b")), "NotFound");
    assert.equal(codeAs(owner, restoring("/d/b")), "ok");
    machine.runAs(other, { kind: "emptyTrash", items: [itemAt("/d/a")] });
    assert.equal(codeAs(other, restoring("/d/a")), "ok");
  });

  it("does not restore private files into a directory that another user has put there", () => {
    machine.mkdir("/d/e", { mode: 0o700 });
    machine.create("/d/e/secret");
    remove("/d/e/secret", "/d/e");
    machine.mkdir("/d/e", { mode: 0o700, uid: other.uid });
    for (const path of ["/d/e", "/d/e/secret"]) machine.refused("AlreadyExists", restoring(path));
    machine.refused("InvalidArgument", restoring("/d/e/secret", { parent: rootInodeId }));
  });

  it("counts against a quota apart from live files", () => {
    set("/d", { quota: { bytes: 250, inodes: undefined } });
    remove("/d/a");
    machine.refused("QuotaExceeded", removal("/d/b"));
    machine.refused("QuotaExceeded", restoring("/d/a"));
    machine.done({ kind: "emptyTrash", items: [itemAt("/d/a")] });
    remove("/d/b");
  });

  it("refuses a file that the UFS could not move from its disk", () => {
    const { uri } = mountOf(machine.state, rootMountId)!;
    const directory = { inode: "2", birthNs: undefined };
    const disk = { uri, path: "d", type: "xfs", mountPoint: "/d", directory, mounted: directory };
    machine.done({ kind: "recordDisks", mount: rootMountId, disks: [disk] });
    machine.refused("NotSupported", removal("/d/a"));
    assert.deepEqual([queued(), items()], [[], []]);
  });

  it("cannot be changed through the id of its directory", () => {
    const { id } = machine.at("/d/a");
    remove("/d/a");
    const link = machine.inode(id).link!;
    machine.refused("NotFound", { kind: "unlink", ...link, held: false });
    const same = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    machine.refused("NotFound", {
      kind: "setAttributes",
      inode: link.parent,
      mode: 0o777,
      ...same,
    });
  });

  it("is checked by fsck", () => {
    remove("/d/a");
    for (const table of ["trash/", "trashExpiry/", "trashedFile/", "keptUsage/"])
      assert.notDeepEqual(findings(table), [], table);
  });
});
