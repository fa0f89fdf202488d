import assert from "node:assert/strict";
import { seededRandom } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { World } from "../support/writeback-world.ts";
import { persistenceOf } from "../../../src/master/state/core/file-states.ts";

describe("a new file with a name that the UFS refuses, renamed over a stored file", function () {
  this.timeout(60_000);
  let world: World;

  beforeEach(async () => {
    world = new World(seededRandom(1));
    world.machine.isChecked = true;
    world.ufs.refused = "bad";
    world.write(world.top, "good");
    await world.settle();
  });

  afterEach(() => world.end());

  const stored = () => world.ufs.nodes.get("good")?.content.toString();

  async function assertReplaces(sourceParent = world.top, sourceName = "bad"): Promise<void> {
    const { machine, top } = world;
    const to = { targetParent: top, targetName: "good", noReplace: false };
    const { inode } = machine.done({ kind: "rename", sourceParent, sourceName, ...to }).status!;
    const [old, seen] = [stored(), new Set<string | undefined>()];
    await world.runUntil(() => {
      seen.add(stored());
      return machine.pending().every(({ action }) => action.inode !== inode);
    });
    assert.deepEqual([...seen], [old, world.contentOf(inode)]);
    assert.equal(persistenceOf[machine.inode(inode).writeback.kind], "persisted");
    assert.deepEqual(machine.state.entries("conflict/"), []);
  }

  it("replaces that file without an operator", async () => {
    world.write(world.top, "bad");
    await assertReplaces();
  });

  it("replaces it after its upload has failed", async () => {
    world.write(world.top, "bad");
    await world.runUntil(() => world.machine.pending().some(({ failed }) => failed));
    await assertReplaces();
  });

  it("replaces it if the UFS refuses even to look the name up", async () => {
    const stat = world.ufs.stat.bind(world.ufs);
    world.ufs.stat = (path) =>
      path === "bad" ? Promise.reject(new WeirError("NameTooLong", "Cannot stat")) : stat(path);
    world.write(world.top, "bad");
    await assertReplaces();
    // An upload that is superseded before its first attempt leaves the rename to find nothing.
    world.write(world.top, "bad");
    const replacing = assertReplaces();
    world.write(world.top, "good");
    await replacing;
  });

  it("replaces it if the refused name is that of its directory", async () => {
    const directory = world.machine.mkdir("/bad").inode;
    world.write(directory, "f");
    await assertReplaces(directory, "f");
  });
});
