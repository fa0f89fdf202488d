/** A file whose bytes are in its store alone loses its first name with a tree, and lives on under another one. */
import assert from "node:assert/strict";
import { seededRandom } from "../../../src/lib/clock.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import type { MasterParts } from "../../../src/master/services/parts.ts";
import { serveNamespace } from "../../../src/master/services/serve-namespace.ts";
import { isMoot } from "../../../src/master/state/moot-ops.ts";
import type { Command } from "../../../src/rpc/commands.ts";
import type { FileLayout } from "../../../src/rpc/namespace.ts";
import type { RpcServer } from "../../../src/rpc/server.ts";
import { entryOf, pageOf } from "../state/machine-fixture.ts";
import { World } from "./effects-world.ts";

/** What the leader answers a reader, while all else goes on. */
async function locate(world: World, inode: InodeId): Promise<FileLayout> {
  const { machine, clock, leader } = world;
  const parts = {
    ...{ store: machine.state, machine: { appliedIndex: 0 }, clock },
    config: { master: { recoveryWaitMs: 600_000 } },
    proofs: { only: () => undefined },
    proposer: { propose: (commands: readonly Command[]) => world.propose(leader, commands) },
    leader: () => Promise.resolve(leader),
  } as unknown as MasterParts;
  type Handler = (request: unknown, call: unknown) => Promise<{ layout: FileLayout }>;
  const handlers = new Map<string, Handler>();
  const handle = ({ name }: { name: string }, handler: Handler) => handlers.set(name, handler);
  serveNamespace({ handle } as unknown as RpcServer, parts);
  let isOver = false;
  const request = { inode, offset: 0, length: 100, consistency: "stale" };
  const answer = handlers.get("layout")!(request, new AbortController()).finally(
    () => (isOver = true),
  );
  const [{ layout }] = await Promise.all([answer, world.runUntil(() => isOver)]);
  return layout;
}

describe("a name that outlives the tree of the first one", function () {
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
  const removeTree = () => world.machine.done({ kind: "deleteTree", parent: world.top, name: "d" });
  const reap = () => world.machine.done({ kind: "reapTrash", directory, names: ["a"] });

  async function needStored(...paths: string[]): Promise<void> {
    await world.settle();
    const content = world.contentOf(inode);
    for (const path of paths)
      assert.equal(world.store.nodes.get(path)?.content.toString(), content);
    assert.equal(world.machine.inode(inode).persistence, "persisted");
    assert.equal(await world.read(inode), content);
  }

  for (const [how, change] of [
    ["appended to", { from: 24, to: 30 }],
    ["shortened", { from: 10, to: 10 }],
  ] as const) {
    it(`A7: gets the bytes of an open file that was ${how} before the store had the name`, async () => {
      world.writeEnd(inode, { ...change, release: false });
      removeTree();
      reap();
      await world.settle();
      world.close(inode);
      await needStored("b");
    });

    it(`A7: is persisted when it was ${how} before the reaper came`, async () => {
      await world.settle();
      removeTree();
      world.writeEnd(inode, { ...change, release: true });
      reap();
      await needStored("b");
    });

    it(`A7: is persisted when it was ${how} right before the tree went`, async () => {
      world.writeEnd(inode, { ...change, release: true });
      removeTree();
      reap();
      world.newLeader();
      await needStored("b");
    });
  }

  it("is written once for all versions that wait", () => {
    for (const to of [30, 40]) world.writeEnd(inode, { from: 24, to, release: true });
    const { machine } = world;
    const moot = machine.pending().map((op) => isMoot(machine.state, op));
    assert.deepEqual(moot, [true, true, true, false, false]);
  });

  it("gives its bytes to a further name before the reaper comes", async () => {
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

  it("is taken for no new version by a listing that comes before the store was asked", async () => {
    await world.settle();
    removeTree();
    reap();
    const { version } = world.machine.inode(inode);
    world.machine.done(pageOf(world.top, [entryOf("b")]));
    assert.equal(world.machine.inode(inode).version, version);
  });

  it("is not lost, and is found by a reader, before the reaper comes", async () => {
    await world.settle();
    removeTree();
    await world.settle();
    assert.equal(await world.leader.layouts.isMissing(inode), false);
    const { ufs } = await locate(world, inode);
    assert.deepEqual(
      [ufs?.path, ufs?.fingerprint],
      ["b", world.store.nodes.get("b")!.stat.fingerprint],
    );
  });
});
