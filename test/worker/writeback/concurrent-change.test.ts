/** A file that clients change while a worker writes it to its store: leader, worker and state are the product's own. */
import assert from "node:assert/strict";
import { seededRandom } from "../../../src/lib/clock.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { isHidden } from "../../support/fakes/memory-ufs.ts";
import { World } from "../../master/support/writeback-world.ts";

/** The bytes have been read, and nothing is under the name; or the store is about to put them there, whoever calls it back. */
const moments = ["beforeStep", "inFlight"] as const;

describe("a file that is being persisted", () => {
  /** What the store has in the end when `change` comes at the moment, and the persist goes on a good while after that. */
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

  it("A7: and deleted meanwhile does not come back", async () => {
    for (const moment of moments) {
      const files = await storeAfter(moment, ({ machine }) => {
        machine.done({ kind: "unlink", parent: rootInodeId, name: "a", held: false });
      });
      assert.deepEqual(files, new Map(), moment);
    }
  });

  it("A7: and renamed meanwhile is under its new name alone, whole", async () => {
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

  it("A7: and overwritten meanwhile has its new content, not the one that came late", async () => {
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
