import assert from "node:assert/strict";
import {
  type InodeId,
  rootInodeId,
  rootMountId,
  type TreeOpId,
  type WritebackOpId,
} from "../../../../src/lib/ids.ts";
import type { WritebackOp } from "../../../../src/master/state/core/records/writeback.ts";
import { directoriesToLoad } from "../../../../src/master/state/preload.ts";
import { isSuperseded } from "../../../../src/master/state/writeback/superseded.ts";
import {
  mountInfoOf,
  mountOf,
  mountsOf,
  pathOf,
} from "../../../../src/master/state/core/queries.ts";
import { visibleSource } from "../../../../src/master/state/core/block-file-queries.ts";
import {
  pathInUfs,
  touchesPath,
  writebackErrorOf,
} from "../../../../src/master/state/core/op-queries.ts";
import { ufsPathOf } from "../../../../src/master/state/mounts/ufs-paths.ts";
import { resolvePath } from "../../../../src/master/state/namespace/path-walk.ts";
import { blockFilesOf, extentsOf, garbageBefore } from "../../../../src/master/reads/listings.ts";
import { withSource } from "../../../../src/master/state/extents/extents.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { parseModeChange } from "../../../../src/rpc/inode-rules/mode-change.ts";
import {
  blockSizeBytes,
  commitCommand,
  createCommand,
  entryOf,
  extentsOver,
  Machine,
  pageOf,
  requestOf,
} from "../machine-fixture.ts";
import { rangesOf } from "../../../../src/master/state/machine.ts";
import { persistenceOf, sourceOf } from "../../../../src/master/state/core/file-states.ts";

/** Formats an operation for comparison. */
function shown({ action }: WritebackOp): string {
  if (action.kind === "rename") return `rename ${action.from} ${action.to}`;
  const more = action.kind === "persist" ? ` v${String(action.version)}` : "";
  return `${action.kind} ${action.path}${more}`;
}

function writeback(machine: Machine): string[] {
  return machine.pending().map(shown);
}

function unlinkCommand(parent: InodeId, name: string) {
  return { kind: "unlink" as const, parent, name, held: false };
}

function renameIn(parent: InodeId, sourceName: string, targetName: string) {
  return {
    kind: "rename" as const,
    sourceParent: parent,
    sourceName,
    targetParent: parent,
    targetName,
    noReplace: false,
  };
}

function mountAt(machine: Machine, name: string, of: { readOnly?: boolean } = {}): InodeId {
  return machine.done({
    kind: "mount",
    parent: rootInodeId,
    name,
    uri: `s3://bucket/${name}`,
    readOnly: of.readOnly ?? false,
    options: { region: "eu", accessKey: "key", secretKey: "secret" },
  }).status!.inode;
}

describe("written data", () => {
  it("is queued by write type when its lease ends", () => {
    const machine = Machine.make();
    const holders = [machine.worker("w")];
    const session = machine.openSession();
    for (const writeType of ["ASYNC_THROUGH", "CACHE_THROUGH", "THROUGH"] as const) {
      machine.write(`/${writeType}`, 10, { holders, session, writeType });
    }
    machine.write("/MUST_CACHE", 10, { holders, session, writeType: "MUST_CACHE" });
    assert.deepEqual(writeback(machine), [
      "persist ASYNC_THROUGH v2",
      "persist CACHE_THROUGH v2",
      "persist THROUGH v2",
    ]);
    assert.equal(persistenceOf[machine.at("/THROUGH").writeback.kind], "pending");
    assert.equal(persistenceOf[machine.at("/MUST_CACHE").writeback.kind], "none");
  });

  it("keeps its write id when persisted from a single write", async () => {
    const machine = Machine.make();
    const holders = [machine.worker("w")];
    const session = machine.openSession();
    const { inode, writeId } = machine.write("/a", 250, { holders, session });
    machine.settle("etag");
    const file = machine.inode(inode);
    assert.deepEqual(sourceOf(file), {
      writeId,
      fingerprint: "etag",
      size: 250,
      since: undefined,
      lastHolders: holders,
      firstEtag: undefined,
      storageClass: undefined,
      holes: undefined,
    });
    assert.deepEqual(
      [persistenceOf[file.writeback.kind], file.persistedVersion, file.version],
      ["persisted", 2, 2],
    );
    assert.deepEqual(await blockFilesOf(machine.state, inode), [], "nobody must keep it any more");
    assert.deepEqual(await garbageBefore(machine.state, 9999, 9), [], "cached copies are valid");
  });

  it("gets a new write id when persisted from pieces, which become garbage", async () => {
    const machine = Machine.make();
    const holders = [machine.worker("w")];
    const session = machine.openSession();
    const { inode, writeId } = machine.write("/a", 250, { holders, session });
    machine.done({ kind: "truncate", inode, size: 300 });
    machine.settle("etag");
    const file = machine.inode(inode);
    assert.ok(sourceOf(file) !== undefined && sourceOf(file)!.writeId !== writeId);
    assert.equal(sourceOf(file)!.size, 300);
    assert.equal((await garbageBefore(machine.state, 9999, 9)).length, 1);
    const cut = machine.write("/b", 250, { holders, session });
    machine.done({ kind: "truncate", inode: cut.inode, size: 230 });
    machine.settle("etag");
    const source = sourceOf(machine.inode(cut.inode));
    assert.ok(source!.writeId !== cut.writeId, "its last block is longer where it is cached");
  });

  it("is never persisted under an open write id", () => {
    const machine = Machine.make();
    const holders = [machine.worker("w")];
    const session = machine.openSession();
    const made = machine.done(createCommand(rootInodeId, "a", { lease: true }), session);
    const [inode, writeId] = [made.status!.inode, made.writeId!];
    const extents = extentsOver(writeId, 0, 50);
    machine.done(commitCommand({ inode, writeId, size: 50, extents, holders }), session);
    machine.done({ kind: "persist", inode });
    machine.settle();
    assert.notEqual(sourceOf(machine.inode(inode))!.writeId, writeId);
    const more = { ...commitCommand({ inode, writeId }), baseVersion: 2, size: 80, holders };
    machine.done({ ...more, extents: extentsOver(writeId, 50, 80), release: true }, session);
    assert.deepEqual(writeback(machine), ["persist a v3"]);
  });

  it("A7: survives the persist of an older version and shares its bytes in the UFS", async () => {
    const machine = Machine.make();
    const holders = [machine.worker("w")];
    const session = machine.openSession();
    const root = mountAt(machine, "m");
    machine.done(pageOf(root, [entryOf("x", { size: 300 })]));
    const inode = machine.at("/m/x").id;
    const original = sourceOf(machine.at("/m/x"))!.writeId;
    const overwrite = (at: number, baseVersion: number) => {
      const writeId = machine.done({ kind: "lease", inode }, session).writeId!;
      const extents = [{ fileOffset: at, length: 10, writeId, blockIndex: 0, offset: 0 }];
      const command = commitCommand({ inode, writeId, baseVersion, size: 300, extents, holders });
      machine.done({ ...command, release: true }, session);
      return writeId;
    };
    const second = overwrite(0, 1);
    const [persist] = machine.pending();
    const third = overwrite(200, 2);
    assert.deepEqual(writeback(machine), ["persist x v2", "persist x v3"]);
    assert.ok(isSuperseded(machine.state, persist!), "not worth starting any more");
    machine.ufsDone(persist!.id, { fingerprint: "second" });
    const file = machine.inode(inode);
    assert.equal(file.persistedVersion, 2);
    assert.equal(persistenceOf[file.writeback.kind], "pending");
    assert.equal(sourceOf(file)!.fingerprint, "second");
    const stored = await extentsOf(machine.state, inode, { from: 0, to: 300 });
    const range = { from: 0, to: 300, blockSizeBytes };
    const extents = withSource(stored, visibleSource(file), range);
    const names = extents.map((each) => each.writeId);
    const source = sourceOf(file)!.writeId;
    assert.notEqual(source, original, "blocks of the new object are other blocks");
    assert.deepEqual(names, [second, source, source, third, source]);
    machine.settle("third");
    assert.deepEqual(
      [machine.inode(inode).content.kind, machine.inode(inode).persistedVersion],
      ["object", 3],
    );
  });

  it("is marked persisted without reading any extent", async () => {
    const machine = Machine.make();
    const holders = [machine.worker("w")];
    const session = machine.openSession();
    const root = mountAt(machine, "m");
    machine.done(pageOf(root, [entryOf("x", { size: 3000 })]));
    const inode = machine.at("/m/x").id;
    // Once the file has a hole, the object is visible only through extents.
    machine.done({ kind: "punch", inode, from: 0, to: 5 });
    const { writeId } = machine.done({ kind: "lease", inode }, session);
    const extents = Array.from({ length: 290 }, (_, i) => {
      const place = { blockIndex: Math.floor(i / 10), offset: (i % 10) * 10 };
      return { fileOffset: 10 * i + 5, length: 1, writeId: writeId!, ...place };
    });
    const write = { ...commitCommand({ inode, writeId: writeId!, extents, holders }), size: 3000 };
    machine.done({ ...write, baseVersion: 2, release: true }, session);
    const pending = machine.pending().at(-1)!;
    machine.done({ kind: "punch", inode, from: 2990, to: 3000 });
    const done = {
      kind: "ufsDone",
      op: pending.id,
      fingerprint: "next",
      error: undefined,
    } as const;
    const entry = {
      clusterTimeMs: 0,
      wallTime: { sec: 0, nsec: 0 },
      requests: [requestOf([done])],
    };
    assert.deepEqual(rangesOf(entry, machine.state), []);
    machine.done(done);
    const { extentCount } = machine.inode(inode);
    const source = sourceOf(machine.inode(inode));
    assert.ok(extentCount > 500 && source?.fingerprint === "next");
    const found = await extentsOf(machine.state, inode, { from: 0, to: 3000 });
    const ids = new Set(found.map((extent) => extent.writeId));
    assert.deepEqual(ids, new Set([writeId, source.writeId]), "a former object is read");
  });

  it("A7: never reappears if deleted before it was persisted", () => {
    const machine = Machine.make();
    const holders = [machine.worker("w")];
    const session = machine.openSession();
    const { inode } = machine.write("/a", 10, { holders, session });
    const [persist] = machine.pending();
    machine.done(unlinkCommand(rootInodeId, "a"));
    assert.deepEqual(writeback(machine), ["persist a v2", "delete a"]);
    assert.ok(isSuperseded(machine.state, persist!));
    machine.ufsDone(persist!.id, { fingerprint: "late" });
    assert.equal(persistenceOf[machine.inode(inode).writeback.kind], "pending");
    machine.settle();
    assert.ok(!machine.exists("/a"));
  });

  it("is requeued by a new write after a permanent failure", () => {
    const machine = Machine.make();
    const holders = [machine.worker("w")];
    const session = machine.openSession();
    const { inode } = machine.write("/a", 10, { holders, session });
    machine.ufsDone(machine.pending()[0]!.id, { error: "no space" });
    assert.equal(persistenceOf[machine.inode(inode).writeback.kind], "none");
    assert.equal(mountOf(machine.state, rootMountId)!.pendingOps, 0);
    machine.done({ kind: "persist", inode });
    machine.done({ kind: "persist", inode });
    assert.deepEqual(writeback(machine), ["persist a v2"]);
  });

  it("creates missing parent directories in the UFS", () => {
    const machine = Machine.make();
    machine.mkdir("/d", { writeType: "MUST_CACHE" });
    machine.mkdir("/d/e", { writeType: "MUST_CACHE" });
    assert.deepEqual(writeback(machine), []);
    machine.create("/d/e/a");
    machine.create("/d/e/b");
    assert.deepEqual(writeback(machine), [
      "mkdir d",
      "mkdir d/e",
      "persist d/e/a v1",
      "persist d/e/b v1",
    ]);
  });
});

describe("write-back operations", () => {
  it("mirror directories, links, attributes, renames and removals", () => {
    const machine = Machine.make();
    machine.mkdir("/d");
    machine.create("/d/s", { fileKind: "symlink", target: "t" });
    const { inode } = machine.create("/d/a");
    machine.done({
      kind: "setAttributes",
      inode,
      mode: 0o600,
      uid: undefined,
      gid: undefined,
      atime: undefined,
      mtime: undefined,
    });
    machine.done({ kind: "link", inode, parent: rootInodeId, name: "b" });
    machine.done(renameIn(rootInodeId, "d", "e"));
    machine.done(unlinkCommand(machine.at("/e").id, "s"));
    assert.deepEqual(writeback(machine), [
      "mkdir d",
      "symlink d/s",
      "persist d/a v1",
      "setAttributes d/a",
      "persist b v1",
      "rename d e",
      "delete e/s",
    ]);
    machine.settle();
    assert.equal(persistenceOf[machine.at("/e").writeback.kind], "persisted");
    assert.deepEqual(writeback(machine), []);
  });

  it("skip files that were never persisted", () => {
    const machine = Machine.make();
    const { inode } = machine.create("/a", { writeType: "MUST_CACHE" });
    machine.create("/p", { fileKind: "fifo" });
    machine.mkdir("/d", { writeType: "MUST_CACHE" });
    machine.done({ kind: "link", inode, parent: rootInodeId, name: "b" });
    machine.done(renameIn(rootInodeId, "a", "c"));
    machine.done(unlinkCommand(rootInodeId, "c"));
    machine.done({ kind: "rmdir", parent: rootInodeId, name: "d" });
    assert.deepEqual(writeback(machine), []);
  });

  it("delete a rename's target if the source is unpersisted", () => {
    const machine = Machine.make();
    machine.create("/old");
    machine.settle();
    machine.create("/new", { writeType: "MUST_CACHE" });
    machine.done(renameIn(rootInodeId, "new", "old"));
    assert.deepEqual(writeback(machine), ["delete old"]);
    machine.settle();
    machine.create("/b");
    machine.create("/c");
    machine.settle();
    machine.done(renameIn(rootInodeId, "b", "c"));
    assert.deepEqual(writeback(machine), ["rename b c"]);
  });

  it("move the object to the next link when the primary link is removed", () => {
    const machine = Machine.make();
    const { inode } = machine.create("/a");
    machine.done({ kind: "link", inode, parent: rootInodeId, name: "b" });
    machine.settle();
    machine.done(unlinkCommand(rootInodeId, "b"));
    machine.done({ kind: "link", inode, parent: rootInodeId, name: "c" });
    machine.settle();
    machine.done(unlinkCommand(rootInodeId, "a"));
    assert.deepEqual(writeback(machine), ["rename a c"]);
    assert.equal(ufsPathOf(machine.state, machine.inode(inode)), "c");
  });

  it("apply attributes to every persisted link", () => {
    const machine = Machine.make();
    const { inode } = machine.create("/a");
    machine.done({ kind: "link", inode, parent: rootInodeId, name: "b" });
    machine.settle("one");
    const nothing = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    machine.done({ kind: "setAttributes", inode, mode: 0o600, ...nothing });
    assert.deepEqual(writeback(machine), ["setAttributes a", "setAttributes b"]);
    const [first, further] = machine.pending();
    machine.ufsDone(first!.id, { fingerprint: "one" });
    machine.ufsDone(further!.id, { fingerprint: "that of a copy" });
    assert.equal(sourceOf(machine.inode(inode))!.fingerprint, "one");
  });

  it("are queued only for changes, for a bounded number of links per entry [slow]", () => {
    const machine = Machine.make();
    machine.isChecked = false;
    const directory = machine.mkdir("/d").inode;
    const { inode } = machine.create("/d/a");
    const links = Array.from({ length: 199 }, (_, i) => `b${String(i)}`);
    machine.allDone(links.map((name) => ({ kind: "link", inode, parent: directory, name })));
    machine.settle();
    const chmod = (mode: number): Command => {
      const rest = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
      return { kind: "setAttributes", inode, mode, ...rest };
    };
    machine.done(chmod(0o600));
    assert.equal(machine.pending().length, 200);
    machine.done(chmod(0o600));
    assert.equal(machine.pending().length, 200);
    machine.settle();
    const session = machine.openSession();
    const modes = Array.from({ length: 100 }, (_, i) => chmod(i));
    const [results] = machine.apply(requestOf(modes, { session, sequence: 1 })).results;
    assert.deepEqual(
      new Set(results!.map((each) => each.ok || each.code)),
      new Set([true, "Busy"]),
    );
    assert.ok(machine.pending().length <= 10_000);
    machine.settle();
    const change = { mode: parseModeChange("u+w"), uid: undefined, gid: undefined };
    const { treeOp } = machine.done({ kind: "startTreeOp", inode: directory, change });
    const names = ["a", ...links].sort();
    const step = { directory, after: undefined, names, upTo: names.at(-1), scanned: names.length };
    const last = { last: true, error: undefined };
    machine.done({ kind: "stepTreeOp", treeOp: treeOp as TreeOpId, ...step, ...last });
    assert.ok(machine.pending().length <= 201, "a file is changed once, whatever its names");
  });

  it("are queued for an unchanged mode or owner, which may differ in the UFS", () => {
    const machine = Machine.make();
    const { inode, mode, uid } = machine.create("/a");
    const set = (of: { mode?: number; uid?: number }) => {
      const nothing = { mode: undefined, uid: undefined, gid: undefined };
      const times = { atime: undefined, mtime: undefined };
      machine.done({ kind: "setAttributes", inode, ...nothing, ...times, ...of });
    };
    const queued = () =>
      machine.pending().map(({ action }) => {
        if (action.kind !== "setAttributes") return action.kind;
        return [action.rights.mode, action.rights.uid];
      });
    set({ mode });
    assert.deepEqual(queued(), ["persist"], "the write brings the mode with it");
    machine.settle();
    set({ mode });
    set({ mode });
    assert.deepEqual(queued(), [[mode, undefined]]);
    set({ uid });
    assert.deepEqual(queued().at(-1), [undefined, uid]);
    machine.settle();
    set({});
    assert.deepEqual(queued(), []);
  });

  it("give the UFS path of a file with a pending rename", () => {
    const machine = Machine.make();
    machine.mkdir("/d");
    machine.create("/d/a");
    machine.done(renameIn(rootInodeId, "d", "e"));
    machine.done(renameIn(rootInodeId, "e", "f"));
    assert.equal(pathInUfs("f/a", machine.pending()), "d/a");
    assert.equal(pathInUfs("ff", machine.pending()), "ff");
    const moves = machine.pending().filter((op) => op.moves);
    assert.deepEqual(
      ["e", "e/x", "ff"].map((path) => moves.some((op) => touchesPath(op, path))),
      [true, true, false],
    );
  });

  it("A7: persist the remaining links after the primary link's tree is deleted", () => {
    const machine = Machine.make();
    const holders = [machine.worker("w")];
    machine.mkdir("/d");
    const session = machine.openSession();
    const { inode } = machine.write("/d/a", 50, { holders, session });
    machine.done({ kind: "link", inode, parent: rootInodeId, name: "b" });
    machine.settle();
    machine.removeTree(rootInodeId, "d");
    machine.done({ kind: "truncate", inode, size: 40 });
    assert.deepEqual(writeback(machine), ["rename d/a b", "delete d", "persist b v3"]);
    machine.settle("known");
    const file = machine.at("/b");
    assert.deepEqual(
      [persistenceOf[file.writeback.kind], sourceOf(file)!.fingerprint],
      ["persisted", "known"],
    );
  });

  it("persist a hard link to a symbolic link", () => {
    const machine = Machine.make();
    const { inode } = machine.create("/s", { fileKind: "symlink", target: "t" });
    machine.settle();
    machine.done({ kind: "link", inode, parent: rootInodeId, name: "b" });
    assert.deepEqual(writeback(machine), ["symlink b"]);
    const listed = pageOf(rootInodeId, [], { missing: [{ name: "b", inode }], startedAtMs: 1 });
    machine.done(listed);
    assert.ok(machine.exists("/b"), "a listing from before it was written took it away");
    machine.settle();
    assert.equal(persistenceOf[machine.at("/s").writeback.kind], "persisted");
  });

  it("report a file's UFS error until it is rewritten", () => {
    const machine = Machine.make();
    const session = machine.openSession();
    const holders = [machine.worker("w")];
    const { inode } = machine.write("/f", 10, { holders, session });
    const refusal = () => writebackErrorOf(machine.state, machine.inode(inode));
    assert.equal(refusal(), undefined);
    const [{ id }] = machine.pending() as [WritebackOp];
    machine.done({ kind: "ufsFailed", op: id, error: "too many holes", attempts: 5 });
    assert.equal(persistenceOf[machine.inode(inode).writeback.kind], "none");
    assert.equal(refusal(), "too many holes");
    machine.done({ kind: "truncate", inode, size: 5 }, session);
    assert.equal(refusal(), undefined);
  });

  describe("when the UFS rejects a hard link", () => {
    const refuse = (machine: Machine, path: string) => {
      const op = machine.pending().find(({ action }) => "path" in action && action.path === path)!;
      const why = { error: "too long", attempts: 5, code: "NameTooLong" } as const;
      machine.done({ kind: "ufsFailed", op: op.id, ...why });
      return op.id;
    };

    /** Persists `/d/a` and fails the write-back of its hard link `/b`. */
    function make() {
      const machine = Machine.make();
      machine.mkdir("/d");
      const { inode } = machine.create("/d/a");
      machine.settle();
      machine.done({ kind: "link", inode, parent: rootInodeId, name: "b" });
      return { machine, inode, op: refuse(machine, "b") };
    }
    const deletion = { kind: "deleteTree", parent: rootInodeId, name: "d" } as const;

    it("remove trees entry by entry, so the object moves to the remaining link", () => {
      const { machine } = make();
      machine.refused("NotEmpty", deletion);
      machine.done(unlinkCommand(machine.at("/d").id, "a"));
      machine.done(deletion);
      assert.deepEqual(writeback(machine), ["rename d/a b", "delete d"]);
    });

    it("spare a UFS mounted in a tree during its removal", () => {
      const { machine } = make();
      machine.mkdir("/d/sub");
      machine.mkdir("/d/sub/deep");
      const treeOp = machine.done({ ...deletion, inSteps: true }).treeOp!;
      machine.done(unlinkCommand(rootInodeId, "b"));
      const deep = machine.at("/d/sub/deep").id;
      const store = { uri: "file:///other", readOnly: false, options: {} };
      machine.done({ kind: "mount", parent: deep, name: "m", ...store });
      const directory = machine.at("/d").id;
      machine.done({
        kind: "stepTreeOp",
        treeOp,
        directory,
        names: ["sub"],
        last: false,
        scanned: 1,
        after: undefined,
        upTo: undefined,
        error: undefined,
      });
      assert.ok(machine.exists("/d/sub/deep/m"));
    });

    it("upload the file under its next name instead of renaming", () => {
      const { machine } = make();
      machine.done(renameIn(rootInodeId, "b", "c"));
      assert.deepEqual(writeback(machine), ["delete b", "persist c v1"]);
      machine.settle();
    });

    it("forget the name when it is removed, and not before", () => {
      const { machine, op } = make();
      machine.refused("InvalidArgument", { kind: "discardWriteback", op });
      machine.done(unlinkCommand(rootInodeId, "b"));
      assert.deepEqual(writeback(machine), ["delete b"]);
    });
  });

  it("never move an object into a deleted tree", () => {
    const machine = Machine.make();
    machine.mkdir("/d");
    const { inode } = machine.create("/a");
    machine.done({ kind: "link", inode, parent: machine.at("/d").id, name: "b" });
    machine.settle();
    machine.removeTree(rootInodeId, "d");
    machine.done(unlinkCommand(rootInodeId, "a"));
    assert.deepEqual(writeback(machine), ["delete d/b", "delete d", "delete a"]);
  });

  it("update the fingerprint after a rename or timestamp change", () => {
    const machine = Machine.make();
    const root = mountAt(machine, "m");
    machine.done(pageOf(root, [entryOf("x", { fingerprint: "250-5-9-1-7" })]));
    machine.done(renameIn(root, "x", "y"));
    machine.settle("250-5-9-1-8");
    assert.equal(sourceOf(machine.at("/m/y"))!.fingerprint, "250-5-9-1-8");
    assert.equal(machine.at("/m/y").version, 1);
    machine.done(renameIn(root, "y", "z"));
    machine.settle("250-6-9-1-9");
    assert.equal(
      sourceOf(machine.at("/m/z"))!.fingerprint,
      "250-5-9-1-8",
      "somebody else wrote it",
    );
  });

  it("A14: never adopt an external object on an attribute change", () => {
    const machine = Machine.make();
    const root = mountAt(machine, "m");
    machine.done(pageOf(root, [entryOf("x", { fingerprint: "250-5-9-1-7" })]));
    const inode = machine.at("/m/x").id;
    const change = (of: { mode?: number; mtime?: { sec: number; nsec: number } }, now: string) => {
      const none = { mode: undefined, uid: undefined, gid: undefined, atime: undefined };
      machine.done({ kind: "setAttributes", inode, ...none, mtime: undefined, ...of });
      machine.settle(now);
      return sourceOf(machine.at("/m/x"))!.fingerprint;
    };
    assert.equal(change({ mode: 0o600 }, "250-5-9-1-8"), "250-5-9-1-8");
    assert.equal(change({ mtime: { sec: 6, nsec: 0 } }, "250-6-9-1-9"), "250-6-9-1-9");
    assert.equal(change({ mode: 0o644 }, "250-7-9-1-10"), "250-6-9-1-9", "written in place");
    assert.equal(
      change({ mtime: { sec: 8, nsec: 0 } }, "250-8-10-2-11"),
      "250-6-9-1-9",
      "replaced",
    );
    machine.done(pageOf(root, [entryOf("x", { fingerprint: "250-8-10-2-11" })]));
    assert.equal(machine.at("/m/x").version, 2, "the next listing finds it");
  });

  it("create no new version when an attribute change races with a listing", () => {
    const machine = Machine.make();
    const root = mountAt(machine, "m");
    const shows = (fingerprint: string) =>
      machine.done(pageOf(root, [entryOf("x", { fingerprint })]));
    const none = { mode: undefined, uid: undefined, gid: undefined, atime: undefined };
    shows("250-5-9-1-7");
    const inode = machine.at("/m/x").id;
    machine.done({ kind: "setAttributes", inode, ...none, mtime: { sec: 6, nsec: 0 } });
    machine.done({ kind: "setAttributes", inode, ...none, mode: 0o600, mtime: undefined });
    shows("250-6-9-1-8");
    const [first, second] = machine.pending();
    machine.ufsDone(first!.id, { fingerprint: "250-6-9-1-8" });
    shows("250-6-9-1-9");
    machine.ufsDone(second!.id, { fingerprint: "250-6-9-1-9" });
    shows("250-6-9-1-9");
    assert.deepEqual([machine.at("/m/x").version, machine.pending()], [1, []]);
    assert.equal(sourceOf(machine.at("/m/x"))!.fingerprint, "250-6-9-1-9");
    machine.done({ kind: "setAttributes", inode, ...none, mode: 0o644, mtime: undefined });
    shows("250-7-10-2-10");
    assert.equal(machine.at("/m/x").version, 2, "another file is another content");
  });

  it("hide no changes from listings after failing permanently", () => {
    const machine = Machine.make();
    const root = mountAt(machine, "m");
    machine.done(pageOf(root, [entryOf("x", { fingerprint: "250-5-9-1-7" })]));
    const none = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    machine.done({ kind: "setAttributes", inode: machine.at("/m/x").id, ...none, mode: 0o600 });
    const [op] = machine.pending();
    machine.done({ kind: "ufsFailed", op: op!.id, error: "not ours", attempts: 5 });
    machine.done(pageOf(root, [entryOf("x", { fingerprint: "250-6-9-1-8" })]));
    assert.equal(machine.at("/m/x").version, 2);
  });

  it("that report an older version than the persisted one are ignored", () => {
    const machine = Machine.make();
    const of = { holders: [machine.worker("w")], session: machine.openSession() };
    const { inode } = machine.write("/f", 10, of);
    machine.settle();
    const { persistedVersion } = machine.inode(inode);
    machine.done({ kind: "truncate", inode, size: 5 }, of.session);
    const { id: op } = machine.pending().at(-1)!;
    const written = { version: persistedVersion - 1, size: 0 };
    machine.done({ kind: "ufsDone", op, fingerprint: "old", error: undefined, written });
    assert.equal(machine.inode(inode).persistedVersion, persistedVersion);
  });

  it("that do not exist are refused", () => {
    const machine = Machine.make();
    machine.refused("NotFound", {
      kind: "ufsDone",
      op: 9 as WritebackOpId,
      fingerprint: undefined,
      error: undefined,
    });
  });
});

describe("loading", () => {
  it("adds UFS entries in pages without changing known ones", () => {
    const machine = Machine.make();
    const root = mountAt(machine, "m");
    machine.done(
      pageOf(root, [entryOf("a"), entryOf("d", { kind: "directory", size: 0 })], { last: false }),
    );
    assert.ok(!machine.inode(root).loaded);
    machine.done(pageOf(root, [entryOf("l", { kind: "symlink", target: "../a" })]));
    assert.ok(machine.inode(root).loaded);
    const file = machine.at("/m/a");
    assert.deepEqual(
      [
        file.kind,
        file.size,
        file.mode,
        file.uid,
        file.gid,
        persistenceOf[file.writeback.kind],
        file.content.kind,
      ],
      ["file", 250, 0o644, 7, 8, "persisted", "object"],
    );
    assert.ok(!machine.at("/m/d").loaded);
    assert.equal(machine.at("/m/l").target, "../a");
    machine.done(pageOf(root, [entryOf("a"), entryOf("a/b"), entryOf("..")]));
    assert.equal(machine.at("/m/a").id, file.id);
    assert.equal(machine.inode(root).childCount, 3);
  });

  it("A14: takes over an object that was replaced by one of the same length", () => {
    const machine = Machine.make();
    const root = mountAt(machine, "m");
    machine.done(pageOf(root, [entryOf("a")]));
    const before = machine.at("/m/a");
    machine.done(pageOf(root, [entryOf("a", { fingerprint: "other" })]));
    const after = machine.at("/m/a");
    assert.equal(after.version, before.version + 1);
    assert.notEqual(sourceOf(after)!.writeId, sourceOf(before)!.writeId);
    assert.equal(persistenceOf[after.writeback.kind], "persisted");
  });

  it("leaves a file with pending changes alone", () => {
    const machine = Machine.make();
    const root = mountAt(machine, "m");
    machine.done(pageOf(root, [entryOf("a")]));
    const { id } = machine.at("/m/a");
    machine.done({ kind: "truncate", inode: id, size: 10 });
    machine.done(pageOf(root, [entryOf("a", { fingerprint: "other" })]));
    assert.equal(machine.inode(id).size, 10);
    machine.settle();
    const session = machine.openSession();
    machine.done({ kind: "lease", inode: id }, session);
    machine.done(pageOf(root, [entryOf("a", { fingerprint: "other" })]));
    assert.equal(machine.inode(id).size, 10, "somebody is about to write it");
  });

  it("A7: brings nothing back that is being deleted, nor by a listing from before the delete", () => {
    const machine = Machine.make();
    const root = mountAt(machine, "m");
    machine.done(pageOf(root, [entryOf("a")], { last: false }));
    machine.done(unlinkCommand(root, "a"));
    const listedAtIndex = machine.index;
    machine.done(pageOf(root, [entryOf("a")], { listedAtIndex, last: false }));
    assert.ok(!machine.exists("/m/a"), "the delete is queued");
    machine.settle();
    machine.refused("Stale", pageOf(root, [entryOf("a")], { listedAtIndex }));
    machine.done(pageOf(root, [], { listedAtIndex: machine.index }));
    assert.ok(!machine.exists("/m/a"));
  });

  it("allows a twice-deleted name back only after both deletes finish", () => {
    const machine = Machine.make();
    machine.create("/a");
    machine.settle();
    machine.done(unlinkCommand(rootInodeId, "a"));
    machine.create("/a");
    machine.done(unlinkCommand(rootInodeId, "a"));
    const [first, , second] = machine.pending() as [WritebackOp, WritebackOp, WritebackOp];
    machine.ufsDone(first.id);
    const page = () => pageOf(rootInodeId, [entryOf("a")], { listedAtIndex: machine.index });
    machine.done(page());
    assert.ok(!machine.exists("/a"));
    machine.ufsDone(second.id);
    machine.done(page());
    assert.ok(machine.exists("/a"), "somebody else made it in the store");
  });

  it("skips a name while any write-back operation on it is pending", () => {
    const machine = Machine.make();
    const link = (inode: InodeId, name: string) =>
      machine.done({ kind: "link", inode, parent: rootInodeId, name });
    const { inode } = machine.create("/a");
    machine.settle();
    for (let i = 0; i < 4; i++) {
      link(inode, "n");
      machine.done(unlinkCommand(rootInodeId, "n"));
    }
    link(inode, "n");
    const page = () => pageOf(rootInodeId, [entryOf("n", { kind: "symlink", target: "else" })]);
    const ops = machine.pending().map(({ id }) => id);
    assert.equal(ops.length, 9);
    // Complete the persists and deletes out of order: last, first, middle, then from both ends.
    for (const place of [8, 0, 4, 7, 1, 5, 3, 6]) {
      const op = ops[place]!;
      if (place % 2 === 0) machine.ufsDone(op, { error: "no" });
      else {
        machine.done({ kind: "ufsFailed", op, error: "no", attempts: 5 });
        machine.done({ kind: "discardWriteback", op });
      }
      machine.done(page());
      assert.equal(machine.at("/n").id, inode, "the store's name of before took its place");
    }
    machine.settle();
    machine.done({ ...page(), listedAtIndex: machine.index });
    assert.equal(machine.at("/n").kind, "symlink");
  });

  it("refuses a listing from before its directory moved", () => {
    const machine = Machine.make();
    const root = mountAt(machine, "m");
    machine.done(pageOf(root, [entryOf("d", { kind: "directory" })]));
    const { id } = machine.at("/m/d");
    const listedAtIndex = machine.index;
    machine.done(renameIn(root, "d", "e"));
    machine.refused("Stale", pageOf(id, [entryOf("x")], { listedAtIndex }));
    machine.done(pageOf(id, [entryOf("x")], { listedAtIndex: machine.index }));
  });

  it("makes no decisions from unloaded names", () => {
    const machine = Machine.make();
    const root = mountAt(machine, "m");
    const create = createCommand(root, "a");
    assert.deepEqual(directoriesToLoad(machine.state, create), [root]);
    machine.refused("Stale", create);
    machine.refused("Stale", unlinkCommand(root, "a"));
    machine.refused("Stale", renameIn(root, "a", "b"));
    const missing = resolvePath(machine.state, "/m/a", { caller: "superuser" });
    assert.ok(!missing.found);
    assert.deepEqual(missing.unloaded, { directory: root, name: "a", isAncestor: false });
    machine.done(pageOf(root, [entryOf("d", { kind: "directory" })]));
    assert.deepEqual(directoriesToLoad(machine.state, create), []);
    machine.done(create);
    const rmdir = { kind: "rmdir" as const, parent: root, name: "d" };
    assert.deepEqual(directoriesToLoad(machine.state, rmdir), [machine.at("/m/d").id]);
    machine.refused("Stale", rmdir);
  });

  it("allows creating a name known to be absent in a partly loaded directory", () => {
    const machine = Machine.make();
    const root = mountAt(machine, "m");
    const create = createCommand(root, "a");
    const absent = [{ directory: root, name: "a" }];
    assert.deepEqual(directoriesToLoad(machine.state, create, absent), []);
    const commands = [create, createCommand(root, "b")];
    const [made, other] = machine.apply(requestOf(commands, { absent })).results[0]!;
    assert.ok(made!.ok && !other!.ok);
    assert.equal(other!.code, "Stale");
    const on = { parent: root, name: "on", uri: "file:///on", readOnly: false, options: {} };
    const mount: Command = { kind: "mount", ...on };
    const [mounted] = machine.apply(
      requestOf([mount], { absent: [{ directory: root, name: "on" }] }),
    ).results[0]!;
    assert.ok(mounted!.ok);
    machine.done(pageOf(root, [entryOf("b")]));
    assert.ok(machine.exists("/m/a") && machine.exists("/m/b"));
  });

  it("treats new directories as loaded", () => {
    const machine = Machine.make();
    assert.ok(machine.mkdir("/d").loaded);
    assert.ok(machine.mkdir("/d/e").loaded);
  });
});

describe("mounts", () => {
  it("nest, show no credentials, and fence renames and links", () => {
    const machine = Machine.make();
    const root = mountAt(machine, "m");
    machine.done(pageOf(root, []));
    const info = mountInfoOf(machine.state, mountsOf(machine.state)[1]!);
    assert.deepEqual([info.path, info.options], ["/m", { region: "eu" }]);
    const { inode } = machine.create("/a");
    machine.refused("CrossMount", { ...renameIn(rootInodeId, "a", "b"), targetParent: root });
    machine.refused("CrossMount", { kind: "link", inode, parent: root, name: "b" });
    machine.refused("Busy", renameIn(rootInodeId, "m", "n"));
    machine.refused("Busy", { kind: "rmdir", parent: rootInodeId, name: "m" });
    machine.refused("Busy", { kind: "deleteTree", parent: rootInodeId, name: "m" });
    const inner = machine.done({
      kind: "mount",
      parent: root,
      name: "inner",
      uri: "file:///inner",
      readOnly: true,
      options: {},
    });
    assert.equal(pathOf(machine.state, inner.status!.inode), "/m/inner");
    machine.refused("Busy", { kind: "unmount", parent: rootInodeId, name: "m" });
    assert.deepEqual(writeback(machine), ["persist a v1"], "mount points are in no store");
  });

  it("reject an invalid UFS address with a hint", () => {
    const machine = Machine.make();
    const refused = (uri: string, why: RegExp) =>
      assert.match(machine.refused("InvalidArgument", { ...mountCommand, uri }), why);
    refused(
      "ftp://x",
      /scheme "ftp" is not supported, expected file:\/\/\/DIRECTORY, s3:\/\/BUCKET\/PREFIX/,
    );
    refused("/data", /not a UFS URI, expected file/);
    refused("file://data/x", /relative or names the host "data", expected file:\/\/\/DIRECTORY/);
    refused("file://", /names no directory/);
    refused("s3:///x", /not a valid bucket name/);
    refused("s3://key:secret@bucket/x", /^(?!.*secret@).*credentials/);
    assert.equal(machine.exists("/m"), false);
  });

  it("hide an empty directory and give it back", () => {
    const machine = Machine.make();
    const covered = machine.mkdir("/d").inode;
    machine.create("/full");
    machine.refused("NotDirectory", { ...mountCommand, name: "full" });
    machine.done({ ...mountCommand, name: "d" });
    assert.notEqual(machine.at("/d").id, covered);
    machine.refused("Busy", { ...mountCommand, name: "d" });
    machine.done({ kind: "unmount", parent: rootInodeId, name: "d" });
    assert.equal(machine.at("/d").id, covered);
    assert.equal(mountsOf(machine.state).length, 1);
  });

  it("unmount only after write-back and leave the UFS intact", () => {
    const machine = Machine.make();
    const root = mountAt(machine, "m");
    machine.done(pageOf(root, [entryOf("x")]));
    machine.create("/m/a");
    const unmount = { kind: "unmount" as const, parent: rootInodeId, name: "m" };
    machine.refused("Busy", unmount);
    machine.settle();
    const session = machine.openSession();
    const file = machine.at("/m/x").id;
    const { writeId } = machine.done({ kind: "lease", inode: file }, session);
    machine.refused("Busy", unmount);
    machine.done({ ...unmount, force: [] });
    assert.ok(!machine.exists("/m"));
    assert.deepEqual(writeback(machine), []);
    machine.mkdir("/d", { writeType: "MUST_CACHE" });
    machine.refused("InvalidArgument", { ...unmount, name: "d" });
    machine.done({ kind: "releaseLease", inode: file, writeId: writeId! }, session);
    assert.deepEqual(writeback(machine), []);
  });
});

const mountCommand = {
  kind: "mount" as const,
  parent: rootInodeId,
  name: "m",
  uri: "file:///m",
  readOnly: false,
  options: {},
};

describe("an operation rejected by the UFS", () => {
  it("keeps its tombstone until an operator resolves it", () => {
    const machine = Machine.make();
    machine.done(pageOf(rootInodeId, [entryOf("x")]));
    machine.done(unlinkCommand(rootInodeId, "x"));
    const { id: op } = machine.pending()[0]!;
    machine.refused("InvalidArgument", { kind: "discardWriteback", op });
    machine.done({ kind: "ufsFailed", op, error: "the store is read-only", attempts: 5 });
    assert.deepEqual(writeback(machine), ["delete x"]);
    machine.done(pageOf(rootInodeId, [entryOf("x")]));
    assert.ok(!machine.exists("/x"), "it came back");
    machine.done({ kind: "retryWriteback", op });
    assert.equal(machine.pending()[0]!.failed, undefined);
    machine.done({ kind: "ufsFailed", op, error: "the store is read-only", attempts: 5 });
    machine.done({ kind: "discardWriteback", op });
    assert.deepEqual(writeback(machine), []);
    machine.done(pageOf(rootInodeId, [entryOf("x")]));
    assert.ok(machine.exists("/x"), "the store has it, and nobody wants it gone any more");
  });

  it("leaves the file dirty and does not block its next version or deletion", async () => {
    const machine = Machine.make();
    const holders = [machine.worker("w")];
    const session = machine.openSession();
    const { inode } = machine.write("/a", 10, { holders, session });
    const fail = () => {
      const { id: op } = machine.pending().at(-1)!;
      machine.done({ kind: "ufsFailed", op, error: "too long", attempts: 5 });
      return op;
    };
    fail();
    assert.equal(persistenceOf[machine.inode(inode).writeback.kind], "none");
    assert.equal((await blockFilesOf(machine.state, inode)).length, 1);
    machine.done({ kind: "truncate", inode, size: 5 });
    assert.deepEqual(writeback(machine), ["persist a v3"], "the one before is of no use");
    const op = fail();
    machine.done(renameIn(rootInodeId, "a", "b"));
    machine.done({ kind: "retryWriteback", op });
    assert.deepEqual(writeback(machine), ["rename a b", "persist b v3"], "under its name of now");
    fail();
    machine.done(unlinkCommand(rootInodeId, "b"));
    assert.deepEqual(writeback(machine).at(-1), "delete b");
    assert.ok(machine.pending().every(({ failed }) => failed === undefined));
  });

  it("is retried with current attributes", () => {
    const machine = Machine.make();
    machine.done(pageOf(rootInodeId, [entryOf("x")]));
    const { id: inode } = machine.at("/x");
    const none = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    const chmod = (mode: number) => machine.done({ kind: "setAttributes", inode, mode, ...none });
    chmod(0o755);
    const { id: op } = machine.pending()[0]!;
    machine.done({ kind: "ufsFailed", op, error: "no", attempts: 5 });
    chmod(0o700);
    machine.done({ kind: "retryWriteback", op });
    const modes = machine
      .pending()
      .map(({ action }) => action.kind === "setAttributes" && action.rights.mode);
    assert.deepEqual(modes, [0o700, 0o700]);
  });

  it("can be resolved only by the superuser", () => {
    const machine = Machine.make();
    machine.done(pageOf(rootInodeId, [entryOf("x")]));
    machine.done(renameIn(rootInodeId, "x", "y"));
    const { id: op } = machine.pending()[0]!;
    machine.done({ kind: "ufsFailed", op, error: "no", attempts: 5 });
    const user = { uid: 7, gid: 7, groups: [] };
    for (const kind of ["discardWriteback", "retryWriteback"] as const) {
      const result = machine.runAs(user, { kind, op });
      assert.equal(result.ok ? "done" : result.code, "NotPermitted");
    }
  });
});

describe("an unlinked file's UFS object", () => {
  it("is moved to its unlinked path while held and deleted when the file is reaped", () => {
    const machine = Machine.make();
    machine.done(pageOf(rootInodeId, [entryOf("x")]));
    const inode = machine.at("/x").id;
    const session = machine.openSession();
    machine.done({ kind: "unlink", parent: rootInodeId, name: "x", held: true }, session);
    const [removal] = machine.pending();
    assert.ok(removal?.action.kind === "delete");
    assert.deepEqual(machine.inode(inode).location, { kind: "removing", op: removal.id });
    machine.done({
      kind: "ufsDone",
      op: removal.id,
      fingerprint: undefined,
      error: undefined,
      movedToUnlinkedPath: true,
    });
    assert.deepEqual(machine.inode(inode).location, { kind: "unlinked", owner: "cluster" });
    machine.done({ kind: "release", inode }, session);
    const garbage = machine.state.entries("garbage/").map(([key]) => key);
    machine.done({ kind: "reapGarbage", keys: garbage });
    assert.deepEqual(writeback(machine), [`delete .weir-tmp-unlinked/${String(inode)}.cluster`]);
  });

  it("is removed by the replacing rename, even if the file was already reaped", () => {
    const machine = Machine.make();
    machine.done(pageOf(rootInodeId, [entryOf("x"), entryOf("y")]));
    const replaced = machine.at("/y").id;
    machine.done(renameIn(rootInodeId, "x", "y"));
    const [rename] = machine.pending();
    assert.ok(rename?.action.kind === "rename" && rename.action.replaces === replaced);
    assert.deepEqual(machine.inode(replaced).location, { kind: "removing", op: rename.id });
    const garbage = machine.state.entries("garbage/").map(([key]) => key);
    machine.done({ kind: "reapGarbage", keys: garbage });
    const done = { kind: "ufsDone" as const, op: rename.id, fingerprint: undefined };
    machine.done({ ...done, error: undefined, movedToUnlinkedPath: true });
    assert.deepEqual(writeback(machine), [`delete .weir-tmp-unlinked/${String(replaced)}.cluster`]);
  });

  it("does not leak if the response was lost and the file was reaped", () => {
    const machine = Machine.make();
    machine.done(pageOf(rootInodeId, [entryOf("x")]));
    const inode = machine.at("/x").id;
    machine.done(unlinkCommand(rootInodeId, "x"));
    const [removal] = machine.pending();
    const garbage = machine.state.entries("garbage/").map(([key]) => key);
    machine.done({ kind: "reapGarbage", keys: garbage });
    // The retry is not asked to move the object to its unlinked path, and finds nothing to remove.
    machine.ufsDone(removal!.id);
    assert.deepEqual(writeback(machine), [`delete .weir-tmp-unlinked/${String(inode)}.cluster`]);
    machine.settle();
    assert.deepEqual(writeback(machine), []);
  });
});
