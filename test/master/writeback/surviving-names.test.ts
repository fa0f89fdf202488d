/**
 * Tests files stored only in the UFS that survive through a hard link when the primary link's tree
 * is removed.
 */
import assert from "node:assert/strict";
import { seededRandom } from "../../../src/lib/clock.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { isSuperseded } from "../../../src/master/state/writeback/superseded.ts";
import { cacheOnly, entryOf, pageOf } from "../state/machine-fixture.ts";
import { World } from "../support/writeback-world.ts";
import { pathOf } from "../../../src/master/state/core/queries.ts";
import { persistenceOf } from "../../../src/master/state/core/file-states.ts";

describe("a hard link that outlives the primary link's tree", function () {
  this.timeout(60_000);
  let world: World;
  let directory: InodeId;
  let inode: InodeId;

  beforeEach(async () => {
    world = new World(seededRandom(1));
    world.machine.isChecked = true;
    directory = world.machine.mkdir("/d").inode;
    world.write(directory, "a");
    inode = world.machine.at("/d/a").id;
    await world.settle();
    link("b");
  });

  afterEach(() => world.end());

  const link = (name: string) =>
    world.machine.done({ kind: "link", inode, parent: world.top, name });
  const move = (sourceName: string, targetName: string) => {
    const parents = { sourceParent: world.top, targetParent: world.top };
    return { kind: "rename", ...parents, sourceName, targetName, noReplace: false } as const;
  };
  const removeTree = () => world.machine.removeTree(world.top, "d");

  async function needStored(...paths: string[]): Promise<void> {
    await world.settle();
    const content = world.contentOf(inode);
    for (const path of paths) assert.equal(world.ufs.nodes.get(path)?.content.toString(), content);
    assert.equal(persistenceOf[world.machine.inode(inode).writeback.kind], "persisted");
    assert.equal(await world.read(inode), content);
  }

  for (const [how, change] of [
    ["appended to", { from: 24, to: 30 }],
    ["shortened", { from: 10, to: 10 }],
  ] as const) {
    it(`A7: gets the data of an open file that was ${how} before the link was persisted`, async () => {
      world.writeEnd(inode, { ...change, release: false });
      removeTree();
      await world.settle();
      world.close(inode);
      await needStored("b");
    });

    it(`A7: is persisted when it was ${how} after the tree was removed`, async () => {
      await world.settle();
      removeTree();
      world.writeEnd(inode, { ...change, release: true });
      await needStored("b");
    });

    it(`A7: is persisted when it was ${how} just before the tree was removed`, async () => {
      world.writeEnd(inode, { ...change, release: true });
      removeTree();
      world.newLeader();
      await needStored("b");
    });
  }

  it("gets the latest version when three names change while uploads are queued", async () => {
    await world.settle();
    for (const to of [30, 40]) world.writeEnd(inode, { from: 24, to, release: true });
    removeTree();
    link("c");
    world.machine.done({ kind: "unlink", parent: world.top, name: "b", held: false });
    world.writeEnd(inode, { from: 35, to: 35, release: true });
    await needStored("c");
  });

  it("keeps the object when the next link's tree is also removed", async () => {
    const { machine, top } = world;
    machine.mkdir("/e");
    machine.done({ ...move("b", "b"), targetParent: machine.at("/e").id });
    link("c");
    await world.settle();
    removeTree();
    machine.removeTree(top, "e");
    await needStored("c");
  });

  it("keeps the only object when refused names lose two trees in a row", async () => {
    const { machine, top, ufs } = world;
    ufs.refused = "bad";
    machine.done({ kind: "unlink", parent: top, name: "b", held: false });
    machine.done({ kind: "link", inode, parent: machine.mkdir("/e").inode, name: "bad" });
    link("bad");
    removeTree();
    machine.removeTree(top, "e");
    machine.done(move("bad", "good"));
    await world.settleFailed();
    await needStored("good");
  });

  it("gets a substitute for each refused name on its path", async () => {
    const { machine, ufs } = world;
    await world.settle();
    ufs.refused = "bad";
    machine.done({ ...move("b", "bad"), targetParent: machine.mkdir("/bad").inode });
    removeTree();
    await world.settleFailed();
    const path = pathOf(machine.state, inode)!;
    assert.match(path, /^(\/weir-renamed-\d+){2}$/);
    await needStored(path.slice(1));
  });

  it("recreates a symbolic link whose refused name was renamed and became the first", async () => {
    const { machine, top, ufs } = world;
    ufs.refused = "bad";
    ({ inode } = machine.create("/d/s", { fileKind: "symlink", target: "there" }));
    link("bad");
    machine.done(move("bad", "good"));
    removeTree();
    await world.settleFailed();
    assert.equal(ufs.nodes.get("good")?.stat.target, "there");
    assert.equal(machine.child(top, "good"), inode);
  });

  it("moves the copy of a file that was never stored under its first name", async () => {
    const { machine, ufs, top } = world;
    ufs.refused = "bad";
    world.write(directory, "bad");
    inode = machine.at("/d/bad").id;
    link("copy");
    await world.runUntil(() => ufs.nodes.has("copy"));
    const [first] = machine.pending().filter(({ failed }) => failed !== undefined);
    machine.done({ kind: "discardWriteback", op: first!.id });
    machine.done(move("copy", "moved"));
    await world.settle();
    assert.deepEqual([ufs.nodes.has("copy"), ufs.nodes.has("moved")], [false, true]);
    machine.removeTree(top, "d");
    machine.done({ kind: "persist", inode });
    await needStored("moved");
  });

  it("can be persisted when the removed tree was in the cache alone", async () => {
    const { machine, top } = world;
    machine.mkdir("/cache", cacheOnly);
    ({ inode } = machine.create("/cache/a", cacheOnly));
    link("kept");
    machine.refused("NotEmpty", { kind: "deleteTree", parent: top, name: "cache" });
    machine.removeTree(top, "cache");
    machine.done({ kind: "persist", inode });
    await world.settle();
    assert.ok(world.ufs.nodes.has("kept"));
  });

  it("is written once for all versions that wait", () => {
    for (const to of [30, 40]) world.writeEnd(inode, { from: 24, to, release: true });
    const { machine } = world;
    const superseded = machine.pending().map((op) => isSuperseded(machine.state, op));
    assert.deepEqual(superseded, [true, true, true, false, false]);
  });

  it("provides the data for another hard link", async () => {
    await world.settle();
    removeTree();
    link("c");
    await needStored("b", "c");
  });

  for (const isStored of [true, false]) {
    it(`stays readable when it is unlinked while open, ${isStored ? "after" : "before"} the store had it`, async () => {
      if (isStored) await world.settle();
      removeTree();
      world.machine.done(
        { kind: "unlink", parent: world.top, name: "b", held: true },
        world.session,
      );
      await needStored();
    });
  }

  it("gets no new version from a listing that precedes the rename", async () => {
    await world.settle();
    removeTree();
    const { version } = world.machine.inode(inode);
    world.machine.done(pageOf(world.top, [entryOf("b")]));
    assert.equal(world.machine.inode(inode).version, version);
  });

  it("is not lost and stays readable", async () => {
    await world.settle();
    removeTree();
    await world.settle();
    assert.equal(await world.leader.layouts.isMissing(inode), false);
    const { ufs } = await world.leader.layouts.layoutOf(inode);
    assert.deepEqual(
      [ufs?.path, ufs?.fingerprint],
      ["b", world.ufs.nodes.get("b")!.stat.fingerprint],
    );
  });
});
