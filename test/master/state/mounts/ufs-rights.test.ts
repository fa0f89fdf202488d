/** Tests the routes by which an inode comes to expose an existing UFS entry. */
import assert from "node:assert/strict";
import { systemClock } from "../../../../src/lib/clock.ts";
import { rootInodeId, type SessionId } from "../../../../src/lib/ids.ts";
import { beforeOverwrite } from "../../../../src/master/state/extents/previous-content.ts";
import { workOf } from "../../../../src/master/writeback/task-builder.ts";
import type { UfsEntry } from "../../../../src/rpc/protocol/commands/leader-ufs.ts";
import { checkInvariants } from "../invariants.ts";
import { createCommand, entryOf, Machine, pageOf } from "../machine-fixture.ts";
import { readableXattrs } from "../../../../src/master/reads/xattrs.ts";
import { accessAclName, encodeAcl } from "../../../../src/rpc/inode-rules/acl.ts";
import { aclOf } from "../../../support/host-acls.ts";
import { draftOf, oldObjectIn, sourceOf } from "../../../../src/master/state/core/file-states.ts";

describe("the rights of a UFS entry", () => {
  let machine: Machine;
  const secret = { mode: 0o600, uid: 7, gid: 8 };
  const home = { kind: "directory", mode: 0o700, uid: 7, gid: 8 } as const;
  const list = (...entries: UfsEntry[]) => machine.done(pageOf(rootInodeId, entries));
  const shown = (path: string) => `${machine.at(path).uid} ${machine.at(path).mode.toString(8)}`;
  const chmod = (path: string, mode: number) =>
    machine.done({
      kind: "setAttributes",
      inode: machine.at(path).id,
      mode,
      uid: undefined,
      gid: undefined,
      atime: undefined,
      mtime: undefined,
    });
  /** Returns the modes that the queued attribute changes would set in the UFS. */
  const sentModes = async () => {
    const context = { reader: machine.state, clock: systemClock, isNeeded: () => false };
    const all = await Promise.all(
      machine.pending().map((op) => workOf(context, op, () => Promise.resolve(undefined))),
    );
    return all.flatMap((work) =>
      work?.action.kind === "setAttributes" ? (work.action.rights.mode ?? []) : [],
    );
  };

  beforeEach(() => {
    machine = Machine.make();
    list(entryOf("f", secret));
  });
  afterEach(() => checkInvariants(machine.state));

  it("admit only the owner if the worker reports an invalid ACL", () => {
    for (const [name, access] of [
      ["cut", Uint8Array.of(2)],
      ["empty", encodeAcl([])],
    ] as const) {
      list(entryOf(name, { mode: 0o664, acls: { access } }));
      assert.equal(shown(`/${name}`), "7 600");
      chmod(`/${name}`, 0o640);
    }
  });

  it("return with its content when a draft that was renamed over it is abandoned", async () => {
    const session = machine.openSession();
    const [parent, draft] = [rootInodeId, { lease: true, draft: true }];
    const { inode } = machine.done(createCommand(parent, "mine", draft), session).status!;
    machine.done({
      kind: "rename",
      sourceParent: parent,
      sourceName: "mine",
      targetParent: parent,
      targetName: "f",
      noReplace: false,
    });
    machine.done({ kind: "link", inode, parent, name: "link" });
    chmod("/f", 0o666);
    assert.deepEqual(await sentModes(), [0o666], "only for the link, which has no object");
    machine.done({ kind: "closeSession", session });
    assert.deepEqual([shown("/f"), machine.at("/f").size], ["7 600", 250]);
    assert.deepEqual([shown("/link"), machine.at("/link").size], ["1000 666", 0]);
    assert.deepEqual(await sentModes(), []);
  });

  it("keep its bytes out of the previous content of a file that was renamed over it", () => {
    const session = machine.openSession();
    list(entryOf("mine", { uid: 1000 }));
    const inode = machine.at("/mine").id;
    machine.done({ kind: "truncate", inode, size: 249 }, session);
    machine.done({
      kind: "rename",
      sourceParent: rootInodeId,
      sourceName: "mine",
      targetParent: rootInodeId,
      targetName: "f",
      noReplace: false,
    });
    machine.done({ kind: "truncate", inode, size: 0, draft: true }, session);
    machine.ufsDone(machine.pending()[0]!.id);
    assert.equal(oldObjectIn(machine.at("/f"))!.fingerprint, "print of f");
    assert.equal(sourceOf(beforeOverwrite(machine.at("/f")))!.fingerprint, "print of mine");
  });

  it("leave an entry its owner after an outside chmod if the worker could not chown it", () => {
    const worker = { uid: 7, gid: 8 };
    const store = (mode: number) => {
      const [op, rights] = [machine.pending()[0]!.id, { ...worker, mode }];
      const stored = { fingerprint: "print of g", size: 0, mtime: { sec: 5, nsec: 6 } };
      const written = machine.pending()[0]!.action.kind === "persist" && { stored };
      const { fingerprint } = stored;
      machine.done({ kind: "ufsDone", op, fingerprint, error: undefined, rights, ...written });
    };
    machine.create("/g", { mode: 0o644 });
    store(0o644);
    list(entryOf("g", { mode: 0o4660 }));
    assert.equal(shown("/g"), "1000 640", "only the worker's group was given write permission");
    machine.create("/h", { mode: 0o640 });
    store(0o600);
    for (const mode of [0o600, 0o700]) list(entryOf("h", { mode, fingerprint: "print of g" }));
    assert.equal(shown("/h"), "1000 740", "the worker withheld the group's permission");
    machine.mkdir("/d", { mode: 0o555 });
    store(0o555);
    // The worker itself makes a read-only directory writable while it adds an entry.
    for (const mode of [0o755, 0o555]) list(entryOf("d", { ...home, mode }));
    assert.equal(shown("/d"), "1000 555");
    assert.deepEqual(machine.pending(), []);
    list(entryOf("d", home));
    assert.equal(shown("/d"), "7 700", "it may be another directory");
  });

  it("are not widened by a chmod that was meant for the new content", async () => {
    const session = machine.openSession();
    machine.done({ kind: "truncate", inode: machine.at("/f").id, size: 0, draft: true }, session);
    assert.equal(draftOf(machine.at("/f"))!.previous!.isReadable, true);
    chmod("/f", 0o644);
    assert.equal(draftOf(machine.at("/f"))!.previous!.isReadable, false);
    assert.deepEqual(await sentModes(), [0o600]);
    machine.done({ kind: "closeSession", session });
    assert.equal(shown("/f"), "7 600");
  });

  for (const kind of ["rename", "link"] as const) {
    it(`keep old content private after a ${kind} out of a private directory`, async () => {
      list(entryOf("d", home));
      const sourceParent = machine.at("/d").id;
      machine.done(pageOf(sourceParent, [entryOf("g", { ...secret, mode: 0o644 })]));
      const [inode, session, name] = [
        machine.at("/d/g").id,
        machine.openSession(),
        "user.s3.digest",
      ];
      machine.done({ kind: "setXattr", inode, name, value: Buffer.from("md5"), how: "set" });
      machine.done({ kind: "truncate", inode, size: 0, draft: true }, session);
      machine.done(
        kind === "link"
          ? { kind, inode, parent: rootInodeId, name: "g" }
          : {
              kind,
              sourceParent,
              sourceName: "g",
              targetParent: rootInodeId,
              targetName: "g",
              noReplace: false,
            },
      );
      assert.equal(draftOf(machine.at("/g"))!.previous!.isReadable, false);
      const stranger = { uid: 9, gid: 9, groups: [] };
      assert.deepEqual(readableXattrs(machine.state, stranger, machine.at("/g"), [name]), []);
      assert.deepEqual(await sentModes(), [0o600]);
      machine.done({ kind: "closeSession", session });
      assert.equal(shown("/g"), "7 600");
    });
  }

  describe("below a private directory", () => {
    let session: SessionId;
    const move = (name: string, from: string, to: string) =>
      machine.done({
        kind: "rename",
        sourceParent: machine.at(from).id,
        sourceName: name,
        targetParent: machine.at(to).id,
        targetName: name,
        noReplace: false,
      });
    const overwrite = (path: string) =>
      machine.done({ kind: "truncate", inode: machine.at(path).id, size: 0, draft: true }, session);
    const isReadable = (path: string) => draftOf(machine.at(path))!.previous!.isReadable;

    beforeEach(() => {
      const [directory, file] = [
        { ...home, mode: 0o755 },
        { ...secret, mode: 0o644 },
      ];
      const load = (path: string, ...entries: UfsEntry[]) =>
        machine.done(pageOf(machine.at(path).id, entries));
      list(entryOf("d", home));
      load("/d", entryOf("sub", directory), entryOf("other", directory), entryOf("h", file));
      load("/d/sub", entryOf("g", file));
      load("/d/other");
      session = machine.openSession();
      for (const path of ["/d/sub/g", "/d/h"]) overwrite(path);
    });

    const openings: Record<string, () => unknown> = {
      "a chmod": () => chmod("/d", 0o755),
      "an ACL": () =>
        machine.done({
          kind: "setXattr",
          inode: machine.at("/d").id,
          name: accessAclName,
          value: encodeAcl(aclOf("u::rwx,u:9:r-x,g::---,m::r-x,o::---")),
          how: "set",
        }),
    };
    for (const [change, open] of Object.entries(openings)) {
      it(`keep old content private after ${change} opens the directory`, async () => {
        open();
        assert.deepEqual(["/d/sub/g", "/d/h"].map(isReadable), [false, false]);
        assert.deepEqual((await sentModes()).slice(0, 2), [0o600, 0o600], "before the directory");
        machine.done({ kind: "closeSession", session });
        assert.equal(shown("/d/sub/g"), "7 600");
      });
    }

    it("keep old content private after its directory is moved out", async () => {
      move("sub", "/d", "/");
      assert.deepEqual(["/sub/g", "/d/h"].map(isReadable), [false, true]);
      assert.deepEqual(await sentModes(), [0o600]);
    });

    it("keep old content readable while the directory still protects it", () => {
      move("sub", "/d", "/d/other");
      chmod("/d", 0o740);
      assert.deepEqual(["/d/other/sub/g", "/d/h"].map(isReadable), [true, true]);
    });

    it("keep old content readable if the file left before its current overwrite", () => {
      machine.done({ kind: "closeSession", session });
      machine.settle();
      move("h", "/d", "/");
      session = machine.openSession();
      overwrite("/h");
      chmod("/d", 0o755);
      assert.equal(isReadable("/h"), true);
      machine.done({ kind: "closeSession", session });
      assert.equal(shown("/h"), "7 644");
    });

    it("are not listed in the directory for long after their overwrite", () => {
      machine.done({ kind: "closeSession", session });
      session = machine.openSession();
      overwrite("/d/sub/g");
      machine.done(pageOf(machine.at("/d/other").id, [entryOf("i", { ...secret, mode: 0o644 })]));
      overwrite("/d/other/i");
      const open = ["/d/sub/g", "/d/other/i"].map((path) => machine.at(path).id);
      assert.deepEqual(machine.at("/d").overwrites, open);
    });
  });

  it("may protect an unloaded object in a sticky directory", () => {
    machine.done({
      kind: "mount",
      parent: rootInodeId,
      name: "b",
      uri: "s3://other",
      readOnly: false,
      options: {},
      shared: true,
    });
    machine.done(pageOf(machine.at("/b").id, []));
    const { inode: parent } = machine.mkdir("/b/d", { mode: 0o1777 });
    machine.create("/b/d/f", { uid: 9, writeType: "MUST_CACHE" });
    const unloaded = { fingerprint: "theirs", size: 1, mtime: { sec: 1, nsec: 0 } };
    const observed = { unloaded };
    const unlink = { kind: "unlink", parent, name: "f", held: false, observed } as const;
    const user = { uid: 9, gid: 9, groups: [] };
    assert.equal(machine.runAs(user, unlink).ok, false);
    chmod("/b/d", 0o777);
    assert.equal(machine.runAs(user, unlink).ok, true);
  });

  it("come with a replacement, out of reach of open handles and a queued chmod", async () => {
    const { id } = machine.at("/f");
    chmod("/f", 0o4777);
    list(entryOf("f", { mode: 0o600, uid: 0, fingerprint: "another" }));
    assert.equal(shown("/f"), "0 600");
    assert.notEqual(machine.at("/f").id, id);
    assert.deepEqual(await sentModes(), []);
  });

  it("give unpersisted bytes neither another owner nor set-id bits", () => {
    const session = machine.openSession();
    machine.done({ kind: "truncate", inode: machine.at("/f").id, size: 0, draft: true }, session);
    list(entryOf("f", { mode: 0o4750 }));
    assert.equal(shown("/f"), "7 750");
    list(entryOf("f", { mode: 0o4700, uid: 0 }));
    assert.equal(shown("/f"), "7 700");
  });

  it("replace Weir's only once they differ from what write-back could store", () => {
    chmod("/f", 0o400);
    const op = machine.pending()[0]!.id;
    machine.done({ kind: "ufsDone", op, fingerprint: undefined, error: undefined, rights: secret });
    list(entryOf("f", secret));
    assert.equal(shown("/f"), "7 400");
    list(entryOf("f", { ...secret, uid: 9 }));
    assert.equal(shown("/f"), "9 600");
  });

  it("return after a failed chmod is discarded", () => {
    chmod("/f", 0o666);
    const op = machine.pending()[0]!.id;
    machine.done({ kind: "ufsFailed", op, error: "refused", attempts: 5 });
    machine.done({ kind: "discardWriteback", op });
    list(entryOf("f", secret));
    assert.equal(shown("/f"), "7 600");
  });

  it("reach the root mount with its children", () => {
    machine.done(pageOf(rootInodeId, [], { self: entryOf("", home) }));
    assert.equal(shown("/"), "7 700");
  });

  it("keep its children out of a directory that awaits write-back", () => {
    const { inode } = machine.mkdir("/d");
    machine.done(pageOf(inode, [entryOf("theirs")], { self: entryOf("", home) }));
    assert.equal(machine.exists("/d/theirs"), false);
  });

  it("displace a directory that exists only in Weir", () => {
    const { inode } = machine.mkdir("/d", { writeType: "MUST_CACHE" });
    machine.create("/d/ours", { writeType: "MUST_CACHE" });
    list(entryOf("d", home));
    assert.equal(shown("/d"), "7 700");
    assert.match(machine.inode(inode).link!.name, /^\.d\.conflict-/);
  });
});
