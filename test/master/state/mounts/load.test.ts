/** Tests how UFS listings update the state. */
import assert from "node:assert/strict";
import { type InodeId, rootInodeId } from "../../../../src/lib/ids.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { noPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import { freshSinceMs, syncIntervalOf } from "../../../../src/master/state/mounts/sync-interval.ts";
import { modifiedAt } from "../../../../src/gateway/s3/listing/parameters.ts";
import { statusOf } from "../../../../src/master/state/core/queries.ts";
import {
  commitCommand,
  createCommand,
  entryOf,
  extentsOver,
  Machine,
  pageOf,
} from "../machine-fixture.ts";
import { sourceOf } from "../../../../src/master/state/core/file-states.ts";

/**
 * Builds a refresh page for a loaded directory, with the vanished names and the listing's start.
 */
function refreshOf(
  machine: Machine,
  directory: InodeId,
  missing: readonly string[],
  overrides: Partial<Parameters<typeof pageOf>[2]> & {
    entries?: ReturnType<typeof entryOf>[];
  } = {},
): Extract<Command, { kind: "loadPage" }> {
  const { entries = [], ...rest } = overrides;
  return pageOf(directory, entries, {
    missing: missing.map((name) => ({
      name,
      inode: machine.child(directory, name) ?? (9999 as InodeId),
    })),
    startedAtMs: 7,
    ...rest,
  });
}

function mountAt(machine: Machine, uri = "file:///store"): InodeId {
  return machine.done({
    kind: "mount",
    parent: rootInodeId,
    name: "m",
    uri,
    readOnly: false,
    options: {},
  }).status!.inode;
}

const renameIn = (
  parent: InodeId,
  sourceName: string,
  targetName: string,
): Extract<Command, { kind: "rename" }> => ({
  kind: "rename",
  sourceParent: parent,
  sourceName,
  targetParent: parent,
  targetName,
  noReplace: false,
});

describe("a refresh listing", () => {
  let machine: Machine;
  let root: InodeId;

  beforeEach(() => {
    machine = Machine.make();
    root = mountAt(machine);
    machine.done(pageOf(root, [entryOf("a"), entryOf("b"), entryOf("d", { kind: "directory" })]));
  });

  it("gives the S3 API a time that loading the attributes does not change", () => {
    const entries = [entryOf("c", { attributesPending: true, mtime: { sec: 9, nsec: 0 } })];
    machine.done(refreshOf(machine, root, [], { entries }));
    const shownMs = () => modifiedAt(statusOf(machine.at("/m/c"))).getTime();
    const [inode, rights] = [machine.at("/m/c").id, { mode: 0o644, uid: 0, gid: 0 }];
    machine.done({
      kind: "loadAttributes",
      inodes: [{ inode, rights, mtime: { sec: 5, nsec: 0 } }],
    });
    assert.equal(shownMs(), 9000);
    machine.done({
      kind: "setAttributes",
      inode,
      ...rights,
      atime: undefined,
      mtime: { sec: 7, nsec: 0 },
    });
    assert.equal(shownMs(), 7000);
  });

  it("removes vanished entries and records the sync time", () => {
    const before = machine.at("/m/a").id;
    machine.done(refreshOf(machine, root, ["a", "d"]));
    assert.ok(!machine.exists("/m/a") && !machine.exists("/m/d") && machine.exists("/m/b"));
    assert.equal(machine.inode(before).nlink, 0, "who reads it still has it");
    assert.equal(machine.inode(root).syncedAtMs, 7);
    assert.equal(machine.pending().length, 0, "nothing is to be done in the store");
  });

  it("keeps modes, owners and times that a bucket cannot store", () => {
    machine = Machine.make();
    root = mountAt(machine, "s3://bucket");
    machine.done(pageOf(root, [entryOf("a")]));
    const inode = machine.at("/m/a").id;
    const mtime = { sec: 5, nsec: 0 };
    const set = { mode: 0o640, uid: 7, gid: 8, mtime };
    machine.done({ kind: "setAttributes", inode, ...set, atime: undefined });
    const shown = () => {
      const { mode, uid, gid, mtime: modified } = machine.at("/m/a");
      return { mode, uid, gid, mtime: modified };
    };
    const reload = (fingerprint?: string) => {
      const entry = entryOf("a", {
        hasDefaultRights: true,
        ...(fingerprint !== undefined && { fingerprint }),
      });
      machine.done(refreshOf(machine, root, [], { entries: [entry] }));
    };
    reload();
    for (const { id } of machine.pending()) machine.ufsDone(id);
    reload();
    assert.deepEqual(shown(), set);
    reload("of another object");
    assert.deepEqual(shown(), { ...set, mtime: entryOf("a").mtime });
  });

  it("skips names whose inode changed since the comparison", () => {
    const command = refreshOf(machine, root, ["a"]);
    machine.done(command);
    // Another listing found it again.
    machine.done(refreshOf(machine, root, [], { entries: [entryOf("a")] }));
    machine.done(command);
    assert.ok(machine.exists("/m/a"));
  });

  it("neither replaces nor removes a file with unpersisted extents", () => {
    const [session, inode] = [machine.openSession(), machine.at("/m/a").id];
    const { size, version: baseVersion } = machine.inode(inode);
    const writeId = machine.done({ kind: "lease", inode }, session).writeId!;
    const written = {
      extents: extentsOver(writeId, size, size + 1),
      holders: [machine.worker("w")],
    };
    const commit = { inode, writeId, baseVersion, size: size + 1, ...written, release: true };
    machine.done(commitCommand(commit), session);
    const before = machine.inode(inode);
    machine.done(refreshOf(machine, root, [], { entries: [entryOf("a", { fingerprint: "new" })] }));
    machine.done(refreshOf(machine, root, ["a"]));
    assert.deepEqual(machine.at("/m/a"), before);
  });

  it("keeps unpersisted or open files, nonempty directories and mounts", () => {
    const session = machine.openSession();
    machine.done(createCommand(root, "new", { writeType: "MUST_CACHE" }), session);
    machine.done({ kind: "lease", inode: machine.at("/m/a").id }, session);
    machine.done({ kind: "truncate", inode: machine.at("/m/b").id, size: 1 }, session);
    machine.done(createCommand(root, "made", { fileKind: "directory" }));
    machine.done(pageOf(machine.at("/m/d").id, [entryOf("x")]));
    machine.done({
      kind: "mount",
      parent: root,
      name: "other",
      uri: "file:///other",
      readOnly: false,
      options: {},
    });
    const names = ["new", "a", "b", "made", "d", "other"];
    machine.done(refreshOf(machine, root, names));
    for (const name of names) assert.ok(machine.exists(`/m/${name}`), name);
  });

  it("skips names with pending write-back", () => {
    const { id, version } = machine.at("/m/a");
    machine.done(renameIn(root, "a", "c"));
    machine.done(refreshOf(machine, root, ["c"]));
    assert.ok(machine.exists("/m/c"), "the store does not have it there yet");
    machine.done(renameIn(root, "c", "b"));
    const old = entryOf("b", { fingerprint: "of the file that b was" });
    machine.done(refreshOf(machine, root, [], { entries: [old, entryOf("a")] }));
    assert.deepEqual([machine.at("/m/b").id, machine.at("/m/b").version], [id, version]);
    assert.ok(!machine.exists("/m/a"));
    machine.settle();
    machine.refused("Stale", refreshOf(machine, root, ["b"], { listedAtIndex: 1 }));
    machine.done(refreshOf(machine, root, ["b"]));
    assert.ok(!machine.exists("/m/b"), "now it is said by who knows");
  });

  it("considers a hard link only once it is persisted", () => {
    const { id } = machine.at("/m/a");
    const source = sourceOf(machine.at("/m/a"));
    machine.done({ kind: "link", inode: id, parent: root, name: "l" });
    machine.done(refreshOf(machine, root, ["l"]));
    assert.ok(machine.exists("/m/l"));
    machine.settle();
    machine.done(
      refreshOf(machine, root, [], { entries: [entryOf("l", { fingerprint: "copy" })] }),
    );
    assert.deepEqual(sourceOf(machine.inode(id)), source, "the copy is not the object");
    machine.done(refreshOf(machine, root, ["l"]));
    assert.ok(!machine.exists("/m/l") && machine.exists("/m/a"));
    assert.equal(machine.inode(id).nlink, 1);
  });

  it("replaces entries whose kind or target changed, except nonempty directories", () => {
    const link = (target: string) => entryOf("b", { kind: "symlink", target });
    machine.done(refreshOf(machine, root, [], { entries: [link("x")] }));
    machine.done(refreshOf(machine, root, [], { entries: [link("y")] }));
    assert.equal(machine.at("/m/b").target, "y");
    machine.done(pageOf(machine.at("/m/d").id, [entryOf("x")]));
    machine.done(refreshOf(machine, root, [], { entries: [entryOf("d")] }));
    assert.equal(machine.at("/m/d").kind, "directory");
    machine.done(refreshOf(machine, machine.at("/m/d").id, ["x"]));
    machine.done(refreshOf(machine, root, [], { entries: [entryOf("d")] }));
    assert.equal(machine.at("/m/d").kind, "file");
  });

  it("keeps an implicit directory emptied through Weir", () => {
    const bucket = Machine.make();
    const top = mountAt(bucket, "s3://bucket");
    const directories = ["d", "e"].map((name) => entryOf(name, { kind: "directory" }));
    bucket.done(pageOf(top, directories));
    const d = bucket.at("/m/d").id;
    bucket.done(pageOf(d, [entryOf("x")]));
    bucket.done(pageOf(bucket.at("/m/e").id, []));
    bucket.done({ kind: "unlink", parent: d, name: "x", held: false });
    bucket.settle();
    bucket.done(refreshOf(bucket, top, ["d", "e"]));
    assert.ok(bucket.exists("/m/d") && !bucket.exists("/m/e"));
    bucket.done(refreshOf(bucket, top, [], { entries: [entryOf("d")] }));
    assert.equal(bucket.at("/m/d").kind, "file", "something else has its name");
  });

  it("removes an externally deleted directory despite earlier changes in it", () => {
    for (const [uri, isRemoved] of [
      ["webhdfs://host:9870/data", true],
      ["s3://bucket", false],
    ] as const) {
      machine = Machine.make();
      root = mountAt(machine, uri);
      machine.done(pageOf(root, [entryOf("day", { kind: "directory" })]));
      const day = machine.at("/m/day").id;
      machine.done(pageOf(day, []));
      machine.create("/m/day/x");
      machine.settle();
      if (isRemoved) machine.done({ kind: "unlink", parent: day, name: "x", held: false });
      machine.settle();
      machine.done(refreshOf(machine, day, ["x"]));
      machine.done(refreshOf(machine, root, ["day"]));
      assert.equal(machine.exists("/m/day"), false, uri);
    }
  });

  it("enables write-back for a cache-only directory found in the UFS", () => {
    const cached = { writeType: "MUST_CACHE" } as const;
    machine.mkdir("/m/shown", cached);
    machine.mkdir("/m/above", cached);
    const filled = machine.mkdir("/m/above/filled", cached).inode;
    const empty = machine.mkdir("/m/empty", cached).inode;
    machine.done(pageOf(root, [entryOf("shown", { kind: "directory" })]));
    machine.done(pageOf(filled, [entryOf("x")]));
    machine.done(pageOf(empty, []));
    machine.done(renameIn(root, "above", "moved"));
    machine.removeTree(machine.at("/m/moved").id, "filled");
    for (const name of ["shown", "empty"]) machine.done({ kind: "rmdir", parent: root, name });
    assert.deepEqual(
      machine.pending().map(({ action, tombstone }) => `${action.kind} ${tombstone!.name}`),
      ["rename above", "delete x", "delete filled", "delete shown"],
    );
  });

  it("keeps a bucket directory while its last file's move is unreported", () => {
    machine = Machine.make();
    root = mountAt(machine, "s3://bucket");
    machine.done(pageOf(root, [entryOf("d", { kind: "directory" })]));
    const d = machine.at("/m/d").id;
    machine.done(pageOf(d, [entryOf("f")]));
    machine.done({ kind: "unlink", parent: d, name: "f", held: false });
    machine.done(refreshOf(machine, root, ["d"]));
    assert.ok(machine.exists("/m/d"));
  });

  it("keeps a bucket directory while its last subdirectory's move is unreported", () => {
    machine = Machine.make();
    root = mountAt(machine, "s3://bucket");
    machine.done(pageOf(root, [entryOf("d", { kind: "directory" })]));
    const d = machine.at("/m/d").id;
    machine.done(pageOf(d, [entryOf("e", { kind: "directory" })]));
    machine.removeTree(d, "e");
    machine.done(refreshOf(machine, root, ["d"]));
    assert.ok(machine.exists("/m/d"));
  });

  it("is accepted despite unrelated directory changes", () => {
    const other = machine.mkdir("/m/other").inode;
    machine.mkdir("/m/other/e");
    machine.settle();
    const listedAtIndex = machine.index;
    machine.done(renameIn(other, "e", "f"));
    machine.done({ kind: "rmdir", parent: other, name: "f" });
    machine.done(renameIn(root, "other", "another"));
    machine.settle();
    machine.done(pageOf(machine.at("/m/d").id, [entryOf("x")], { listedAtIndex }));
  });

  it("is rejected if an ancestor moved since it began", () => {
    for (const writeType of ["ASYNC_THROUGH", "MUST_CACHE"] as const) {
      for (const exchange of [undefined, true]) {
        machine = Machine.make();
        for (const path of ["/p", "/p/q"]) machine.mkdir(path, { writeType });
        const { inode } = machine.mkdir("/p/q/r", { writeType });
        if (exchange) machine.create("/o");
        machine.settle();
        const listedAtIndex = machine.index;
        const move = exchange ? renameIn(rootInodeId, "o", "p") : renameIn(rootInodeId, "p", "o");
        machine.done({ ...move, exchange });
        machine.settle();
        machine.refused("Stale", pageOf(inode, [entryOf("x")], { listedAtIndex }));
        machine.done(pageOf(inode, [entryOf("x")], { listedAtIndex: machine.index }));
      }
    }
  });
});

describe("the sync interval of a directory", () => {
  it("includes the time for which the cluster has stood still", () => {
    const machine = Machine.make();
    const listedAtMs = (machine.clusterTimeMs = 100_000);
    machine.create("/before");
    const isFresh = (atMs: number, intervalMs = 60_000) =>
      atMs >= freshSinceMs(machine.state, machine.inode(rootInodeId), intervalMs, listedAtMs + 5);
    const standStill = (seconds: number) => {
      machine.wallSeconds += seconds;
      machine.create(`/after-${seconds}`);
    };
    standStill(25);
    assert(isFresh(listedAtMs));
    standStill(40);
    assert(!isFresh(listedAtMs));
    assert(isFresh(listedAtMs + 1), "a listing after the stop");
    assert(isFresh(listedAtMs, -1), "without syncs");
  });

  it("is that of the nearest directory, mount or cluster", () => {
    const machine = Machine.make();
    const root = mountAt(machine);
    machine.done(pageOf(root, [entryOf("d", { kind: "directory" })]));
    const d = machine.at("/m/d").id;
    const intervalOf = (inode: InodeId) => syncIntervalOf(machine.state, inode, 50);
    assert.deepEqual(intervalOf(d), { intervalMs: 50, from: undefined });
    const set = (inode: InodeId, syncIntervalMs: number) =>
      machine.done({ kind: "setPathPolicy", inode, policy: { ...noPolicy, syncIntervalMs } });
    set(rootInodeId, 0);
    assert.deepEqual(intervalOf(d), { intervalMs: 0, from: rootInodeId });
    set(root, -1);
    assert.deepEqual(intervalOf(d), { intervalMs: -1, from: root });
    machine.done({ kind: "clearPathPolicy", inode: root, keys: ["syncIntervalMs"] });
    assert.equal(intervalOf(d).from, rootInodeId);
    const other = machine.done({
      kind: "mount",
      parent: root,
      name: "o",
      uri: "file:///o",
      readOnly: false,
      options: { syncIntervalMs: "9" },
    }).status!.inode;
    assert.deepEqual(intervalOf(other), { intervalMs: 9, from: other });
  });
});
