/**
 * Tests changes to a file during its write-back, with the real leader, worker and state machine.
 */
import assert from "node:assert/strict";
import { seededRandom } from "../../../src/lib/clock.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { isHidden } from "../../support/fakes/memory-ufs.ts";
import { World } from "../../master/support/writeback-world.ts";

/**
 * "beforeStep": the data was read but is not yet visible in the UFS. "inFlight": the final UFS
 * request can no longer be cancelled.
 */
const moments = ["beforeStep", "inFlight"] as const;

describe("a file that is being persisted", () => {
  /** Pauses write-back at the given moment, applies `change`, and returns the final UFS content. */
  async function storeAfter(
    moment: (typeof moments)[number],
    change: (world: World) => void,
  ): Promise<Map<string, string>> {
    const world = new World(seededRandom(1));
    try {
      const { ufs } = world;
      const usual = ufs[moment];
      let goOn: (() => void) | undefined;
      ufs[moment] = async () => {
        ufs[moment] = usual;
        await new Promise<void>((resolve) => (goOn = resolve));
      };
      world.write(rootInodeId, "a");
      await world.runUntil(() => goOn !== undefined);
      change(world);
      let rounds = 0;
      await world.runUntil(() => ++rounds > 50);
      assert.deepEqual([...ufs.nodes.keys()], [""], "something was done before the persist ended");
      goOn!();
      await world.settle();
      const files = [...ufs.nodes].filter(([path]) => path !== "" && !isHidden(path));
      return new Map(files.map(([path, { content }]) => [path, content.toString("latin1")]));
    } finally {
      world.end();
    }
  }

  const newestContent = (world: World, path: string) => world.contentOf(world.machine.at(path).id);

  it("A7: does not reappear after a concurrent delete", async () => {
    for (const moment of moments) {
      const files = await storeAfter(moment, ({ machine }) => {
        machine.done({ kind: "unlink", parent: rootInodeId, name: "a", held: false });
      });
      assert.deepEqual(files, new Map(), moment);
    }
  });

  it("A7: ends up complete and only under its new name after a concurrent rename", async () => {
    for (const moment of moments) {
      let content = "";
      const files = await storeAfter(moment, (world) => {
        const from = { sourceParent: rootInodeId, sourceName: "a" };
        const to = { targetParent: rootInodeId, targetName: "b", noReplace: false };
        world.machine.done({ kind: "rename", ...from, ...to });
        content = newestContent(world, "/b");
      });
      assert.deepEqual(files, new Map([["b", content]]), moment);
    }
  });

  it("A7: ends up with the new content after a concurrent overwrite", async () => {
    for (const moment of moments) {
      let content = "";
      const files = await storeAfter(moment, (world) => {
        world.write(rootInodeId, "a");
        content = newestContent(world, "/a");
      });
      assert.deepEqual(files, new Map([["a", content]]), moment);
    }
  });
});
